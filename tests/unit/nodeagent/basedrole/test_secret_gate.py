"""A role whose new secret has not arrived keeps its old one, and says what it is waiting for."""

from nodeagent.basedrole import events, role_state, start_gate
from nodeagent.supervision import secret_cache
from tiercast_core import names, role
from tiercast_core.propagation.protocol import messages
from tiercast_core.trust import secret_values


def test_a_reboot_between_the_revision_and_the_value_starts_the_old_version(tmp_path):
    cache, name = secret_cache.Cache(tmp_path), names.RoleName("shop")
    payloads = [secret_values.new_payload(value) for value in (b"old", b"new")]
    pins = [secret_values.pin_of(number, payload) for number, payload in enumerate(payloads, 1)]
    old, new = (
        events.DesiredRole(name, "process", {"secrets": {"db": {"from": "db", "pin": pin}}}, "n1", "north", "")
        for pin in pins
    )
    cache.write(pins[0], payloads[0])
    assert start_gate.blocked_roles(None, cache, [old]) == {}
    slot = role_state.RoleMachine(name, old)
    assert slot.set_desired(new, None, 0.0, awaits=start_gate.blocked_roles(None, cache, [new])[name]) == (
        events.Start(name, old),
    )
    slot.handle(events.RoleStarted(name), 0.0)
    assert (slot.ack().outcome, slot.ack().code) == (messages.Outcome.OK, role.SECRET_MISSING)
    assert slot.ack().secrets == (pins[0],)
    cache.write(pins[1], payloads[1])
    assert start_gate.blocked_roles(None, cache, [new]) == {}
    assert slot.set_missing_downloads("", 1.0) == (events.Apply(name, old, new),)
    (tmp_path / "secrets" / pins[1]).write_bytes(b"damaged")
    assert start_gate.blocked_roles(None, cache, [new]) == {name: role.SECRET_MISSING}


def test_a_role_that_was_healthy_only_briefly_can_start_with_its_old_secret_after_a_reboot():
    name = names.RoleName("shop")
    pins = [secret_values.pin_of(number, secret_values.new_payload(b"value")) for number in (1, 2)]
    old, new = (
        events.DesiredRole(name, "process", {"secrets": {"db": {"from": "db", "pin": pin}}}, "n1", "north", "")
        for pin in pins
    )
    slot = role_state.RoleMachine(name, None)
    slot.set_desired(old, None, 0.0)
    assert slot.handle(events.RoleStarted(name), 0.0) == ()
    healthy = events.HealthReported(name, role.Report(role.Health.HEALTHY))
    assert slot.handle(healthy, 1.0) == (events.SaveLastGood(name, old),)
    assert slot.handle(healthy, 2.0) == ()

    rebooted = role_state.RoleMachine(name, old)
    assert rebooted.set_desired(new, None, 0.0, awaits=role.SECRET_MISSING) == (events.Start(name, old),)
