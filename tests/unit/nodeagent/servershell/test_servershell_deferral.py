"""When a server starts a revision that waits for a maintenance window."""

import datetime as dt

import pytest
from msgspec.structs import replace

from nodeagent.servershell.restarts import deferral, planning
from tests.support import branches
from tiercast_core.document import expansion, replica_sets
from tiercast_core.propagation import restart_gate
from tiercast_core.propagation.parent import restart_permits
from tiercast_core.propagation.protocol import objects

NIGHTLY = planning.Schedule(5, "22:00-05:00", "Europe/Berlin")


def utc(text):
    return dt.datetime.fromisoformat(f"{text}+00:00").timestamp()


def start_time(schedule, arrival, step_s=60):
    machine = deferral.PendingRestart()
    machine.set_schedule(schedule, 0.0)
    for now in range(0, 3 * 86400, step_s):
        machine.check_conditions(utc(arrival) + now, now)
        if machine.is_due:
            return f"{dt.datetime.fromtimestamp(utc(arrival) + now, dt.UTC):%m-%d %H:%M}"
    return machine.status_note[1]


@pytest.mark.parametrize(
    ("changes", "arrival", "start"),
    [
        ({}, "2026-03-28 11:00", "03-28 21:00"),
        ({}, "2026-03-29 11:00", "03-29 20:00"),  # summer time has begun
        ({}, "2026-03-28 23:30", "03-28 23:30"),
        ({"turn": 2, "needs_clearance": True}, "2026-03-28 11:00", "03-28 21:02"),
        ({"turn": 2, "needs_clearance": True, "is_cleared": True}, "2026-03-28 11:00", "03-28 21:00"),
        (
            {"turn": 30, "needs_clearance": True},
            "2026-01-10 03:59",
            "01-10 04:29",
        ),  # the turns finish after the window has closed
        (
            {"period": "02:00-03:00"},
            "2026-03-28 11:00",
            "03-30 00:00",
        ),  # that hour does not exist on the 29th
        ({"period": "02:30-04:00"}, "2026-03-28 11:00", "03-29 01:00"),
        ({"period": "02:00-03:00"}, "2026-10-25 01:30", "10-25 01:30"),  # the repeated hour
        ({"period": "", "turn": 1}, "2026-03-28 11:00", "03-28 11:01"),
    ],
)
def test_a_revision_starts_in_local_time(changes, arrival, start):
    assert start_time(replace(NIGHTLY, **changes), arrival) == start


def test_an_unknown_time_zone_is_reported_and_never_guessed():
    assert "install the package tzdata" in start_time(replace(NIGHTLY, zone="No/Where"), "2026-01-10 11:00")


@pytest.mark.parametrize("has_window", [True, False])
def test_no_window_opens_while_the_clock_is_untrusted(has_window):
    machine, night = deferral.PendingRestart(), utc("2026-01-10 03:00")
    machine.set_schedule(NIGHTLY if has_window else replace(NIGHTLY, period=""), 0.0)
    machine.check_conditions(night, 0.0, is_doubtful=True)
    assert machine.is_due != has_window
    machine.check_conditions(night, 1.0)
    assert machine.is_due


def test_a_window_that_a_wrong_clock_has_opened_closes_when_the_clock_is_corrected():
    machine, noon = deferral.PendingRestart(), utc("2026-01-10 11:00")
    machine.set_schedule(replace(NIGHTLY, turn=1, needs_clearance=True), 0.0)
    machine.check_conditions(noon + 14 * 3600, 0.0)
    assert machine.state is deferral.State.AWAITING_TURN
    machine.check_conditions(noon + deferral.TURN_S, deferral.TURN_S)
    assert machine.state is deferral.State.CLOSED


@pytest.mark.parametrize(("held_s", "is_due"), [(120, True), (3600, False)])
def test_a_held_server_follows_only_shortly_after_the_window(held_s, is_due):
    machine, last_minute = deferral.PendingRestart(), utc("2026-01-10 03:59")
    machine.set_schedule(replace(NIGHTLY, is_held=True), 0.0)
    machine.check_conditions(last_minute, 0.0)
    assert not machine.is_due
    machine.set_schedule(NIGHTLY, held_s)
    machine.check_conditions(last_minute + held_s, held_s)
    assert machine.is_due is is_due


@pytest.mark.parametrize(
    ("keep", "keep_per", "turns"),
    [
        (1, "", "010101"),
        (1, "system", "000001"),
        (4, "system", "001122"),
        (3, "site", "010101"),
        (0, "", "000000"),
    ],
)
def test_the_turns_keep_replicas_up(keep, keep_per, turns):
    def without_relays(plain):
        for site in branches.ZONES:
            plain["roles"][f"ic{site}"]["enabled"] = False

    found = replica_sets.restart_order(expansion.expand(branches.document(change=without_relays)), keep, keep_per)
    assert "".join(str(found[name]) for name in branches.SERVERS) == turns


