"""Metrics of the system and of one server: what they say, and that a strange answer spoils none."""

from typing import Any

import msgspec
import pytest

from coordinator.mic.monitoring import metrics as monitoring_metrics
from coordinator.state import server_counts
from nodeagent.servershell.monitoring import own_metrics
from tests.support import builders, mic_world
from tiercast.api import base, measurements, program_messages, views
from tiercast.common import settings
from tiercast_core import names
from tiercast_core.host import metrics
from tiercast_core.propagation import convergence, operations, sync_states
from tiercast_core.propagation.protocol import messages, server_status

Verb = base.Verb
WEB1 = names.RoleName("web1")


def values(families: Any) -> dict[str, float]:
    """By what Prometheus would show."""
    text = metrics.text(msgspec.convert(families, tuple[measurements.Family, ...])).decode()
    lines = (line.rpartition(" ") for line in text.splitlines() if not line.startswith("#"))
    return {name: float(value) for name, _, value in lines}


async def scraped(world: mic_world.World, served: Any, **fields: str) -> dict[str, float]:
    code, answer = await world.ask(served, Verb.METRICS, views.Metrics(**fields))
    assert code == "", answer
    return values(answer["families"])


@pytest.mark.anyio
async def test_the_system_is_measured_without_a_label_for_servers() -> None:
    world = mic_world.World()
    served, tree = await world.open()
    ids = {"c1": mic_world.FIRST, "n1": await world.enroll(served, "n1")}
    await world.enroll(served, "spare")
    await world.apply(served, builders.document())
    counts = {"web1": {"crash": 3, "another reason": 9}}
    tree.answers[operations.COUNTS.name] = (
        "",
        msgspec.json.encode(measurements.ServerMetrics(counts, 1_800_000_000.0)),
    )
    for server in ids.values():
        tree.connect(server)
        tree.ack(server)
    good = await scraped(world, served)
    assert {good[f'tiercast_servers{{state="{state}"}}'] for state in ("converged", "parked")} == {2.0, 1.0}
    assert good["tiercast_revision_active"] == good["tiercast_revision_running"] == 2
    assert good['tiercast_rollout_state{state="converged"}'] == 1
    assert good['tiercast_roles{state="ready",type="process"}'] == 1
    assert good['tiercast_program_restarts_total{reason="crash"}'] == 0, "restarts from before it asked"
    assert good['tiercast_certificate_end_timestamp_seconds{certificate="server"}'] == 1_800_000_000.0
    assert not any(name in line for line in good for name in (*ids, *ids.values(), "spare"))

    problem = messages.RoleAck(WEB1, messages.Level.ACCEPTED, messages.Outcome.FAILED, "exited", "with 1")
    counts["web1"] = {"crash": 5, "another reason": 10}
    tree.answers[operations.COUNTS.name] = (
        "",
        msgspec.json.encode(measurements.ServerMetrics(counts, 1_800_000_000.0)),
    )
    world.clock.now += 20
    tree.ack(ids["n1"], messages.Level.ACCEPTED, messages.Outcome.FAILED, roles=(problem,))
    sick = await scraped(world, served)
    assert sick['tiercast_servers{state="failed"}'] == sick['tiercast_roles{state="failed",type="process"}'] == 1
    assert sick['tiercast_program_restarts_total{reason="crash"}'] == 2
    assert sick['tiercast_program_restarts_total{reason="other"}'] == 1
    assert sick['tiercast_site_servers_ready{site="north"}'] == 0

    tree.leave(ids["n1"])
    world.clock.now += 100
    away = await scraped(world, served)
    assert away['tiercast_site_contact_age_seconds{site="north"}'] == 100
    assert away['tiercast_site_contact_age_seconds{site="central"}'] == 0
    assert sick.keys() == away.keys(), "an outage ends no series, not even that of the failed role's problem"


@pytest.mark.anyio
async def test_a_server_reports_its_own_metrics_or_the_reason_is_given() -> None:
    world = mic_world.World()
    served, tree = await world.open()
    one = measurements.value("server_ready", "Whether", 1)
    strange = measurements.Family("up", "gauge", "of another system", ())
    tree.answers[operations.METRICS.name] = "", msgspec.json.encode((one, strange))
    code, answer = await world.ask(served, Verb.METRICS, views.Metrics(server="c1"))
    assert (code, answer["code"]) == ("unreachable", "unreachable")
    tree.connect(mic_world.FIRST)
    assert await scraped(world, served, server="c1") == {"tiercast_server_ready": 1}
    for reported, expected in (
        (("not_allowed", b""), "refused"),
        (("", b"[{"), "protocol"),
        (("", b"\xff"), "protocol"),
    ):
        tree.answers[operations.METRICS.name] = reported
        code, answer = await world.ask(served, Verb.METRICS, views.Metrics(server="c1"))
        assert code == expected, answer
    code, answer = await world.ask(served, Verb.METRICS, views.Metrics(server="c2"))
    assert (code, answer["hint"]) == ("not_found", "run `tiercast servers` to see the existing servers")


