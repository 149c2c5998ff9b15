"""How `tiercast exec` reports results, and how `tiercast cp` resumes."""

import hashlib
import io
import types

import msgspec
import pytest

from coordinator import errors
from coordinator.apitypes import remote
from coordinator.cli import session
from coordinator.cli.commands.remote import copy, results
from coordinator.client import api_client
from coordinator.host import clock


def console(out):
    return session.Session(
        environment={}, stdin=io.BytesIO(), out=out, talk=out, terminal=False, clock=clock.SystemClock(),
        random=clock.SystemRandom(), sleep=lambda _seconds: None, connect=None, catalogue=None,
    )  # fmt: skip


def finished(server, state, output=b""):
    return results.Result(server, "north", state, bytearray(output), len(output))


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
    results.report(console(out), rows[:1], "table", is_plain=True)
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
            offsets.append(request["offset"])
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
        copy.Copy(console(io.StringIO()), server_with(content, offsets), request, file, 600).perform()
    assert path.read_bytes() == content
    assert (0 in offsets) == starts_again


def test_a_destination_must_be_a_file_or_an_existing_directory(tmp_path):
    assert copy._target(str(tmp_path), "dump") == tmp_path / "dump"
    for destination in ("-", f"{tmp_path}/missing/", "/dev/null"):
        with pytest.raises(errors.UsageError):
            copy._target(destination, "dump")
