"""Compresses the roll-ups that a site relay sends over one connection. This module does no I/O.

Most of a roll-up is the IDs of the site's servers, which are the same for every revision. All packed frames of a
connection therefore form one deflate stream, in which a roll-up can refer to the earlier ones. The payload of a packed
frame is `MARK`, followed by the stream up to a flush. Only peers with protocol 4 or newer are sent such frames.
"""

import zlib

from coordinator import errors
from coordinator.propagation.protocol import wire

MARK = 0xC1
"""The first byte of a packed payload. No msgpack value starts with this byte."""
_RAW_DEFLATE = -zlib.MAX_WBITS


class Packer:
    """The sending end of one connection's stream."""

    def __init__(self) -> None:
        self._stream = zlib.compressobj(wbits=_RAW_DEFLATE)

    def pack(self, encoded: bytes) -> bytes:
        """Return the packed form of a result of `wire.encode`. Every result must be sent, in order."""
        packed = self._stream.compress(encoded[wire.HEADER_BYTES :]) + self._stream.flush(zlib.Z_SYNC_FLUSH)
        return (len(packed) + 1).to_bytes(wire.HEADER_BYTES, "big") + bytes((MARK,)) + packed


class Unpacker:
    """The receiving end of one connection's stream."""

    def __init__(self) -> None:
        self._stream = zlib.decompressobj(wbits=_RAW_DEFLATE)

    def unpack(self, payload: bytes, limit_bytes: int) -> bytes:
        """Return the original of a packed payload. Raises `ProtocolError`."""
        try:
            original = self._stream.decompress(payload[1:], limit_bytes + 1)
        except zlib.error:
            raise errors.ProtocolError("a compressed frame is damaged") from None
        if len(original) > limit_bytes:
            raise errors.ProtocolError(f"a compressed frame is too large (limit {limit_bytes} bytes)")
        if self._stream.eof:
            raise errors.ProtocolError("a compressed frame ends its stream")
        return original
