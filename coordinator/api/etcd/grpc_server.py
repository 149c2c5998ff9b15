"""Implements gRPC on top of `http2_server`: messages, compression, deadlines and statuses. The coordinator and the
site relays use this server.
"""

import asyncio
import contextlib
import functools
import re
import struct
import urllib.parse
import zlib
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Self

import grpc
import msgspec
from google.protobuf import message as protobuf

from coordinator.api.etcd import budgets, http2, http2_headers, http2_server, refusals
from tiercast import errors
from tiercast.common import limits
from tiercast_core.support import connection_errors

REQUEST_BYTES: Final = 2 * limits.KV_TXN_BYTES
DETAIL_CHARACTERS: Final = 1000  # percent-encoding can make them twelve times as long
_CODE = grpc.StatusCode
_PREFIX: Final = struct.Struct(">BI")  # of a message: whether it is compressed, and its length
_RESPONSE: Final = http2_headers.encode_headers((":status", "200"), ("content-type", "application/grpc"))
_OK: Final = http2_headers.encode_headers(("grpc-status", "0"))
_PRINTABLE: Final = "".join(chr(code) for code in range(0x20, 0x7F) if chr(code) != "%")
_ZLIB_FORMATS: Final = {b"gzip": 16 + zlib.MAX_WBITS, b"deflate": zlib.MAX_WBITS}
_CONTENT_TYPE: Final = re.compile(rb"application/grpc(?:\Z|[+;])", re.IGNORECASE)
_TIMEOUT: Final = re.compile(rb"([0-9]{1,8})([HMSmun])")
_UNITS_S: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}


class Method(msgspec.Struct, frozen=True):
    """The description of one gRPC method: how to decode, authorize and handle its requests."""

    parse: Callable[[bytes], Any]
    """Decodes a request message."""
    handle: Callable[[Any, Call], Awaitable[Any]]
    """The method's handler, which authorizes the caller, receives the request and returns the response. The handler
    of a streaming method reads the requests and writes the responses instead.
    """
    authorize: http2_server.Authorize | None
    """Aborts the call unless the caller may use this method. It is None if the method needs no credentials."""
    is_stream: bool = False
    only_reads: Callable[[Any], bool] = lambda _request: False
    """Returns whether a request changes nothing, so that the handler may run again."""
    shortcut: Callable[[Any, Call], bool] | None = None
    """Starts a small request without a task, or returns False to decline. It authorizes the caller, and later calls
    `Call.end_shortcut` once. If it raises `TiercastError`, it has declined.
    """


def is_grpc(content_type: bytes) -> bool:
    """Return whether a request with this content type is a gRPC call."""
    return content_type == b"application/grpc" or _CONTENT_TYPE.match(content_type) is not None


