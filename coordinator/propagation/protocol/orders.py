"""Defines the commands (orders) that the coordinator sends to a single server. They are signed, so a relay cannot
forge one.

Invariants: an order is valid for one server and one run of its server agent. It cannot be replayed, because its
number must be higher than that of every earlier order.
"""

from typing import TypeVar

import msgspec

from coordinator import errors, names
from coordinator.support import redaction
from coordinator.trust import signing

_Kind = TypeVar("_Kind")

KIND = "order"
"""The kind that the signature of an `Order` covers. It differs from every `objects.Kind`."""


class Number(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The number of an order, which keeps increasing across leader changes."""

    generation: int = 0
    term: int = 0
    count: int = 0


class Order(msgspec.Struct, frozen=True, array_like=True):
    """An order to restart a role."""

    server_id: names.ServerId
    boot: int
    """The boot counter of the server agent, as known to the coordinator."""
    number: Number
    role: names.RoleName


STORE_KIND = "store-order"
"""The kind that the signature of a `StoreOrder` covers."""


class StoreOrder(msgspec.Struct, frozen=True, array_like=True):
    """An order to copy the coordinator's store, or to delete the coordinator data on this server."""

    server_id: names.ServerId
    boot: int
    number: Number
    address: str = ""
    """This server's address in the store's next Raft group. An empty address means that the data is to be
    deleted.
    """
    parents: tuple[tuple[str, int], ...] = ()
    """The address and port of each coordinator, starting with the active one."""


JOB_KIND = "job-order"
"""The kind that the signature of a `JobOrder` covers."""


class JobOrder(msgspec.Struct, frozen=True, array_like=True):
    """An order to run a job once."""

    server_id: names.ServerId
    boot: int
    number: Number
    role: names.RoleName
    run: str
    """The id of the run. Several orders with the same id start only one run."""


def signed(signer: signing.Signer, order: Order | StoreOrder | JobOrder) -> bytes:
    kind = {Order: KIND, StoreOrder: STORE_KIND, JobOrder: JOB_KIND}[type(order)]
    return signer.sign(kind, msgspec.msgpack.encode(order))


class Orders:
    """Verifies orders, and remembers the last one that this server agent has accepted since it started."""

    def __init__(self) -> None:
        self._last = Number()

    def taken(
        self, raw: bytes, keyring: signing.Keyring, server_id: names.ServerId, boot: int
    ) -> names.RoleName:
        """Verify a restart order and return the role to restart. Raises `SignatureError` if the order is invalid,
        and `ConflictError` if it is out of date or meant for another server.
        """
        order = _decoded(keyring.verify(raw, KIND), Order)
        self._follow(order, server_id, boot)
        return order.role

    def store(self, raw: bytes, keyring: signing.Keyring, server_id: names.ServerId, boot: int) -> StoreOrder:
        """Verify and return an order about the store. Raises the same errors as `taken`."""
        order = _decoded(keyring.verify(raw, STORE_KIND), StoreOrder)
        self._follow(order, server_id, boot)
        return order

    def job(self, raw: bytes, keyring: signing.Keyring, server_id: names.ServerId, boot: int) -> JobOrder:
        """Verify and return an order to run a job. Raises the same errors as `taken`."""
        order = _decoded(keyring.verify(raw, JOB_KIND), JobOrder)
        self._follow(order, server_id, boot)
        return order

    def _follow(self, order: Order | StoreOrder | JobOrder, server_id: names.ServerId, boot: int) -> None:
        if (order.server_id, order.boot) != (server_id, boot) or order.number <= self._last:
            raise errors.ConflictError(
                "the coordinator's command is out of date or was meant for another server"
            )
        self._last = order.number


def _decoded(payload: bytes, kind: type[_Kind]) -> _Kind:
    try:
        return msgspec.msgpack.decode(payload, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
        raise errors.SignatureError(
            f"the coordinator's command cannot be read: {redaction.reason(wrong)}"
        ) from wrong
