"""After an upgrade the nodes of a server are restarted one by one with the new program, those of others on request
only.
"""

import msgspec

from nodeagent.servershell import events
from nodeagent.servershell.workers import node_set
from tests.unit.nodeagent.servershell import running_workers
from tiercast_core import effects, names, program
from tiercast_core.propagation.protocol import messages

NOW = effects.ProcessId(8, 2, "boot")
OLD = messages.AckState(
    names.Version(1, 1), names.Digest("d"), messages.Level.READY, messages.Outcome.OK, names.Epoch(1, 1)
)
NEW = msgspec.structs.replace(OLD, program=program.VERSION)


def upgraded() -> node_set.WorkerSet:
    """Of a ServerShell that has adopted nodes of an older program."""
    made = running_workers.running()
    for number, one in enumerate(made.nodes.values()):
        one.on_connected(names.LinkId(number + 1), OLD)
    return made


def played(made: node_set.WorkerSet, ack: messages.AckState = NEW) -> list[str]:
    """The nodes that were restarted, in order; each is ready before the next one stops."""
    order: list[str] = []
    for _ in range(100):
        outputs = made.converge(2.0).outputs
        stopped = [one.name for one in outputs if isinstance(one, events.SignalNode)]
        assert len(stopped) <= 1
        for name in stopped:
            order.append(name)
            made.handle_event(events.NodeExited(name, effects.Exit(running_workers.RUNS, 0)), 2.0)
        for one in outputs:
            if isinstance(one, events.SpawnNode):
                made.handle_event(events.NodeStarted(one.name, NOW), 2.0)
                made.nodes[one.name].on_connected(names.LinkId(99), ack)
    return order


def types(made: node_set.WorkerSet, name: str) -> set[str]:
    return {role.type for role in made.nodes[names.NodeName(name)].planned.roles}


def test_the_systems_own_nodes_are_restarted_one_by_one_and_mic_last() -> None:
    made = upgraded()
    made.refresh.begin(made.nodes, everything=False)
    order = played(made)
    assert order
    assert all(types(made, name) <= {"mic", "ic", "dc", "ws"} for name in order)
    assert [("mic" in types(made, name)) for name in order] == sorted("mic" in types(made, name) for name in order)
    made.refresh.begin(made.nodes, everything=False)
    assert played(made) == [], "they run the new program"


def test_all_nodes_are_restarted_on_request() -> None:
    made = upgraded()
    made.refresh.begin(made.nodes, everything=True)
    assert sorted(played(made)) == sorted(made.nodes)


def test_one_that_does_not_get_ready_ends_the_round() -> None:
    made = upgraded()
    made.refresh.begin(made.nodes, everything=True)
    failed = msgspec.structs.replace(NEW, level=messages.Level.ACCEPTED, outcome=messages.Outcome.FAILED)
    assert len(played(made, failed)) == 1
