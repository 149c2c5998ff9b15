"""Carries a large binary value from the store to a program without base64. This module does no I/O.

Invariant: a `BinaryItem` has the attributes and the JSON of the `kv.Item` that it replaces.
"""

from typing import Any, Final

import msgspec

from tiercast import errors
from tiercast.api import kv

LEAST_BYTES: Final = 16 * 1024  # of a value; for a smaller one, base64 costs less than the rest of a get
_read_field: Final = vars(kv.Pair)["value"].__get__


class BinaryItem(kv.Item, frozen=True, kw_only=True):
    """An item whose field `value` holds the bytes. They become base64 only if `value` is read or encoded as JSON."""

    @property  # type: ignore[misc]  # it hides the field, which is read-only too
    def value(self) -> str:
        return str(msgspec.to_builtins(_read_field(self)))

    @property
    def data(self) -> bytes:
        return msgspec.convert(_read_field(self), bytes)


class _Item(msgspec.Struct, frozen=True):
    key: str
    value: bytes
    encoding: str
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    lease: int = 0


class _Ranged(msgspec.Struct, frozen=True):
    items: tuple[_Item]


def is_worthwhile(value: bytes) -> bool:
    """Return whether a value is large, and is not UTF-8 text."""
    try:
        return len(value) >= LEAST_BYTES and not value.decode()
    except UnicodeDecodeError:
        return True


def encode(result: msgspec.Struct) -> bytes | None:
    """Return the MessagePack form of the response to a get, if its item is binary."""
    is_binary = isinstance(result, kv.Ranged) and [type(item) for item in result.items] == [BinaryItem]
    return msgspec.msgpack.encode(result) if is_binary else None


def decode(body: bytes) -> dict[str, Any] | None:
    """Return the fields of the item in a result of `encode`, or None for a response in JSON."""
    if body.startswith(b"{"):
        return None
    try:
        return msgspec.structs.asdict(msgspec.msgpack.decode(body, type=_Ranged).items[0])
    except msgspec.DecodeError:
        raise errors.ProtocolError("the response to a get is neither JSON nor MessagePack") from None
