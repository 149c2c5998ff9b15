"""The window and `keep` of a change stay in force until each of its servers has started the change."""

import random
import re

import msgspec
import pytest

from coordinator.releases.rollout.actions import transaction
from coordinator.releases.rollout.planning import restart_queue
from coordinator.restarts import pending, restart_status
from tests.support import branches
from tests.support.branches import BROKEN, document, with_shops
from tiercast.api import base, bundles, holds, servers
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import maintenance_windows
from tiercast_core.propagation.protocol import objects, restarts

pytestmark = pytest.mark.anyio
Verb = base.Verb
OLD, NEW = "v1 v1 v1 v1 v1 v1", "v2 v2 v2 v2 v2 v2"
NIGHT = "22:00-05:00"


@pytest.fixture
async def chain():
    opened = await branches.Chain().open()
    await opened.at_utc(11, 0)  # noon in Berlin, 20:00 in Tokyo
    return opened


async def test_a_branch_that_returns_after_a_staged_rollout_keeps_a_replica_up(chain):
    await chain.set_line("b", is_up=False)
    await chain.change(document("v2"), 40, by="site", stage_s=1.0)
    assert (chain.versions(), chain.record.state) == ("v2 v2 v1 v1 v2 v2", "done")
    await chain.change(document("v2", change=with_shops(a="v3")), 10)
    await chain.set_line("b", is_up=True)
    assert (await chain.dark_sites(30), chain.versions()) == (set(), "v3 v3 v2 v2 v2 v2")


async def test_a_revert_at_one_site_leaves_the_window_of_the_others_in_force(chain):
    await chain.change(document("v2"), 10, window=NIGHT)
    await chain.change(document("v2", change=with_shops(a=BROKEN)), 30, window="11:00-13:00", auto_revert=True)
    assert (chain.record.state, chain.versions()) == ("aborted", "v2 v1 v1 v1 v1 v1")
    await chain.at_utc(21, 200)
    assert chain.versions() == "v2 v2 v2 v2 v1 v1"


async def owed(chain):
    sites = (await chain.ask(Verb.STATUS, base.Status()))[1]["sites"]
    return {site["site"]: site["owes"] for site in sites if site["owes"]}


@pytest.mark.parametrize("missed", ["revision", "freeze", "resume"])
async def test_status_promises_only_the_restart_that_an_offline_branch_knows_of(chain, missed):
    await chain.change(document("v2"), 10, window=NIGHT)
    await chain.set_line("b", is_up=False)
    assert (await owed(chain))["b"].startswith("will start revision 3 between 22:00")
    if missed == "revision":
        await chain.change(document("v3"), window=NIGHT)
    elif missed == "freeze":
        await chain.ask(Verb.FREEZE, holds.Freeze(seconds=1e5, site="b", message="stocktaking"))
    else:
        await chain.change(document("v2"), at_once=True)
    await chain.run(10)
    expected = "the waiting revision 3 keeps its schedule" if missed == "revision" else "keeps its earlier schedule"
    assert expected in (await owed(chain))["b"]


async def test_status_plan_and_bundle_say_what_an_offline_branch_owes(chain):
    await chain.set_line("b", is_up=False)
    await chain.change(document("v2"), 10, window=NIGHT)
    await chain.fail_over()
    when = "between 22:00 and 05:00 (Europe/Berlin), one replica at a time"
    assert await owed(chain) == {"b": f"had not received revision 3 when last seen; once it arrives, it starts {when}"}
    assert (await chain.ask(Verb.BUNDLE, bundles.CreateBundle("b")))[1]["owes"] == f"will start revision 3 {when}"
    rehearsal = await chain.change(document("v2", change=with_shops(a="v3")), dry_run=True, at_once=True)
    early = [one for one in rehearsal["forecast"]["restarts"] if one["cause"] == "early"]
    assert [(one["sites"], one["offline"]) for one in early] == [(["d"], False), (["b"], True)]


@pytest.mark.parametrize("undo", ["rollback", "abort", "abort a stage", "no confirmation"])
async def test_healthy_replicas_go_back_in_turn(chain, undo):
    stages = {"abort a stage": ("site:a",)}.get(undo, ("1", "rest"))
    confirm_s = {"abort": 600.0, "no confirmation": 50.0}.get(undo, 0.0)
    await chain.change(document("v2"), 40, stages=stages, stage_s=1.0, confirm_s=confirm_s)
    assert chain.versions().startswith("v2 v2")
    if undo != "no confirmation":
        response = await (chain.ask(Verb.ROLLBACK, base.Rollback()) if undo == "rollback" else chain.steer("abort"))
        assert response[0] == ""
    assert (await chain.dark_sites(40), chain.versions()) == (set(), OLD)