@pytest.mark.parametrize(
    ("keep", "keep_per", "promoted", "turns"),
    [(1, "", (), (1, 0)), (1, "system", (), (1, 0)), (1, "", ("a2",), (0, 1)), (0, "", (), (0, 0))],
)
def test_a_standby_takes_its_turn_before_the_active_instance(keep, keep_per, promoted, turns):
    expanded = expansion.expand(branches.document(change=branches.with_standby))
    found = replica_sets.restart_order(expanded, keep, keep_per, promoted)
    assert (found["a1"], found["a2"]) == turns


WITH_PEER = replace(
    NIGHTLY,
    server="a2",
    permit=restart_permits.Request(5, "", 1, (("shopa2", "shop"),), awaits_offline=True),
    relays=(("10.0.0.1", 1),),
    peers=(restart_permits.Peer("10.0.0.1", ("shopa1",), True),),
    replicas=(restart_gate.Replica("shopa1", "shop", "a1", "a", restart_gate.Health.OFFLINE),),
)


def answers(*responses, reported=None):
    """Respond to a server's requests for a permit, repeating the last response, and return when it may start."""
    machine, remaining = deferral.PendingRestart(), list(responses)
    machine.set_schedule(WITH_PEER, 0.0)
    for now in range(0, 3600, 2):
        machine.check_conditions(utc("2026-01-10 03:59") + now, now)
        if due := machine.next_request(now):
            machine.on_permit_response(
                due[0],
                remaining.pop(0) if len(remaining) > 1 else remaining[0],
                now,
                reported if machine.must_ask_peers(now) else None,
            )
        if machine.is_due:
            return now
    return machine.status_note[0]


@pytest.mark.parametrize(
    ("responses", "result"),
    [
        (("",), 0),
        (("shop on a1", None, ""), 4),
        (("shop on a1", None), "window_closed"),  # a lost relay does not lift its denial
        (("shop on a1",) * 600 + ("",), "window_closed"),  # the replica recovers in the morning
    ],
)
def test_a_replica_restarts_with_a_permit_from_its_relay(responses, result):
    assert answers(*responses) == result


@pytest.mark.parametrize(
    ("reported", "result"),
    [({"shopa1": True}, deferral.TURN_S), ({"shopa1": False}, "window_closed"), ({}, "window_closed")],
    ids=["ready", "down", "offline"],
)
def test_without_a_relay_a_server_asks_the_other_replica(reported, result):
    assert answers(None, reported=reported) == result


def test_a_revision_passes_through_the_states_in_order():
    machine, night = deferral.PendingRestart(), utc("2026-01-10 01:00")
    schedule, states = replace(WITH_PEER, turn=1, checks=(("till", 60.0),)), []
    for step in (
        lambda: machine.set_schedule(replace(schedule, is_held=True), 0.0),
        lambda: machine.check_conditions(utc("2026-01-09 12:00"), 0.0),
        lambda: machine.check_conditions(night, 1.0),
        lambda: (machine.set_schedule(schedule, 2.0), machine.check_conditions(night, 2.0)),
        lambda: machine.check_conditions(night, 2.0 + deferral.QUICK_TURN_S),
        lambda: machine.on_program_response(machine.next_program_to_ask(6.0)[0], "", 6.0),
        lambda: machine.on_permit_response(machine.next_request(6.0)[0], "", 6.0),
    ):
        states.append(machine.state)
        step()
    assert [*states, machine.state] == list(deferral.State)


def test_a_permit_that_was_not_used_in_time_is_requested_once_more():
    machine, late = deferral.PendingRestart(), restart_permits.UNUSED_S
    machine.set_schedule(WITH_PEER, 0.0)
    machine.check_conditions(utc("2026-01-10 01:00"), 0.0)
    machine.on_permit_response(machine.next_request(0.0)[0], "", 0.0)
    assert (machine.renew_expired_permit(1.0), machine.renew_expired_permit(late), machine.is_due) == (
        False,
        True,
        False,
    )
    machine.on_permit_response(machine.next_request(late)[0], "", late)
    assert (machine.renew_expired_permit(3 * late), machine.is_due) == (False, True)


