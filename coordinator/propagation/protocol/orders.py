"""What MIC tells one server to do to what runs there, signed, so that no relay can do it in MIC's name.

Pure. Law: an order is for one server and one run of its ServerShell, and counts once: its number must be greater than that of
every order before.
"""

from typing import TypeVar

import msgspec

from coordinator import errors, names
from coordinator.support import redaction
from coordinator.trust import signing

_Kind = TypeVar("_Kind")

KIND = "order"
"""Under the signature; no signed object of `objects.Kind` is called so."""


class Number(msgspec.Struct, frozen=True, array_like=True, order=True):
    """Rises over all MICs of a system."""

    generation: int = 0
    term: int = 0
    count: int = 0


class Order(msgspec.Struct, frozen=True, array_like=True):
    """Restart this role."""

    server_id: names.ServerId
    boot: int
    """Of its ServerShell, as MIC knows it."""
    number: Number
    role: names.RoleName


STORE_KIND = "store-order"
"""Under the signature of a `StoreOrder`."""


class StoreOrder(msgspec.Struct, frozen=True, array_like=True):
    """Copy MIC's store, or drop what is here of MIC."""

    server_id: names.ServerId
    boot: int
    number: Number
    address: str = ""
    """Of this server in the next group of the store; empty: drop."""
    parents: tuple[tuple[str, int], ...] = ()
    """Where each MIC listens, the active one first."""


def signed(signer: signing.Signer, order: Order | StoreOrder) -> bytes:
    kind = KIND if isinstance(order, Order) else STORE_KIND
    return signer.sign(kind, msgspec.msgpack.encode(order))


class Orders:
    """Those that one server has followed since its ServerShell began."""

    def __init__(self) -> None:
        self._last = Number()

    def taken(
        self, raw: bytes, keyring: signing.Keyring, server_id: names.ServerId, boot: int
    ) -> names.RoleName:
        """The role that is to be restarted. Raises `SignatureError`, `ConflictError`."""
        order = _decoded(keyring.verify(raw, KIND), Order)
        self._follow(order, server_id, boot)
        return order.role

    def store(self, raw: bytes, keyring: signing.Keyring, server_id: names.ServerId, boot: int) -> StoreOrder:
        """The order about MIC's store. Raises as `taken`."""
        order = _decoded(keyring.verify(raw, STORE_KIND), StoreOrder)
        self._follow(order, server_id, boot)
        return order

    def _follow(self, order: Order | StoreOrder, server_id: names.ServerId, boot: int) -> None:
        if (order.server_id, order.boot) != (server_id, boot) or order.number <= self._last:
            raise errors.ConflictError("the order is for another server, or has come too late")
        self._last = order.number


def _decoded(payload: bytes, kind: type[_Kind]) -> _Kind:
    try:
        return msgspec.msgpack.decode(payload, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
        raise errors.SignatureError(f"an order cannot be read: {redaction.reason(wrong)}") from wrong