class Call(http2_server.Exchange):
    """One gRPC call, which is also the context object of its handler. For a streaming call, iterating over this
    object yields the client's requests.
    """

    def __init__(
        self, connection: http2_server.Connection, stream: http2.Stream, methods: Mapping[bytes, Method]
    ) -> None:
        """Create the call. `methods` is indexed by paths such as `/etcdserverpb.KV/Put`."""
        super().__init__(connection, stream)
        self._method = methods.get(stream.headers[b":path"], _UNKNOWN)
        self._deadline: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._outcome: bytes | errors.TiercastError | None = None
        """The shortcut's response or error, if a task has to send it."""
        self.is_stream = self._method.is_stream

    def time_remaining(self) -> float | None:
        """Return the seconds until the client's deadline, or None if the call has no deadline."""
        return None if self._deadline is None else max(0.0, self._deadline - self.connection.loop.time())

    async def abort(self, status: grpc.StatusCode, detail: str) -> None:
        """End the call with an error."""
        raise refusals.etcd_error(status, detail)

    async def write(self, response: Any) -> None:
        """Send a response message, and wait until the client accepts further data. If the waiting task is
        cancelled, the whole message is still sent.
        """
        await self.send(_RESPONSE, _encode_message(response))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        if self._method.authorize is not None:
            self.connection.trust()  # a handler reads its requests only after it has authorized the caller
        self.release_request_bytes()
        request = await self._read()
        if request is None:
            raise StopAsyncIteration
        return request

    def reject(self, error: errors.TiercastError) -> None:
        trailers = _trailers(*refusals.status_and_message(error))
        self.finish(trailers if self.has_responded else _RESPONSE + trailers)

    def start(self) -> None:
        try:
            if self._try_shortcut():
                return
        except errors.TiercastError, protobuf.DecodeError:
            pass  # the task reports it
        except Exception as error:  # noqa: BLE001 the other calls of this connection must still start
            connection_errors.report(connection_errors.Listener.ETCD, error)
            self._outcome = _unexpected_error()
        super().start()

    def _try_shortcut(self) -> bool:
        """Offer the method's shortcut a whole, small, uncompressed request. The request stays in the stream."""
        method, stream, received = self._method, self.stream, self.stream.received
        if method.shortcut is None or not stream.ended or self._is_over or not self.connection.is_trusted:
            return False
        if not _PREFIX.size < len(received) <= budgets.SMALL_BYTES or stream.headers[b":method"] != b"POST":
            return False
        if _PREFIX.unpack_from(received) != (0, len(received) - _PREFIX.size):
            return False
        self._start_deadline()
        return method.shortcut(method.parse(bytes(received[_PREFIX.size :])), self)

    def end_shortcut(self, to_response: Callable[[Any], Any], result: Any) -> None:
        """Send the response that `to_response` returns for a shortcut's result, or the error that it raises. If it
        returns None, the method's handler gets the request. The store calls this method, and must not see an exception.
        """
        try:
            if (response := to_response(result)) is not None:
                self._outcome = data = _encode_message(response)
                self.respond_at_once(_RESPONSE, data, _OK)
        except errors.TiercastError as error:
            self._outcome = error
        except Exception as error:  # noqa: BLE001 as above
            connection_errors.report(connection_errors.Listener.ETCD, error)
            self._outcome = _unexpected_error()
        if not self._is_over:
            super().start()
            return
        if self._timer is not None:
            self._timer.cancel()
        self.connection.forget(self)

    async def run(self) -> None:
        try:
            await super().run()
        finally:
            if self._timer is not None:
                self._timer.cancel()

    async def serve(self) -> None:
        try:
            self._start_deadline()
            await self._respond()
        except errors.TiercastError as error:
            with contextlib.suppress(ConnectionError):
                await self.drain()
            self.reject(error)
        except Exception as error:  # noqa: BLE001 a client never sees a stack trace
            if not isinstance(error, ConnectionError):  # the client is gone
                connection_errors.report(connection_errors.Listener.ETCD, error)
            if not self.stream.unsent:
                self.reject(_unexpected_error())

    def _start_deadline(self) -> None:
        """Start the timer for the client's deadline, unless it is running. Raises `EtcdError` for an invalid one."""
        if self._timer is None and (timeout := self.stream.headers.get(b"grpc-timeout")) is not None:
            loop, timeout_s = self.connection.loop, _parse_timeout(timeout)
            self._deadline, self._timer = loop.time() + timeout_s, loop.call_later(timeout_s, self._expire)

    def _expire(self) -> None:
        if self.stream.unsent:  # a status cannot follow half of a message
            self.reset(http2.Code.CANCEL)
        else:
            self.reject(_deadline_error())
            self.cancel()

    async def _respond(self) -> None:
        method = self._method
        if isinstance(self._outcome, errors.TiercastError):
            raise self._outcome
        if method is _UNKNOWN or self.stream.headers[b":method"] != b"POST":
            raise refusals.etcd_error(_CODE.UNIMPLEMENTED, "tiercast: this method is not supported")
        if method.is_stream:
            if method.authorize is None:
                await self.admit_long_lived_call(None)
            await method.handle(self, self)
            await self.drain()
        elif self._outcome is not None:
            await self.send(_RESPONSE, self._outcome)
        else:
            request = await self._read()
            if request is None:
                raise refusals.etcd_error(_CODE.INTERNAL, "tiercast: the gRPC call contains no request message")
            data = await self.build(method.handle, _encode_message, request, method.only_reads)
            if method.authorize is not None and not self.connection.is_trusted:
                self.connection.trust()
            if self.respond_at_once(_RESPONSE, data, _OK):
                return
            await self.send(_RESPONSE, data)
        self.finish(_OK if self.has_responded else _RESPONSE + _OK)

    async def _read(self) -> Any:
        """Return the next request message, or None if the client has ended the stream between two messages."""
        received, authorize = self.stream.received, self._method.authorize
        if len(received) < _PREFIX.size and not await self.receive(_PREFIX.size, authorize, may_idle=self.is_stream):
            if received:
                raise _truncation_error()
            return None
        is_compressed, size = _PREFIX.unpack_from(received)
        if size > REQUEST_BYTES:
            raise _too_large()
        end = _PREFIX.size + size
        is_at_hand = end <= len(received) and end <= budgets.SMALL_BYTES
        if not is_at_hand and not await self.receive(end, authorize):
            raise _truncation_error()
        data = bytes(received[_PREFIX.size : end])
        del received[:end]
        if is_compressed:
            data = await self._inflate(data)
        try:
            return self._method.parse(data)
        except protobuf.DecodeError:
            raise refusals.etcd_error(_CODE.INTERNAL, "tiercast: the request is not a valid protobuf message") from None

    async def _inflate(self, data: bytes) -> bytes:
        """Decompress a request message. A message that turns out to be large needs an authorized caller."""
        encoding = self.stream.headers.get(b"grpc-encoding", b"")
        if len(plain := _decompress(data, encoding, budgets.SMALL_BYTES)) > budgets.SMALL_BYTES:
            await self.reserve_request_bytes(max(len(data), http2.WINDOW_BYTES + 1), self._method.authorize)
            plain = _decompress(data, encoding, REQUEST_BYTES)
            if len(plain) > REQUEST_BYTES:
                raise _too_large()
            await self.reserve_request_bytes(len(plain), self._method.authorize)
        return plain


