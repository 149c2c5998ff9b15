"""Compresses the frames between a site relay and a remote coordinator. This module does no I/O.

A relay's report consists mostly of the IDs of the site's servers, which repeat in every report. Offers and
heartbeats also repeat much of their predecessors. To exploit the repetition, all compressed (packed) frames in one
direction of a connection form one deflate stream.

The payload of a packed frame is the byte `MARK`, followed by the stream's output up to a flush.
"""

import zlib

from tiercast import errors
from tiercast_core.propagation.protocol import wire

MARK = 0xC1
"""The first byte of a compressed frame's payload. No msgpack value starts with this byte."""
SMALL_WINDOW_BITS = 12
"""Selects a deflate window of 4 KiB, which holds a few offers. The window is small because the coordinator keeps a
compressor for each site relay, and each compressor needs 32 KiB of memory at this size.
"""


class Packer:
    """Compresses the outgoing frames of one connection as a single deflate stream."""

    def __init__(self, window_bits: int = zlib.MAX_WBITS) -> None:
        self._stream = zlib.compressobj(wbits=-window_bits, memLevel=window_bits - 7)

    def pack(self, encoded: bytes) -> bytes:
        """Compress a frame that `wire.encode` has encoded. The caller must send every compressed frame, in order,
        because the frames form one deflate stream.
        """
        packed = self._stream.compress(encoded[wire.HEADER_BYTES :]) + self._stream.flush(zlib.Z_SYNC_FLUSH)
        return (len(packed) + 1).to_bytes(wire.HEADER_BYTES, "big") + bytes((MARK,)) + packed


class Unpacker:
    """Decompresses the incoming frames of one connection, which form a single deflate stream."""

    def __init__(self) -> None:
        self._stream = zlib.decompressobj(wbits=-zlib.MAX_WBITS)

    def unpack(self, payload: bytes, limit_bytes: int) -> bytes:
        """Decompress a payload. Raises `ProtocolError` if the payload is invalid."""
        try:
            original = self._stream.decompress(payload[1:], limit_bytes + 1)
        except zlib.error:
            raise errors.ProtocolError(
                "a compressed frame from the peer is damaged and cannot be decompressed"
            ) from None
        if len(original) > limit_bytes:
            raise errors.ProtocolError(
                f"a frame from the peer is too large after decompression (limit {limit_bytes} bytes)"
            )
        if self._stream.eof:
            raise errors.ProtocolError("the peer ended its compressed stream while the connection was still open")
        return original
