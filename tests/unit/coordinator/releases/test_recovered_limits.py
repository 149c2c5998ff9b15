"""Which freezes, holds and turns a recovery takes from the targets of the lost coordinator."""

import msgspec
import pytest

from coordinator.releases.rollout.actions import transaction
from coordinator.releases.rollout.rules import recovered_limits
from coordinator.state import records, rollout_record
from tests.support import branches
from tests.support.branches import document
from tiercast.api import base, holds
from tiercast_core.propagation.protocol import objects, restarts

pytestmark = pytest.mark.anyio
Verb = base.Verb


@pytest.fixture
async def chain():
    opened = await branches.Chain().open()
    await opened.at_utc(11, 0)
    return opened


async def freeze(chain, site):
    assert (await chain.ask(Verb.FREEZE, holds.Freeze(seconds=1e5, site=site, message="stocktaking")))[0] == ""


async def test_freezes_and_thaws_since_the_backup_are_recovered(chain):
    await freeze(chain, "a,b")
    await chain.ask(Verb.MAINTAIN, holds.Maintain(names=("d1",), seconds=1e5))
    backup = chain.ctx.state.holds
    await chain.ask(Verb.THAW, holds.Thaw(site="a"))
    await freeze(chain, "d")
    await freeze(chain, "")
    recovered = recovered_limits.recovered_holds(chain.target, backup, chain.world.clock.wall(), is_backup_older=True)
    assert {one.subject: one.until for one in recovered} == {one.subject: one.until for one in chain.ctx.state.holds}
    assert [one.site for one in recovered if one.message == "stocktaking"] == ["b"]


async def test_a_target_of_release_0_4_0_adds_its_freezes_to_those_of_the_backup(chain):
    restart_policy = objects.RestartPolicy("", frozen=(objects.Freeze(50.0, ("b",)), objects.Freeze(5.0, ("d",))))
    backup = [records.Hold("freeze", "", "a", 99.0, 0.0, "ann")]
    target = msgspec.structs.replace(chain.target, window=restart_policy)
    recovered = recovered_limits.recovered_holds(target, backup, 10.0, is_backup_older=True)
    assert [(one.site, one.until) for one in recovered] == [("a", 99.0), ("b", 50.0)]


async def test_canaries_go_back_with_the_keep_of_their_rollout(chain):
    await chain.change(document("v2"), 20, stages=("site:a",), stage_s=1.0, keep=3, keep_per="site")
    state = chain.ctx.state
    window = recovered_limits.with_return_conditions(
        None, chain.target, chain.target.active, state.document, state.content.admissions
    )
    owed = {name: restarts.conditions(window, state.document.servers, name, 0, 2) for name in ("a1", "b1")}
    assert owed == {"a1": objects.RestartConditions("", 3, "site", restarts.REVERT), "b1": None}


async def paused_without_record(chain):
    await chain.change(document("v2"), 10, window="22:00-05:00")
    await chain.steer("pause")
    await chain.run(4)
    txn = transaction.Transaction(chain.ctx, None)
    txn.save(rollout_record.with_state(chain.record, rollout_record.State.DONE))
    txn.set_restart_policy(recovered_limits.reissued_restart_policy(chain.target))
    await txn.commit()


@pytest.mark.parametrize(("action", "version"), [("resume", "v2"), ("abort", "v1")])
async def test_a_recovered_hold_lasts_until_an_operator_decides(chain, action, version):
    await paused_without_record(chain)
    await chain.at_utc(22)
    assert (chain.versions(), (await chain.view())["state"]) == ("v1 v1 v1 v1 v1 v1", "paused")
    assert (await chain.steer(action))[0] == ""
    assert await chain.dark_sites(90) == set()
    assert (chain.versions().split()[:4], chain.record.in_progress) == ([version] * 4, False)


async def test_an_abort_is_rejected_if_the_recovery_has_lost_the_previous_revision(chain):
    await paused_without_record(chain)
    chain.ctx.state = msgspec.structs.replace(chain.ctx.state, records={3: chain.ctx.state.records[3]})
    await chain.run(2)
    assert ((await chain.steer("abort"))[0], chain.target.restart_policy.hold.everyone) == ("refused", True)


@pytest.mark.parametrize(("is_replaced", "keep"), [(True, 2), (False, None)])
async def test_servers_go_back_with_the_keep_of_the_document_only_from_another_revision(chain, is_replaced, keep):
    earlier = chain.target.active
    await chain.change(document("v2"), 10)
    restored, guarded = earlier if is_replaced else chain.target.active, document(rollout={"keep": 2})
    settings = recovered_limits.with_return_conditions(None, chain.target, restored, guarded, {})
    assert (settings and settings.pending[0].conditions.keep) == keep
