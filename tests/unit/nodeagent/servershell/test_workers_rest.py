"""A server that is about to leave: its nodes stop, its ServerShell goes on and says so, and it can be taken back."""

from nodeagent.servershell import acks, events
from nodeagent.servershell.workers import node_set
from nodeagent.supervision import machine
from tests.unit.nodeagent.servershell.running_workers import RUNS, running
from tiercast_core import effects, names
from tiercast_core.propagation.protocol import messages


def end(made: node_set.WorkerSet) -> None:
    for name in made.nodes:
        made.handle_event(events.NodeExited(name, effects.Exit(RUNS, 0)), 2.0)


def test_at_rest_every_node_stops_and_the_server_goes_on() -> None:
    made = running()
    made.set_suspended(on=True)
    signalled = [one for one in made.converge(2.0).outputs if isinstance(one, events.SignalNode)]
    assert len(signalled) == len(made.nodes)
    end(made)
    quiet = made.converge(3.0)
    assert quiet.outputs == ()
    assert {one.process.state for one in made.nodes.values()} == {machine.State.STOPPED}


def test_at_rest_it_does_not_say_that_it_runs_what_it_should() -> None:
    made = running()
    made.set_suspended(on=True)
    made.converge(2.0)
    end(made)
    made.converge(3.0)
    verdict = acks.roll_up(names.Version(1, 1), names.Digest("d"), made.nodes, placed=True)
    assert verdict.level is messages.Level.ACCEPTED


def test_taken_back_it_starts_everything_again() -> None:
    made = running()
    made.set_suspended(on=True)
    made.converge(2.0)
    end(made)
    made.set_suspended(on=False)
    assert {type(one) for one in made.converge(3.0).outputs} == {events.SpawnNode}
