"""New parameters must make a program ready in time, and must keep it healthy for a while."""

import types

import msgspec
import pytest

from nodeagent.basedrole import events
from nodeagent.roles import process_params
from nodeagent.roles.jobs import params as job_params
from nodeagent.roles.programs import finished
from tests.unit.nodeagent.basedrole.node_scenario import HEALTHY, ONE, Node, configured, wanted
from tiercast.common import limits, settings
from tiercast_core import role

EXITED = role.Report(role.Health.PROGRESSING, "exited")


def program(version, **params):
    return msgspec.structs.replace(wanted(), type="process", params={"command": [version], **params})


def restarted(*, has_worked=True, steady_s=0.0, **params):
    """Return a node whose program has just started with its second version."""
    node = Node()
    node.feed(configured(1, program("1", **params)), events.RoleStarted(ONE, steady_s=steady_s))
    if has_worked:
        node.feed(events.HealthReported(ONE, HEALTHY))
        assert node.says() == (1, "ready", "ok", "")
    node.feed(configured(2, program("2", **params)), events.RoleRestartNeeded(ONE), events.RoleStopped(ONE))
    node.feed(events.RoleStarted(ONE, steady_s=steady_s))
    return node


def tick(node, now):
    node.now = now
    return node.feed(events.Tick())


def test_a_program_that_never_becomes_ready_falls_back():
    node = restarted()
    assert tick(node, limits.READY_TIMEOUT_S) == [events.Stop(ONE, "crash")]
    assert node.feed(events.RoleStopped(ONE)) == [events.Start(ONE, program("1"))]
    assert node.says() == (2, "accepted", "failed", "ready_timeout")


@pytest.mark.parametrize(
    ("before", "after", "pilot_limit_s"),
    [
        ({}, {}, 70),
        ({}, {"start_timeout": "5m"}, 300),
        ({}, {"ready": {"after": "2m"}}, 300),
        ({"stateful": True}, {"stateful": True}, 300),
        ({"restart": "never"}, {"restart": "never"}, 300),
    ],
    ids=str,
)
@pytest.mark.parametrize("is_pilot", [True, False])
def test_a_pilot_gets_the_usual_start_time_plus_a_margin(before, after, pilot_limit_s, is_pilot):
    node, limit_s = Node(), pilot_limit_s if is_pilot else 300
    node.feed(configured(1, program("1", **before)), events.RoleStarted(ONE, 300))
    node.now = 20
    node.feed(events.HealthReported(ONE, HEALTHY))
    node.feed(configured(2, program("2", **after)), events.RoleRestartNeeded(ONE), events.RoleStopped(ONE))
    node.feed(events.RoleStarted(ONE, 300, is_on_trial=is_pilot))
    tick(node, 20 + limit_s - 1)
    assert node.says()[2] == "ok"
    tick(node, 20 + limit_s)
    assert node.says()[2:] == ("failed", "ready_timeout")


@pytest.mark.parametrize(
    "given",
    [
        {"stateful": True},
        {"data_directory": "/srv/db"},
        {"standby": ["follow"]},
        {"ready": {"done": True}},
        {"restart": "never"},
        {"has_worked": False},
    ],
    ids=str,
)
def test_a_slow_program_stays_if_it_has_data_must_finish_or_has_never_worked(given):
    node = restarted(**given)
    assert tick(node, limits.READY_TIMEOUT_S) == []
    assert node.says() == (2, "applied", "failed", "ready_timeout")


def test_a_changed_program_is_ready_once_it_has_stayed_healthy():
    node = restarted(steady_s=5.0)
    node.feed(events.HealthReported(ONE, HEALTHY))
    tick(node, 3.0)
    node.feed(events.HealthReported(ONE, EXITED), events.HealthReported(ONE, HEALTHY))
    tick(node, 7.9)
    assert (node.says(), node.ack.roles[0].outage) == ((2, "applied", "ok", ""), "")
    tick(node, 8.0)
    assert node.says() == (2, "ready", "ok", "")


def test_parameters_that_were_healthy_only_briefly_do_not_become_the_fallback():
    node = restarted(steady_s=5.0)
    node.feed(events.HealthReported(ONE, HEALTHY), configured(3, program("3")))
    node.feed(events.RoleFailed(ONE, "exception", "boom"))
    assert node.feed(events.RoleStopped(ONE)) == [events.Start(ONE, program("1"))]


@pytest.mark.parametrize(("quick", "after", "steady_s"), [("", "10s", 5.0), ("1", "1s", 0.0)])
def test_only_development_servers_watch_a_program_briefly(monkeypatch, quick, after, steady_s):
    monkeypatch.setenv(settings.QUICK_READINESS, quick)
    plain, probed = (
        msgspec.convert({"command": ["shop"], **extra}, process_params.ProcessParams)
        for extra in ({}, {"ready": {"tcp": 80}})
    )
    assert (plain.ready.after, process_params.steady_s(plain), process_params.steady_s(probed)) == (after, 0, steady_s)


@pytest.mark.parametrize(("after", "limit_s"), [("10s", 300), ("5m", 600), ("1h", 3900)])
def test_the_start_timeout_does_not_end_before_the_time_of_after(after, limit_s):
    params = msgspec.convert({"command": ["shop"], "ready": {"after": after}}, process_params.ProcessParams)
    assert process_params.ready_timeout_s(params) == limit_s


@pytest.mark.parametrize("quick", ["", "1"])
def test_a_job_is_valid_with_either_default_of_ready(monkeypatch, quick):
    monkeypatch.setenv(settings.QUICK_READINESS, quick)
    assert msgspec.convert({"command": ["report"], "schedule": "0 3 * * *"}, job_params.JobParams).command


def test_the_default_of_ready_does_not_make_a_finished_program_run_again(monkeypatch):
    def digest(**extra):
        params = msgspec.convert({"command": ["migrate"], "restart": "never", **extra}, process_params.ProcessParams)
        return finished._params_digest(types.SimpleNamespace(params=params))

    monkeypatch.delenv(settings.QUICK_READINESS)
    assert digest() == digest(ready={"after": "1s"}) != digest(ready={"after": "10s"})
