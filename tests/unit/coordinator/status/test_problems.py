"""The list of open problems: what it contains, when a problem ends, and what survives a failover."""

import types

import msgspec
import pytest

from coordinator.releases.revisions import reverts
from coordinator.request import program_output
from coordinator.state import failover, job_table, machine_table
from coordinator.status import last_seen
from coordinator.status.problems import tracking
from nodeagent.servershell import acks
from nodeagent.servershell.monitoring import status as agent_status
from tests.security import cluster
from tests.support import branches, mic_world
from tests.support.chain_problems import back_up, listed, not_ready, quiet_chain, report
from tests.unit.coordinator.status.chain_health import metric, status_of
from tiercast.api import base, group_states, holds, job_messages, machine_facts
from tiercast_cli.console.output import problem_text, status_summary
from tiercast_core.document import redundancy
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio
DAY_S, GIB = 86400.0, 1024**3


def measure(chain, server, **facts):
    wall = chain.world.clock.wall()
    measured = machine_facts.Facts(**{"now": wall} | facts)
    chain.ctx.component(machine_table.MachineFactsTable).record_response(chain.agents[server].id, measured, wall, wall)


async def test_a_waiting_release_and_planned_branches_are_no_problem_and_a_crash_is_exactly_one():
    chain = await quiet_chain(planned=97)
    assert await listed(chain) == {}
    chain.agents["a1"].failing_roles = ("shopa1",)
    await chain.run(2)
    view, began = await status_of(chain), chain.world.clock.wall()
    (problem,) = view.problems
    assert (problem.id, problem.severity, problem.site, problem.since, problem.command) == (
        "role/a1/shopa1", "critical", "a", began, "tiercast describe shopa1",
    )  # fmt: skip
    console = types.SimpleNamespace(clock=chain.world.clock, coloured=str)
    assert problem_text.table(console, view, every=False)[1].split()[:2] == ["critical", "a"]
    assert "a1" not in [row[0] for row in status_summary.server_rows(view)]
    assert status_summary.omitted_servers_line(view) == ""
    assert [labels[0] for labels in await metric(chain, "problem")] == [problem.id]
    assert await listed(chain, site="b") == {}
    chain.agents["a1"].failing_roles = ()
    await chain.run(2)
    assert await listed(chain) == {}


async def test_an_offline_site_is_one_problem_and_its_earlier_problem_keeps_its_start_across_a_failover():
    chain = await quiet_chain()
    chain.agents["b1"].failing_roles = ("shopb1",)
    await chain.run(2)
    (crash,) = (await status_of(chain)).problems
    await chain.set_line("b", is_up=False)
    await tracking.reconcile(chain.ctx)
    (offline,) = (await status_of(chain)).problems
    assert (offline.id, offline.site) == ("site_offline/b", "b")
    assert {labels[0] for labels in await metric(chain, "problem")} == {crash.id, offline.id}
    assert (await metric(chain, "problem_level"))[crash.id, "role", "b", "b1", "shopb1"] == 2

    await last_seen.Watcher(chain.ctx).commit()
    await chain.fail_over()
    back_up(chain)
    await tracking.reconcile(chain.ctx)
    await chain.run(60, tick_s=20)
    assert (await status_of(chain)).problems == (offline,)
    await chain.set_line("b", is_up=True)
    await chain.run(2)
    assert (await status_of(chain)).problems == (crash,)
    chain.agents["b1"].failing_roles = ()
    await chain.run(2)
    await tracking.reconcile(chain.ctx)
    assert (await chain.world.store.scan(tracking.PREFIX)).items == ()


async def test_servers_that_have_not_found_a_new_leader_yet_are_no_problem():
    chain = await quiet_chain()
    await last_seen.Watcher(chain.ctx).commit()
    chain.mic, chain.tree = await chain.world.open()
    back_up(chain)
    assert await listed(chain) == {}
    chain.ctx.settled = True
    assert set(await listed(chain)) == {f"site_offline/{site}" for site in ("a", "b", "central", "d")}