_UNKNOWN: Final = Method(bytes, lambda _request, _call: asyncio.sleep(0), None)


def _encode_message(response: Any) -> bytes:
    data: bytes = response.SerializeToString()
    return _PREFIX.pack(0, len(data)) + data


def _parse_timeout(timeout: bytes) -> float:
    match = _TIMEOUT.fullmatch(timeout)
    if match is None:
        raise refusals.etcd_error(_CODE.INTERNAL, "tiercast: the header grpc-timeout is malformed")
    if not int(match[1]):
        raise _deadline_error()
    return int(match[1]) * _UNITS_S[match[2]]


@functools.lru_cache(maxsize=64)
def _trailers(status: grpc.StatusCode, detail: str) -> bytes:
    message = urllib.parse.quote(detail[:DETAIL_CHARACTERS].strip(), safe=_PRINTABLE, errors="replace")
    return http2_headers.encode_headers(("grpc-status", str(status.value[0])), ("grpc-message", message))


def _deadline_error() -> refusals.EtcdError:
    return refusals.etcd_error(_CODE.DEADLINE_EXCEEDED, "context deadline exceeded")


def _unexpected_error() -> refusals.EtcdError:
    return refusals.etcd_error(_CODE.UNKNOWN, "tiercast: an unexpected error occurred")


def _truncation_error() -> refusals.EtcdError:
    return refusals.etcd_error(_CODE.INTERNAL, "tiercast: the request ends in the middle of a message")


def _too_large() -> refusals.EtcdError:
    return refusals.etcd_error(
        _CODE.RESOURCE_EXHAUSTED, f"tiercast: the request is too large (limit {REQUEST_BYTES} bytes)"
    )


def _decompress(data: bytes, encoding: bytes, limit_bytes: int) -> bytes:
    """Decompress a message. If the message exceeds `limit_bytes`, return only one byte more than that."""
    if encoding not in _ZLIB_FORMATS:
        raise refusals.etcd_error(
            _CODE.UNIMPLEMENTED, "tiercast: a request can be compressed only with gzip or deflate"
        )
    decompressor = zlib.decompressobj(_ZLIB_FORMATS[encoding])
    with contextlib.suppress(zlib.error):
        plain = decompressor.decompress(data, limit_bytes + 1)
        if decompressor.eof or len(plain) > limit_bytes:
            return plain
    raise refusals.etcd_error(_CODE.INTERNAL, "tiercast: the compressed request is damaged")
