"""An operation in progress when a 0.1.0 coordinator became the leader ends with what that coordinator issues."""

import msgspec
import pytest

from coordinator.state import keys, records, rollout_store
from coordinator.state import state as mic_state
from coordinator.store import commands
from tests.support import mic_world, released_leader, shops
from tiercast.api import base, stages
from tiercast.api import prepare as api_prepare

pytestmark = pytest.mark.anyio
Verb = base.Verb


async def test_its_revision_is_not_taken_back_for_want_of_an_earlier_confirmation() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, confirm_s=60.0, stage_s=30.0)
    async with released_leader.released(world), world.running() as (at, tree):
        code, answer = await world.apply(at, shops.document(82))
        assert (code, answer["version"]) == ("", [1, 4])
    async with world.running() as (at, tree):
        unconfirmed = at.ctx.state.latest_rollout.summaries.trial
        assert (unconfirmed.version.revision, unconfirmed.state) == (3, "reverted")
        assert (await world.ask(at, Verb.STATUS, base.Status()))[1]["trial"] is None
        code, answer = await world.apply(at, shops.document(83))
        assert (code, answer.get("version")) == ("", [1, 5])


async def test_a_revision_that_is_still_active_goes_on_waiting_for_its_confirmation() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, confirm_s=60.0, stage_s=30.0)
    async with released_leader.released(world), world.running():
        pass
    async with world.running() as (at, tree):
        world.clock.now += 61.0
        await mic_world.until(lambda: at.ctx.state.version.revision == 4)


@pytest.mark.parametrize(
    ("act", "state", "reason"),
    [
        ("another", "aborted", rollout_store.ENDED_BY_OLDER),
        ("the same", "done", ""),
        ("withdraw", "aborted", rollout_store.ENDED_BY_OLDER),
        ("prepare", "aborted", rollout_store.ENDED_BY_OLDER),
        ("nothing", "paused", "paused by admin"),
    ],
)
async def test_a_rollout_in_stages_ends(act: str, state: str, reason: str) -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, "1", "rest")
        await shop.steer("pause")
    async with released_leader.released(world), world.running() as (at, tree):
        match act:
            case "another":
                code, _answer = await world.apply(at, shops.document(82))
            case "the same":
                code, _answer = await world.apply(at, shops.document(81))
            case "withdraw":
                code, _answer = await world.ask(at, Verb.WITHDRAW, api_prepare.Withdraw())
            case "prepare":
                wanted = base.Apply(source=base.Source(files=(mic_world.file(shops.document(82)),)))
                code, _answer = await world.ask(at, Verb.PREPARE, wanted)
            case _:
                code = ""
        assert code == ""
        prepared = at.ctx.state.prepared
    async with world.running() as (at, tree):
        held = at.ctx.state.latest_rollout.record
        assert (held.state, held.reason) == (state, reason)
        assert at.ctx.state.prepared == prepared
        again = await mic_state.load(world.store, mic_world.CLUSTER)
        assert again is not None
        assert again.latest_rollout.record == held
        code, answer = await world.apply(at, shops.document(83))
        assert code == ("conflict" if act == "nothing" else ""), answer


@pytest.mark.parametrize("is_of_previous_release", [False, True])
async def test_a_confirmation_is_remembered_after_a_later_rollout_and_a_failover(is_of_previous_release: bool) -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, confirm_s=60.0, stage_s=30.0)
        confirmed = await world.ask(at, Verb.CONFIRM, stages.Confirm())
        await shop.apply(82, "1", "rest")
    stored = rollout_store.STORED.decode((await world.store.get(keys.ROLLOUT)).value)
    assert (stored.recent.staged, stored.recent.confirmed.confirmation.state) == (None, "confirmed")
    if is_of_previous_release:
        value = records.encode(msgspec.structs.replace(stored, recent=None))
        await world.store.commit(commands.Txn((), (commands.put(keys.ROLLOUT, value),), ()))
    async with world.running() as (at, tree):
        assert await world.ask(at, Verb.CONFIRM, stages.Confirm()) == confirmed
        assert (at.ctx.state.latest_rollout.recent.confirmed == stored.recent.confirmed) != is_of_previous_release