def facts(seq: int) -> dict[names.ServerId, convergence.Facts]:
    state = messages.AckState(
        names.Version(1, 1), names.Digest(""), messages.Level.READY, messages.Outcome.OK, names.Epoch(1, seq)
    )
    return {names.ServerId("a"): convergence.Facts({names.LinkId(1): None}, state)}


def test_a_server_is_polled_again_after_a_change_an_hour_or_a_timeout() -> None:
    totals, server = server_counts.Totals(), names.ServerId("a")
    assert totals.due_servers(facts(1), 0.0) == [server]
    totals.record_miss(server, 0.0)
    assert totals.due_servers(facts(1), 9.0) == []
    assert totals.due_servers(facts(1), 10.0) == [server]
    totals.record_counts(server, names.Epoch(1, 1), measurements.ServerMetrics(), 10.0)
    assert totals.due_servers(facts(1), 100.0) == []
    assert totals.due_servers(facts(2), 100.0) == [server]
    assert totals.due_servers(facts(1), 3610.0) == [server]


def test_a_total_never_falls_and_counts_from_the_first_answer() -> None:
    totals, server = server_counts.Totals(), names.ServerId("a")
    seen = []
    for number in (7, 9, 2, 4):  # a role that was moved away and back begins anew
        counts = measurements.ServerMetrics({"web1": {"crash": number}})
        totals.record_counts(server, names.Epoch(1, number), counts, 0.0)
        totals.record_miss(server, 0.0)
        seen.append(totals.restarts["crash"])
    assert seen == [0, 2, 2, 4]
    assert set(totals.restarts) == {*measurements.RESTARTS, server_counts.OTHER}


ROLES = (
    server_status.RoleStatus("web1", "process", "failed", "accepted", "r7", "exited", "with 1"),
    server_status.RoleStatus('we"b\n2', "process", "healthy", "ready", "r7", "", ""),
)
NO_SUCH_PID = 2**22 + 1  # above the largest process id that Linux allows
NOW = server_status.Status(
    "n1", "north", "placed", "g2.r7", "d" * 64, "accepted", "failed", "", 3, "icn1 10.0.0.1:7402", "", 12.5,
    (server_status.NodeStatus("web1@a", "running", NO_SUCH_PID, 2, ROLES),), 1_800_000_000.0, program="0.2.0",
)  # fmt: skip


def test_a_server_names_its_nodes_roles_and_programs() -> None:
    histories = {"web1": program_messages.History(1_700_000_000.0, {"crash": 4, "change": 1})}
    machine = own_metrics.ResourceUsage(1.5, 10**9, {NO_SUCH_PID: 4096})
    found = tuple(own_metrics.metric_families(NOW, histories, machine))
    assert all(family.is_valid for family in found)
    shown = values(found)
    assert shown["tiercast_server_revision"] == 7
    assert shown["tiercast_server_ready"] == 0
    assert shown["tiercast_server_stale_seconds"] == 12.5
    assert shown['tiercast_node_restarts_total{node="web1@a"}'] == 2
    assert shown['tiercast_role_restarts_total{reason="crash",role="web1"}'] == 4
    assert shown['tiercast_role_restarts_total{reason="probe",role="web1"}'] == 0
    assert shown['tiercast_role_healthy{role="web1",type="process"}'] == 0
    assert shown['tiercast_role_healthy{role="we\\"b\\n2",type="process"}'] == 1
    assert own_metrics.counts(NOW, {**histories, "web2": program_messages.History()}) == measurements.ServerMetrics(
        {"web1": {"crash": 4, "change": 1}}, 1_800_000_000.0
    )


def test_what_the_machine_does_not_tell_is_left_out(tmp_path: Any) -> None:
    found = own_metrics.measure(settings.ServerDirectoryLayout(tmp_path), NOW.nodes)
    assert found.cpu_s > 0
    assert found.free_bytes
    assert set(found.memory_bytes) == {0}
    gone = own_metrics.measure(settings.ServerDirectoryLayout(tmp_path / "nowhere"), ())
    assert gone.free_bytes is None
    assert "tiercast_server_disk_free_bytes" not in values(tuple(own_metrics.metric_families(NOW, {}, gone)))


def test_every_state_of_a_server_says_something_about_its_roles() -> None:
    moving = {str(sync) for sync in sync_states.MOVING}
    reported = {str(sync) for sync in convergence.Sync} - moving - {convergence.Sync.CONVERGED}
    assert reported <= monitoring_metrics.ROLE_STATES_BY_WORD.keys()
