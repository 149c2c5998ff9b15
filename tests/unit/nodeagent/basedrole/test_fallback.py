"""A program that runs with earlier parameters still gets the current address of its database, and still
needs a lease.
"""

import msgspec
import pytest

from nodeagent.basedrole import events
from tests.unit.nodeagent.basedrole.node_scenario import HEALTHY, ONE, Node, view, wanted
from tiercast.common import limits
from tiercast_core import role
from tiercast_core.document import references

FAILED = role.Report(role.Health.FAILED, "crash_loop")


def program(release, database=None, **params):
    written = {"command": [release, *(["{address:db1}"] if database else [])], **params}
    values = {"address:db1": database} if database else {}
    plain = wanted(**references.fill(written, values))
    return msgspec.structs.replace(plain, type="process", written=written if values else None, references=values)


def node_with(first):
    node = Node()
    node.feed(events.Configured(view(1), (first,)), events.RoleStarted(ONE), events.HealthReported(ONE, HEALTHY))
    return node


def fail(node, broken, **more):
    """Let the parameters crash, and return those with which the program starts instead."""
    node.feed(events.Configured(view(2), (broken,), **more), events.RoleRestartNeeded(ONE), events.RoleStopped(ONE))
    (start,) = node.feed(events.RoleStarted(ONE), events.HealthReported(ONE, FAILED), events.RoleStopped(ONE))[-1:]
    node.feed(events.RoleStarted(ONE), events.HealthReported(ONE, HEALTHY))
    return start.wanted


def test_the_last_good_parameters_follow_a_switchover():
    node = node_with(program("good", "10.0.0.1"))
    assert fail(node, program("broken", "10.0.0.1")) == program("good", "10.0.0.1")
    assert fail(node, program("broken", "10.0.0.2")) == program("good", "10.0.0.2")


def test_they_follow_even_if_the_broken_release_has_dropped_the_reference():
    node = node_with(program("good", "10.0.0.1"))
    fail(node, program("broken"))
    moved = events.Configured(view(2), (program("broken"),), addresses={"address:db1": "10.0.0.2"})
    assert node.feed(moved)[-1].new == program("good", "10.0.0.2")


@pytest.mark.parametrize("awaiting", [{}, {ONE: "artifact_pending"}], ids=["rejected", "downloading"])
def test_a_program_that_cannot_take_its_new_parameters_is_restarted_with_the_new_address(awaiting):
    node = node_with(program("good", "10.0.0.1"))
    node.feed(events.Configured(view(2), (program("new", "10.0.0.2"),), awaiting=awaiting))
    if not awaiting:
        node.feed(events.RoleRefused(ONE, "check_failed", ""))
    assert node.done[-1].new == program("good", "10.0.0.2")
    start = node.feed(events.RoleRestartNeeded(ONE), events.RoleStopped(ONE))[-1]
    assert start == events.Start(ONE, program("good", "10.0.0.2"))


def test_parameters_from_before_the_group_was_formed_wait_for_a_lease():
    started = fail(node_with(program("good")), program("broken", standby=["follow"], lease="30s"))
    assert started == program("good", standby=["follow"], lease="0s")


def client(release, password):
    return program(release, "10.0.0.1", secrets={"db": {"from": "db/north", "pin": f"{password}-{'a' * 32}"}})


def test_a_fallback_tries_the_new_password_and_then_the_old_one():
    node = node_with(client("good", 1))
    assert fail(node, client("broken", 2)) == client("good", 2)
    assert node.feed(events.HealthReported(ONE, FAILED), events.RoleStopped(ONE))[-1].wanted == client("good", 1)


def test_a_program_that_fails_with_only_a_new_password_returns_to_the_old_one():
    assert fail(node_with(client("good", 1)), client("good", 2)) == client("good", 1)


def test_a_program_that_rejects_its_new_parameters_still_gets_the_new_password():
    node = node_with(client("good", 1))
    node.feed(events.Configured(view(2), (client("invalid", 2),)), events.RoleRefused(ONE, "check_failed", ""))
    assert node.done[-1].new == client("good", 2)


@pytest.mark.parametrize("password", [1, 2])
def test_a_client_that_never_becomes_ready_falls_back_with_the_current_password(password):
    node = node_with(client("good", 1))
    node.feed(events.Configured(view(2), (client("hanging", password),)), events.RoleRestartNeeded(ONE))
    node.feed(events.RoleStopped(ONE), events.RoleStarted(ONE))
    node.now = limits.READY_TIMEOUT_S
    assert node.feed(events.Tick()) == [events.Stop(ONE, "crash")]
    assert node.feed(events.RoleStopped(ONE)) == [events.Start(ONE, client("good", password))]


def test_a_client_that_waits_with_only_a_new_password_keeps_that_password():
    node = node_with(client("good", 1))
    node.feed(events.Configured(view(2), (client("good", 2),)), events.RoleRestartNeeded(ONE))
    node.feed(events.RoleStopped(ONE), events.RoleStarted(ONE))
    node.now = limits.READY_TIMEOUT_S
    assert node.feed(events.Tick()) == []
