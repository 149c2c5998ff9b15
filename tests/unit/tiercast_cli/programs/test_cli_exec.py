"""How `tiercast exec` reports results, and how `tiercast cp` resumes."""

import hashlib
import io
import os
import types

import msgspec
import pytest

from tiercast import errors
from tiercast.api import exec_messages, remote
from tiercast.common import clock, limits
from tiercast.connection import api_client
from tiercast_cli.console import session
from tiercast_cli.programs.remote import copy, inputs, port_forward, results


def console(out):
    return session.Session(
        environment={}, stdin=io.BytesIO(), out=out, talk=out, terminal=False, clock=clock.SystemClock(),
        random=clock.SystemRandom(), sleep=lambda _seconds: None, connect=pytest.fail, catalogue=None,
    )  # fmt: skip


def finished(server, state, output=b""):
    return results.Result(server, "north", state, bytearray(output), len(output))


def test_a_server_that_has_never_connected_is_not_called_offline():
    out, rows = io.StringIO(), [finished("n1", "succeeded"), finished("n2", "offline")]
    rows.append(results.Result("n3", "north", "offline", is_installed=False))
    results.report(console(out), rows, "table", is_plain=False)
    assert out.getvalue().splitlines()[1:] == [
        "offline: n2",
        "not installed: n3",
        "1 succeeded, 1 offline, 1 not installed",
    ]


def test_equal_results_are_grouped_and_no_output_has_an_escape_sequence():
    out, hostile = io.StringIO(), b"\x1b]0;title\x07\xc2\x9b2J\rn9: succeeded"
    rows = [
        finished("n1", "failed", hostile),
        *(finished(name, "succeeded", b"up\n") for name in ("n2", "n3")),
    ]
    results.report(console(out), [*rows, finished("n4", "offline")], "table", is_plain=False)
    assert out.getvalue().splitlines() == [
        "n2, n3 (2 servers): succeeded", "  up", "n1: failed", "  \ufffd]0;title\ufffd\ufffd2J", "  n9: succeeded",
        "offline: n4", "1 failed, 2 succeeded, 1 offline",
    ]  # fmt: skip
    results.LinePrinter(console(out))(hostile + b"\n")
    results.report(console(out), rows, "json", is_plain=False)
    assert not {"\x1b", "\x07", "\x9b", "\r"} & set(out.getvalue())


@pytest.mark.parametrize(
    ("states", "code"),
    [("succeeded", 0), ("succeeded offline", 7), ("offline", 8), ("unknown offline", 6), ("forbidden unknown", 9),
     ("timed-out forbidden", 5), ("failed not-started", 5), ("a-future-state", 5)],
)  # fmt: skip
def test_the_exit_code_is_that_of_the_worst_result(states, code):
    assert results.exit_code([finished("n1", state) for state in states.split()]) == code


def server_with(content, offsets):
    """An API whose sessions are lost after each 3,000 bytes. `offsets` collects where each session began."""

    def call(ask):
        request = msgspec.json.decode(ask.body)
        if ask.path.endswith("/open"):
            offsets.append(request.get("offset", 0))
            view = remote.Session("n1", "running")
        else:
            data = content[offsets[-1] :][:3000]
            state = "succeeded" if offsets[-1] + 3000 >= len(content) else "unknown"
            is_first = request["offsets"]["n1"] == offsets[-1]
            view = remote.Session(
                "n1", "running" if is_first else state, data * is_first, len(content),
                digest=hashlib.sha256(content).hexdigest(),
            )  # fmt: skip
        return api_client.Answer(200, msgspec.json.encode(remote.Sessions((view,))))

    return types.SimpleNamespace(call=call)


@pytest.mark.parametrize(
    ("partial", "starts_again"),
    [(b"a" * 4000, False), (b"b" * 4000, True), (b"b" + b"a" * 3999, True)],
    ids=["same", "other", "similar"],
)
def test_a_copy_resumes_only_the_same_file(tmp_path, partial, starts_again):
    content, offsets, path = b"a" * 9000, [], tmp_path / "partial"
    path.write_bytes(partial)
    with path.open("a+b") as file:
        request = remote.Open(id="", role="backup", path="dump")
        copy.ResumableDownload(console(io.StringIO()), server_with(content, offsets), request, file, 600).perform()
    assert path.read_bytes() == content
    assert (0 in offsets) == starts_again


def test_a_destination_must_be_a_file_or_an_existing_directory(tmp_path):
    assert copy._target(str(tmp_path), "dump") == tmp_path / "dump"
    for destination in ("-", f"{tmp_path}/missing/", "/dev/null"):
        with pytest.raises(errors.UsageError):
            copy._target(destination, "dump")


def test_frames_are_separated_wherever_the_stream_is_split():
    stream = b"".join(exec_messages.frame(*part) for part in ((1, b"\xff\r\n"), (2, b"oops"), (1, b"\0")))
    for split in range(len(stream)):
        result = results.Result("n1", "north", "succeeded")
        for part in (stream[:split], stream[split:]):
            result.add(part, is_framed=True)
        assert (result.data, result.errors, result.output_bytes) == (b"\xff\r\n\0", b"oops", 8)
    assert results._as_json(result)["output_base64"] == "/w0KAA=="


def test_an_exact_stream_that_was_cut_is_a_failure():
    result = finished("n1", "succeeded", b"part")
    result.last = remote.Session("n1", "succeeded", size=9000, exit_code=0)
    assert (results.exit_code([result], is_exact=True), results.exit_code([result])) == (5, 0)


@pytest.mark.parametrize(("data", "is_open", "warns"), [(b"x", False, True), (b"", True, True), (b"", False, False)])
def test_redirected_input_is_noticed_without_being_read(data, is_open, warns):
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as source, os.fdopen(writing, "wb", buffering=0) as sink:
        sink.write(data)
        if not is_open:
            sink.close()
        assert inputs.is_redirected(source) == warns
        sink.close()
        assert source.read() == data


def test_shared_input_reaches_servers_of_different_speeds_and_has_a_limit(monkeypatch):
    data, speeds, received = bytes(range(250)), {"n1": 100, "n2": 7}, {"n1": b"", "n2": b""}

    def send(servers, offset, part, *, last):
        for one in servers:
            received[one] += part[len(received[one]) - offset :][: speeds[one]]
        return {one: remote.Accepted(len(received[one]), last and received[one] == data) for one in servers}

    api = types.SimpleNamespace(send=send, part_bytes=40)
    shared = inputs.SharedInput(api, io.BytesIO(data))
    while shared.advance(speeds):
        pass
    assert received == {"n1": data, "n2": data}
    monkeypatch.setattr(limits, "EXEC_SHARED_INPUT_BYTES", 249)
    with pytest.raises(errors.TooLargeError):
        inputs.SharedInput(api, io.BytesIO(data))


def test_ports_are_written_as_in_kubectl():
    assert [port_forward._parse(text) for text in ("80", "8080:80", ":80")] == [(80, 80), (8080, 80), (0, 80)]
    for text in ("", "0", "80:", "70000:80", "0.0.0.0:80:80", "80:host:80"):
        with pytest.raises(errors.UsageError):
            port_forward._parse(text)