async def test_a_role_that_starts_again_has_not_recovered_yet():
    chain = await quiet_chain()
    chain.agents["a1"].failing_roles = ("shopa1",)
    await chain.run(2)
    before = (await status_of(chain)).problems
    failing = chain.ctx.master.convergence.facts[chain.agents["a1"].id].ack
    report(chain, "a1", level=messages.Level.APPLIED, outcome=messages.Outcome.OK, roles=())
    assert await listed(chain) == {}
    chain.world.clock.now += 30
    report(chain, "a1", outcome=failing.outcome, roles=failing.roles)
    assert (await status_of(chain)).problems == before


async def test_a_planned_start_is_exempt_while_another_replica_serves_or_the_start_is_normal():
    chain = await quiet_chain()
    not_ready(chain, "a1", messages.SLOW_START)
    assert await listed(chain) == {}
    not_ready(chain, "a2", messages.NORMAL_START)
    assert await listed(chain) == {"role/a1/shopa1": "critical", "role/a2/shopa2": "info"}


async def test_a_start_time_in_the_document_excuses_a_slow_start():
    def allow_time(plain):
        plain["templates"]["shop"]["params"]["ready"] = {"after": "10m"}

    chain = await quiet_chain(change=allow_time)
    for server in ("a1", "a2"):
        not_ready(chain, server, messages.SLOW_START)
    assert set((await listed(chain)).values()) == {"info"}


async def test_an_unplanned_outage_is_critical_and_a_new_start_does_not_excuse_it():
    chain = await quiet_chain()
    not_ready(chain, "a1", messages.UNPLANNED)
    assert await listed(chain) == {"role/a1/shopa1": "critical"}
    for server in ("a1", "a2"):
        not_ready(chain, server, messages.NORMAL_START)
    assert await listed(chain) == {"role/a1/shopa1": "critical", "role/a2/shopa2": "info"}


async def test_a_failed_probe_is_critical_when_the_site_has_no_ready_replica():
    chain = await quiet_chain()
    not_ready(chain, "a1", messages.UNPLANNED, "probe_failed", "degraded")
    assert await listed(chain) == {"role/a1/shopa1": "warning"}
    chain.agents["a2"].line_is_up = False
    await chain.run(2)
    not_ready(chain, "a1", messages.UNPLANNED, "probe_failed", "degraded")
    assert (await listed(chain))["role/a1/shopa1"] == "critical"


async def test_maintenance_silences_an_offline_server():
    chain = await quiet_chain()
    chain.agents["a2"].line_is_up = False
    await chain.run(2)
    assert await listed(chain) == {"server_offline/a2": "critical"}
    assert (await chain.ask(base.Verb.MAINTAIN, holds.Maintain(names=("a",), seconds=600)))[0] == ""
    assert [one.silenced for one in (await status_of(chain)).problems] == [True]
    assert await metric(chain, "problem") == {}
    assert list((await metric(chain, "problem_level")).values()) == [0]


async def test_disks_clocks_and_certificates_are_problems_until_the_next_measurement():
    chain = await quiet_chain()
    wall = chain.world.clock.wall()
    disks = (machine_facts.Disk("/", 20 * GIB, GIB), machine_facts.Disk("/srv", GIB, GIB, state="read_only"))
    measure(chain, "a1", now=wall + 90, disks=disks, certificate_until=wall + 30 * DAY_S)
    assert await listed(chain) == {
        "disk/a1/srv": "critical",
        **dict.fromkeys(("disk/a1/", "clock/a1", "certificate/a1"), "warning"),
    }
    measure(chain, "a1", certificate_until=wall + 300 * DAY_S)
    assert await listed(chain) == {}


