"""Which revision a rollback restores if the user names none."""

import msgspec
import pytest

from tests.support import branches
from tests.support.branches import BROKEN, document, with_shops
from tiercast.api import base, holds

pytestmark = pytest.mark.anyio
Verb = base.Verb
NIGHT = "22:00-05:00"


@pytest.fixture
async def chain():
    opened = await branches.Chain().open()
    await opened.at_utc(11, 0)  # noon in Berlin, 20:00 in Tokyo
    return opened


async def target_of(chain):
    return (await chain.outcomes())[1]


@pytest.mark.parametrize("is_paused", [False, True], ids=["waiting", "paused"])
@pytest.mark.parametrize("typo", ["typo", BROKEN])
async def test_the_rollback_of_a_hotfix_keeps_a_waiting_release_and_an_earlier_hotfix(chain, typo, is_paused):
    await chain.change(document("v2"), 10, window=NIGHT)
    if is_paused:
        await chain.steer("pause")
    await chain.change(document("v2", change=with_shops(b="fix")), 20, urgent=True)
    await chain.change(document("v2", change=with_shops(b="fix", d=typo)), 20, urgent=True)
    assert await target_of(chain) == 4
    assert (await chain.ask(Verb.ROLLBACK, base.Rollback(urgent=True)))[0] == ""
    await chain.run(20)
    assert chain.versions() == "v1 v1 fix fix v2 v2"


async def test_a_revision_that_waits_for_a_thaw_has_not_failed(chain):
    await chain.ask(Verb.FREEZE, holds.Freeze(seconds=1e5, site="b", message="stocktaking"))
    await chain.change(document("v2"), 40, skip_frozen=True)
    await chain.change(document("v2", change=with_shops(a="typo")), 10)
    assert await target_of(chain) == 3


@pytest.mark.parametrize(
    "fields", [{}, {"state": "running", "overtaken": ""}], ids=["release 0.4.0", "restored from a backup"]
)
async def test_a_waiting_revision_is_recognised_in_an_incomplete_history(chain, fields):
    await chain.change(document("v2"), 10, window=NIGHT)
    waiting = chain.ctx.state.rollout
    await chain.change(document("v2", change=with_shops(b="typo")), 20, urgent=True)
    entries = chain.ctx.state.rollouts
    entry = msgspec.structs.replace(entries[waiting], was_scheduled=None, **fields)
    chain.ctx.state = msgspec.structs.replace(chain.ctx.state, rollouts={**entries, waiting: entry})
    assert await target_of(chain) == 3


@pytest.mark.parametrize("fails_before", ["v2", "v3", "v4"])
async def test_an_unrelated_failing_program_does_not_make_a_rollback_skip_a_release(chain, fails_before):
    for version in ("v2", "v3", "v4"):
        if version == fails_before:
            chain.agents["a1"].failing_roles = ("ica",)
            await chain.run(2)
        await chain.change(document(version), 30)
    assert (await chain.ask(Verb.ROLLBACK, base.Rollback()))[0] == ""
    await chain.run(30)
    assert chain.versions() == "v3 v3 v3 v3 v3 v3"


async def test_a_broken_release_is_skipped_although_an_unrelated_program_fails_too(chain):
    chain.agents["a1"].failing_roles = ("ica",)
    await chain.change(document("v2"), 30)
    await chain.change(document(BROKEN), 10, at_once=True)
    await chain.change(document("v4"), 10, at_once=True)
    assert await target_of(chain) == 3


async def test_a_rollback_undoes_only_the_last_change_if_that_left_a_broken_program_alone(chain):
    await chain.change(document(change=with_shops(a=BROKEN)), 10, at_once=True)
    await chain.change(document(change=with_shops(a=BROKEN, b="v2")), 10, at_once=True)
    assert await target_of(chain) == 3


async def test_a_release_that_some_replicas_were_running_is_restored(chain):
    await chain.change(document("v2"), 6)
    assert "v1" in chain.versions()
    await chain.change(document("v3"), 30)
    assert await target_of(chain) == 3


async def test_an_older_history_blames_a_revision_only_for_a_failure_that_began_with_it(chain):
    await chain.change(document("v2"), 30)
    chain.agents["a1"].failing_roles = ("ica",)
    await chain.run(2)
    for version in ("v3", "v4"):
        await chain.change(document(version), 30)
    entries = {key: msgspec.structs.replace(one, unfit_for=None) for key, one in chain.ctx.state.rollouts.items()}
    chain.ctx.state = msgspec.structs.replace(chain.ctx.state, rollouts=entries)
    assert await target_of(chain) == 4


async def test_a_hotfix_that_never_became_ready_is_skipped(chain):
    await chain.change(document("v2"), 10, window=NIGHT)
    chain.start_s = (500.0, 500.0)
    await chain.change(document("v2", change=with_shops(b="hangs")), 10, urgent=True)
    await chain.change(document("v2", change=with_shops(b="hangs too")), 10, urgent=True)
    assert await target_of(chain) == 3


async def test_a_release_that_has_failed_in_the_first_window_is_skipped(chain):
    await chain.change(document(BROKEN), 10, window=NIGHT)
    await chain.at_utc(13)
    await chain.change(document("v3"), 10, window=NIGHT, replace=True)
    assert await target_of(chain) == 2


async def test_an_aborted_release_is_skipped_although_a_hotfix_has_passed_it(chain):
    await chain.change(document("v2"), 10, window=NIGHT)
    await chain.change(document("v2", change=with_shops(b="fix")), 20, urgent=True)
    await chain.steer("abort")
    assert await target_of(chain) == 2


async def test_a_step_of_a_replaced_migration_is_skipped(chain):
    await chain.change(document("v2", hosts={"a2": 22}), 20, steps=1)
    assert (chain.record.state, chain.ctx.state.version.revision) == ("paused", 3)
    await chain.change(document("v3", hosts={"a2": 22}), 20, steps=-1, replace=True)
    assert await target_of(chain) == 2


@pytest.mark.parametrize("options", [{"at_once": True}, {"urgent": True}, {"window": NIGHT}], ids=str)
async def test_a_release_that_was_overwritten_before_any_server_ran_it_is_skipped(chain, options):
    await chain.change(document("v2"), 10, window=NIGHT)
    await chain.change(document(BROKEN), 10, **options)
    assert await target_of(chain) == 2


async def test_a_rollback_does_not_start_a_release_that_no_server_has_tried(chain):
    await chain.change(document("v2"), 10, window=NIGHT)
    await chain.change(document("v2", change=with_shops(b="typo")), 10, window=NIGHT)
    assert (await chain.ask(Verb.ROLLBACK, base.Rollback()))[0] == ""
    await chain.run(20)
    assert chain.versions() == "v1 v1 v1 v1 v1 v1"
    await chain.at_utc(21)
    assert chain.versions() == "v2 v2 v2 v2 v1 v1"
