"""What a ServerShell does with its worker nodes, as short scenarios for the pure state machine."""

import pathlib

import anyio
import msgspec
import pytest

from nodeagent.basedrole import events as role_events
from nodeagent.basedrole import follower
from nodeagent.main import node
from nodeagent.servershell import acks, core
from nodeagent.servershell import events as shell_events
from nodeagent.supervision import machine, spec
from tests.security import cluster
from tests.support import feature_rows
from tests.unit.nodeagent.servershell.running_workers import LINK, PROCESS
from tiercast.common import limits
from tiercast_core import effects, names
from tiercast_core.document import model
from tiercast_core.propagation import operations
from tiercast_core.propagation.child import subscriber
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.propagation.transfer import encoding


@pytest.fixture(scope="module")
def made() -> cluster.Cluster:
    return cluster.Cluster()


def with_node(made: cluster.Cluster, now: float = 1.0) -> core.Shell:
    """A ServerShell with its node running and linked."""
    shell = made.shell()
    shell.handle(shell_events.NodeStarted(cluster.NODE, PROCESS), now)
    cluster.come(shell, LINK, "process 100", made.hello(cluster.KINDS.NODE, cluster.NODE), now)
    assert shell.nodes[cluster.NODE].link == LINK
    return shell


def test_a_heartbeat_does_not_scan_all_workers(made: cluster.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    shell = with_node(made)
    monkeypatch.delattr(acks, "roll_up")
    assert cluster.hear(shell, LINK, messages.Heartbeat(b"", made.content.numbers, 0)) == ()


@pytest.mark.parametrize(("max_protocol", "is_offered"), [(feature_rows.OLD, False), (feature_rows.NEW, True)])
@pytest.mark.usefixtures("example_features")
def test_a_worker_process_is_not_offered_a_document_that_it_cannot_read(made, max_protocol, is_offered):
    body = model.canonical(msgspec.structs.replace(cluster.document(), keys=model.Keys(publish=("flags/",))))
    record, target = made.pair(2, model.digest(body), len(body))
    shell = made.shell()
    shell.handle(shell_events.NodeStarted(cluster.NODE, PROCESS), 1.0)
    cluster.come(
        shell, LINK, "process 100", made.hello(cluster.KINDS.NODE, cluster.NODE, max_protocol=max_protocol), 1.0
    )
    shell.verifier.bodies.add(model.digest(body), body)
    shell.verifier.content = shell.content.with_objects((record, target))
    outputs = (*shell._on_content_changed(2.0), *shell.handle(events.Tick(), 2.0))
    verdict = shell._build_ack()
    assert bool(cluster.sent_frames(outputs, messages.Offer)) is is_offered
    assert verdict.code == ("" if is_offered else "old_worker")
    assert verdict.workers == (() if is_offered else (messages.OldWorker(cluster.NODE, max_protocol),))
    assert signals(list(outputs)) == []


def test_a_worker_process_that_cannot_read_the_document_is_replaced_if_its_roles_change(made):
    shell = with_node(made)
    worker = shell.nodes[cluster.NODE]
    first, *others = worker.planned.roles
    changed = msgspec.structs.replace(first, params={**first.params, "port": 9999})
    worker.plan(msgspec.structs.replace(worker.planned, roles=(changed, *others)))
    worker.on_hello(3, ("keys",))
    assert len(signals(list(shell.handle(events.Tick(), 2.0)))) == 1
    assert signals(list(shell.handle(events.Tick(), 2.5))) == []


# --- retry ----------------------------------------------------------------------------------------------------------


def test_retry_is_sent_to_every_connected_worker(made: cluster.Cluster) -> None:
    shell = with_node(made)
    cluster.come(shell, 2, "process 8", made.hello(cluster.KINDS.LOCAL, "command"))
    outputs = cluster.hear(shell, 2, messages.Ask(1, "retry", "", True, b""))
    sent = [one.links for one in outputs if isinstance(one, events.Send) and isinstance(one.frame, messages.Ask)]
    assert sent == [(LINK,)]
    (ask,) = cluster.sent_frames(outputs, messages.Ask)
    assert isinstance(ask, messages.Ask)
    assert ask.verb == operations.RETRY.name
    answered = cluster.hear(shell, 1, messages.Answer(ask.id, "", True, b""))
    assert [one for one in answered if isinstance(one, requests.Answered)] == [requests.Answered(0, "", b"")]


def linked_follower(made: cluster.Cluster) -> follower.Follower:
    identity = follower.NodeIdentity(cluster.CLUSTER, names.ServerName("n1"), cluster.NODE, 1, made.trust.raw, "socket")
    one = follower.Follower(identity)
    one.begin(0.0)
    one.handle(events.Opened(1, LINK, names.ServerId("process 1")), 0.0)
    one.handle(
        events.FrameReceived(
            LINK, messages.Welcome(1, cluster.CLUSTER, 0, made.content.numbers, b"", max_protocol=messages.PROTOCOL)
        ),
        0.0,
    )
    assert one.subscriber.link == LINK
    return one


def test_a_worker_accepts_only_retry_and_only_from_its_agent(made: cluster.Cluster) -> None:
    for verb in ("retry", "status", "stop", "boot", ""):
        one = linked_follower(made)
        outputs = one.handle(events.FrameReceived(LINK, messages.Ask(1, verb, "", True, b"")), 1.0)
        (answer,) = cluster.sent_frames(outputs, messages.Answer)
        assert isinstance(answer, messages.Answer)
        assert answer.code == ("" if verb == "retry" else "not_allowed")
        assert (follower.Retry() in outputs) == (verb == "retry")
        assert not one.handle(events.FrameReceived(names.LinkId(2), messages.Ask(1, verb, "", True, b"")), 1.0)


def test_a_worker_passes_retry_to_its_roles(made: cluster.Cluster, tmp_path: pathlib.Path) -> None:
    given = spec.Spec(
        cluster=cluster.CLUSTER,
        server=names.ServerName("n1"),
        node=cluster.NODE,
        boot=1,
        trust=made.trust.raw,
        socket=f"{tmp_path}/socket",
        server_directory=str(tmp_path),
        node_directory=str(tmp_path),
        version=names.NO_VERSION,
        given_up="",
    )

    async def perform() -> node.Node:
        one = node.Node(given)
        one._perform(follower.Retry())
        return one

    assert role_events.Retry() in anyio.run(perform)._host._inbox


# --- the document is lost --------------------------------------------------------------------------------------------


def without_its_document(made: cluster.Cluster, floor: names.Version, name: str = "n1") -> core.Shell:
    """A ServerShell that starts beside its running node and finds the stored document damaged."""
    me = subscriber.Me(cluster.CLUSTER, cluster.KINDS.SHELL, "", cluster.sid(name))
    left = msgspec.structs.replace(made.own(name), target=None, record=None)
    shell = core.Shell(me, left, encoding.BodyCache(), 2, (), floor)
    shell.handle(shell_events.NodeAdopted(cluster.NODE, PROCESS), 0.0)
    return shell


def test_nodes_go_on_while_the_document_that_wants_them_is_lost(made: cluster.Cluster) -> None:
    shell = without_its_document(made, names.Version(1, 1))
    outputs = [*shell.handle(shell_events.AdoptionFinished(), 0.0), *ticking(shell, 0.0, 30.0)]
    assert signals(outputs) == []
    assert (shell.status(30.0).state, "is damaged" in shell.status(30.0).detail) == ("placed", True)
    shell.verifier.bodies.add(made.digest, made.body)
    shell.verifier.content = made.own("n1")
    outputs = [*shell._on_content_changed(31.0), *ticking(shell, 31.0, 40.0)]
    assert signals(outputs) == []
    assert shell.nodes[cluster.NODE].planned is not None


def test_a_server_that_stops_or_never_had_a_document_ends_them_all_the_same(made: cluster.Cluster) -> None:
    stopped = without_its_document(made, names.Version(1, 1))
    stopped.handle(shell_events.AdoptionFinished(), 0.0)
    assert signals(list(stopped.handle(shell_events.StopNodes(), 1.0)))
    new = without_its_document(made, names.NO_VERSION)
    assert signals(list(new.handle(shell_events.AdoptionFinished(), 0.0)))


# --- frozen nodes ---------------------------------------------------------------------------------------------------


def ticking(shell: core.Shell, since: float, until: float, step: float = 1.0) -> list[object]:
    outputs: list[object] = []
    now = since
    while now <= until:
        outputs += shell.handle(events.Tick(), now)
        now += step
    return outputs


def signals(outputs: list[object]) -> list[shell_events.SignalNode]:
    return [one for one in outputs if isinstance(one, shell_events.SignalNode)]


KILLED = shell_events.SignalNode(cluster.NODE, PROCESS, machine.SIGKILL, True)


def test_a_running_worker_without_heartbeats_is_killed_and_reported(made: cluster.Cluster) -> None:
    shell = with_node(made)
    shell.handle(events.Disconnected(LINK, "silent"), 10.0)
    assert signals(ticking(shell, 10.0, 9.0 + limits.READY_TIMEOUT_S)) == []
    assert shell.deadline <= 10.0 + limits.READY_TIMEOUT_S
    assert signals(ticking(shell, 10.0 + limits.READY_TIMEOUT_S, 80.0)) == [KILLED]
    status = shell.status(80.0)
    assert status.outcome == "failed"
    assert status.detail.startswith("node_silent: ")
    assert "no heartbeat for 60 s" in status.detail
    ended = effects.Exit(PROCESS, -machine.SIGKILL)
    shell.handle(shell_events.NodeExited(cluster.NODE, ended), 80.0)
    assert shell.nodes[cluster.NODE].restarts == 1
    spawned = [one for one in ticking(shell, 81.0, 82.0) if isinstance(one, shell_events.SpawnNode)]
    assert [one.name for one in spawned] == [cluster.NODE]
    shell.handle(shell_events.NodeStarted(cluster.NODE, msgspec.structs.replace(PROCESS, pid=200)), 83.0)
    assert shell.status(83.0).detail.startswith("node_silent: ")
    cluster.come(shell, 3, "process 200", made.hello(cluster.KINDS.NODE, cluster.NODE), 84.0)
    assert shell.status(84.0).detail == ""


def test_a_node_that_comes_back_in_time_is_left_alone(made: cluster.Cluster) -> None:
    shell = with_node(made)
    shell.handle(events.Disconnected(LINK, "silent"), 10.0)
    assert signals(ticking(shell, 10.0, 50.0)) == []
    cluster.come(shell, 3, "process 100", made.hello(cluster.KINDS.NODE, cluster.NODE), 50.0)
    shell.handle(events.Disconnected(names.LinkId(3), "silent"), 60.0)
    assert signals(ticking(shell, 60.0, 110.0)) == []


def test_a_node_is_not_blamed_for_the_time_its_servershell_stood_still(made: cluster.Cluster) -> None:
    shell = with_node(made)
    shell.handle(events.Disconnected(LINK, "silent"), 10.0)
    assert signals(ticking(shell, 10.0, 20.0)) == []
    assert signals(ticking(shell, 500.0, 540.0)) == []
    assert signals(ticking(shell, 541.0, 560.0)) == [KILLED]


# --- reports about roles -- ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("level", "outcome", "health", "shown"),
    [
        (messages.Level.READY, messages.Outcome.OK, "healthy", "healthy"),
        (messages.Level.APPLIED, messages.Outcome.OK, "progressing", "progressing"),
        (messages.Level.APPLIED, messages.Outcome.OK, "degraded", "degraded"),
        (messages.Level.APPLIED, messages.Outcome.FAILED, "degraded", "degraded"),
        (messages.Level.APPLIED, messages.Outcome.FAILED, "progressing", "failed"),
        (messages.Level.ACCEPTED, messages.Outcome.REFUSED, "", "failed"),
        (messages.Level.ACCEPTED, messages.Outcome.OK, "", "progressing"),
    ],
)
def test_a_role_is_shown_in_its_own_word(
    made: cluster.Cluster, level: messages.Level, outcome: messages.Outcome, health: str, shown: str
) -> None:
    shell = with_node(made)
    role = shell.nodes[cluster.NODE].roles[0]
    reported = messages.RoleAck(role, level, outcome, "", "", health)
    ack = made.ack(level=level, outcome=outcome, roles=(reported,))
    cluster.hear(shell, 1, messages.Ack(ack))
    (one,) = [each for each in shell.status(3.0).nodes if each.node == cluster.NODE]
    assert one.roles[0].health == shown
    assert one.roles[0].refused is (outcome is messages.Outcome.REFUSED)