@pytest.mark.parametrize(
    ("papers", "distrust", "stale", "problem"),
    [
        ({"ahead_minutes": 120}, "", False, "clock/a1"),
        ({"expired": True}, "", False, "certificate/a1"),
        ({}, "a wrong signature", False, "server/a1"),
        ({}, "", True, "server/a1"),
    ],
)
async def test_a_waiting_release_does_not_hide_the_warnings_of_a_server(papers, distrust, stale, problem):
    chain = await quiet_chain()
    code, _ = acks.server_warning(distrust, agent_status.CertificateInfo(**papers), stale=stale)
    report(chain, "a1", masked_code="")
    assert await listed(chain) == {}
    report(chain, "a1", masked_code=code, detail="any other wording")
    assert list(await listed(chain)) == [problem]


async def test_a_crowded_local_socket_is_a_problem_of_its_server():
    chain, made = await quiet_chain(), cluster.Cluster()
    machine = made.shell()
    cluster.linked_upwards(machine, made)
    for is_crowded, expected in ((True, {"server/a1": "warning"}), (False, {})):
        machine.set_socket_crowded(is_crowded)
        ack = machine._build_ack()
        report(chain, "a1", masked_code=ack.code, detail=ack.detail)
        assert await listed(chain) == expected


@pytest.mark.parametrize("code", ["not_listening", "connection_errors"])
async def test_a_warning_about_a_listener_is_a_problem_of_its_server_or_role(code):
    chain, made = await quiet_chain(), cluster.Cluster()
    machine = made.shell()
    cluster.linked_upwards(machine, made)
    for warning, expected in (((code, "the cause"), {"server/a1": "warning"}), (("", ""), {})):
        machine.set_listener_warning(warning)
        ack = machine._build_ack()
        report(chain, "a1", masked_code=ack.code, detail=ack.detail)
        assert await listed(chain) == expected
    web = messages.RoleAck("ws1", messages.Level.READY, messages.Outcome.OK, code, "the cause", "healthy")
    assert acks._has_problem(web)
    report(chain, "c1", code=code, detail="ws1: the cause", roles=(web,))
    assert await listed(chain) == {"role/c1/ws1": "warning"}


async def test_a_failed_job_and_a_group_without_protection_are_problems():
    def add_job(plain):
        plain["schema"] = "tiercast/2"
        plain["roles"]["export"] = {"type": "job", "params": {"command": ["x"]}}
        plain["structure"]["a"]["a1"].append("export")

    chain = await quiet_chain(change=add_job)
    run = job_messages.Run("1", "schedule", 0.0, "failed", detail="exited with status 3")
    chain.ctx.component(job_table.JobReportTable).reports["a1"] = {"export": job_messages.Status((run,))}
    groups = chain.ctx.component(failover.FailoverState).groups
    groups["db"] = group_states.Group("db", group_states.UNPROTECTED, "db2 is not synced", "a")
    assert await listed(chain) == {"job/a1/export": "warning", "group/db": "warning"}
    groups["db"] = group_states.Group("db", group_states.NO_ACTIVE, "db1 keeps crashing", "a")
    assert (await listed(chain))["group/db"] == "critical"
    groups["db"] = group_states.Group("db", group_states.UNKNOWN, "no instance has reported", "a")
    assert (await listed(chain))["group/db"] == "critical", "the site is online, so no other problem replaces this one"
    await chain.set_line("a", is_up=False)
    assert await listed(chain) == {"site_offline/a": "critical"}


async def test_a_standby_that_a_release_restarts_is_no_warning_unless_the_group_had_one_before():
    chain = await branches.Chain().open()
    back_up(chain)
    await chain.run(20, tick_s=10)
    failover_state = chain.ctx.component(failover.FailoverState)
    instances = [types.SimpleNamespace(server=server, role=f"shop{server}") for server in ("a1", "a2")]
    failover_state.sets["shops"] = (types.SimpleNamespace(instances=instances),)
    failover_state.groups["shops"] = group_states.Group("shops", group_states.UNPROTECTED, "shopa2 is not synced", "a")
    not_ready(chain, "a2", messages.NORMAL_START)
    facts = chain.ctx.master.convergence.facts[chain.agents["a2"].id]
    severities = []
    for is_done in (False, True, False):  # whether the server has been ready with this revision
        facts.done = is_done
        chain.world.clock.now += 20
        severities += [one.severity for one in tracking.current(chain.ctx) if one.id == "group/shops"]
    assert severities == ["info", "warning", "warning"]


