"""Stores data that exceeds the store's value size limit as compressed chunks under one prefix.

Invariant: `join(split(prefix, data)) == data`. Missing, unrelated or oversized chunks raise `DamagedError`.
"""

from collections.abc import Iterable
from compression import zstd

from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import limits, redaction

_LEVEL = 1  # an apply waits for the compression


def chunk_write_operations(prefix: bytes, data: bytes) -> tuple[commands.Put, ...]:
    """Compress the data, and return the writes that store it in chunks under `prefix`. There is always at least one
    chunk.
    """
    packed = zstd.compress(data, level=_LEVEL)
    starts = range(0, len(packed), limits.CHUNK_BYTES)
    return tuple(
        commands.put(prefix + b"%06d" % number, packed[position : position + limits.CHUNK_BYTES])
        for number, position in enumerate(starts)
    )


def join(items: Iterable[port.KeyValue]) -> bytes | None:
    """Join and decompress the chunks of one stored value, which must be in key order. Return None if there are no
    chunks. Raises `DamagedError` if the chunks are incomplete or corrupt.
    """
    packed = b"".join(item.value for item in items)
    if not packed:
        return None
    try:
        data = zstd.ZstdDecompressor().decompress(packed, max_length=limits.HTTP_BODY_BYTES + 1)
    except zstd.ZstdError as error:
        raise errors.DamagedError(f"a value in the store cannot be decompressed ({redaction.reason(error)})") from error
    if len(data) > limits.HTTP_BODY_BYTES:
        raise errors.DamagedError(
            f"a value in the store is too large after decompression (limit {limits.HTTP_BODY_BYTES} bytes)"
        )
    return data


async def read(store: port.Reader, prefix: bytes) -> bytes | None:
    """Return the data that is stored under the prefix, or None if there is none."""
    return join((await store.scan(prefix)).items)
