"""The coordinator's lists and the server's own status derive the same state from a role's acknowledgement."""

import pytest

from coordinator.status import lists
from tiercast_core import names
from tiercast_core.propagation import role_states
from tiercast_core.propagation.protocol import messages
from tiercast_core.propagation.protocol.messages import Level, Outcome


@pytest.mark.parametrize(
    ("level", "outcome", "reported", "state", "health"),
    [
        (Level.READY, Outcome.OK, "healthy", "healthy", "healthy"),
        (Level.ACCEPTED, Outcome.OK, "", "progressing", "progressing"),
        (Level.APPLIED, Outcome.OK, "degraded", "degraded", "degraded"),
        (Level.APPLIED, Outcome.FAILED, "progressing", "failed", "failed"),  # after `start_timeout`
        (Level.ACCEPTED, Outcome.FAILED, "stopped", "failed", "failed"),
        (Level.ACCEPTED, Outcome.REFUSED, "", "refused", "failed"),
    ],
)
def test_every_view_shows_the_same_state(level, outcome, reported, state, health):
    ack = messages.RoleAck(names.RoleName("shop"), level, outcome, health=reported)
    assert (role_states.from_ack(ack), role_states.from_ack(ack).health) == (state, health)
    assert lists._role_state_and_reason(None, ack)[0] == state
