"""MIC takes the whole ack of a server where it knew it from the store, or by a program that leaves out newer fields."""

import msgspec

from coordinator import names
from coordinator.propagation import convergence
from coordinator.propagation.protocol import messages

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
    speaks=messages.PROTOCOL,
)
BY_RELEASED = msgspec.structs.replace(WHOLE, program="", speaks=1)


def picture() -> convergence.Convergence:
    made = convergence.Convergence()
    asked = {SERVER: convergence.Asked(names.ServerName("n1"), names.SiteName("north"))}
    made.activate(names.RolloutId("r4"), VERSION, DIGEST, asked, 1.0)
    return made


def told(made: convergence.Convergence, ack: messages.AckState, link: int = 1) -> messages.AckState | None:
    made.row(names.LinkId(link), messages.Row(SERVER, True, ack), 3.0)
    return made.facts[SERVER].ack


def test_one_that_an_earlier_mic_committed_is_replaced_by_the_same_over_a_link() -> None:
    for stored in (BY_RELEASED, msgspec.structs.replace(WHOLE, roles=())):
        made = picture()
        made.seen({SERVER: convergence.Seen(stored, 2.0)}, 2.0, 2.0)
        assert told(made, WHOLE) == WHOLE


def test_one_through_an_ic_of_the_released_version_is_replaced_once_the_ic_is_upgraded() -> None:
    made = picture()
    assert told(made, BY_RELEASED) == BY_RELEASED
    assert told(made, WHOLE, 2) == WHOLE
    assert told(made, BY_RELEASED) == WHOLE  # the link through the former IC, which is about to end


def test_an_older_one_never_replaces_it() -> None:
    made = picture()
    made.seen({SERVER: convergence.Seen(BY_RELEASED, 2.0)}, 2.0, 2.0)
    assert told(made, msgspec.structs.replace(WHOLE, epoch=names.Epoch(2, 6))) == BY_RELEASED
