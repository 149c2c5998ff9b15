"""The level of a store in an external etcd, whose other MICs only MIC knows."""

import functools

import anyio
import msgspec
import pytest

from coordinator.runtime.store import shared_level
from coordinator.state import keys
from coordinator.store import commands
from tests.support import builders, mic_world
from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation.protocol import messages


def test_a_store_in_etcd_does_not_rise_past_a_server_that_is_away_or_older(monkeypatch):
    async def main():
        world = mic_world.World()
        status = functools.partial(msgspec.structs.replace, await world.store.status(), shared=True)

        async def shared():
            return status()

        async def raise_level():
            return 3

        monkeypatch.setattr(world.store, "status", shared)
        served, tree = await world.open()
        await world.apply(served, builders.modify(lambda _plain: None))
        server = await world.enroll(served, "n1")
        for one in (mic_world.FIRST, server):
            await world.store.commit(commands.Txn(success=(commands.put(keys.MEMBERS + one.encode(), b""),)))
        assert await shared_level.servers_blocking_upgrade(served.ctx) == ("n1",)
        with pytest.raises(errors.RefusedError, match="n1 may be offline or may still run an older version"):
            await shared_level.raise_level_if_unblocked(served.ctx, raise_level)
        tree.connect(server)
        content = served.ctx.state.content
        state = messages.AckState(
            content.version, content.digest, messages.Level.READY, messages.Outcome.OK, names.Epoch(1, 1)
        )
        tree.say(server, msgspec.structs.replace(state, max_protocol=1))
        assert await shared_level.servers_blocking_upgrade(served.ctx) == ("n1",)
        tree.say(server, msgspec.structs.replace(state, epoch=names.Epoch(1, 2), max_protocol=messages.PROTOCOL))
        assert await shared_level.servers_blocking_upgrade(served.ctx) == ()
        assert await shared_level.raise_level_if_unblocked(served.ctx, raise_level) == 3

    anyio.run(main)


def test_the_wait_for_a_new_level_begins_anew_when_an_older_program_is_back():
    wait, day = shared_level.UpgradeTimer(), commands.RISE_AFTER_S
    assert not wait.is_due(free=True, now=0)
    assert not wait.is_due(free=True, now=day - 1)
    assert not wait.is_due(free=False, now=day)
    assert not wait.is_due(free=True, now=day + 1)
    assert wait.is_due(free=True, now=2 * day + 1)