def test_a_permit_for_an_earlier_schedule_is_ignored():
    machine, schedule = (
        deferral.PendingRestart(),
        replace(NIGHTLY, permit=restart_permits.Request(5, "", 1, ())),
    )
    machine.set_schedule(schedule, 0.0)
    machine.check_conditions(utc("2026-01-10 03:00"), 0.0)
    number, _ = machine.next_request(0.0)
    machine.set_schedule(replace(schedule, is_held=True), 1.0)
    machine.on_permit_response(number, "", 1.0)
    assert not machine.is_due


@pytest.mark.parametrize(("arrives_s", "is_due"), [(30, True), (90, False)])
def test_a_revision_starts_only_if_its_download_ends_within_the_window(arrives_s, is_due):
    machine, last_minute = deferral.PendingRestart(), utc("2026-01-10 03:59")
    machine.set_schedule(replace(NIGHTLY, lacks="the artifact shop/2"), 0.0)
    machine.check_conditions(last_minute, 0.0)
    assert (machine.is_due, "download of the artifact shop/2" in machine.status_note[1]) == (False, True)
    machine.set_schedule(NIGHTLY, arrives_s)
    machine.check_conditions(last_minute + arrives_s, arrives_s)
    assert machine.is_due is is_due


def test_a_freeze_ends_by_the_clock_of_the_server():
    frozen = replace(NIGHTLY, frozen_until=utc("2026-01-11 23:00"))
    assert start_time(frozen, "2026-01-10 11:00") == "01-11 23:00"


@pytest.mark.parametrize(("replicas_down", "start_s"), [("shop on a1", deferral.TURN_S), (None, 0)])
def test_an_unconfirmed_revision_does_not_wait_long_for_other_replicas(replicas_down, start_s):
    machine, permit = deferral.PendingRestart(), restart_permits.Request(4, "", 1, ())
    machine.set_schedule(planning.Schedule(4, "", "UTC", permit=permit, is_overdue=True), 0.0)
    for now in range(0, 100, 2):
        machine.check_conditions(0.0, now)
        if not machine.is_due and (due := machine.next_request(now)):
            machine.on_permit_response(due[0], replicas_down, now)
        if machine.is_due:
            break
    assert now == start_s


@pytest.mark.parametrize(
    ("busy_s", "give_up_s", "result"),
    [(20, 7200, 20), (50, 30, 32), (120, 7200, "window_closed")],
    ids=["idle", "gives up", "window closes"],
)
def test_a_busy_program_postpones_the_restart(busy_s, give_up_s, result):
    machine = deferral.PendingRestart()
    machine.set_schedule(replace(NIGHTLY, checks=(("till", give_up_s),)), 0.0)
    for now in range(2, 300, 2):
        machine.check_conditions(utc("2026-01-10 03:59") + now, now)
        if question := machine.next_program_to_ask(now):
            machine.on_program_response(question[0], "a sale is open" if now < busy_s else "", now)
        if machine.is_due:
            break
        assert now > 10 or "till postpones its restart" in machine.status_note[1]
    assert (now if machine.is_due else machine.status_note[0]) == result


@pytest.mark.parametrize("is_cut_off", [True, False])
def test_a_hold_stays_when_the_branch_loses_its_line(is_cut_off):
    own = objects.Admission(1, 1, "id-a1", "", objects.AdmissionState.PLACED, "a1", "a", ())
    old, new = (expansion.expand(branches.document(version)) for version in ("v1", "v2"))
    restart_policy = objects.RestartPolicy("22:00-05:00", keep=1, hold=objects.HeldServers(True))
    switch = planning.Switch(own, objects.RevisionPointer(5, "digest"), old, new)
    schedule = planning.schedule(
        restart_policy, objects.RestartConditions(restart_policy.period, 1), switch, is_cut_off=is_cut_off
    )
    assert schedule.is_held


def test_a_denied_permit_names_the_replica_that_is_down():
    machine = deferral.PendingRestart()
    machine.set_schedule(replace(NIGHTLY, permit=restart_permits.Request(5, "digest", 1, ())), 0.0)
    machine.check_conditions(utc("2026-01-10 01:00"), 0.0)
    machine.on_permit_response(machine.next_request(0.0)[0], "shopa2 on a2", 0.0)
    assert "cannot start until shopa2 on a2 is ready" in machine.status_note[1]


def test_a_closed_window_is_checked_with_the_heartbeats_and_still_opens_on_time():
    machine, opens_at, readings = deferral.PendingRestart(), 10.5, []
    machine.set_schedule(NIGHTLY, 0.3)
    while not machine.is_due:
        readings.append(now := machine.deadline)
        assert machine.take_due_clock_reading(now)
        machine.check_conditions(utc("2026-01-10 21:00") - opens_at + now, now)
    assert readings == [0.3, 2, 4, 6, 8, 10, 11]
