"""Encodes HTTP/1.1 requests and decodes responses, without I/O. The standard library can do that only on a blocking
socket.

h11 is not used, because it takes 47 µs for a small request and its response, and this module 6 µs. The difference is
15% of a whole `get`. Importing h11 also adds 10% to the instructions of `tiercast kv get`.
"""

import re
from collections.abc import Mapping

from tiercast import errors

HEAD_BYTES = 64 * 1024
_TARGET = re.compile(r"[!-~]+")
_STATUS = re.compile(r"HTTP/1\.([01]) (\d{3})(?: .*)?")
_HEADER = re.compile(r"^([^:\n]*):(.*)", re.MULTILINE)
_LENGTH = re.compile(r"[0-9]{1,18}")
_CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,15})[ \t]*(?:;.*)?\r?\n")
_HEAD_END = re.compile(rb"\r?\n\r?\n")
_WITHOUT_BODY = (204, 304)


class NotHttpError(OSError):
    """The peer's response is malformed."""


def request(method: str, target: str, headers: Mapping[str, str], body: bytes) -> bytes:
    """Return the bytes of a request. Raises `UsageError` if a part would change the request's structure."""
    lines = [f"{method} {target} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
    if body or method != "GET":
        lines.append(f"Content-Length: {len(body)}")
    if not _TARGET.fullmatch(target) or not "".join(lines).isprintable():
        raise errors.UsageError("a name or a header of the request contains a character that is not allowed")
    return "\r\n".join([*lines, "", ""]).encode() + body


class Response:
    """Decodes one response as its bytes arrive."""

    def __init__(self) -> None:
        self.status = 0
        """The status code, or 0 while the head is incomplete."""
        self.headers: dict[str, str] = {}
        """The headers, with names in lower case."""
        self.body = bytearray()
        """The part of the body that has arrived. The caller may remove what it has used."""
        self.is_complete = False
        self._received = bytearray()
        self._remaining: int | None = 0  # of the body or the current chunk; None if the body ends with the connection
        self._is_chunked = self._is_in_trailer = self._is_last = False

    @property
    def keeps_connection(self) -> bool:
        """Whether the connection can carry another request."""
        return self.is_complete and not self._is_last and not self._received

    def feed(self, data: bytes) -> None:
        """Add received bytes, or no bytes at the end of the connection. Raises `OSError` if the response is malformed
        or incomplete.
        """
        if not data and self._remaining is not None:
            raise ConnectionResetError(
                "the response is incomplete" if self.status else "the server closed the connection"
            )
        self._received += data
        while not self.status:
            if not self._read_head():
                return
        self._read_body()
        while self._is_chunked and not self._remaining and not self.is_complete and self._read_chunk_line():
            self._read_body()
        if not self._is_chunked:
            self.is_complete = self._remaining == 0 or not data

    def _read_head(self) -> bool:
        end = _HEAD_END.search(self._received, 0, HEAD_BYTES)
        if end is None:
            if len(self._received) >= HEAD_BYTES or not b"HTTP/".startswith(self._received[:5]):
                raise NotHttpError
            return False
        first, _, lines = self._received[: end.start()].decode("latin-1").partition("\n")
        del self._received[: end.end()]
        if (status := _STATUS.fullmatch(first.rstrip("\r"))) is None:
            raise NotHttpError
        if status[2].startswith("1"):  # an interim response
            return True
        self.status = int(status[2])
        self.headers = {name.lower(): value.strip() for name, value in _HEADER.findall(lines)}
        self._choose_framing()
        closes = status[1] == "0" or "close" in self.headers.get("connection", "").lower()
        self._is_last = closes or self._remaining is None
        return True

    def _choose_framing(self) -> None:
        length = self.headers.get("content-length")
        if self.status in _WITHOUT_BODY:
            return
        if self.headers.get("transfer-encoding", "").lower() == "chunked":
            self._is_chunked = True
        elif length is None or _LENGTH.fullmatch(length):
            self._remaining = None if length is None else int(length)
        else:
            raise NotHttpError

    def _read_body(self) -> None:
        part = self._received[: self._remaining]
        self.body += part
        del self._received[: len(part)]
        if self._remaining is not None:
            self._remaining -= len(part)

    def _read_chunk_line(self) -> bool:
        """Read the end of a chunk, the size of the next chunk, or a line of the trailer."""
        line = bytes(self._received[: self._received.find(b"\n", 0, HEAD_BYTES) + 1])
        if not line:
            if len(self._received) >= HEAD_BYTES:
                raise NotHttpError
            return False
        del self._received[: len(line)]
        if self._is_in_trailer:
            self.is_complete = not line.strip()
        elif line.strip():
            if (size := _CHUNK_SIZE.fullmatch(line)) is None:
                raise NotHttpError
            self._remaining = int(size[1], 16)
            self._is_in_trailer = not self._remaining
        return True
