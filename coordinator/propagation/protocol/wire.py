"""Encodes and decodes frames: four bytes of length, big endian, then msgpack.

Laws: `decode(encode(frame)[4:]) == frame`. All other input raises `errors.ProtocolError`; an unknown frame of a newer
program raises its subclass `UnknownFrameError`, and the link stays open. An unreadable row or group of a roll-up
affects only its servers.
"""

import struct
from collections.abc import Callable
from typing import Final, get_args

import msgspec

from coordinator import errors, limits, names
from coordinator.propagation.protocol import messages, split_acks
from coordinator.support import redaction

HEADER_BYTES = 4
UNREADABLE: Final = "what this server reports cannot be read; its program may be newer"
"""Remark of a row with an unreadable ack."""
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
"""No ack of a healthy server is longer."""


def _starts(payload: bytes) -> tuple[bytes, ...]:
    """By the number of bytes received: how they start if they are one frame whose payload starts like this."""
    return tuple(
        max(0, size - HEADER_BYTES).to_bytes(HEADER_BYTES, "big") + payload for size in range(SMALL_BYTES)
    )


ACK_STARTS: Final = _starts(_ACK_TAG)
SPLIT_STARTS: Final = _starts(_SPLIT_TAG)
BEAT_STARTS: Final = _starts(_ENCODER.encode((messages.Heartbeat.__struct_config__.tag, b"", None, 0))[:4])
"""Of heartbeats without a freshness object, which are those of children."""
decode_ack: Callable[[bytes], messages.AckState] = _ACK.decode
"""The state in an ack, from the bytes after its start. Raises `msgspec.DecodeError`, `ValueError`, `RecursionError`."""
decode_beat: Callable[[bytes], messages.Heartbeat] = msgspec.msgpack.Decoder(messages.Heartbeat).decode
"""A heartbeat, from the bytes after its length. Raises as `decode_ack`."""


class UnknownFrameError(errors.ProtocolError):
    """An unknown kind of frame from a newer program; the caller skips it."""


def encode(frame: messages.AnyFrame) -> bytes:
    """Length and payload; asserts the size limit of a frame."""
    if type(frame) is messages.Bye and not frame.referrals:  # keeps the bytes of 0.1.0
        payload = _ENCODER.encode((frame.__struct_config__.tag, frame.reason, frame.retry_after_s))
    else:
        payload = _ENCODER.encode(frame)
    assert len(payload) <= limits.FRAME_BYTES, f"frame of {len(payload)} bytes: {type(frame).__name__}"
    return len(payload).to_bytes(HEADER_BYTES, "big") + payload


def alone(data: bytes, limit_bytes: int) -> bytes | memoryview:
    """The payload where `data` is exactly one frame within the limit, which is the usual case; else nothing."""
    size = len(data) - HEADER_BYTES
    if not 0 < size <= limit_bytes or _LENGTH.unpack_from(data)[0] != size:
        return b""
    return data[HEADER_BYTES:] if size <= _COPIED_BYTES else memoryview(data)[HEADER_BYTES:]


def acks_in(data: bytes) -> list[bytes]:
    """The frames, where `data` is several whole ones that all start like an ack; else none."""
    frames, start = [], 0
    while start < len(data):
        end = start + HEADER_BYTES + int.from_bytes(data[start : start + HEADER_BYTES], "big")
        if end > len(data) or not data.startswith((_SPLIT_TAG, _ACK_TAG), start + HEADER_BYTES, end):
            return []
        frames.append(data[start:end])
        start = end
    return frames if len(frames) > 1 else []


def ack_of(data: bytes) -> messages.AckState:
    """The state in a frame that starts like an ack of either form. Raises as `decode_ack`."""
    if data.startswith(_ACK_TAG, HEADER_BYTES):
        return decode_ack(data[ACK_START_BYTES:])
    return split_acks.joined(_SPLIT.decode(data[HEADER_BYTES:]))


def shared_of(start: bytes) -> messages.AckState | None:
    """The shared part of all frames that consist of `start` and `messages.OWN_BYTES` more; None unless these last bytes
    are the own part of a `SplitAck`.
    """
    data = start + bytes(messages.OWN_BYTES)
    try:
        frame = _SPLIT.decode(data[HEADER_BYTES:])
    except (msgspec.DecodeError, ValueError, RecursionError):
        return None
    return frame.shared if encode(frame) == data else None


def decode(payload: bytes | memoryview) -> messages.AnyFrame:
    """One frame from the bytes after its length. Raises `errors.ProtocolError`, `UnknownFrameError`."""
    try:
        return _DECODER.decode(payload)
    except (msgspec.DecodeError, ValueError, RecursionError) as problem:
        wrong = errors.ProtocolError(f"malformed frame ({redaction.reason(problem)})")
    try:
        return _newer(bytes(payload), wrong)
    except (msgspec.DecodeError, ValueError, RecursionError):
        raise wrong from None


def _newer(payload: bytes, wrong: errors.ProtocolError) -> messages.AnyFrame:
    """The readable part of a frame from a newer program."""
    parts = _PARTS.decode(payload)
    tag = msgspec.msgpack.decode(parts[0], type=int) if parts else 0
    if tag > _NEWEST_TAG:
        raise UnknownFrameError(f"unknown frame (got {tag}, have up to {_NEWEST_TAG})")
    if tag != messages.Rollup.__struct_config__.tag or len(parts) < _ROLLUP_PARTS:
        raise wrong
    seq = msgspec.msgpack.decode(parts[1], type=int)
    full = msgspec.msgpack.decode(parts[2], type=bool)
    rows, groups = [_row(raw) for raw in _PARTS.decode(parts[3])[: limits.SERVERS]], []
    for raw in _PARTS.decode(parts[4])[: limits.SERVERS] if len(parts) > _ROLLUP_PARTS else ():
        try:
            groups.append(_GROUP.decode(raw))
        except (msgspec.DecodeError, ValueError, RecursionError):
            rows += _unreadable(raw, limits.SERVERS - len(rows))
    return messages.Rollup(seq, full, tuple(row for row in rows if row is not None), tuple(groups))


def _unreadable(group: msgspec.Raw, most: int) -> list[messages.Row]:
    """The servers of a group whose acks are unreadable; none where even they are."""
    try:
        first, *_ = _PARTS.decode(group)
        servers = msgspec.msgpack.decode(first, type=list[names.ServerId])
    except (msgspec.DecodeError, ValueError, RecursionError):
        return []
    return [messages.Row(server, True, None, UNREADABLE) for server in servers[:most]]


def _row(raw: msgspec.Raw) -> messages.Row | None:
    """The row, or only its server where the rest is unreadable; None where even that is."""
    try:
        return _ROW.decode(raw)
    except (msgspec.DecodeError, ValueError, RecursionError):
        pass
    try:
        server, linked = _PARTS.decode(raw)[:_ROW_PARTS]
        about = names.ServerId(msgspec.msgpack.decode(server, type=str))
        known = messages.Row(about, msgspec.msgpack.decode(linked, type=bool), None)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return None
    return msgspec.structs.replace(known, remark=UNREADABLE) if known.linked else known
