"""The active coordinator records for the standbys whether an external store is intact."""

import anyio
import msgspec
import pytest

from coordinator.request import store_loss
from coordinator.state import verification
from tests.support import mic_world
from tiercast import errors
from tiercast.api import base, kv


class ExternalStore(mic_world.Store):
    space, slow_s, term, must_reopen = None, 0.0, 1, False
    losses: tuple[str, ...] | None = ()
    """The result of the check for lost writes, or None if the check fails."""

    def advance_watches(self):
        pass

    async def get_earlier(self, wanted):
        return [next(iter((await self.scan(key, revision=revision)).items), None) for key, revision in wanted]

    async def expire(self, lease, guard):
        await self.revoke(lease, guard)

    async def run_presuming(self, _key, act):
        return await act()

    async def find_loss(self):
        return "".join(self.losses or ())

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
        self.standby = verification.Verification(self.store, self.clock)

    @property
    def means(self):
        return msgspec.structs.replace(super().means, lineage=self.store)

    async def is_verified_after_check(self, mic):
        for _ in range(2):  # the standby's request comes between the two
            await store_loss.check(mic.ctx)
            is_verified = await self.standby.check()
        return is_verified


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
        code, problem = await world.ask(mic, base.Verb.KV_GET, kv.Range(key="a"))
        assert code == errors.NeedsRecoveryError.code
        assert "changed" not in str(problem)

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
        assert not await world.standby.check()

    anyio.run(run)


@pytest.mark.parametrize("cause", ["start", "outage", "suspension"])
def test_a_standby_does_not_trust_a_verification_that_may_come_from_a_copy(cause, monkeypatch):
    async def fail(_key):
        raise errors.NoQuorumError("no quorum")

    async def run():
        world = World()
        mic, _tree = await world.open()
        assert await world.is_verified_after_check(mic)
        if cause == "start":
            world.standby = verification.Verification(world.store, world.clock)
        elif cause == "outage":
            with monkeypatch.context() as patch:
                patch.setattr(world.store, "get", fail)
                assert not await world.standby.check()
        else:
            world.standby._checked_at -= 60
        assert [await world.standby.check() for _ in range(3)] == [False] * 3
        await store_loss.check(mic.ctx)
        assert await world.standby.check()

        revision = (await world.store.status()).revision
        assert await world.is_verified_after_check(mic)
        assert (await world.store.status()).revision == revision, "an idle system must not write"

    anyio.run(run)


def test_a_coordinator_overlaps_its_reads_while_it_becomes_active(monkeypatch):
    world, round_trips = World(), [0]

    def delayed(call):
        async def run(*arguments, **options):
            earlier = round_trips[0]
            for _ in range(10):
                await anyio.lowlevel.checkpoint()
            round_trips[0] = max(round_trips[0], earlier + 1)
            return await call(*arguments, **options)

        return run

    async def run():
        first, _tree = await world.open()
        for name in ("get", "scan", "commit", "grant", "keep_alive", "open_session", "status"):
            monkeypatch.setattr(world.store, name, delayed(getattr(world.store, name)))
        second, _tree = await world.open()
        assert second.ctx.state == first.ctx.state

    anyio.run(run)
    assert round_trips[0] <= 16