@pytest.mark.parametrize(("version", "options"), [(BROKEN, {}), ("v2", {"at_once": True})], ids=["failed", "now"])
async def test_failed_replicas_go_back_immediately(chain, version, options):
    await chain.change(document(version, rollout={"keep": 1}), 10)
    assert (await chain.ask(Verb.ROLLBACK, base.Rollback(to=2, **options)))[0] == ""
    await chain.run(2)
    assert chain.versions() == OLD


async def test_a_rollback_keeps_replicas_up_that_no_relay_can_compare(chain):
    chain.start_s = (20.0, 20.0)
    await chain.change(document("v2"), 24, keep=0)
    await chain.ask(Verb.ROLLBACK, base.Rollback(keep=5, keep_per="system"))
    await chain.run(16)
    assert chain.versions() == "v1 v2 v2 v2 v2 v2"
    await chain.run(10)
    assert chain.versions() == "v1 v1 v2 v2 v2 v2"


async def test_a_rollback_takes_a_window(chain):
    await chain.change(document("v2"), 10)
    await chain.ask(Verb.ROLLBACK, base.Rollback(window=NIGHT))
    await chain.run(10)
    assert (chain.versions(), chain.waiting) == (NEW, "window")


async def test_a_freeze_delays_a_branch_that_returns_after_the_rollout(chain):
    await chain.set_line("b", is_up=False)
    await chain.change(document("v2"), 40, by="site", stage_s=1.0)
    await chain.ask(Verb.FREEZE, holds.Freeze(seconds=3000, site="b", message="stocktaking"))
    await chain.run(2)
    await chain.set_line("b", is_up=True)
    await chain.run(10)
    assert chain.versions() == "v2 v2 v1 v1 v2 v2"
    await chain.at_utc(12, 20)
    assert chain.versions() == NEW


async def test_the_window_of_a_0_3_0_coordinator_is_taken_over(chain):
    await chain.set_line("b", is_up=False)
    await chain.change(document("v2"), 10, window=NIGHT)
    txn = transaction.Transaction(chain.ctx, None)
    txn.set_restart_policy(objects.RestartPolicy(NIGHT, 1))
    await txn.commit()
    await chain.change(document("v2", change=with_shops(a="v3")), 10, window="11:00-13:00")
    await chain.set_line("b", is_up=True)
    await chain.run(10)
    assert chain.versions() == "v3 v3 v1 v1 v1 v1"


async def test_each_turn_follows_as_soon_as_the_previous_one_is_ready(chain):
    await chain.change(document("v2"), window="11:00-13:00")
    assert (await chain.dark_sites(14), chain.versions()) == (set(), "v2 v2 v2 v2 v1 v1")


async def test_turns_across_sites_follow_each_other_and_keep_enough_replicas_up(chain):
    await chain.change(document("v2"), window="12:30-14:00,20:30-22:00", keep=5, keep_per="system")
    chain.world.clock.now += 1790
    fewest = 6
    for _ in range(60):
        await chain.run(2)
        fewest = min(fewest, sum(chain.agents[name].is_up(chain.now) for name in branches.SERVERS))
    assert (fewest, chain.versions()) == (5, NEW)


async def test_a_replica_that_goes_offline_after_the_plan_is_waited_for(chain):
    await chain.change(document("v2"), 10, window=NIGHT)
    chain.agents["a2"].is_switched_off = True
    await chain.run(2 * limits.SILENT_S)
    assert "waits for shopa2 on a2 (offline)" in restart_queue.describe_replica_wait(chain.ctx, chain.agents["a1"].id)
    await chain.at_utc(21)
    assert (chain.versions()[:11], chain.waiting) == ("v1 v1 v2 v2", "keep")
    assert (await chain.steer("skip", server="a1"))[0] == ""
    await chain.run(6)
    assert chain.versions().startswith("v2 v1")


@pytest.mark.parametrize(
    "options", [{"window": "11:00-13:00"}, {"urgent": True}, {"by": "site", "stage_s": 1.0}], ids=str
)
async def test_a_replica_that_is_offline_at_the_plan_is_not_waited_for(chain, options):
    chain.agents["a2"].is_switched_off = True
    await chain.run(2 * limits.SILENT_S)
    await chain.change(document("v2"), 50, **options)
    assert chain.versions().startswith("v2 v1 v2 v2")


