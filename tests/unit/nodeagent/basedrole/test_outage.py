"""How a worker process classifies the time in which a role does not serve."""

from nodeagent.basedrole import events, outage
from tests.unit.nodeagent.basedrole.node_scenario import HEALTHY, ONE, Node, configured, wanted
from tiercast_core import role
from tiercast_core.propagation.protocol import messages

NOT_READY = role.Report(role.Health.PROGRESSING, "not_ready")
STARTED = events.RoleStarted(ONE, patience_s=300)


def after(node, seconds):
    """Let time pass, with a tick at each deadline only, and return the role's outage."""
    end = node.now + seconds
    while node.machine.deadline is not None and node.machine.deadline <= end:
        node.now = node.machine.deadline
        node.feed(events.Tick())
    node.now = end
    return node.ack.roles[0].outage


def restart(node):
    node.feed(events.Restart(ONE), events.RoleStopped(ONE), STARTED, events.HealthReported(ONE, NOT_READY))


def test_a_role_that_stops_serving_by_itself_has_an_unplanned_outage_until_it_serves_again():
    node = Node().running()
    node.feed(events.HealthReported(ONE, NOT_READY))
    assert [after(node, outage.NOTICE_S - 1), after(node, 1)] == ["", messages.UNPLANNED]
    restart(node)
    assert after(node, 1) == messages.UNPLANNED
    node.feed(events.HealthReported(ONE, HEALTHY))
    assert after(node, 0) == ""


def test_a_start_is_slow_only_in_comparison_with_the_earlier_starts():
    node = Node()
    node.feed(configured(1, wanted()), STARTED)
    assert after(node, 100) == messages.NORMAL_START
    node.feed(events.HealthReported(ONE, HEALTHY))
    restart(node)
    assert [after(node, 229), after(node, 1)] == [messages.NORMAL_START, messages.SLOW_START]


def test_a_long_check_or_stop_before_a_change_is_no_outage():
    node = Node().running(a=1)
    node.feed(configured(2, wanted(a=2)))
    assert after(node, 40) == ""
    node.feed(events.RoleRestartNeeded(ONE))
    assert after(node, 40) == ""
    node.feed(events.RoleStopped(ONE), STARTED)
    assert after(node, 10) == messages.NORMAL_START


def test_earlier_parameters_that_stop_serving_during_a_download_are_an_unplanned_outage():
    node = Node().running(a=1)
    change = configured(2, wanted(a=2))
    node.feed(events.Configured(change.view, change.roles, awaiting={ONE: messages.ARTIFACT_PENDING}))
    assert after(node, 100) == ""
    node.feed(events.HealthReported(ONE, NOT_READY))
    assert after(node, 10) == messages.UNPLANNED
