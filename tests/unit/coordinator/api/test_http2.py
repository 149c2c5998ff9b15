"""The server's side of HTTP/2: framing, flow control, header compression and the limits on a client."""

import random
import struct

import hpack
import pytest

from coordinator.api.etcd import http2, http2_headers
from coordinator.api.etcd.http2 import encode_frame

REQUEST = ((":method", "POST"), (":scheme", "https"), (":path", "/a/b"), ("token", "one"))


class Peer:
    """A client's view of one connection, and the events that the connection has reported."""

    def __init__(self):
        self.streams, self.cancelled = {}, []
        self.encoder = hpack.Encoder()
        self.server = http2.Connection(self, 100)
        self.server.receive(http2.PREFACE + encode_frame(http2.SETTINGS, 0, 0))
        self.frames()

    def opened(self, stream):
        self.streams[stream.number] = stream

    def progressed(self, stream):
        pass

    def reset(self, stream):
        self.cancelled.append(stream.number)

    def open(self, number, headers=REQUEST):
        self.server.receive(encode_frame(http2.HEADERS, http2.END_HEADERS, number, self.encoder.encode(headers)))
        return self.streams[number]

    def grant(self, number, size):
        self.server.receive(encode_frame(http2.WINDOW_UPDATE, 0, number, struct.pack(">I", size)))

    def frames(self):
        """Take the server's output as (type, stream, payload)."""
        data, result = b"", []
        while self.server.has_output:
            data += self.server.take_output()
        while data:
            end = 9 + int.from_bytes(data[:3])
            result.append((data[3], int.from_bytes(data[5:9]), data[9:end]))
            data = data[end:]
        return result

    def data(self):
        return b"".join(payload for kind, _number, payload in self.frames() if kind == http2.DATA)


def settings(name, *values):
    return encode_frame(http2.SETTINGS, 0, 0, b"".join(struct.pack(">HI", name, value) for value in values))


def headers(number, fields=REQUEST, flags=0):
    return encode_frame(http2.HEADERS, http2.END_HEADERS | flags, number, http2_headers.encode_headers(*fields))


def conversation():
    block = hpack.Encoder().encode(REQUEST)
    return b"".join((
        encode_frame(http2.HEADERS, http2.PADDED | http2.PRIORITY, 1, b"\2" + bytes(5) + block[:3] + bytes(2)),
        encode_frame(http2.CONTINUATION, http2.END_HEADERS, 1, block[3:]),
        encode_frame(0x42, 0, 1, b"an unknown type"),
        encode_frame(http2.DATA, http2.PADDED, 1, b"\3abc" + bytes(3)),
        encode_frame(http2.WINDOW_UPDATE, 0, 1, b"\0\0\0\1"),
        encode_frame(http2.PING, 0, 0, b"12345678"),
        encode_frame(http2.DATA, http2.END_STREAM, 1, b"def"),
    ))  # fmt: skip


def test_a_request_may_be_padded_continued_and_split_anywhere():
    peer = Peer()
    for byte in conversation():
        peer.server.receive(bytes([byte]))
    stream = peer.streams[1]
    assert stream.headers == {name.encode(): value.encode() for name, value in REQUEST}
    assert (stream.received, stream.ended) == (b"abcdef", True)
    assert peer.frames() == [(http2.PING, 0, b"12345678")]


def test_the_same_header_block_means_another_token_after_the_table_has_changed():
    peer = Peer()
    tokens = ["one", "one", "one", "two", "two", "one", "two"]
    seen = [
        peer.open(2 * index + 1, [*REQUEST[:3], ("token", token)]).headers[b"token"]
        for index, token in enumerate(tokens)
    ]
    assert seen == [token.encode() for token in tokens]


