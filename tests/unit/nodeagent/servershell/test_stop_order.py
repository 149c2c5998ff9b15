"""Worker processes stop in the reverse of the order that `start_after` gives them."""

import msgspec
import pytest

from nodeagent.servershell import acks, events
from nodeagent.servershell.workers import node_set
from nodeagent.supervision import orphans, ready_marks, stop_order
from tests.support import builders
from tiercast.common import limits
from tiercast_core import effects, names
from tiercast_core.document import expansion, long_stops, topology
from tiercast_core.host import procfs
from tiercast_core.propagation.protocol import messages

PROCESS = effects.ProcessId(7, 1, "boot")


def running_chain():
    plain = builders.written(builders.document())
    for name, after in (("db", []), ("shop", ["db"]), ("proxy", ["shop"])):
        plain["roles"][name] = {"type": "process", "params": {"command": ["run"], "start_after": after}}
        plain["structure"]["north"]["n1"].append(name)
    nodes = topology.nodes(expansion.expand(builders.document(**plain)), names.ServerName("n1"))
    workers = node_set.WorkerSet()
    workers.began = True
    workers.plan(node for node in nodes if node.roles[0].name in {"db", "shop", "proxy"})
    for spawn in workers.converge(1.0).outputs:
        workers.handle_event(events.NodeStarted(spawn.name, PROCESS), 1.0)
    return workers


def signalled(workers, now):
    return [output.name for output in workers.converge(now).outputs if isinstance(output, events.SignalNode)]


@pytest.mark.parametrize("stop", [node_set.WorkerSet.stop, lambda workers: workers.plan(())])
def test_each_worker_process_stops_after_those_that_depend_on_it(stop):
    workers = running_chain()
    stop(workers)
    for role in ("proxy", "shop", "db"):
        (name,) = signalled(workers, 2.0)
        assert name.startswith(role)
        assert signalled(workers, 2.0) == []
        workers.handle_event(events.NodeExited(name, effects.Exit(PROCESS, 0)), 2.0)


def test_the_order_delays_a_stop_only_for_a_limited_time():
    workers = running_chain()
    workers.stop()
    (first,) = signalled(workers, 2.0)
    workers.handle_event(events.NodeExited(first, effects.Exit(PROCESS, 0)), 30.0)
    signalled(workers, 30.0)
    assert min(workers.deadlines) == 2.0 + limits.NODE_STOP_TIMEOUT_S
    assert [name.split("@")[0] for name in signalled(workers, min(workers.deadlines))] == ["db"]


def draining(workers, role):
    """Let the worker process of a role report a long stop, and return that process."""
    item = next(item for name, item in workers.nodes.items() if name.startswith(role))
    roles = (messages.RoleAck(role, messages.Level.ACCEPTED, messages.Outcome.OK, long_stops.DRAINING),)
    state = (names.NO_VERSION, "", messages.Level.ACCEPTED, messages.Outcome.OK, names.Epoch(1, 1))
    item.on_connected(1, messages.AckState(*state, roles=roles, max_protocol=messages.PROTOCOL))
    return item


def test_a_draining_process_is_not_killed_and_keeps_what_it_depends_on_until_it_hangs():
    workers = running_chain()
    workers.stop()
    signalled(workers, 2.0)
    proxy = draining(workers, "proxy")
    for item in workers.nodes.values():
        item.link = 1
    while (now := min(workers.deadlines)) < 1000:
        assert (workers.check_responsive(now), signalled(workers, now)) == ([], [])
    proxy.on_disconnected()
    assert workers.check_responsive(now) == []
    assert [output.name for output in workers.check_responsive(now + limits.NODE_STOP_TIMEOUT_S)] == [proxy.name]


def test_other_processes_start_and_get_changes_while_a_removed_role_drains():
    workers = running_chain()
    db, proxy, shop = (workers.nodes[name].planned for name in sorted(workers.nodes))
    added = msgspec.structs.replace(db, name="new", roles=(msgspec.structs.replace(db.roles[0], name="new"),))
    workers.plan((db, shop, added, msgspec.structs.replace(proxy, name="moved")))
    assert not workers.converge(2.0).settled
    leaving = draining(workers, "proxy")
    step = workers.converge(2.0)
    assert (step.settled, [output.name for output in step.outputs]) == (True, ["new"])
    verdict = acks.roll_up(names.NO_VERSION, "", workers.nodes, placed=True)
    assert (verdict.level, verdict.code) == (messages.Level.ACCEPTED, long_stops.DRAINING)
    assert sorted(role.role for role in verdict.roles) == ["db", "new", "proxy", "shop"]
    workers.handle_event(events.NodeExited(leaving.name, effects.Exit(PROCESS, 0)), 900.0)
    assert [output.name for output in workers.converge(900.0).outputs] == ["moved", leaving.name]


def test_a_cycle_does_not_block_the_stop():
    assert stop_order.first_to_stop({"a": ["b"], "b": ["a"]}) == {"a", "b"}


def test_a_restart_waits_for_a_running_dependent_until_that_is_known_to_stay(tmp_path):
    old, new = names.Version(1, 1), names.Version(1, 2)
    stat = procfs.stat("self")
    orphans.record_main_process(
        tmp_path / "shop", "shop", effects.ProcessId(stat.pid, stat.start_ticks, procfs.boot_id())
    )
    marks = ready_marks.ReadyMarkWriter(tmp_path / "shop")
    for version, changing, waits in ((old, (), True), (new, (), False), (new, ("shop",), True)):
        marks.publish([], ready_marks.Progress(version, {"shop": ("db",)}, changing))
        assert ready_marks.has_changing_dependent(tmp_path, "db", new) is waits
        assert not ready_marks.has_changing_dependent(tmp_path, "other", new)
    orphans.record_main_process(tmp_path / "shop", "shop", PROCESS)  # the program has exited
    assert not ready_marks.has_changing_dependent(tmp_path, "db", new)
