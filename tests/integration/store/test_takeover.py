"""A standby takes over from a coordinator whose member of a real Raft group has failed."""

import pytest

from coordinator.state import keys, leadership, takeover
from coordinator.store import commands
from coordinator.store.backends.raft import liveness
from tests.support import mic_world, store_group
from tiercast import errors
from tiercast.common import limits
from tiercast_core import names

pytestmark = [pytest.mark.integration, pytest.mark.anyio]
SERVERS = {f"token/{name}/127.0.0.1": names.ServerId(name) for name in ("c1", "c2", "c3")}
KEY = b"/kv/a"


async def test_an_evicted_leader_that_is_still_alive_can_neither_write_nor_respond(tmp_path, monkeypatch):
    """The detector is wrong here, and the old leader's clock stands still, so only the term protects the data."""
    monkeypatch.setattr(limits, "LEASE_TTL_S", 3600.0)
    group = store_group.Group(tmp_path, tuple(SERVERS))
    await group.make()
    try:
        await group.open()
        await group.leader()
        (first, old_server), (second, new_server), _ = SERVERS.items()
        old_store, new_store = group.stores[first], group.stores[second]
        clock, random = mic_world.Clock(), mic_world.Random()
        old = await leadership.Leadership.acquire(old_store, leadership.LeadershipEnv(old_server, clock, random))
        user_lease = await old_store.grant(3600.0)
        await old.commit((commands.put(KEY, b"old", lease=user_lease),))
        assert await leadership.other_leader_id(new_store, new_server) == old_server
        monkeypatch.setattr(liveness.Liveness, "has_failed", lambda _self, _member, *_times: False)
        assert await takeover.evict_failed_leader(new_store) is None

        monkeypatch.setattr(liveness.Liveness, "has_failed", lambda _self, member, *_times: member == first)
        await takeover.wait_for_lease_change(new_store, 3600.0)
        assert await takeover.evict_failed_leader(new_store) == old_server
        new = await leadership.Leadership.acquire(new_store, leadership.LeadershipEnv(new_server, clock, random))
        assert (await new_store.get(KEY)).value == b"old"
        await new.commit((commands.put(KEY, b"new", lease=user_lease),))
        new.check_term()

        assert old.left_s > 0
        assert (await old_store.get(KEY)).value == b"new"
        with pytest.raises(leadership.DeposedError):
            old.check_term()
        with pytest.raises(leadership.DeposedError):
            await old.commit((commands.put(KEY, b"late"),))
        with pytest.raises(errors.NoCoordinatorError):
            await old.renew()
        assert (await new_store.get(KEY)).value == b"new"
        assert (await new_store.get(keys.LEASE)).value == new.guard.operand
    finally:
        await group.close()