@pytest.mark.parametrize(
    ("is_online", "warning"), [(True, "waits for the maintenance window"), (False, "may still run")]
)
async def test_expelling_a_server_of_a_closed_branch_warns_that_its_programs_run(chain, is_online, warning):
    def close(plain):
        del plain["sites"]["b"], plain["structure"]["b"], plain["roles"]["icb"]
        for name in ("b1", "b2"):
            del plain["servers"][name], plain["roles"][f"shop{name}"]

    await chain.set_line("b", is_up=is_online)
    await chain.change(document(change=close), window=NIGHT, allow_removals=2)
    for _ in range(3):
        await chain.reconcile()
    b1 = chain.agents["b1"]
    if is_online:
        waiting = {"code": "window_closed", "awaited_revision": chain.target.active.revision}
        chain.tree.say(b1.id, msgspec.structs.replace(b1.ack, epoch=names.Epoch(2, 1), **waiting))
    assert warning in (await chain.ask(Verb.EXPEL, servers.Expel(server="b1")))[1]["warning"]


async def test_a_site_restarts_in_its_own_window(chain):
    def own_window(plain):
        plain["sites"]["b"]["labels"][maintenance_windows.LABEL] = "Mon-Sun 15:00-16:00"

    response = await chain.change(document("v2", rollout={"window": NIGHT}, change=own_window), 10)
    restarts_at = re.findall(r"next restart .* (\S+ \S+)\): (.*)", response["plan_text"])
    assert restarts_at == [
        ("22:00 Asia/Tokyo", "d"),
        ("15:00 Europe/Berlin", "b"),
        ("22:00 Europe/Berlin", "a"),
    ]
    assert restart_status.all_wait_for_windows(chain.ctx)
    await chain.at_utc(13, 10)
    assert not restart_status.all_wait_for_windows(chain.ctx)
    await chain.run(90, tick_s=5.0)
    await chain.at_utc(14)
    assert chain.versions() == "v1 v1 v2 v2 v2 v2"


async def test_the_list_does_not_grow_while_a_branch_stays_offline(chain):
    await chain.set_line("b", is_up=False)
    for number in range(2, 8):
        await chain.change(document(f"v{number}"), 6, window=f"22:0{number}-05:00")
    assert [change.conditions.period for change in chain.target.restart_policy.pending] == [
        "22:06-05:00",
        "22:07-05:00",
    ]


def test_the_list_stays_small_with_a_thousand_sites():
    sites = [[f"b{site:04}-{number}" for number in range(10)] for site in range(1000)]
    ordered, nightly = [server for site in sites for server in site], objects.RestartConditions(NIGHT, 1)
    release = pending.PendingChange(
        objects.PendingChange(1, nightly), frozenset(random.Random(0).sample(ordered, 5000))
    )
    rotations = [
        pending.PendingChange(objects.PendingChange(2 + n, nightly), frozenset(site[:2]))
        for n, site in enumerate(sites)
    ]
    changes = pending.compact_changes([release, *rotations])
    listed = [restarts.with_servers(owed.change, owed.servers, ordered) for owed in changes]
    assert len(listed) <= limits.PENDING_CHANGES
    assert len(msgspec.msgpack.encode(listed)) < 2000
    owing = release.servers.union(*(owed.servers for owed in rotations))
    assert frozenset().union(*(restarts.selected_servers(change, ordered) for change in listed)) == owing


async def test_a_staged_rollout_does_not_wait_for_a_broken_replica_in_maintenance(chain):
    def breaking(argument):
        return lambda plain: plain["roles"]["shopb1"].update(params={"command": ["/bin/shop", BROKEN, argument]})

    await chain.change(document(change=breaking("old")), 10, keep=0)
    await chain.ask(Verb.MAINTAIN, holds.Maintain(names=("b1",), seconds=3600))
    await chain.change(document("v2", change=breaking("new")), 0, by="site", stage_s=1.0)
    assert not pending.changes_of(chain.ctx, chain.ctx.state), "a relay would make b2 wait for the broken replica"
    await chain.run(60)
    assert (chain.versions().split()[3], chain.record.state) == ("v2", "done")


