"""The active coordinator records for the standbys whether an external store is intact."""

import anyio
import msgspec
import pytest

from coordinator import errors
from coordinator.apitypes import base, kv
from coordinator.mic.request import store_loss
from coordinator.mic.state import leadership
from tests.support import mic_world


class ExternalStore(mic_world.Store):
    space, slow_s = None, 0.0
    losses: tuple[str, ...] | None = ()
    """The result of the check for lost writes, or None if the check fails."""

    def advance_watches(self):
        pass

    def point(self):
        return None

    async def lost(self, _seen=()):
        if self.losses is None:
            raise errors.NoQuorumError("no quorum")
        return self.losses


class World(mic_world.World):
    def __init__(self):
        super().__init__()
        self.store = ExternalStore(self.clock)

    @property
    def means(self):
        return msgspec.structs.replace(super().means, lineage=self.store)

    async def is_verified_after_check(self, mic):
        await store_loss.check(mic.ctx)
        return await leadership.is_store_verified(self.store)


@pytest.mark.parametrize("is_reported_by_server", [False, True])
def test_the_verification_ends_when_the_store_needs_recovery(is_reported_by_server):
    async def run():
        world = World()
        mic, _tree = await world.open()
        assert await world.is_verified_after_check(mic)
        if is_reported_by_server:
            mic.ctx.require_recovery(mic.ctx.state.version, "a server has a newer revision")
        else:
            world.store.losses = ("a write is missing",)
        assert not await world.is_verified_after_check(mic)
        code, _ = await world.ask(mic, base.Verb.KV_GET, kv.Range(key="a"))
        assert code == errors.NeedsRecoveryError.code

    anyio.run(run)


def test_each_leader_must_verify_the_store_itself():
    async def run():
        world = World()
        first, _tree = await world.open()
        assert await world.is_verified_after_check(first)
        second, _tree = await world.open()
        world.store.losses = None
        assert not await world.is_verified_after_check(second)
        world.store.losses = ()
        assert await world.is_verified_after_check(second)
        await second.ctx.leadership.release()
        assert not await leadership.is_store_verified(world.store)

    anyio.run(run)
