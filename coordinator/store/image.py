"""Encodes the store's state as the chunks that form the body of a snapshot. This module does no I/O.

Invariants:

- `decode(encode(s))` equals `s`.
- Equal states are encoded as equal chunks, whichever commands produced the states.
- A chunk contains about `CHUNK_BYTES` of data, or a single larger item, so that encoding can pause between chunks.
"""

import itertools
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from coordinator.store import commands, mvcc, port, tree
from tiercast import errors
from tiercast.common import redaction

CHUNK_BYTES: Final = 256 * 1024
CHUNK_ITEMS: Final = 1024
FORMAT: Final = 1


class _HeaderChunk(msgspec.Struct, frozen=True, array_like=True, tag=0):
    format: int
    revision: int
    compacted: int
    level: int
    sealed: tuple[str, ...]
    counter: int


class _KeysChunk(msgspec.Struct, frozen=True, array_like=True, tag=1):
    items: tuple[port.KeyValue, ...]


class _LeasesChunk(msgspec.Struct, frozen=True, array_like=True, tag=2):
    items: tuple[tuple[bytes, mvcc.Lease], ...]


class _SessionsChunk(msgspec.Struct, frozen=True, array_like=True, tag=3):
    items: tuple[tuple[bytes, mvcc.Session], ...]


_Chunk = _HeaderChunk | _KeysChunk | _LeasesChunk | _SessionsChunk
_ENCODER = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[_Chunk] = msgspec.msgpack.Decoder(_Chunk)


def encode(state: mvcc.State) -> Iterator[bytes]:
    """Encode the store's state as a sequence of snapshot chunks. The caller may pause between chunks, because the
    state is immutable.
    """
    yield _ENCODER.encode(
        _HeaderChunk(FORMAT, state.revision, state.compacted, state.level, state.sealed, state.counter)
    )
    pending: list[port.KeyValue] = []
    size = 0
    for _key, item in state.keys.pairs():
        pending.append(item)
        size += len(item.value) + len(item.key)
        if size >= CHUNK_BYTES or len(pending) >= CHUNK_ITEMS:
            yield _ENCODER.encode(_KeysChunk(tuple(pending)))
            pending, size = [], 0
    yield _ENCODER.encode(_KeysChunk(tuple(pending)))
    leases = state.leases.pairs()
    while len(granted := tuple(itertools.islice(leases, CHUNK_ITEMS))) == CHUNK_ITEMS:
        yield _ENCODER.encode(_LeasesChunk(granted))
    yield _ENCODER.encode(_LeasesChunk(granted))
    yield _ENCODER.encode(_SessionsChunk(tuple(state.sessions.pairs())))


def decode(chunks: Iterable[bytes], known: mvcc.State | None = None) -> mvcc.State:
    """Decode the store's state from snapshot chunks. Raises `DamagedError` if a chunk is invalid.

    The result shares the items that are equal in the state `known`, so that they are in memory only once.
    """
    head: _HeaderChunk | None = None
    items: list[port.KeyValue] = []
    leases: list[tuple[bytes, mvcc.Lease]] = []
    sessions: list[tuple[bytes, mvcc.Session]] = []
    try:
        for data in chunks:
            match _DECODER.decode(data):
                case _HeaderChunk() as head:
                    pass
                case _KeysChunk(more):
                    items.extend(more if known is None else (_shared(item, known) for item in more))
                case _LeasesChunk(granted):
                    leases.extend(granted)
                case _SessionsChunk(opened):
                    sessions.extend(opened)
        if head is None or head.format != FORMAT:
            raise errors.DamagedError(f"the snapshot has an unknown format: {head and head.format} (expected {FORMAT})")
        commands.check_level(head.level)
        empty = mvcc.State(
            head.revision, head.compacted, head.level, head.sealed, head.counter, sessions=tree.build(sessions)
        )
        return with_content(empty, items, leases)
    except (msgspec.MsgspecError, ValueError) as error:
        raise errors.DamagedError(f"the snapshot cannot be decoded: {redaction.reason(error)}") from error


def _shared(item: port.KeyValue, known: mvcc.State) -> port.KeyValue:
    old = known.keys.get(item.key)
    return old if old is not None and old == item else item


def with_content(state: mvcc.State, items: list[port.KeyValue], leases: list[tuple[bytes, mvcc.Lease]]) -> mvcc.State:
    """Return the state with these keys and leases, which must be sorted, instead of its own."""
    keys, leased = [item.key for item in items], [item for item in items if item.lease]
    attached = sorted((mvcc.id_key(item.lease) + item.key, item.key) for item in leased)
    attached_bytes: Counter[bytes] = Counter()
    for item in leased:
        attached_bytes[mvcc.id_key(item.lease)] += len(item.key) + len(item.value)
    return msgspec.structs.replace(
        state,
        size_bytes=sum(map(len, keys)) + sum(len(item.value) for item in items),
        keys=tree.from_lists(keys, items),
        leases=tree.build(leases),
        attached=tree.build(attached),
        attached_bytes=tree.build(sorted(attached_bytes.items())),
    )