async def test_a_server_that_enrols_after_a_large_hold_was_encoded_is_not_held(chain, monkeypatch):
    def with_newcomer(plain):
        plain["servers"]["a3"] = {"interfaces": {"lan": "10.2.0.13"}}
        plain["structure"]["a"]["a3"] = []

    monkeypatch.setattr(limits, "EARLY_SERVERS", 1)
    await chain.set_line("b", is_up=False)
    release = (await chain.change(document("v2", change=with_newcomer), 10, window=NIGHT))["version"][1]
    await chain.at_utc(13)
    await chain.at_utc(21)
    assert (await chain.steer("pause", revision=release))[0] == ""
    await chain.run(4)
    held = set(filter(chain.target.restart_policy.hold.halts, chain.ctx.convergence.targets))
    assert held == {chain.agents[name].id for name in ("b1", "b2")}
    newcomer = await chain.world.enroll(chain.mic, "a3")
    txn = transaction.Transaction(chain.ctx, None)  # the IDs are random, so the test arranges the coincidence
    txn.change_restart_policy(hold=objects.HeldServers.select({*held, newcomer}, chain.ctx.convergence.targets))
    await txn.commit()
    await chain.run(4)
    assert set(filter(chain.target.restart_policy.hold.halts, chain.ctx.convergence.targets)) == held


async def test_the_queue_reads_the_window_of_a_removed_site_in_its_time_zone(chain):
    def without_tokyo(plain):
        del plain["sites"]["d"]
        for server, roles in plain["structure"].pop("d").items():
            del plain["servers"][server]
            for role in roles:
                del plain["roles"][role]

    await chain.change(document("v2", change=without_tokyo), window=NIGHT, keep=1, allow_removals=2)
    for _ in range(3):  # the simulated agents cannot read a document that lacks them
        await chain.reconcile()
    owing, server = pending.restarts_by_server(chain.ctx), chain.agents["d2"].id
    queue = restart_queue._SchedulingPass(chain.ctx, chain.ctx.state, chain.target.restart_policy, owing)
    queue._due.add(server)
    await queue.prepare()
    hours = (3, 12)  # it is 23:00 first in Tokyo, and then in UTC
    assert [queue._is_unblocked(server, chain.world.clock.wall() + one * 3600) for one in hours] == [
        True,
        False,
    ]


async def test_a_freeze_blocks_the_rollback_of_an_unconfirmed_change(chain):
    await chain.change(document("v2"), 30, keep=1, confirm_s=600.0)
    assert (await chain.ask(Verb.FREEZE, holds.Freeze(seconds=3600, site="b", message="stocktaking")))[0] == ""
    assert (await chain.ask(Verb.ROLLBACK, base.Rollback(keep=1)))[0] == "refused"
    assert chain.target.unconfirmed is not None


@pytest.mark.parametrize("stages", [("rest",), ("site:a", "rest")])
@pytest.mark.parametrize("fails_over", [False, True])
async def test_skipping_the_wait_for_a_window_starts_nothing_and_keeps_the_automatic_revert(chain, stages, fails_over):
    await chain.change(document(BROKEN), 10, window=NIGHT, auto_revert=True, stages=stages, stage_s=20.0)
    assert chain.waiting == "window"
    code, response = await chain.steer("skip")
    assert code == ""
    note = response["forecast"]["notes"][0]["message"]
    assert note.startswith("nothing has restarted")
    assert "`tiercast rollout resume --now`" in note
    if fails_over:
        await chain.fail_over()
    await chain.run(30)
    assert (chain.versions(), chain.waiting == "window") == (OLD, False)
    await chain.at_utc(21, 300)
    assert (chain.versions(), chain.ctx.state.document.templates) == (OLD, document().templates)


@pytest.mark.parametrize("stages", [("rest",), ("site:a", "rest")])
async def test_the_history_keeps_the_reason_for_a_revert_and_reports_it_on_request(chain, stages):
    await chain.change(document(BROKEN), 60, auto_revert=True, stages=stages, stage_s=20.0)
    await chain.change(document("v2"), 20)
    await chain.fail_over()
    revisions = (await chain.ask(Verb.HISTORY, base.History(reasons=True)))[1]["revisions"]
    ((number, reason),) = ((one["version"][1], one["reason"]) for one in revisions if one["reason"])
    assert reason.startswith(f"revision {number} was reverted automatically: ")
    assert not any("reason" in one for one in (await chain.ask(Verb.HISTORY, base.History()))[1]["revisions"])
