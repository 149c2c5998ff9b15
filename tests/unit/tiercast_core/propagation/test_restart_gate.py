"""The rules that decide whether a server may restart."""

import datetime as dt
import math

import pytest

from tiercast_core import names
from tiercast_core.propagation import restart_gate
from tiercast_core.propagation.protocol import messages, objects, restarts
from tiercast_core.propagation.restart_gate import Health, Reason, RestartAllowed, Situation, may_restart

NOON = dt.datetime(2026, 1, 10, 12, tzinfo=dt.UTC).timestamp()
HOUR = 3600


def restart(server="a1", **conditions):
    owed = objects.RestartConditions(**{"keep": 1, **conditions})
    return restart_gate.Restart(server, server[0], owed, ((f"shop{server}", "shop"),))


def budget(**servers):
    return restart_gate.DisruptionBudget(
        restart_gate.Replica(f"shop{server}", "shop", server, server[0], Health(health))
        for server, health in servers.items()
    )


def test_the_first_condition_that_is_not_met_is_the_reason():
    facts = {
        "frozen_until": NOON + HOUR,
        "wall": NOON,
        "lacks": "shop/2",
        "is_halted": True,
        "ahead": "a2",
        "busy": "till",
        "partner": "a2",
        "budget": budget(a1="ready", a2="down"),
    }
    reasons = []
    for name in list(facts):
        reasons.append(may_restart(restart(period="22:00-05:00"), Situation(**facts)).reason)
        del facts[name]
    assert reasons == [reason for reason in Reason if reason not in {Reason.DATA, Reason.CONFLICT}]
    assert may_restart(restart(period="22:00-05:00"), Situation()) == RestartAllowed()


@pytest.mark.parametrize(("server", "cited"), [("b1", []), ("a2", ["shopa2 on a2 (not installed)"])])
def test_a_replica_that_was_never_installed_matters_only_to_its_own_site(server, cited):
    planned = restart_gate.Replica(f"shop{server}", "shop", server, server[0], Health.OFFLINE, is_installed=False)
    verdict = may_restart(restart(ignores_offline=True), Situation(budget=restart_gate.DisruptionBudget([planned])))
    assert {str(one) for shortfall in verdict.shortfalls for one in shortfall.missing} == set(cited)


@pytest.mark.parametrize(("zone", "until"), [("Europe/Berlin", NOON + 9 * HOUR), ("No/Where", math.inf)])
def test_a_closed_window_says_when_it_opens(zone, until):
    assert may_restart(restart(period="22:00-05:00"), Situation(wall=NOON, zone=zone)).until == until


@pytest.mark.parametrize(
    ("conditions", "situation"),
    [
        ({"period": "22:00-05:00"}, Situation(wall=NOON, zone="Asia/Tokyo", is_overtime=True)),
        ({"kind": restarts.URGENT}, Situation(is_halted=True)),
        ({"forced": True}, Situation(busy="till")),
        ({"keep": 0}, Situation(budget=budget(a1="ready", a2="down"))),
    ],
)
def test_a_change_passes_the_conditions_that_it_overrides(conditions, situation):
    assert may_restart(restart(**conditions), situation) == RestartAllowed()


@pytest.mark.parametrize(
    ("replicas", "conditions", "expected"),
    [
        ({"a2": "ready"}, {}, "go"),
        ({}, {}, "go"),
        ({"a2": "down"}, {}, "wait"),
        ({"a1": "down", "a2": "down"}, {}, "go"),
        ({"a2": "down", "b1": "ready"}, {}, "wait"),
        ({"a2": "down", "b1": "ready"}, {"keep_per": "system"}, "go"),
        ({"a2": "ready", "b1": "down"}, {"keep": 2}, "wait"),
        ({"a2": "ready", "b1": "down"}, {"keep": 2, "keep_per": "site"}, "go"),
        ({"a2": "ready"}, {"keep": 5}, "go"),
        ({"a2": "offline", "b1": "ready"}, {}, "wait"),
        ({"a2": "offline", "a3": "ready"}, {}, "go"),
        ({"a2": "offline"}, {"ignores_offline": True}, "short"),
        ({"a2": "offline"}, {"kind": restarts.REVERT}, "short"),
        ({"a2": "offline", "a3": "down"}, {"ignores_offline": True}, "wait"),
        ({"b1": "offline"}, {}, "short"),
    ],
)
def test_only_ready_replicas_count_towards_keep(replicas, conditions, expected):
    verdict = may_restart(restart(**conditions), Situation(budget=budget(**{"a1": "ready", **replicas})))
    assert ("wait" if not isinstance(verdict, RestartAllowed) else "short" if verdict.shortfalls else "go") == expected


def test_an_offline_replica_of_the_own_site_is_found_among_many_of_other_sites():
    replicas = budget(**{f"b{n}": "offline" for n in range(100)}, a1="ready", a2="offline")
    verdict = may_restart(restart(keep_per="system"), Situation(budget=replicas))
    assert verdict.subject == "shopa2 on a2 (offline)"
    assert len(verdict.shortfall.missing) <= 2 * restart_gate.LISTED


def test_two_restarts_cannot_rely_on_each_other():
    shared = budget(a1="ready", a2="ready")
    shared.record_allowed_restart(restart("a1"))
    assert may_restart(restart("a2"), Situation(budget=shared)).subject == "shopa1 on a1"
    assert may_restart(restart("a1"), Situation(budget=shared)) == RestartAllowed()


def ack(code, detail, **fields):
    progress = (messages.Level.READY, messages.Outcome.OK)
    return messages.AckState(names.Version(1, 4), "", *progress, names.Epoch(1, 1), code, detail, **fields)


def test_the_fields_of_an_ack_take_precedence_over_its_message():
    waiting = ack("turn_pending", "till postpones its restart: revision 2", awaited_revision=7, wait_reason="turn")
    assert (restarts.awaited_revision(waiting), restarts.wait_reason(waiting)) == (7, Reason.TURN)


@pytest.mark.parametrize("down", ["a1", "a2"])
def test_the_two_instances_of_one_role_are_separate_replicas(down):
    budget = restart_gate.DisruptionBudget(
        restart_gate.Replica("db", "db", server, "a", Health.DOWN if server == down else Health.READY, is_paired=True)
        for server in ("a1", "a2")
    )
    for server in ("a1", "a2"):
        owed = objects.RestartConditions("", 1, "")
        verdict = budget.verdict(restart_gate.Restart(server, "a", owed, (("db", "db"),)))
        assert isinstance(verdict, restart_gate.Wait) is (server != down)
