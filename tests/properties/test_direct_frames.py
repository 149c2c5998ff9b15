"""The parser of a direct connection, with arbitrary and damaged input."""

import contextlib

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tiercast import errors
from tiercast.api import frames

LIMIT_BYTES = 4096
numbers = st.integers(1, 2**63 - 1)
valid_frames = st.one_of(
    st.builds(frames.Hello, st.text(max_size=50)),
    st.builds(frames.Request, numbers, st.text(max_size=20), st.binary(max_size=200), st.just("session:1")),
    st.builds(frames.Cancel, numbers),
    st.builds(frames.Consumed, numbers, numbers),
    st.just(frames.Ping()),
)
values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats() | st.text() | st.binary(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=8,
)


def framed(payload):
    return len(payload).to_bytes(frames.HEADER_BYTES) + payload


def parse(data, piece_bytes=2**30, limit_bytes=LIMIT_BYTES):
    parser, result = frames.Parser(frames.CLIENT_FRAMES, limit_bytes), []
    for start in range(0, len(data), piece_bytes):
        parser.feed(data[start : start + piece_bytes])
        result += iter(parser.take, None)
        assert len(parser) < frames.HEADER_BYTES + limit_bytes
    return result


@given(st.lists(valid_frames), st.integers(1, 100))
def test_frames_arrive_unchanged_however_the_bytes_are_split(sent, piece_bytes):
    assert parse(b"".join(map(frames.encode, sent)), piece_bytes) == sent


@st.composite
def damaged_streams(draw):
    data = bytearray(b"".join(map(frames.encode, draw(st.lists(valid_frames, min_size=1, max_size=3)))))
    for _ in range(draw(st.integers(1, 4))):
        position = draw(st.integers(0, len(data)))
        data[position : position + draw(st.integers(0, 2))] = draw(st.binary(max_size=3))
    return bytes(data)


arrays = st.builds(
    lambda tag, rest: msgspec.msgpack.encode([tag, *rest]), st.integers(0, 8), st.lists(values, max_size=5)
)


@given(st.binary() | damaged_streams() | (st.binary() | arrays).map(framed), st.integers(1, 100))
def test_any_input_gives_valid_frames_or_a_protocol_error(data, piece_bytes):
    with contextlib.suppress(errors.ProtocolError):
        for frame in parse(data, piece_bytes):
            assert parse(frames.encode(frame)) == [frame]


@pytest.mark.parametrize(
    "payload",
    [
        b"\x92\x05" + b"\x91" * 1_000_000,
        b"\xdd\xff\xff\xff\xff\x05",
        b"\x92\x01\xa2\xff\xfe",
        b"\x92\x01\xdb\xff\xff\xff\xff",
    ],
    ids=["deep nesting", "huge array", "invalid text", "huge text"],
)
def test_hostile_encodings_are_protocol_errors(payload):
    with pytest.raises(errors.ProtocolError):
        parse(framed(payload), limit_bytes=frames.REQUEST_BYTES)


def test_fields_that_a_later_version_appends_are_ignored():
    assert parse(framed(msgspec.msgpack.encode([3, 7, "later"]))) == [frames.Cancel(7)]
