"""The identities of worker processes, and a server on which all of them run."""

from nodeagent.servershell import events
from nodeagent.servershell.workers import node_set
from tests.support import builders
from tiercast_core import effects, names
from tiercast_core.document import expansion, topology

NAME = names.ServerName("n1")
RUNS = effects.ProcessId(7, 1, "boot")
PROCESS = effects.ProcessId(100, 7, "boot")
LINK = names.LinkId(1)


def running() -> node_set.WorkerSet:
    """All nodes of n1 run."""
    made = node_set.WorkerSet()
    made.began = True
    made.plan(topology.nodes(expansion.expand(builders.document()), NAME))
    started = made.converge(1.0).outputs
    assert started
    for one in started:
        assert isinstance(one, events.SpawnNode)
        made.handle_event(events.NodeStarted(one.name, RUNS), 1.0)
    return made