async def test_a_stopped_rollout_is_a_problem_until_it_is_aborted():
    chain = await branches.Chain().open()
    back_up(chain)
    await chain.change(branches.document(branches.BROKEN), 30, stages=("1", "rest"), stage_s=1.0)
    assert (await listed(chain))["rollout/3"] == "critical"
    await chain.steer("abort")
    await chain.run(30)
    assert await listed(chain) == {}


async def test_a_missing_backup_becomes_a_warning_after_a_day_and_an_old_one_after_two():
    chain = await branches.Chain().open()
    assert await listed(chain) == {"backup": "info"}
    chain.world.clock.ahead = 1.1 * DAY_S
    assert await listed(chain) == {"backup": "warning"}
    back_up(chain, 1.9 * DAY_S)
    assert await listed(chain) == {}
    back_up(chain, 2.1 * DAY_S)
    assert await listed(chain) == {"backup": "warning"}


async def test_a_cause_loses_the_output_of_a_program_for_a_caller_who_may_not_read_logs():
    chain = await quiet_chain()
    detail = "exited with status 1; its log ends with: password=1234"
    role = messages.RoleAck("shopa1", messages.Level.ACCEPTED, messages.Outcome.FAILED, "ended", detail)
    report(chain, "a1", outcome=messages.Outcome.FAILED, roles=(role,))
    view = await status_of(chain)
    assert (view.problems[0].cause, program_output.without_output(view).problems[0].cause) == (
        detail,
        "exited with status 1",
    )


async def test_a_restart_that_waits_for_an_offline_replica_says_so_and_is_a_warning():
    chain = await quiet_chain()
    chain.agents["a2"].is_switched_off = True
    await chain.at_utc(22, 200)
    (server, _) = sorted((await status_of(chain, site="a", details=True)).sites[0].servers, key=lambda one: one.server)
    assert "shopa2 on a2 (offline)" in server.reason
    assert await listed(chain, site="a") == {"server_offline/a2": "critical", "server/a1": "warning"}


async def test_the_expiring_certificate_of_a_healthy_web_role_reaches_the_list():
    chain, detail = await quiet_chain(), "its HTTPS certificate is valid until 2023-11-20"
    web = messages.RoleAck("ws1", messages.Level.READY, messages.Outcome.OK, "certificate_expires", detail, "healthy")
    assert acks._has_problem(web)
    report(chain, "c1", code=web.code, detail=f"ws1: {detail}", roles=(web,))
    assert await listed(chain) == {"certificate/c1/ws1": "warning"}


async def test_a_healthy_web_role_that_is_close_to_its_limit_reaches_the_list():
    chain, detail = await quiet_chain(), "its long polls are close to their limit"
    web = messages.RoleAck("ws1", messages.Level.READY, messages.Outcome.OK, "near_limit", detail, "healthy")
    assert acks._has_problem(web)
    report(chain, "c1", code=web.code, detail=f"ws1: {detail}", roles=(web,))
    assert await listed(chain) == {"role/c1/ws1": "warning"}


async def reverted_chain():
    chain = await branches.Chain().open()
    back_up(chain)
    await chain.change(branches.document(branches.BROKEN), 30, stages=("1", "rest"), stage_s=1.0, auto_revert=True)
    await chain.run(30)
    await tracking.reconcile(chain.ctx)
    return chain


