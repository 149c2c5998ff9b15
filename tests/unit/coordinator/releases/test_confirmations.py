"""A revision that needs a confirmation, at MIC: it stays with one, and the one before comes back without."""

from typing import Any

import pytest

from coordinator.mic import service
from coordinator.state import state as mic_state
from tests.support import mic_world, shops
from tiercast.api import base, holds, stages

pytestmark = pytest.mark.anyio
Verb = base.Verb


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mic_world, "DEADLINE_S", 10.0)


async def confirm(world: mic_world.World, at: service.Mic, revision: int = 0) -> Any:
    return await world.ask(at, Verb.CONFIRM, stages.Confirm(revision))


async def test_the_same_document_again_says_that_it_needs_a_confirmation() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, confirm_s=300.0, stage_s=30.0)
        code, answer = await shop.apply(81)
        assert (code, answer["unchanged"]) == ("", True)
        assert "unless you run `tiercast confirm`" in answer["warnings"][-1]


async def test_a_confirmed_revision_stays() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        code, _answer = await confirm(world, at)
        assert code == "not_found"
        code, answer = await shop.apply(81, confirm_s=300.0, stage_s=30.0)
        assert (code, answer["version"]) == ("", [1, 3])
        assert shop.target.unconfirmed is not None
        assert (shop.target.unconfirmed.previous.revision, shop.target.unconfirmed.seconds) == (2, 300.0)
        status = (await world.ask(at, Verb.STATUS, base.Status()))[1]
        assert status["trial"]["until"] == world.clock.wall() + 300.0
        code, answer = await world.apply(at, shops.document(82))
        assert (code, "tiercast rollout confirm" in answer["hint"]) == ("conflict", True)
        code, _answer = await confirm(world, at, 2)
        assert code == "not_found"
        for _ in range(2):
            code, answer = await confirm(world, at, 3)
            assert (code, answer["state"]) == ("", "confirmed")
        assert (shop.target.unconfirmed, shop.target.version.revision) == (None, 3)
        world.clock.now += 400.0
        code, _answer = await world.apply(at, shops.document(82))
        assert code == ""


async def test_without_a_confirmation_the_one_before_comes_back_also_with_another_mic() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, confirm_s=60.0, stage_s=30.0)
        await world.ask(at, Verb.FREEZE, holds.Freeze(seconds=1e5, message="Christmas"))
        old = at.ctx.state.records[2].digest
    async with world.running() as (at, tree):
        assert at.ctx.state.version.revision == 3
        await mic_world.until(lambda: old in at.ctx.bodies)  # for a server that lacks what it may go back to
        world.clock.now += 61.0
        await mic_world.until(lambda: at.ctx.state.version.revision == 4)
        assert at.ctx.state.content.digest == old
        assert at.ctx.state.records[4].message == "revision 3 was not confirmed within 1 m"
        _, history = await world.ask(at, Verb.HISTORY, base.History())
        assert [one["outcome"] for one in history["revisions"]][1] == "reverted"
        assert history["back"] == 1  # never to what was taken back
        code, answer = await confirm(world, at)
        assert code == "conflict"
        assert "too late" in answer["detail"]
        again = await mic_state.load(world.store, mic_world.CLUSTER)
        assert again is not None
        assert again.latest_rollout == at.ctx.state.latest_rollout


@pytest.mark.parametrize("other", [False, True])
async def test_a_wall_clock_that_is_set_gives_no_more_time(other: bool) -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, confirm_s=60.0, stage_s=30.0)
        if not other:
            world.clock.ahead = -3600.0
            world.clock.now += 61.0
            await mic_world.until(lambda: at.ctx.state.version.revision == 4)
            return
    world.clock.ahead = -3600.0
    async with world.running() as (at, tree):
        await mic_world.until(lambda: at.ctx.state.records[2].digest in at.ctx.bodies)
        world.clock.now += 61.0
        await mic_world.until(lambda: at.ctx.state.version.revision == 4)


async def test_a_wall_clock_that_is_set_takes_nothing_back_early() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, confirm_s=60.0, stage_s=30.0)
        world.clock.ahead = 3600.0
        code, answer = await confirm(world, at)
        assert (code, answer["state"]) == ("", "confirmed")


async def test_a_rollback_ends_the_wait() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, confirm_s=60.0, stage_s=30.0)
        code, answer = await world.ask(at, Verb.ROLLBACK, base.Rollback(to=2))
        assert (code, answer["version"]) == ("", [1, 4])
        code, answer = await confirm(world, at)
        assert code == "conflict"
        assert answer["detail"].endswith("and revision 4 is active")
        for bad in (1.0, 1e9, -5.0):
            code, _answer = await shop.apply(82, confirm_s=bad, stage_s=30.0)
            assert code == "usage"


@pytest.mark.parametrize("fields", [{"stages": ("1",)}, {"confirm_s": 60.0}])
async def test_a_preparation_with_stages_or_a_confirmation_is_refused(fields: dict[str, Any]) -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        wanted = base.Apply(source=base.Source(files=(mic_world.file(shops.document(81)),)), **fields)
        code, _answer = await world.ask(at, Verb.PREPARE, wanted)
        assert (code, at.ctx.state.prepared) == ("usage", None)
