"""zstd from Python's standard library, from 3.14 on; below that from its backport, which has the same interface.

Law: no other module imports either of the two.
"""

import sys

if sys.version_info >= (3, 14):
    from compression.zstd import (
        CompressionParameter,
        DecompressionParameter,
        ZstdCompressor,
        ZstdDecompressor,
        ZstdDict,
        ZstdError,
        compress,
    )
else:
    from backports.zstd import (
        CompressionParameter,
        DecompressionParameter,
        ZstdCompressor,
        ZstdDecompressor,
        ZstdDict,
        ZstdError,
        compress,
    )

__all__ = [
    "CompressionParameter",
    "DecompressionParameter",
    "ZstdCompressor",
    "ZstdDecompressor",
    "ZstdDict",
    "ZstdError",
    "compress",
    "uncompressed",
]

SMALL_BYTES = 2048
"""Up to this size, to set up the compressor costs more than to write or send the bytes that it saves."""
_HEADER = bytes.fromhex("28b52ffda0")  # magic number; one segment, whose size follows in four bytes


def uncompressed(data: bytes) -> bytes:
    """A frame of one raw block (RFC 8878, 3.1.1) with at most `SMALL_BYTES`; every decompressor reads it."""
    size = len(data)
    assert size <= SMALL_BYTES
    return _HEADER + size.to_bytes(4, "little") + (size << 3 | 1).to_bytes(3, "little") + data
