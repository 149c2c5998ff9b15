"""Encodes and decodes frames. A frame is a four-byte big-endian length followed by msgpack.

Invariants:

- `decode(encode(frame)[4:]) == frame`, and decoding any other input raises `errors.ProtocolError`.
- An unknown frame from a newer version of Tiercast raises the subclass `UnknownFrameError`, and the connection
  stays open.
- If an entry in a site relay's report is unreadable, only the servers in that entry are affected.
"""

import struct
from collections.abc import Callable
from typing import Final, get_args

import msgspec

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.propagation.protocol import messages, split_acks

HEADER_BYTES = 4
UNREADABLE: Final = "this server's status report cannot be read; the server may run a newer version of Tiercast"
"""The warning that is shown for a server whose ack, in a site relay's report, cannot be decoded."""
_COPIED_BYTES = 1024  # copying fewer bytes is cheaper than a view of them
_LENGTH = struct.Struct(">I")
_ROLLUP_PARTS = 4  # tag, seq, full, rows
_ROW_PARTS = 2  # server, linked; the ack and later fields may have any type

_ENCODER = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[messages.AnyFrame] = msgspec.msgpack.Decoder(messages.AnyFrame)
_PARTS = msgspec.msgpack.Decoder(tuple[msgspec.Raw, ...])
_ROW = msgspec.msgpack.Decoder(messages.Row)
_GROUP = msgspec.msgpack.Decoder(messages.Group)
_NEWEST_TAG: Final = max(kind.__struct_config__.tag for kind in get_args(messages.AnyFrame))


_ACK: msgspec.msgpack.Decoder[messages.AckState] = msgspec.msgpack.Decoder(messages.AckState)
_ACK_TAG: Final = _ENCODER.encode((messages.Ack.__struct_config__.tag, None))[:2]
_SPLIT_TAG: Final = _ENCODER.encode((messages.SplitAck.__struct_config__.tag, None, None))[:2]
_SPLIT = msgspec.msgpack.Decoder(messages.SplitAck)
ACK_START_BYTES = HEADER_BYTES + len(_ACK_TAG)
SMALL_BYTES = 1024
"""The size limit for frames that are recognised without decoding. The ack of a healthy server is within this limit.
"""


def _frame_prefix_table(payload: bytes) -> tuple[bytes, ...]:
    """Build a lookup table for recognising one type of small frame without decoding it.

    Every payload of that type must start with the bytes `payload`. The table is indexed by frame size. Each entry
    contains the first bytes of a frame of that size: the length prefix, followed by `payload`.
    """
    return tuple(max(0, size - HEADER_BYTES).to_bytes(HEADER_BYTES, "big") + payload for size in range(SMALL_BYTES))


ACK_STARTS: Final = _frame_prefix_table(_ACK_TAG)
SPLIT_STARTS: Final = _frame_prefix_table(_SPLIT_TAG)
BEAT_STARTS: Final = _frame_prefix_table(_ENCODER.encode((messages.Heartbeat.__struct_config__.tag, b"", None, 0))[:4])
"""For each frame size, the first bytes of a child's plain heartbeat. A plain heartbeat carries no signed
coordinator heartbeat.
"""
decode_ack: Callable[[bytes], messages.AckState] = _ACK.decode
"""Decode an ack from the bytes after `ACK_START_BYTES`. Raises `msgspec.DecodeError`, `ValueError` or
`RecursionError`.
"""
decode_beat: Callable[[bytes], messages.Heartbeat] = msgspec.msgpack.Decoder(messages.Heartbeat).decode
"""Decode a heartbeat from the bytes after its length prefix. Raises the same exceptions as `decode_ack`."""


class UnknownFrameError(errors.ProtocolError):
    """The frame is of a type that only newer versions of Tiercast know. The caller should skip the frame."""


def encode(frame: messages.AnyFrame) -> bytes:
    """Encode a frame with its length prefix. The payload must not exceed `limits.FRAME_BYTES`."""
    payload = _ENCODER.encode(frame)
    assert len(payload) <= limits.FRAME_BYTES, f"frame of {len(payload)} bytes: {type(frame).__name__}"
    return len(payload).to_bytes(HEADER_BYTES, "big") + payload


def single_payload(data: bytes, limit_bytes: int) -> bytes | memoryview:
    """Return the payload of the frame in `data`, if `data` is exactly one complete frame of at most `limit_bytes`.
    Otherwise return empty bytes. This is the fast path for the usual socket read.
    """
    size = len(data) - HEADER_BYTES
    if not 0 < size <= limit_bytes or _LENGTH.unpack_from(data)[0] != size:
        return b""
    return data[HEADER_BYTES:] if size <= _COPIED_BYTES else memoryview(data)[HEADER_BYTES:]


