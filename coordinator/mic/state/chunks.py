"""Stores data larger than one value of the store: compressed, in chunks under one prefix.

Law: `joined(split(prefix, data)) == data`; missing, foreign or too large chunks raise `DamagedError`.
"""

from collections.abc import Iterable

from coordinator import errors, limits
from coordinator.store import commands, port
from coordinator.support import redaction, zstd

_LEVEL = 1  # an apply waits for the compression


def split(prefix: bytes, data: bytes) -> tuple[commands.Put, ...]:
    """Writes of all chunks; at least one."""
    packed = zstd.compress(data, level=_LEVEL)
    starts = range(0, len(packed), limits.CHUNK_BYTES)
    return tuple(
        commands.put(prefix + b"%06d" % number, packed[position : position + limits.CHUNK_BYTES])
        for number, position in enumerate(starts)
    )


def joined(items: Iterable[port.KeyValue]) -> bytes | None:
    """The data of the chunks of one prefix, in order; None where there are none. Raises `DamagedError`."""
    packed = b"".join(item.value for item in items)
    if not packed:
        return None
    try:
        data = zstd.ZstdDecompressor().decompress(packed, max_length=limits.HTTP_BODY_BYTES + 1)
    except zstd.ZstdError as wrong:
        raise errors.DamagedError(
            f"a stored text cannot be decompressed ({redaction.reason(wrong)})"
        ) from wrong
    if len(data) > limits.HTTP_BODY_BYTES:
        raise errors.DamagedError(f"a stored text is too large (limit {limits.HTTP_BODY_BYTES} bytes)")
    return data


async def read(store: port.Store, prefix: bytes) -> bytes | None:
    """The data stored under the prefix; None where there is none."""
    return joined((await store.scan(prefix)).items)
