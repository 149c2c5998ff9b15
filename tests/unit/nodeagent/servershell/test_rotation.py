"""The servers of a site that share a secret switch to its new version together."""

import pytest
from msgspec.structs import replace

from nodeagent.servershell.restarts import deferral, planning, rotation
from tests.support import branches
from tiercast_core.document import expansion
from tiercast_core.propagation.parent import restart_permits
from tiercast_core.propagation.protocol import restarts

OLD, NEW = (f"{number}-{'a' * 32}" for number in (1, 2))
NOON, NIGHT = 12 * 3600.0, 23 * 3600.0
WAITING = rotation.Progress({"dba1": (OLD,), "shopa1": (OLD,)}, (NEW,), reason="turn")
SWITCHED = rotation.Progress({"dba1": (NEW,), "shopa1": (NEW,)}, (NEW,))


def document(pin, *, has_standby=False, tuning="0"):
    """The shops of site a use a database on a1."""

    def change(plain):
        secrets = {"db": {"from": "db/a", "pin": pin}}
        for number in (1, 2):
            plain["roles"][f"shopa{number}"]["params"] = {
                "secrets": secrets,
                "environment": {"DB": "{address:dba1}"},
            }
        for number in (1, 2) if has_standby else (1,):
            role = {"type": "process", "params": {"command": ["/bin/db", tuning], "secrets": secrets}}
            if has_standby:
                role |= {"group": "db", "order": number}
                role["params"] |= {"standby": ["/bin/db"], "synced": ["/bin/true"]}
            plain["roles"][f"dba{number}"] = role
            plain["structure"]["a"][f"a{number}"].append(f"dba{number}")

    return expansion.expand(branches.document(change=change))


def waiting(server, report, wall, **changes):
    """Return the wait of a server whose only partner has sent `report`, or is offline if that is None."""
    shared, machine = rotation.for_switch(document(OLD), document(NEW), server), deferral.PendingRestart()
    machine.set_schedule(planning.Schedule(5, "22:00-05:00", "UTC", rotation=shared, **changes), 0.0)
    machine.check_conditions(wall, 0.0)
    poll(machine, report, 0.0)
    return machine


def poll(machine, report, now):
    partners = machine.partners_due_for_poll(now)
    assert partners
    machine.on_partner_reports(dict.fromkeys(partners, report) if report else {}, now)


def test_only_a_secret_that_several_servers_of_a_site_use_binds_them():
    assert rotation.for_switch(document(OLD), document(NEW), "a2").partners.keys() == {"a1"}
    assert rotation.for_switch(document(OLD), document(NEW), "b1") is None
    assert rotation.for_switch(document(OLD), document(OLD, tuning="1"), "a1") is None


@pytest.mark.parametrize(
    ("tuning", "promoted", "first"), [("0", (), ["a1"]), ("0", ("a2",), ["a2"]), ("1", (), ["a1", "a2"])]
)
def test_the_active_instance_goes_first_unless_its_settings_change_too(tuning, promoted, first):
    old, new = document(OLD, has_standby=True), document(NEW, has_standby=True, tuning=tuning)
    assert [one for one in ("a1", "a2") if rotation.for_switch(old, new, one, promoted).is_provider] == first


@pytest.mark.parametrize("delay", [{}, {"is_held": True}, {"frozen_until": NIGHT}], ids=["window", "pause", "freeze"])
def test_a_client_follows_its_database_whatever_delays_it(delay):
    assert not waiting("a2", WAITING, NOON, **delay).is_due
    assert waiting("a2", SWITCHED, NOON, **delay).is_due


@pytest.mark.parametrize(
    ("report", "is_due"),
    [
        (WAITING, False),
        (replace(WAITING, wanted=(OLD,), is_behind=True), False),
        (replace(SWITCHED, running={"dba1": (OLD,), "shopa1": (NEW,)}, has_failed=True), False),
        (replace(SWITCHED, running={}, has_failed=True), True),
        (None, True),
    ],
    ids=["waiting", "behind", "fallen back", "down", "offline"],
)
def test_a_client_waits_for_a_database_that_still_has_the_old_password(report, is_due):
    assert waiting("a2", report, NIGHT).is_due is is_due


@pytest.mark.parametrize(("active", "is_due"), [({"shopa2"}, False), ({"shopa2", "dba2"}, True)])
def test_an_instance_that_has_taken_over_does_not_wait_for_the_former_active_one(active, is_due):
    shared = rotation.for_switch(document(OLD, has_standby=True), document(NEW, has_standby=True), "a2")
    machine = deferral.PendingRestart()
    machine.set_schedule(planning.Schedule(5, "22:00-05:00", "UTC", rotation=shared), 0.0)
    machine.check_conditions(NIGHT, 0.0, active=active)
    poll(machine, WAITING, 0.0)
    assert machine.is_due is is_due


def test_a_client_does_not_wait_long_for_a_database_that_waits_for_the_client():
    machine = waiting("a2", replace(WAITING, reason="keep"), NIGHT)
    assert machine.wait.reason is restarts.Reason.SECRET
    machine.check_conditions(NIGHT, rotation.PATIENCE_S)
    assert machine.is_due


