"""An outdated worker process is replaced when all of its programs restart, and at no other time."""

import msgspec
import pytest

from nodeagent.servershell import events
from nodeagent.servershell.workers import node_set
from nodeagent.supervision import machine
from tiercast_core import effects, names, program
from tiercast_core.document import expansion, topology
from tiercast_core.propagation.protocol import messages

NAME = names.NodeName("shop@10.0.0.1")
PROCESS = effects.ProcessId(7, 1, "boot")
DIGEST = "a" * 64
READY = messages.RoleAck("shop", messages.Level.READY, messages.Outcome.OK, health="healthy")


def worker(kind="process", refresh="", **params):
    role = expansion.PlacedRole(
        name="shop", type=kind, params=params, interface="", address="10.0.0.1", order=None, group=None, id=None,
        enabled=True, separate=False, node=None, site="north", server="n1", refresh=refresh,
    )  # fmt: skip
    return topology.Node(NAME, (role,))


def ack(role=READY, version="0.0.1"):
    return messages.AckState(
        names.Version(1, 1), "d", role.level, role.outcome, names.Epoch(1, 1), roles=(role,), program=version
    )


def adopted(planned, reported):
    workers = node_set.WorkerSet()
    workers.began = True
    workers.handle_event(events.NodeAdopted(NAME, PROCESS), 1.0)
    workers.plan([planned])
    workers.nodes[NAME].on_connected(names.LinkId(1), reported)
    return workers


def change(workers, planned, *, restarts):
    """Return the outputs that follow the assessment of a change."""
    workers.plan([planned])
    (request,) = workers.converge(2.0).outputs
    assert (request.planned, workers.applications_on_hold) == (planned, {"default"})
    workers.handle_event(events.ChangeAssessed(planned, restarts), 2.0)
    assert not workers.applications_on_hold
    return workers.converge(2.0).outputs


def signals(outputs):
    return [output.signal for output in outputs]


def test_a_change_that_restarts_the_program_replaces_its_process_once():
    workers = adopted(worker(command=["1"]), ack())
    assert signals(change(workers, worker(command=["2"]), restarts=True)) == [machine.SIGUSR1]
    assert not workers.converge(2.0).settled, "the outdated process must not receive the change"
    workers.handle_event(events.NodeExited(NAME, effects.Exit(PROCESS, 0)), 3.0)
    assert [type(output) for output in workers.converge(3.0).outputs] == [events.SpawnNode]
    assert workers.nodes[NAME].restarts == 0


def test_a_change_that_restarts_nothing_reaches_the_outdated_process():
    workers = adopted(worker(command=["1"]), ack())
    assert change(workers, worker(command=["1"], health={}), restarts=False) == ()
    assert workers.converge(2.0).settled


def test_the_program_keeps_running_until_its_artifact_has_arrived():
    workers = adopted(worker(command=["1"]), ack())
    assert change(workers, worker(command=["1"], artifacts={"app": f"shop/2@sha256:{DIGEST}"}), restarts=True) == ()
    workers.stock = {"artifacts": frozenset({DIGEST})}
    assert signals(workers.converge(3.0).outputs) == [machine.SIGUSR1]


def test_a_process_with_a_long_stop_keeps_reporting_while_it_stops():
    workers = adopted(worker(command=["1"], stop={"timeout": "10m"}), ack())
    assert signals(change(workers, worker(command=["2"]), restarts=True)) == [machine.SIGTERM]


def test_the_assessment_of_a_superseded_change_is_ignored():
    first, second = worker(command=["1"]), worker(command=["2"])
    workers = adopted(first, ack())
    workers.plan([second])
    workers.converge(2.0)
    workers.plan([first])
    assert workers.converge(2.0).outputs == (events.AssessChange(first, first),)
    workers.handle_event(events.ChangeAssessed(second, restarts=True), 2.0)
    assert workers.converge(2.0).outputs == ()


@pytest.mark.parametrize(("version", "expected"), [("0.0.1", [machine.SIGUSR1]), (program.VERSION, [])])
def test_a_refresh_restarts_only_an_outdated_process(version, expected):
    workers = adopted(worker(), ack(version=version))
    workers.plan([worker(refresh="1.0/5")])
    assert signals(workers.converge(2.0).outputs) == expected


def test_the_refresh_of_an_earlier_upgrade_restarts_nothing():
    assert adopted(worker(refresh="1.0/5"), ack()).converge(2.0).outputs == ()


def test_a_refresh_lets_a_job_finish_its_run():
    workers = adopted(worker("job"), ack())
    workers.plan([worker("job", refresh="1.0/5")])
    assert signals(workers.converge(2.0).outputs) == [machine.SIGUSR1]
    assert workers.nodes[NAME].process.state is machine.State.RUNNING, "no stop timeout applies"
    workers.handle_event(events.NodeExited(NAME, effects.Exit(PROCESS, 0)), 900.0)
    assert [type(output) for output in workers.converge(900.0).outputs] == [events.SpawnNode]


def test_a_crash_of_the_program_replaces_its_process():
    crashed = msgspec.structs.replace(READY, level=messages.Level.APPLIED, code="restarting")
    assert signals(adopted(worker(), ack(crashed)).converge(2.0).outputs) == [machine.SIGTERM]


@pytest.mark.parametrize(("kind", "version"), [("process", program.VERSION), ("job", "0.0.1"), ("mic", "0.0.1")])
def test_a_current_process_a_job_and_a_coordinator_receive_their_change_as_usual(kind, version):
    workers = adopted(worker(kind, command=["1"]), ack(version=version))
    workers.plan([worker(kind, command=["2"])])
    assert workers.converge(2.0) == node_set.ReconcileResult((), settled=True)
