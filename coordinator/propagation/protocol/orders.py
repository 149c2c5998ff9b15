"""Defines the commands (orders) that the coordinator sends to a single server, such as the command to restart a
role. The coordinator signs each command, so a relay cannot forge commands.

Invariants:

- A command is valid for only one server, and becomes invalid when that server's agent restarts.
- A command cannot be replayed, because its number must be higher than that of every earlier command.
"""

from typing import TypeVar

import msgspec

from coordinator import errors, names
from coordinator.support import redaction
from coordinator.trust import signing

_Kind = TypeVar("_Kind")

KIND = "order"
"""The object kind under which an `Order` is signed. It differs from every `objects.Kind`."""


class Number(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The sequence number of a coordinator's command to a server. The numbers keep increasing across leader
    changes.
    """

    generation: int = 0
    term: int = 0
    count: int = 0


class Order(msgspec.Struct, frozen=True, array_like=True):
    """The coordinator's command to a server to restart a role."""

    server_id: names.ServerId
    boot: int
    """The boot counter of the server agent, as known to the coordinator."""
    number: Number
    role: names.RoleName


STORE_KIND = "store-order"
"""The object kind under which a `StoreOrder` is signed."""


class StoreOrder(msgspec.Struct, frozen=True, array_like=True):
    """The coordinator's command to a server to copy the coordinator's store, or to delete its local coordinator
    data.
    """

    server_id: names.ServerId
    boot: int
    number: Number
    address: str = ""
    """The address at which the server takes part in the store's next Raft group. An empty address tells the server
    to delete its coordinator data instead.
    """
    parents: tuple[tuple[str, int], ...] = ()
    """The address and port of each coordinator, starting with the active one."""


JOB_KIND = "job-order"
"""The object kind under which a `JobOrder` is signed."""


class JobOrder(msgspec.Struct, frozen=True, array_like=True):
    """The coordinator's command to a server to run a job once."""

    server_id: names.ServerId
    boot: int
    number: Number
    role: names.RoleName
    run: str
    """The id of the job run. If several commands have the same id, the job runs only once."""


def signed(signer: signing.Signer, order: Order | StoreOrder | JobOrder) -> bytes:
    kind = {Order: KIND, StoreOrder: STORE_KIND, JobOrder: JOB_KIND}[type(order)]
    return signer.sign(kind, msgspec.msgpack.encode(order))


class Orders:
    """Verifies the coordinator's signed commands on a server. To prevent replays, it remembers the number of the
    last command accepted since the server agent started.
    """

    def __init__(self) -> None:
        self._last = Number()

    def taken(
        self, raw: bytes, keyring: signing.Keyring, server_id: names.ServerId, boot: int
    ) -> names.RoleName:
        """Verify a signed command to restart a role, and return the role's name. Raises `SignatureError` if the
        command is invalid, and `ConflictError` if it is out of date or meant for another server.
        """
        order = _decode(keyring.verify(raw, KIND), Order)
        self._check_and_record(order, server_id, boot)
        return order.role

    def store(self, raw: bytes, keyring: signing.Keyring, server_id: names.ServerId, boot: int) -> StoreOrder:
        """Verify and return a signed command to copy or delete the coordinator's store. Raises `SignatureError` if
        the command is invalid, and `ConflictError` if it is out of date or meant for another server.
        """
        order = _decode(keyring.verify(raw, STORE_KIND), StoreOrder)
        self._check_and_record(order, server_id, boot)
        return order

    def job(self, raw: bytes, keyring: signing.Keyring, server_id: names.ServerId, boot: int) -> JobOrder:
        """Verify and return a signed command to run a job. Raises `SignatureError` if the command is invalid, and
        `ConflictError` if it is out of date or meant for another server.
        """
        order = _decode(keyring.verify(raw, JOB_KIND), JobOrder)
        self._check_and_record(order, server_id, boot)
        return order

    def _check_and_record(
        self, order: Order | StoreOrder | JobOrder, server_id: names.ServerId, boot: int
    ) -> None:
        if (order.server_id, order.boot) != (server_id, boot) or order.number <= self._last:
            raise errors.ConflictError(
                "the coordinator's command is out of date or was meant for another server"
            )
        self._last = order.number


def _decode(payload: bytes, kind: type[_Kind]) -> _Kind:
    try:
        return msgspec.msgpack.decode(payload, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise errors.SignatureError(
            f"the coordinator's command cannot be read: {redaction.reason(error)}"
        ) from error