def test_a_response_waits_for_the_windows_of_its_stream_and_of_the_connection():
    peer, body = Peer(), random.Random(1).randbytes(100_000)
    stream = peer.open(1)
    peer.server.send_data(stream, body)
    assert peer.data() == body[:65_535]
    peer.grant(1, 1000)
    assert peer.data() == b""
    peer.grant(0, 1_000_000)
    assert peer.data() == body[65_535:66_535]
    peer.server.receive(encode_frame(http2.SETTINGS, 0, 0, struct.pack(">HI", http2.INITIAL_WINDOW_SIZE, 1_000_000)))
    assert peer.data() == body[66_535:]
    assert not stream.unsent


def test_a_cancelled_stream_sends_nothing_more_and_its_late_frames_are_ignored():
    peer = Peer()
    peer.server.send_data(peer.open(1), bytes(100_000))
    peer.frames()
    peer.server.receive(encode_frame(http2.RST_STREAM, 0, 1, bytes(4)) + encode_frame(http2.DATA, 0, 1, b"late"))
    peer.grant(0, 100_000)
    peer.grant(1, 100_000)
    assert (peer.cancelled, peer.frames(), peer.streams[1].received) == ([1], [], b"")


def test_a_client_may_exceed_the_first_window_only_when_the_reader_expects_more():
    peer, full = Peer(), encode_frame(http2.DATA, 0, 1, bytes(http2.FRAME_BYTES))
    peer.server.expect(peer.open(1), 5 * http2.FRAME_BYTES)
    assert peer.frames() == [(http2.WINDOW_UPDATE, 1, struct.pack(">I", 5 * http2.FRAME_BYTES - 65_535))]
    peer.server.receive(full * 5)
    with pytest.raises(http2.ViolationError) as raised:
        peer.server.receive(full)
    assert raised.value.code is http2.Code.FLOW_CONTROL_ERROR


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (encode_frame(http2.DATA, 0, 1, bytes(http2.FRAME_BYTES + 1))[:9], "FRAME_SIZE_ERROR"),
        (encode_frame(http2.DATA, 0, 3, b"never opened"), "PROTOCOL_ERROR"),
        (encode_frame(http2.DATA, http2.PADDED, 1, b"\x09short"), "PROTOCOL_ERROR"),
        (encode_frame(http2.HEADERS, http2.END_HEADERS, 2), "PROTOCOL_ERROR"),
        (encode_frame(http2.HEADERS, http2.END_HEADERS, 3, b"\xff\xff\x01"), "COMPRESSION_ERROR"),
        (encode_frame(http2.HEADERS, http2.END_HEADERS, 3, b"\xbe" * 1000), "COMPRESSION_ERROR"),
        (encode_frame(http2.HEADERS, 0, 3) + encode_frame(http2.PING, 0, 0, bytes(8)), "PROTOCOL_ERROR"),
        (
            encode_frame(http2.HEADERS, 0, 3) + encode_frame(http2.CONTINUATION, 0, 3, bytes(9000)) * 2,
            "ENHANCE_YOUR_CALM",
        ),
        (encode_frame(http2.HEADERS, 0, 3) + encode_frame(http2.CONTINUATION, 0, 3), "ENHANCE_YOUR_CALM"),
        (encode_frame(http2.WINDOW_UPDATE, 0, 0, b"\x7f\xff\xff\xff"), "FLOW_CONTROL_ERROR"),
        (encode_frame(http2.PUSH_PROMISE, 0, 1), "PROTOCOL_ERROR"),
        (encode_frame(http2.SETTINGS, 0, 1), "PROTOCOL_ERROR"),
        (encode_frame(http2.SETTINGS, http2.ACK, 0, bytes(6)), "FRAME_SIZE_ERROR"),
        (settings(http2.ENABLE_PUSH, 2, 0), "PROTOCOL_ERROR"),
        (settings(http2.MAX_FRAME_SIZE, 16_383), "PROTOCOL_ERROR"),
        (settings(http2.MAX_FRAME_SIZE, 2**24), "PROTOCOL_ERROR"),
        (settings(http2.INITIAL_WINDOW_SIZE, 2**31, 1), "FLOW_CONTROL_ERROR"),
        (encode_frame(http2.WINDOW_UPDATE, 0, 1, b"\0\0\0\1") + settings(4, 2**31 - 1), "FLOW_CONTROL_ERROR"),
        (encode_frame(http2.WINDOW_UPDATE, 0, 0, bytes(4)), "PROTOCOL_ERROR"),
        (encode_frame(http2.GOAWAY, 0, 1, bytes(8)), "PROTOCOL_ERROR"),
        (encode_frame(http2.GOAWAY, 0, 0, bytes(7)), "FRAME_SIZE_ERROR"),
        (encode_frame(http2.PRIORITY_FRAME, 0, 0, bytes(5)), "PROTOCOL_ERROR"),
        (encode_frame(http2.PRIORITY_FRAME, 0, 1, bytes(4)), "FRAME_SIZE_ERROR"),
        (encode_frame(http2.DATA, 0, 0, b"a"), "PROTOCOL_ERROR"),
        (encode_frame(http2.RST_STREAM, 0, 3, bytes(4)), "PROTOCOL_ERROR"),
        (headers(5) + encode_frame(http2.DATA, 0, 2, b"a"), "PROTOCOL_ERROR"),
        (headers(5) + headers(3), "PROTOCOL_ERROR"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_violation_ends_the_connection(data, code):
    peer = Peer()
    peer.open(1)
    with pytest.raises(http2.ViolationError) as raised:
        peer.server.receive(data)
    assert raised.value.code.name == code


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (headers(1, REQUEST[1:]), "PROTOCOL_ERROR"),
        (headers(1, REQUEST[::-1]), "PROTOCOL_ERROR"),
        (headers(1, (REQUEST[0], *REQUEST)), "PROTOCOL_ERROR"),
        (headers(1, ((":status", "200"), *REQUEST)), "PROTOCOL_ERROR"),
        (headers(1, (*REQUEST[:2], (":path", ""))), "PROTOCOL_ERROR"),
        *(
            (headers(1, (*REQUEST, field)), "PROTOCOL_ERROR")
            for field in (
                ("Token", "a"),
                ("a", "b\n"),
                ("a", " b"),
                ("connection", "close"),
                ("te", "gzip"),
                ("content-length", "-1"),
            )
        ),
        (headers(1, (*REQUEST, ("content-length", "2"))) + encode_frame(http2.DATA, 1, 1, b"a"), "PROTOCOL_ERROR"),
        (headers(1) + headers(1, [("a", "b")]), "PROTOCOL_ERROR"),
        (headers(1) + headers(1, flags=http2.END_STREAM), "PROTOCOL_ERROR"),
        (headers(1) + encode_frame(http2.WINDOW_UPDATE, 0, 1, bytes(4)), "PROTOCOL_ERROR"),
        (headers(1) + encode_frame(http2.WINDOW_UPDATE, 0, 1, b"\x7f\xff\xff\xff"), "FLOW_CONTROL_ERROR"),
        (headers(1, flags=http2.END_STREAM) + encode_frame(http2.DATA, 0, 1, b"a"), "STREAM_CLOSED"),
        (headers(1, flags=http2.END_STREAM) + headers(1), "STREAM_CLOSED"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_stream_error_resets_only_its_stream(data, code):
    peer = Peer()
    peer.server.receive(data + encode_frame(http2.DATA, 0, 1, b"late") + headers(3))
    assert peer.frames() == [(http2.RST_STREAM, 1, struct.pack(">I", http2.Code[code]))]
    assert 3 in peer.streams


def test_the_first_frame_must_be_the_settings():
    with pytest.raises(http2.ViolationError):
        http2.Connection(Peer(), 1).receive(http2.PREFACE + headers(1))


def test_damaged_input_raises_nothing_but_a_violation(seed):
    source, violations = random.Random(seed), 0
    for _ in range(2000):
        data = bytearray(conversation())
        for _ in range(source.randint(1, 3)):
            data[source.randrange(len(data))] = source.choice((source.randrange(10), source.randrange(256)))
        try:
            Peer().server.receive(bytes(data))
        except http2.ViolationError:
            violations += 1
    assert 0 < violations < 2000
