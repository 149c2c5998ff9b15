"""The coordinator replaces an incomplete ack with the complete one. An ack is incomplete if it was loaded from the
store, or was relayed by a version that omits newer fields."""

import msgspec

from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import messages

SERVER, VERSION, DIGEST = names.ServerId("s1"), names.Version(1, 4), names.Digest("a" * 64)
ROLE = messages.RoleAck(names.RoleName("web1"), messages.Level.NONE, messages.Outcome.FAILED, "exited")
WHOLE = messages.AckState(
    VERSION,
    DIGEST,
    messages.Level.APPLIED,
    messages.Outcome.FAILED,
    names.Epoch(2, 7),
    roles=(ROLE,),
    program="0.2.0",
    max_protocol=messages.PROTOCOL,
)
BY_RELEASED = msgspec.structs.replace(WHOLE, program="", max_protocol=1)


def active_convergence() -> convergence.Convergence:
    made = convergence.Convergence()
    targets = {SERVER: convergence.TargetServer(names.ServerName("n1"), names.SiteName("north"))}
    made.activate(names.RolloutId("r4"), VERSION, DIGEST, targets, 1.0)
    return made


def receive_ack(made: convergence.Convergence, ack: messages.AckState, link: int = 1) -> messages.AckState | None:
    made.row(names.LinkId(link), messages.Row(SERVER, True, ack), 3.0)
    return made.facts[SERVER].ack


def test_an_ack_committed_by_an_earlier_coordinator_is_replaced_by_the_same_ack_from_a_connection() -> None:
    for stored in (BY_RELEASED, msgspec.structs.replace(WHOLE, roles=())):
        made = active_convergence()
        made.seen({SERVER: convergence.Seen(stored, 2.0)}, 2.0, 2.0)
        assert receive_ack(made, WHOLE) == WHOLE


def test_an_ack_from_a_relay_of_the_released_version_is_replaced_once_the_relay_is_upgraded() -> None:
    made = active_convergence()
    assert receive_ack(made, BY_RELEASED) == BY_RELEASED
    assert receive_ack(made, WHOLE, 2) == WHOLE
    assert (
        receive_ack(made, BY_RELEASED) == WHOLE
    )  # the connection through the former site relay, which is about to close


def test_an_older_ack_never_replaces_the_known_ack() -> None:
    made = active_convergence()
    made.seen({SERVER: convergence.Seen(BY_RELEASED, 2.0)}, 2.0, 2.0)
    assert receive_ack(made, msgspec.structs.replace(WHOLE, epoch=names.Epoch(2, 6))) == BY_RELEASED