@pytest.mark.parametrize("version", ["v1", "v2"])
async def test_an_automatic_revert_is_a_problem_until_a_document_is_applied_even_the_active_one(version):
    chain = await reverted_chain()
    assert await listed(chain) == {"rollout/3/reverted": "critical"}
    await chain.fail_over()
    back_up(chain)
    assert (await chain.apply(branches.document(version), dry_run=True))[0] == ""
    await tracking.reconcile(chain.ctx)
    await chain.run(30)
    assert await listed(chain) == {"rollout/3/reverted": "critical"}
    assert (await chain.apply(branches.document(version)))[0] == ""
    assert await listed(chain) == {}


async def test_the_cause_of_an_automatic_revert_does_not_repeat_the_summary():
    (problem,) = (await status_of(await reverted_chain())).problems
    assert problem.summary.startswith("revision 3 was reverted automatically")
    assert ("reverted" in problem.cause, "failed" in problem.cause) == (False, True)


async def test_a_plan_that_repeats_a_reverted_change_warns_even_with_other_changes():
    def relabel(plain):
        plain["sites"]["b"]["labels"]["floor"] = "2"
        plain["templates"]["shop"]["params"]["environment"] = {"TAX": "19"}

    async def warns(document):
        code, planned = await chain.ask(
            base.Verb.PLAN, base.Plan(source=base.Source(files=(mic_world.file(document),)))
        )
        assert code == "", planned
        return f"warning {reverts.RULE}" in planned["text"]

    chain = await reverted_chain()
    await chain.change(branches.document("v2"), 30)
    assert await warns(branches.document(branches.BROKEN))
    assert await warns(branches.document(branches.BROKEN, change=relabel))
    assert not await warns(branches.document("v3", change=relabel))


async def test_the_plan_and_the_status_print_the_lines_for_a_missing_web_role():
    whole = redundancy.with_coordinators(mic_world.basic(), {"c2": "10.1.0.12", "c3": "10.1.0.13"})
    roles = {name: role for name, role in whole.roles.items() if name not in {"ws2", "ws3"}}
    placed = {**whole.structure["central"], "c2": ("mic2",), "c3": ("mic3",)}
    lacking = msgspec.structs.replace(whole, roles=roles, structure={"central": placed})
    world = mic_world.World(document=lacking)
    served, _ = await world.open()

    _, status = await world.ask(served, base.Verb.STATUS, base.Status())
    (problem,) = [one for one in status["problems"] if one["kind"] == "redundancy"]
    assert "c2: [mic2, ws2]" in problem["lines"]
    for document, warns in ((lacking, True), (whole, False)):
        request = base.Plan(source=base.Source(files=(mic_world.file(document),)))
        _, plan = await world.ask(served, base.Verb.PLAN, request)
        assert ("c2: [mic2, ws2]" in plan["text"].partition("warning redundancy")[2]) == warns


async def test_a_full_disk_in_an_ack_is_one_critical_problem_and_leaves_the_server_converged():
    chain = await quiet_chain()
    server = chain.agents["a1"].id
    before = chain.ctx.convergence.facts[server].sync
    report(chain, "a1", full_disk="/srv")
    assert await listed(chain) == {"disk/a1/srv": "critical"}
    assert chain.ctx.convergence.facts[server].sync is before
    measure(chain, "a1", disks=(machine_facts.Disk("/srv", 10 * GIB, 4096),))
    assert await listed(chain) == {"disk/a1/srv": "critical"}
    report(chain, "a1", full_disk="")
    measure(chain, "a1", disks=(machine_facts.Disk("/srv", 10 * GIB, 5 * GIB),))
    assert await listed(chain) == {}


def test_facts_about_a_low_disk_are_due_when_the_server_can_write_again():
    table = machine_table.MachineFactsTable()
    table.record_response("s1", machine_facts.Facts(0.0, disks=(machine_facts.Disk("/", GIB, 0),)), 0.0, 0.0)
    table.record_poll("s1", "connection", 0.0, 3600.0)
    table.record_full_disks({"s1"})
    assert not table.is_due("s1", "connection", 1.0)
    table.record_full_disks(set())
    assert table.is_due("s1", "connection", 1.0)
