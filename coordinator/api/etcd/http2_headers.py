"""Encodes, decodes and validates the header blocks of HTTP/2 (RFC 9113, section 8). This module does no I/O, and the
`hpack` library implements the compression.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import hpack

HEADER_BYTES: Final = 16 * 1024  # all headers of one request
CACHED_HEADERS: Final = 16
CACHED_BYTES: Final = 1536  # of one block; that of a forwarded call includes a certificate
_REQUIRED: Final = (b":method", b":scheme", b":path")
_PSEUDO: Final = frozenset({*_REQUIRED, b":authority"})
_OF_HTTP1: Final = frozenset({b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade"})
_RESTRICTED: Final = frozenset({b"te", b"content-length"})
_NAMES: Final = re.compile(rb"[!-9;-@\[-~]*")  # visible characters, except for the colon and capital letters
_FORBIDDEN: Final = re.compile(rb"[\0\r\n]")
_LENGTH: Final = re.compile(rb"[0-9]{1,18}")

Headers = Mapping[bytes, bytes]


class HeaderBlock(NamedTuple):
    """A decoded header block."""

    headers: Headers
    """The value of each header. If a name is repeated, its first value is used."""
    is_request: bool
    """Whether the block is valid at the start of a request."""
    is_trailer: bool
    """Whether the block is valid at the end of a request."""


def encode_headers(*headers: tuple[str, str]) -> bytes:
    """Encode headers as an HPACK block. The block does not use the dynamic table, so it can be reused on any
    connection.
    """
    return hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(*pair) for pair in headers], huffman=False)


class Decoder:
    """Decodes the HPACK header blocks of one connection.

    A client repeats the same few blocks, so the decoded headers are cached. Blocks refer to entries in HPACK's
    dynamic table, so the cache is cleared whenever that table changes.
    """

    def __init__(self) -> None:
        self._decoder = hpack.Decoder(max_header_list_size=HEADER_BYTES)
        self._cache: dict[bytes, HeaderBlock] = {}

    def decode(self, block: bytes) -> HeaderBlock | None:
        """Decode a header block. Return None if the block is too large or cannot be decompressed."""
        if (cached := self._cache.get(block)) is not None:
            return cached
        table = self._decoder.header_table
        before = table.maxsize, tuple(table.dynamic_entries)
        try:
            decoded = _validate_block(list(self._decoder.decode(block, raw=True)))
        except hpack.HPACKError:
            return None
        is_unchanged = before == (table.maxsize, tuple(table.dynamic_entries))
        if not is_unchanged or len(self._cache) >= CACHED_HEADERS:
            self._cache.clear()
        if is_unchanged and len(block) <= CACHED_BYTES:
            self._cache[block] = decoded
        return decoded


def _validate_block(fields: Sequence[tuple[bytes, bytes]]) -> HeaderBlock:
    """Check a block's headers. All names, and all values, are searched at once, because that is faster."""
    headers = dict(reversed(fields))
    names, values = zip(*fields, strict=True) if fields else ((), ())
    pseudo = len(_PSEUDO & headers.keys())  # these headers must come first, and each only once
    is_valid = (
        b"" not in headers
        and _NAMES.fullmatch(b"".join(names[pseudo:])) is not None
        and _OF_HTTP1.isdisjoint(headers)
        and _FORBIDDEN.search(b"".join(values)) is None
        and tuple(map(bytes.strip, values)) == values
        and all(_is_allowed(name, value, headers) for name, value in fields if name in _RESTRICTED)
    )
    return HeaderBlock(headers, is_valid and all(map(headers.get, _REQUIRED)), is_valid and not pseudo)


def _is_allowed(name: bytes, value: bytes, headers: Headers) -> bool:
    if name == b"content-length":
        return value == headers[name] and _LENGTH.fullmatch(value) is not None
    return value.lower() == b"trailers"
