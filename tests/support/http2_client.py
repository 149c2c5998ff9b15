"""A client of the etcd port's HTTP/2 server that needs no socket, and that checks every frame which the
server sends.
"""

import asyncio  # noqa: TID251 the server is an asyncio protocol
import struct
import types

import hpack
from google.protobuf import wrappers_pb2

from coordinator.api.etcd import grpc_server, health, http2, http2_server, json_gateway, listener
from coordinator.api.etcd.http2 import encode_frame
from tiercast import errors

TOKEN = "right"


class Port(listener.Port):
    """A port whose methods take a number, and respond with that many bytes."""

    def __init__(self):
        self.handled = 0
        parse = wrappers_pb2.BytesValue.FromString
        methods = {
            "/t/Read": grpc_server.Method(parse, self._respond, self._check, only_reads=lambda _request: True),
            "/t/Write": grpc_server.Method(parse, self._respond, self._check),
            "/t/Hang": grpc_server.Method(parse, lambda *_: asyncio.Event().wait(), self._check),
            "/t/Stream": grpc_server.Method(parse, self._stream, self._check, is_stream=True),
        }
        super().__init__(
            methods | health.health_service_methods(lambda _call: asyncio.sleep(0, True)),
            json_gateway.reject_non_grpc_request,
        )

    async def _check(self, call):
        if call.token != TOKEN:
            raise errors.UnauthenticatedError("wrong token")

    async def _respond(self, request, call):
        await self._check(call)
        self.handled += 1
        return wrappers_pb2.BytesValue(value=bytes(int.from_bytes(request.value[:3])))

    async def _stream(self, requests, call):
        await self._check(call)
        async for request in requests:
            await call.reserve_response(int.from_bytes(request.value[:3]))
            await call.write(await self._respond(request, call))


def message(response_bytes, padding_bytes=0):
    """A gRPC message that asks for a response of this size."""
    data = wrappers_pb2.BytesValue(value=response_bytes.to_bytes(3) + bytes(padding_bytes)).SerializeToString()
    return struct.pack(">BI", 0, len(data)) + data


def request_headers(path, **more):
    headers = {
        ":method": "POST",
        ":scheme": "https",
        ":path": path,
        "content-type": "application/grpc",
        "token": TOKEN,
    }
    return list((headers | {name.replace("_", "-"): value for name, value in more.items()}).items())


async def settle():
    """Let the server do everything that needs no timer."""
    for _ in range(12):
        await asyncio.sleep(0)


class Client(asyncio.Transport):
    """The client's end of one connection, which is also the server's transport."""

    def __init__(self, port, window_bytes=http2.WINDOW_BYTES):
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.data, self.headers, self.resets, self.ended = {}, {}, {}, set()
        self.order = []
        """The stream of each DATA frame."""
        self.goaway = None
        self.is_closed, self.is_read = False, True
        self.socket_bytes = float("inf")
        """How much more the socket takes before it is full."""
        self.credit = {0: http2.WINDOW_BYTES}
        self.window_bytes = window_bytes
        self.checks_windows = True
        self.encoder, self._decoder, self._next = hpack.Encoder(), hpack.Decoder(), 1
        self.server = http2_server.Connection(port.http2, types.SimpleNamespace(inner=None))
        self.server.connection_made(self)
        self.send(
            http2.PREFACE
            + encode_frame(http2.SETTINGS, 0, 0, struct.pack(">HI", http2.INITIAL_WINDOW_SIZE, window_bytes))
        )
        if window_bytes > http2.WINDOW_BYTES:
            self.grant(0, window_bytes)

    def send(self, data):
        if not self.is_closed:
            self.server.data_received(data)

    def open(self, path, body=None, *, last=True, **headers):
        number, self._next = self._next, self._next + 2
        block = self.encoder.encode(request_headers(path, **headers))
        self.send(encode_frame(http2.HEADERS, http2.END_HEADERS, number, block))
        if body is not None:
            self.send(encode_frame(http2.DATA, http2.END_STREAM * last, number, body))
        return number

    def grant(self, number, size_bytes):
        self.credit[number] = self.credit.get(number, 0) + size_bytes
        self.send(encode_frame(http2.WINDOW_UPDATE, 0, number, struct.pack(">I", size_bytes)))

    def empty_socket(self, size_bytes=float("inf")):
        self.socket_bytes = size_bytes
        self.server.resume_writing()

    def status(self, number):
        return self.headers.get(number, {}).get("grpc-status")

    # The transport.

    def write(self, data):
        self.socket_bytes -= len(data)
        while data:
            end = 9 + int.from_bytes(data[:3])
            assert len(data) >= end
            assert end - 9 <= http2.FRAME_BYTES
            self._take(data[3], data[4], int.from_bytes(data[5:9]), bytes(data[9:end]))
            data = data[end:]
        if self.socket_bytes <= 0:
            self.server.pause_writing()

    def _take(self, kind, flags, number, payload):
        if kind in {http2.DATA, http2.HEADERS}:
            assert number not in self.ended | self.resets.keys(), "a frame follows the end of its stream"
            if flags & http2.END_STREAM:
                self.ended.add(number)
        if kind == http2.DATA:
            assert number in self.headers, "data precedes the headers"
            self.data.setdefault(number, bytearray()).extend(payload)
            self.order.append(number)
            self.credit[0] -= len(payload)
            is_within = len(self.data[number]) <= self.window_bytes + self.credit.get(number, 0)
            assert not self.checks_windows or (is_within and self.credit[0] >= 0), "a window is exceeded"
        elif kind == http2.HEADERS:
            self.headers.setdefault(number, {}).update(self._decoder.decode(payload))
        elif kind == http2.RST_STREAM:
            self.resets.setdefault(number, http2.Code(int.from_bytes(payload)))
        elif kind == http2.GOAWAY:
            self.goaway = http2.Code(int.from_bytes(payload[4:8]))

    def set_write_buffer_limits(self, high=None, low=None):
        pass

    def pause_reading(self):
        self.is_read = False

    def resume_reading(self):
        self.is_read = True

    def is_closing(self):
        return self.is_closed

    def close(self):
        if not self.is_closed:
            self.is_closed = True
            asyncio.get_running_loop().call_soon(self.server.connection_lost, None)

    abort = close