def split_ack_frames(data: bytes) -> list[bytes]:
    """Split `data` into frames if it consists of several complete acks. Otherwise return an empty list."""
    frames, start = [], 0
    while start < len(data):
        end = start + HEADER_BYTES + int.from_bytes(data[start : start + HEADER_BYTES], "big")
        if end > len(data) or not data.startswith((_SPLIT_TAG, _ACK_TAG), start + HEADER_BYTES, end):
            return []
        frames.append(data[start:end])
        start = end
    return frames if len(frames) > 1 else []


def decode_ack_frame(data: bytes) -> messages.AckState:
    """Decode the ack in a complete `Ack` or `SplitAck` frame. Raises `msgspec.DecodeError`, `ValueError` or
    `RecursionError` if the frame is malformed.
    """
    if data.startswith(_ACK_TAG, HEADER_BYTES):
        return decode_ack(data[ACK_START_BYTES:])
    return split_acks.join(_SPLIT.decode(data[HEADER_BYTES:]))


def decode_shared_ack_part(start: bytes) -> messages.AckState | None:
    """Decode the content that a group of compact acks (`SplitAck`) have in common. `start` is the encoded frame
    without its last `messages.OWN_BYTES` bytes, which are the per-server part.

    Return None if `start` is not the beginning of a valid `SplitAck`.
    """
    data = start + bytes(messages.OWN_BYTES)
    try:
        frame = _SPLIT.decode(data[HEADER_BYTES:])
    except msgspec.DecodeError, ValueError, RecursionError:
        return None
    return frame.shared if encode(frame) == data else None


def decode(payload: bytes | memoryview) -> messages.AnyFrame:
    """Decode a frame from the bytes after its length prefix. Raises `UnknownFrameError` for a frame of a newer
    version, and `errors.ProtocolError` for any other invalid data.
    """
    try:
        return _DECODER.decode(payload)
    except (msgspec.DecodeError, ValueError, RecursionError) as problem:
        error = errors.ProtocolError(f"received a malformed frame ({redaction.reason(problem)})")
    try:
        return _decode_partially(bytes(payload), error)
    except msgspec.DecodeError, ValueError, RecursionError:
        raise error from None


def _decode_partially(payload: bytes, error: errors.ProtocolError) -> messages.AnyFrame:
    """Handle a frame that failed to decode, as can happen if a newer version of Tiercast sent it.

    If the frame is a site relay's report, return its readable parts. If the frame's type is unknown, raise
    `UnknownFrameError`. Otherwise raise the original decoding error, `error`.
    """
    parts = _PARTS.decode(payload)
    tag = msgspec.msgpack.decode(parts[0], type=int) if parts else 0
    if tag > _NEWEST_TAG:
        raise UnknownFrameError(f"received a frame of unknown type {tag} (highest known type: {_NEWEST_TAG})")
    if tag != messages.Rollup.__struct_config__.tag or len(parts) < _ROLLUP_PARTS:
        raise error
    seq = msgspec.msgpack.decode(parts[1], type=int)
    full = msgspec.msgpack.decode(parts[2], type=bool)
    rows, groups = [_decode_row_leniently(raw) for raw in _PARTS.decode(parts[3])[: limits.SERVERS]], []
    for raw in _PARTS.decode(parts[4])[: limits.SERVERS] if len(parts) > _ROLLUP_PARTS else ():
        try:
            groups.append(_GROUP.decode(raw))
        except msgspec.DecodeError, ValueError, RecursionError:
            rows += _placeholder_rows(raw, limits.SERVERS - len(rows))
    return messages.Rollup(seq, full, tuple(row for row in rows if row is not None), tuple(groups))


def _placeholder_rows(group: msgspec.Raw, most: int) -> list[messages.Row]:
    """Return placeholder rows for a group of servers whose acks are unreadable. Return no rows if the server ids
    are unreadable too.
    """
    try:
        first, *_ = _PARTS.decode(group)
        servers = msgspec.msgpack.decode(first, type=list[names.ServerId])
    except msgspec.DecodeError, ValueError, RecursionError:
        return []
    return [messages.Row(server, True, None, UNREADABLE) for server in servers[:most]]


def _decode_row_leniently(raw: msgspec.Raw) -> messages.Row | None:
    """Decode one server's row of a site relay's report. If the ack is unreadable, return a row with only the server
    id and the connection state. If those two fields are unreadable too, return None.
    """
    try:
        return _ROW.decode(raw)
    except msgspec.DecodeError, ValueError, RecursionError:
        pass
    try:
        server, linked = _PARTS.decode(raw)[:_ROW_PARTS]
        server_id = names.ServerId(msgspec.msgpack.decode(server, type=str))
        bare_row = messages.Row(server_id, msgspec.msgpack.decode(linked, type=bool), None)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None
    return msgspec.structs.replace(bare_row, remark=UNREADABLE) if bare_row.linked else bare_row
