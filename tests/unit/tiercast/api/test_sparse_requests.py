"""Requests between programs name only what was given, so that older programs, which refuse unknown fields,
take them.
"""

import msgspec
import pytest

from coordinator.runtime.store import control_socket
from tiercast.api import base, kv, sparse
from tiercast_core import names

TXN = kv.Txn(
    compare=(kv.Compare(key="/a", number=0), kv.Compare(key="/b", target="value", value="x")),
    success=(kv.Operation(op="put", key="/a", value="1"),),
)


class StatusOfTomorrow(base.Status, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request with a field that this program does not know."""

    colour: str = ""
    sizes: tuple[int, ...] = ()


@pytest.mark.parametrize(
    "request_",
    [
        base.Status(),
        base.Status(site="north", details=True),
        base.Rollback(),
        base.Upload((base.File("a.yaml", ""), base.File("b.yaml", "x: 1"))),
        TXN,
        kv.Put(key="/a", value=""),
        control_socket.ControlRequest("rollback", back=base.Rollback()),
        control_socket.ControlRequest("rollout", awaited=base.WaitRollout(rollout=names.RolloutId("r1"))),
    ],
)
def test_a_request_is_read_as_it_was_made(request_: msgspec.Struct) -> None:
    assert msgspec.json.decode(sparse.encode(request_), type=type(request_)) == request_


def test_a_newer_program_asks_an_older_one_as_long_as_its_new_fields_are_not_used() -> None:
    request = StatusOfTomorrow(site="north")
    assert msgspec.json.decode(sparse.encode(request), type=base.Status) == base.Status(site="north")
    with pytest.raises(msgspec.ValidationError, match="colour"):
        msgspec.json.decode(sparse.encode(msgspec.structs.replace(request, colour="blue")), type=base.Status)
