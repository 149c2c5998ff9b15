"""Which peers may connect, and how the unknown values of a newer peer are interpreted."""

import msgspec
import pytest

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import handshake, subscriber
from tiercast_core.propagation.protocol import messages, objects, versions, wire

OK, READY = messages.Outcome.OK, messages.Level.READY
EPOCH = names.Epoch(3, 7)
STATE = messages.AckState(names.Version(1, 4), names.Digest("d"), READY, OK, EPOCH)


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


def test_only_the_previous_release_and_newer_ones_may_connect() -> None:
    me = handshake.ChildIdentity(names.ClusterId("c1"), messages.ChildKind.SHELL, "", names.ServerId("s1"))
    trust = mirror.SignedTrust(b"", handshake.signing.TrustBody(0, 0, (), ()))
    reported = handshake.hello(me, 1, mirror.Content(trust), STATE)
    assert reported.protocol == 1
    assert (reported.max_protocol, bool(reported.program)) == (messages.PROTOCOL, True)
    assert versions.incompatibility_reason(reported) == ""
    for protocol, is_accepted in ((versions.OLDEST - 1, False), (versions.OLDEST, True), (messages.PROTOCOL + 5, True)):
        reason = versions.incompatibility_reason(msgspec.structs.replace(reported, max_protocol=protocol))
        assert (reason == "") is is_accepted
        assert len(reason) <= subscriber.REASON_CHARACTERS
    assert "incompatible protocol" in versions.incompatibility_reason(msgspec.structs.replace(reported, protocol=7))


def test_a_local_command_needs_no_version() -> None:
    hello = messages.Hello(1, "c1", messages.ChildKind.LOCAL, "command", 0, objects.SerialNumbers(), "", b"", None)
    assert versions.incompatibility_reason(hello) == ""


def test_the_announced_version_is_the_project_version() -> None:
    import tomllib  # noqa: PLC0415
    from pathlib import Path  # noqa: PLC0415

    from tiercast_core import program  # noqa: PLC0415

    project = tomllib.loads((Path(__file__).parents[4] / "pyproject.toml").read_text(encoding="utf-8"))
    assert project["project"]["version"] == program.VERSION
