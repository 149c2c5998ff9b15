"""An urgent change passes a change that waits for its window or its stage, and a frozen site can be skipped."""

import pytest

from coordinator.releases.rollout.planning import policy_inputs
from tests.support import branches
from tests.support.branches import BROKEN, document, with_shops
from tiercast.api import base, holds
from tiercast.common import limits

pytestmark = pytest.mark.anyio
Verb = base.Verb
NIGHT = "22:00-05:00"
FIX = with_shops(b="fix")


@pytest.fixture
async def chain():
    opened = await branches.Chain().open()
    await opened.at_utc(11, 0)  # noon in Berlin, 20:00 in Tokyo
    return opened


@pytest.mark.parametrize("is_paused", [False, True], ids=["waiting", "paused"])
async def test_only_the_affected_servers_start_an_urgent_change(chain, is_paused):
    await chain.change(document("v2"), 10, window=NIGHT, message="tonight")
    if is_paused:
        await chain.steer("pause")
    response = await chain.change(document("v2", change=FIX), urgent=True)
    assert "shopb2 on b2; in turn; takes along the waiting revision 3 (tonight)" in response["plan_text"]
    assert (await chain.dark_sites(20), chain.versions()) == (set(), "v1 v1 fix fix v1 v1")
    view = (await chain.ask(Verb.ROLLOUT, base.WaitRollout(rollout="active")))[1]
    assert (view["left_waiting"], chain.record.state) == (4, "paused" if is_paused else "running")
    await chain.steer("resume")
    await chain.at_utc(13)
    assert chain.versions() == "v1 v1 fix fix v2 v2"


@pytest.mark.parametrize("based_on", ["v1", "v2"])
@pytest.mark.parametrize("listed", [limits.EARLY_SERVERS, 1], ids=["by name", "by hash"])
async def test_a_staged_rollout_continues_where_it_was(chain, monkeypatch, based_on, listed):
    monkeypatch.setattr(limits, "EARLY_SERVERS", listed)
    await chain.change(document("v2"), 20, stages=("2",), stage_s=1.0, keep=0)
    before = dict(zip(branches.SERVERS, chain.versions().split(), strict=True))
    assert (list(before.values()).count("v2"), chain.record.state) == (2, "paused")
    await chain.change(document(based_on, change=FIX), 20, urgent=True)
    assert chain.versions().split() == list((before | {"b1": "fix", "b2": "fix"}).values())
    await chain.fail_over()
    await chain.steer("resume")
    await chain.run(20)
    assert (chain.versions(), chain.record.state) == ("v2 v2 fix fix v2 v2", "done")


@pytest.mark.parametrize("options", [{"stages": ("site:d",), "stage_s": 1.0}, {}], ids=["staged", "active"])
async def test_an_abort_keeps_the_urgent_change(chain, options):
    await chain.change(document("v2"), 10, window=NIGHT, **options)
    await chain.change(document("v2", change=FIX), 20, urgent=True)
    await chain.at_utc(13)
    assert chain.versions() == "v1 v1 fix fix v2 v2"
    assert (await chain.steer("abort"))[0] == ""
    await chain.run(20)
    assert chain.versions() == "v1 v1 fix fix v1 v1"


async def test_an_abort_keeps_an_urgent_change_of_the_same_value(chain):
    await chain.change(document("v2"), 10, window=NIGHT)
    await chain.change(document("v3"), urgent=True)
    assert (await chain.steer("abort"))[0] == ""
    await chain.run(20)
    assert chain.versions() == "v3 v3 v3 v3 v3 v3"


async def test_an_urgent_change_must_not_modify_what_the_staged_rollout_modifies(chain):
    await chain.change(document("v2"), 10, stages=("1",), stage_s=1.0)
    code, problem = await chain.apply(document("v3"), urgent=True)
    assert (code, "templates.shop" in problem["detail"]) == ("conflict", True)
    assert (await chain.apply(document("v3"), urgent=True, window=NIGHT))[0] == "usage"


async def test_a_revert_goes_in_turn_while_a_server_owes_a_change_with_a_window(chain):
    await chain.change(document(rollout={"keep": 0}), 10)
    ctx = chain.ctx
    assert policy_inputs.undone_keep(ctx, ctx.state.version.revision).replicas == 0
    await chain.change(document("v2", rollout={"keep": 0}), 10, window=NIGHT, keep=1)
    assert policy_inputs.undone_keep(ctx, ctx.state.version.revision).replicas == 1


@pytest.mark.parametrize("urgent", [False, True])
async def test_a_hotfix_and_its_rollback_leave_the_other_windows_in_force(chain, urgent):
    await chain.change(document("v2"), 10, window=NIGHT)
    await chain.change(document("v2", change=with_shops(b=BROKEN)), 10, urgent=urgent)
    assert (await chain.ask(Verb.ROLLBACK, base.Rollback(to=3, urgent=urgent)))[0] == ""
    await chain.run(20)
    assert chain.versions() == "v1 v1 v2 v2 v1 v1"


@pytest.mark.parametrize("options", [{}, {"by": "site", "stage_s": 1.0}], ids=["plain", "staged"])
async def test_a_frozen_site_is_skipped_and_catches_up_after_the_thaw(chain, options):
    await chain.ask(Verb.FREEZE, holds.Freeze(seconds=1e5, site="b", message="stocktaking"))
    code, problem = await chain.apply(document("v2"), **options)
    assert (code, "--skip-frozen" in problem["hint"]) == ("refused", True)
    await chain.change(document("v2"), 40, skip_frozen=True, **options)
    await chain.change(document("v2", change=with_shops(a="v3")), 10)
    assert chain.versions() == "v3 v3 v1 v1 v2 v2"
    await chain.ask(Verb.THAW, holds.Thaw(site="b"))
    assert (await chain.dark_sites(20), chain.versions()) == (set(), "v3 v3 v2 v2 v2 v2")


async def interrupted(chain):
    return (await chain.ask(Verb.ROLLOUT, base.WaitRollout(rollout="active")))[1]["interrupted"]


async def test_only_a_server_that_goes_offline_while_its_restart_is_due_interrupts_a_change(chain):
    await chain.change(document("v2"), 10, window=NIGHT)
    await chain.set_line("a", is_up=False)
    await chain.change(document("v2", change=with_shops(a="fix", b="fix")), 2, urgent=True)
    assert await interrupted(chain) == []
    await chain.set_line("b", is_up=False)
    await chain.set_line("d", is_up=False)
    assert await interrupted(chain) == ["b2"]
    await chain.set_line("b", is_up=True)
    await chain.run(10)
    assert await interrupted(chain) == []


async def test_a_plain_change_does_not_start_one_half_of_a_move_that_a_site_owes(chain):
    def move(plain):
        plain["structure"]["b"]["b2"].remove("shopb2")
        plain["structure"]["b"]["b1"].append("shopb2")

    def move_and_fix(plain):
        move(plain)
        plain["roles"]["shopb1"]["params"] = {"command": ["/bin/shop", "fix"]}

    await chain.set_line("b", is_up=False)
    await chain.change(document(change=move), 10, window=NIGHT)
    code, problem = await chain.apply(document(change=move_and_fix))
    assert (code, "rollout resume --now" in problem["hint"]) == ("refused", True)
    assert (await chain.ask(Verb.ROLLBACK, base.Rollback()))[0] == ""