@pytest.mark.parametrize(
    ("delay", "wall", "reason"),
    [
        ({}, NOON, "window"),
        ({"is_held": True}, NIGHT, "rollout"),
        ({"frozen_until": NIGHT + 1}, NIGHT, "freeze"),
        ({"lacks": "the secret db/a"}, NIGHT, "window"),
    ],
)
def test_a_client_that_was_delayed_itself_still_lets_its_database_go_first(delay, wall, reason):
    report, later = replace(WAITING, reason=reason), 10 * rotation.PATIENCE_S
    machine = waiting("a2", report, wall, **delay)
    machine.set_schedule(replace(machine.schedule, is_held=False, lacks=""), later)
    machine.check_conditions(NIGHT + 2, later)
    poll(machine, report, later)
    assert machine.wait.reason is restarts.Reason.SECRET
    machine.check_conditions(NIGHT + 2, later + rotation.PATIENCE_S)
    assert machine.is_due


@pytest.mark.parametrize("is_in_flight", [False, True])
def test_the_database_asks_its_clients_again_about_a_newer_revision(is_in_flight):
    client = rotation.Progress({"shopa2": (OLD,)}, (NEW,), reason="window")
    machine = waiting("a1", client, NOON)
    assert not is_in_flight or machine.partners_due_for_poll(10.0)
    machine.set_schedule(replace(machine.schedule, revision=6, period=""), 10.0)
    machine.check_conditions(NOON, 10.0)
    if is_in_flight:
        machine.on_partner_reports({"a2": client}, 10.0)
    assert machine.wait.reason is restarts.Reason.TURN
    poll(machine, replace(client, reason="download", lacks="the artifact shop"), 11.0)
    assert machine.wait.reason is restarts.Reason.SECRET
    poll(machine, replace(client, reason="secret"), 12.0)
    assert machine.is_due


@pytest.mark.parametrize("obstacle", [{"lacks": "the secret db/a"}, {"may_be_busy": True}, {"is_behind": True}])
def test_the_database_waits_until_its_clients_can_follow(obstacle):
    client = rotation.Progress({"shopa2": (OLD,)}, (NEW,), reason="turn")
    assert waiting("a1", client, NIGHT).is_due
    assert "a2, which shares the secret db/a" in waiting("a1", replace(client, **obstacle), NIGHT).status_note[1]


def test_a_client_that_may_start_opens_the_window_of_its_database():
    report = waiting("a2", replace(WAITING, reason="window"), NIGHT).progress(rotation.Progress(wanted=(NEW,)))
    assert waiting("a1", report, NOON).is_due


def test_a_follower_lets_the_coordinator_queue_it_if_keep_depends_on_other_sites():
    machine = waiting("a2", WAITING, NIGHT, relies_on_queue=True)
    poll(machine, SWITCHED, 1.0)
    assert machine.wait.reason is restarts.Reason.KEEP
    machine.check_conditions(NIGHT, 1.0 + deferral.QUEUE_S)
    assert machine.is_due


@pytest.mark.parametrize(("has_failed", "protected"), [(False, 1), (True, 0)])
def test_a_follower_takes_its_turn_unless_its_replica_is_useless_and_the_other_has_failed(has_failed, protected):
    permit = restart_permits.Request(5, "", 1, (("shopa2", "shop"),))
    _, request = waiting("a2", replace(SWITCHED, has_failed=has_failed), NOON, permit=permit).next_request(0.0)
    assert (len(request.restarts), request.counts_fallbacks) == (protected, True)


@pytest.mark.parametrize(("promoted", "down"), [((), set()), (("a2",), {"shopa1"})])
def test_a_standby_with_the_new_password_does_not_make_a_replica_useless(promoted, down):
    old, new = document(OLD, has_standby=True), document(NEW, has_standby=True, tuning="1")
    partners = rotation.Partners()
    partners.set_rotation(rotation.for_switch(old, new, "a1", promoted))
    report = rotation.Progress({"dba2": (NEW,), "shopa2": (NEW,)}, (NEW,), has_failed=True)
    partners.record_reports({"a2": report}, 0.0)
    assert partners.roles_counted_as_down == down


@pytest.mark.parametrize("tuning", ["0", "1"])
@pytest.mark.parametrize("promoted", [(), ("a2",)])
@pytest.mark.parametrize(("is_active", "down"), [(False, set()), (True, {"shopa1"})])
def test_after_a_failover_the_instance_that_is_active_now_decides_whether_a_replica_is_useless(
    tuning, promoted, is_active, down
):
    old, new = document(OLD, has_standby=True), document(NEW, has_standby=True, tuning=tuning)
    partners = rotation.Partners()
    partners.set_rotation(rotation.for_switch(old, new, "a1", promoted))
    report = rotation.Progress({"dba2": (NEW,)}, (NEW,), has_failed=True, is_active={"dba2": is_active})
    partners.record_reports({"a2": report}, 0.0)
    assert partners.roles_counted_as_down & {"shopa1"} == down


@pytest.mark.parametrize(("pins", "is_following"), [((NEW,), False), ((NEW, OLD), True)])
def test_a_joining_server_follows_only_when_all_of_its_secrets_are_in_use(pins, is_following):
    shared, partners = rotation.for_switch(document(OLD), document(NEW), "a2"), rotation.Partners()
    secrets = (*shared.secrets, replace(shared.secrets[0], name="other", pin=OLD))
    partners.set_rotation(replace(shared, secrets=secrets, is_joining=True))
    partners.record_reports({"a1": rotation.Progress({"dba1": pins})}, 0.0)
    assert partners.any_uses_new_secret is is_following
