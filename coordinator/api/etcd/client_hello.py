"""Parses a TLS ClientHello to find out which HTTP versions the client supports.

A client that supports HTTP/2 offers `h2` in ALPN (RFC 7301). Any other client offers `http/1.1`, or no protocol at
all.

A proxy such as Traefik offers both versions, and sends gRPC and JSON requests over the same connection. The port
therefore uses HTTP/2 with every client that offers it, and chooses between gRPC and JSON by the content type of each
request.
"""

from typing import Final

RECORD_HEAD_BYTES: Final = 5
_HANDSHAKE, _CLIENT_HELLO, _ALPN = 22, 1, 16


def first_record_size(head: bytes) -> int:
    """Return the size in bytes of the first TLS record of a connection, or 0 if the data is not a TLS handshake.
    `head` is the first `RECORD_HEAD_BYTES` bytes that the client sent.
    """
    if len(head) < RECORD_HEAD_BYTES or head[0] != _HANDSHAKE:
        return 0
    return RECORD_HEAD_BYTES + int.from_bytes(head[3:5], "big")


def alpn_protocols(record: bytes) -> tuple[bytes, ...]:
    """Return the protocols that the client offers in ALPN, in its order of preference."""
    try:
        return _parse_alpn_protocols(_Reader(record[RECORD_HEAD_BYTES:]))
    except IndexError:
        return ()


def _parse_alpn_protocols(hello: _Reader) -> tuple[bytes, ...]:
    if hello.read_int(1) != _CLIENT_HELLO:
        return ()
    hello.skip(3 + 2 + 32)  # its length, the version, the random
    for size in (1, 2, 1):  # session, cipher suites, compression
        hello.skip(hello.read_int(size))
    extensions = _Reader(hello.read_bytes(hello.read_int(2)))
    while not extensions.is_at_end:
        kind, body = extensions.read_int(2), extensions.read_bytes(extensions.read_int(2))
        if kind == _ALPN:
            names, result = _Reader(body[2:]), []
            while not names.is_at_end:
                result.append(names.read_bytes(names.read_int(1)))
            return tuple(result)
    return ()


class _Reader:
    """Reads the fields of a TLS record in order. Raises `IndexError` if the record is too short."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    @property
    def is_at_end(self) -> bool:
        return self._position >= len(self._data)

    def read_bytes(self, count: int) -> bytes:
        begin, self._position = self._position, self._position + count
        if self._position > len(self._data):
            raise IndexError(count)
        return self._data[begin : self._position]

    def skip(self, count: int) -> None:
        self.read_bytes(count)

    def read_int(self, count: int) -> int:
        return int.from_bytes(self.read_bytes(count), "big")
