"""Reads HTTP request bodies, and limits the size of each body, its upload time, and the memory that all bodies use
together.

If the headers say that a body is compressed or too large, the body is rejected before it is read. A large body is
read only after the coordinator has accepted the caller's token.
"""

import contextlib
from collections.abc import Iterator

import anyio
from aiohttp import hdrs, web

from coordinator.api.requests import parameters
from tiercast import errors
from tiercast.api import routes
from tiercast.common import limits

IN_FLIGHT_BYTES = 4 * limits.HTTP_BODY_BYTES  # a few administrators at once; the same is held once more as a request
SMALL_BYTES = 64 * 1024  # for unauthenticated callers; the rest of the memory is for authenticated ones
READ_S = 60.0  # the largest document over 5 Mbit/s
CHUNK_BYTES = 256 * 1024


class BodyTimeoutError(errors.TiercastError):
    """The body did not arrive in time."""

    code = "slow"


class BodyMemoryBudget:
    """Limits the total size of the request bodies that are in memory at the same time."""

    def __init__(self, size_bytes: int = IN_FLIGHT_BYTES) -> None:
        self._left = size_bytes

    @contextlib.contextmanager
    def reserve(self, size_bytes: int) -> Iterator[None]:
        """Reserve memory for a request body until the `with` statement ends. Raises `BusyError` if too many
        bodies are already in memory.
        """
        if size_bytes > self._left:
            raise errors.BusyError(
                "too many large requests are being uploaded to this web role at the same time",
                hint="try again shortly",
            )
        self._left -= size_bytes
        try:
            yield
        finally:
            self._left += size_bytes


def declared_size(request: web.Request, body: routes.Body) -> int:
    """Return the largest size that the body can have, according to the headers. Raises `TooLargeError` if that
    size exceeds the limit, and `MediaTypeError` if the body is compressed.
    """
    if request.headers.get(hdrs.CONTENT_ENCODING, "identity").lower() != "identity":
        raise parameters.MediaTypeError(
            "compressed request bodies are not supported", hint="send the body without Content-Encoding"
        )
    length = request.content_length
    if length is None:
        return body.size_bytes if request.body_exists else 0
    if length > body.size_bytes:
        raise _too_large(length, body.size_bytes)
    return length


async def read(request: web.Request, body: routes.Body) -> bytes:
    """Read the whole request body. Raises `TooLargeError` if it exceeds the limit, and `BodyTimeoutError` if it does
    not arrive in time.
    """
    parts: list[bytes] = []
    size = 0
    if request.headers.get(hdrs.EXPECT, "").lower() == "100-continue":
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0  # the headers of the answer are still to be sent
    if request.content.is_eof():  # a small body arrives with the headers, and needs no timer
        data = request.content.read_nowait()
        if len(data) > body.size_bytes:
            raise _too_large(len(data), body.size_bytes)
        return data
    try:
        with anyio.fail_after(READ_S):
            async for chunk in request.content.iter_chunked(CHUNK_BYTES):
                size += len(chunk)
                if size > body.size_bytes:
                    raise _too_large(size, body.size_bytes)
                parts.append(chunk)
    except TimeoutError:
        raise BodyTimeoutError(
            f"the request body did not arrive in time: received {size} bytes in {READ_S:.0f} s"
        ) from None
    return b"".join(parts)


def _too_large(size_bytes: int, limit_bytes: int) -> errors.TooLargeError:
    if limit_bytes == 0:
        return errors.TooLargeError(
            f"this endpoint does not accept a request body, but the request has {size_bytes} bytes"
        )
    return errors.TooLargeError(f"the request body is too large: at least {size_bytes} bytes (limit {limit_bytes})")
