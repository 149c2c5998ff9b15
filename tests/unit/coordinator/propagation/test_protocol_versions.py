"""Connections between different protocol versions: what is sent to an older peer, and how a newer peer's unknown values
are interpreted."""

import enum
import typing

import msgspec
import pytest

from coordinator import names
from coordinator.propagation import mirror
from coordinator.propagation.child import handshake
from coordinator.propagation.protocol import messages, objects, versions, wire
from tiercast import errors
from tiercast.common import limits

OK, READY = messages.Outcome.OK, messages.Level.READY
EPOCH = names.Epoch(3, 7)
STATE = messages.AckState(names.Version(1, 4), names.Digest("d"), READY, OK, EPOCH)
OLD, NEW, FIRST = names.LinkId(1), names.LinkId(2), 1


class Outcome(enum.StrEnum):
    """The outcomes as a newer version might define them."""

    OK = "ok"
    WARNED = "warned"


class Mood(messages.Frame, frozen=True, tag=99):
    """A frame that this version does not know."""

    text: str


def row(server: str, outcome: object = "ok", level: object = 4, epoch: object = (3, 7)) -> list[object]:
    return [server, True, [[1, 4], "d", level, outcome, epoch], ""]


def rollup(*rows: object) -> messages.Rollup:
    payload = msgspec.msgpack.encode([7, 5, True, rows])
    frame = wire.decode(memoryview(bytearray(payload)))
    assert isinstance(frame, messages.Rollup)
    return frame


def test_every_frame_enum_value_and_kind_is_in_the_protocol_table() -> None:
    known = [("frame", kind.__name__) for kind in typing.get_args(messages.AnyFrame)]
    for words in (messages.Level, messages.Outcome, messages.ChildKind, objects.Kind, objects.AdmissionState):
        known += [(words.__name__, member.name.lower()) for member in words]
    listed = [(group, name) for table in versions.SINCE.values() for group in table for name in table[group]]
    assert sorted(known) == sorted(listed), "say in versions.SINCE since which protocol it exists"


def test_anything_missing_from_the_protocol_table_is_never_sent_to_an_older_peer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert versions.translate_frame(Mood("well"), FIRST) is None
    monkeypatch.setitem(versions._NEWER, FIRST, versions._MissingFeatures(has_new_values=True, kinds=True))
    role = messages.RoleAck("web1", READY, Outcome.WARNED)
    reported = msgspec.structs.replace(STATE, outcome=Outcome.WARNED, roles=(role,))
    for frame in (messages.Ack(reported), messages.Rollup(1, True, (messages.Row("s1", True, reported),))):
        old = versions.translate_frame(frame, FIRST)
        assert b"warned" in wire.encode(frame)
        assert b"warned" not in wire.encode(old)
        assert wire.decode(wire.encode(old)[wire.HEADER_BYTES :]) == old
        assert versions.translate_frame(frame, messages.PROTOCOL) is frame


def test_each_link_gets_the_form_of_its_own_protocol() -> None:
    beat = messages.Heartbeat(b"", objects.SerialNumbers(), 0)
    assert list(versions.frames_by_protocol((OLD, NEW), beat, {})) == [((OLD, NEW), beat)]
    assert sorted(versions.frames_by_protocol((OLD, NEW), beat, {OLD: FIRST})) == [
        ((OLD,), beat),
        ((NEW,), beat),
    ]
    assert list(versions.frames_by_protocol((OLD, NEW), Mood("well"), {OLD: FIRST})) == [((NEW,), Mood("well"))]
    assert list(versions.frames_by_protocol((OLD,), Mood("well"), {OLD: FIRST})) == []


def test_an_unknown_frame_is_distinguished_from_a_malformed_one() -> None:
    with pytest.raises(wire.UnknownFrameError):
        wire.decode(wire.encode(Mood("well"))[wire.HEADER_BYTES :])
    for junk in (b"", b"\xc1", msgspec.msgpack.encode([0]), msgspec.msgpack.encode(["x"]), b"\x92\x63"):
        with pytest.raises(errors.ProtocolError) as caught:
            wire.decode(junk)
        assert not isinstance(caught.value, wire.UnknownFrameError)


def test_an_unknown_enum_value_has_a_defined_fallback() -> None:
    odd = rollup(row("s1", outcome="warned"), row("s2", level=9)).rows
    assert [(one.ack.outcome, one.ack.level) for one in odd] == [(OK, READY), (OK, messages.Level.NONE)]
    hello = [1, 1, "c1", "gateway", "", 0, [[0, 0]] * 3, "", b"", None]
    frame = wire.decode(msgspec.msgpack.encode(hello))
    assert frame.kind is messages.ChildKind.UNKNOWN
    assert msgspec.msgpack.decode(b"\xa4gone", type=objects.AdmissionState) is objects.AdmissionState.PARKED


def test_an_invalid_row_of_a_roll_up_affects_only_one_server() -> None:
    found = rollup(row("s1"), row("s2", epoch="never"), ["s3", False, 5], [7, True, None], "x", row("s4")).rows
    assert [(one.server, one.linked, one.ack is not None) for one in found] == [
        ("s1", True, True),
        ("s2", True, False),
        ("s3", False, False),
        ("s4", True, True),
    ]
    assert [one.remark for one in found] == ["", wire.UNREADABLE, "", ""]
    assert len(wire.UNREADABLE) <= limits.DETAIL_CHARACTERS


def test_the_hello_is_valid_in_protocol_1() -> None:
    me = handshake.ChildIdentity(names.ClusterId("c1"), messages.ChildKind.SHELL, "", names.ServerId("s1"))
    trust = mirror.SignedTrust(b"", handshake.signing.TrustBody(0, 0, (), ()))
    reported = handshake.hello(me, 1, mirror.Content(trust), STATE)
    assert reported.protocol <= 2, "what a program of protocol 1 accepts"
    assert (reported.max_protocol, bool(reported.program)) == (messages.PROTOCOL, True)
    assert versions.incompatibility_reason(reported) == ""
    assert "supported: 1 to" in versions.incompatibility_reason(msgspec.structs.replace(reported, max_protocol=0))
    assert versions.negotiate(messages.PROTOCOL + 5) == messages.PROTOCOL


def test_the_announced_version_is_the_project_version() -> None:
    import tomllib  # noqa: PLC0415
    from pathlib import Path  # noqa: PLC0415

    from coordinator import program  # noqa: PLC0415

    project = tomllib.loads((Path(__file__).parents[4] / "pyproject.toml").read_text(encoding="utf-8"))
    assert project["project"]["version"] == program.VERSION


def test_an_ack_is_stored_with_values_that_the_next_coordinator_can_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    reported = msgspec.structs.replace(STATE, outcome=Outcome.WARNED)
    assert versions.translate_ack(STATE, FIRST) is STATE
    monkeypatch.setitem(versions._NEWER, FIRST, versions._MissingFeatures(has_new_values=True, kinds=False))
    assert versions.translate_ack(reported, FIRST).outcome is OK
    assert versions.translate_ack(reported, messages.PROTOCOL) is reported
