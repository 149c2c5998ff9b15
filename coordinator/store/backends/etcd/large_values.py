"""Stores values that are too large for one etcd request. The values are first written in chunks (`pieces`), and the
transaction then refers to the chunks.

etcd accepts 1.5 MiB per request, but a store transaction may have 48 MiB. The chunks are written with a lease, and
are invisible to readers at first. The transaction then writes the references and detaches the chunks from the
lease, in the same revision as its other changes. If the transaction is never committed, the chunks expire with the
lease.

Invariants:

- A read returns either a complete value or an error.
- A value that looks like a reference is escaped, so `decode_value(sealed(v)) == v`.
- Escaping preserves the order in which values compare.
"""

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from coordinator.store import commands
from tiercast import errors
from tiercast.common import limits

# Limit for keys, values and their encoding; etcd rejects requests of 1.5 MiB.
INLINE_BYTES: Final = 1024 * 1024
SMALL_BYTES: Final = 256  # smaller values are stored inline
PIECE_BYTES: Final = 1024 * 1024  # a larger value gets its own chunk
GROUP_BYTES: Final = 8
OPERATION_BYTES: Final = 32  # overhead per operation in etcd's log, in addition to the key and value
_MARK: Final = b"\x00\xff"
_REFERENCE: Final = _MARK + b"R"
_PLAIN: Final = _MARK + b"V"
BELOW_REFERENCES: Final = _REFERENCE
ABOVE_REFERENCES: Final = _MARK + b"S"
"""Every reference sorts between these two, and no encoded value does."""
_REFERENCE_BYTES: Final = len(_REFERENCE) + GROUP_BYTES + 2 + 4 + 4


class ChunkReference(msgspec.Struct, frozen=True):
    """A pointer to a value that is too large for one etcd request and is stored separately, in a chunk. The pointer
    identifies the chunk, and gives the value's offset and size within the chunk.
    """

    group: bytes
    piece: int
    offset: int
    size: int


class ChunkedTxn(msgspec.Struct, frozen=True):
    """A transaction, and the chunks of large values that must be written before it."""

    txn: commands.Txn
    """The transaction, with its values in the form in which etcd stores them."""
    group: bytes = b""
    pieces: tuple[bytes, ...] = ()
    holders: tuple[bytes, ...] = ()
    """The keys whose values are stored in the chunks."""


def encode_value(value: bytes) -> bytes:
    """Encode a value for etcd. The value is escaped if it could be mistaken for a reference to a large value."""
    return _PLAIN + value if value.startswith(_MARK) else value


def decode_value(value: bytes) -> bytes | ChunkReference:
    """Decode a value from etcd into either its content or a reference to a large value. Raises `DamagedError` if
    Tiercast did not write the value.
    """
    if not value.startswith(_MARK):
        return value
    if value.startswith(_PLAIN):
        return value[len(_PLAIN) :]
    if not value.startswith(_REFERENCE) or len(value) != _REFERENCE_BYTES:
        raise errors.DamagedError("a value under the store's prefix in etcd was not written by Tiercast")
    position = len(_REFERENCE) + GROUP_BYTES
    numbers = (value[position : position + 2], value[position + 2 : position + 6], value[position + 6 :])
    return ChunkReference(value[len(_REFERENCE) : position], *(int.from_bytes(data, "big") for data in numbers))


def move_large_values_to_chunks(txn: commands.Txn, group: bytes) -> ChunkedTxn:
    """Prepare a transaction for etcd. If it is too large, move its large values into chunks with the id `group`.
    Raises `TooLargeError` if it is too large even without those values.
    """
    operations = txn.success + txn.failure
    if _size(txn, operations, limits.STORE_VALUE_BYTES) <= INLINE_BYTES:
        return ChunkedTxn(_map_values(txn, lambda put: encode_value(put.value)))
    large = {id(put): put for put in operations if isinstance(put, commands.Put) and len(put.value) > SMALL_BYTES}
    if _size(txn, operations, SMALL_BYTES) > INLINE_BYTES:
        raise errors.TooLargeError(
            f"the transaction is too large for etcd even without its values (limit {INLINE_BYTES} bytes)",
            hint="split the transaction into several smaller ones",
        )
    packer = _ChunkPacker(group)
    references = {put_id: packer.add(put.value) for put_id, put in large.items()}
    parted = _map_values(txn, lambda put: references.get(id(put)) or encode_value(put.value))
    holders = tuple(put.key for put in large.values())
    return ChunkedTxn(parted, group, tuple(packer.pieces), holders)


class _ChunkPacker:
    """Packs large values into the chunks in which they are written to etcd. A value is never split across two
    chunks.
    """

    def __init__(self, group: bytes) -> None:
        self._group = group
        self.pieces: list[bytes] = []

    def add(self, value: bytes) -> bytes:
        """Pack a large value into a chunk, and return the encoded reference that is stored in place of the value."""
        if not self.pieces or len(self.pieces[-1]) + len(value) > PIECE_BYTES:
            self.pieces.append(b"")
        offset = len(self.pieces[-1])
        self.pieces[-1] += value
        numbers = ((len(self.pieces) - 1, 2), (offset, 4), (len(value), 4))
        return _REFERENCE + self._group + b"".join(number.to_bytes(size, "big") for number, size in numbers)


def _size(txn: commands.Txn, operations: Iterable[commands.Operation], inline: int) -> int:
    """Return an upper bound for the transaction's size in etcd's log. The estimate assumes that every value of more
    than `inline` bytes is replaced by a reference to a separately stored chunk.
    """
    total = sum(
        OPERATION_BYTES + 2 * len(compare.key) + (len(compare.operand) if isinstance(compare.operand, bytes) else 8)
        for compare in txn.compare
    )
    for operation in operations:
        total += OPERATION_BYTES + 2 * len(operation.key)
        if isinstance(operation, commands.Put):
            total += len(operation.value) if len(operation.value) <= inline else _REFERENCE_BYTES
    return total


def _map_values(txn: commands.Txn, stored: Callable[[commands.Put], bytes]) -> commands.Txn:
    def of(operations: tuple[commands.Operation, ...]) -> tuple[commands.Operation, ...]:
        return tuple(
            msgspec.structs.replace(operation, value=stored(operation))
            if isinstance(operation, commands.Put)
            else operation
            for operation in operations
        )

    return msgspec.structs.replace(txn, success=of(txn.success), failure=of(txn.failure))
