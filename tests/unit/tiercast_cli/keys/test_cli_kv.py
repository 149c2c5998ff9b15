"""`tiercast kv`: what it asks, what it prints, byte for byte, and how it ends."""

import base64
import pathlib
from typing import Any

import msgspec
import pytest

from tests.support import fake_mic_kv, terminal
from tiercast import errors
from tiercast.api import base, kv, staged_changes
from tiercast.common import limits

Verb = base.Verb
Item = kv.Item


@pytest.fixture
def cli(tmp_path: pathlib.Path) -> terminal.Terminal:
    return terminal.Terminal(tmp_path)


def test_one_key_prints_its_value_and_a_prefix_a_table(cli: terminal.Terminal) -> None:
    assert cli.run("kv", "get", "app/leader").out == "n1\n"
    assert cli.run("kv", "get", "app/", "--prefix").out == (
        "KEY             VALUE  REVISION  VERSION  LEASE\n/kv/app/leader  n1     42        2        7\n"
    )
    assert cli.run("kv", "get", "app/", "--prefix", "-o", "name").out == "/kv/app/leader\n"


@pytest.mark.parametrize("value", [b"n1", b"n1\n", b"", b"\xff\0\r\n"])
def test_a_value_is_written_into_a_file_byte_for_byte(value: bytes, cli: terminal.Terminal) -> None:
    coded = base64.b64encode(value).decode()
    item = Item(key=base64.b64encode(b"/kv/a").decode(), value=coded, encoding="base64")
    cli.system.answers[Verb.KV_GET] = kv.Ranged(revision=9, items=(item,))
    assert cli.written("kv", "get", "a", "-o", "value") == value
    line = value if value.endswith(b"\n") else value + b"\n"
    assert cli.written("kv", "get", "a") == line
    assert cli.written("kv", "get", "a", "--prefix", "-o", "value") == line


def test_all_pages_of_one_revision_are_read(cli: terminal.Terminal) -> None:
    pages = [
        kv.Ranged(revision=9, items=(Item(key="/kv/a", value="1"),), more=True),
        kv.Ranged(revision=9, items=(Item(key="/kv/b", value="2"),)),
    ]
    cli.system.answers[Verb.KV_GET] = pages
    done = cli.run("kv", "get", "--prefix", "-o", "json")
    assert [one["key"] for one in done.json()["items"]] == ["/kv/a", "/kv/b"]
    request = cli.system.request(Verb.KV_GET)
    assert (request.after, request.revision) == ("/kv/a", 9)


def test_pages_go_on_after_keys_and_values_that_are_no_text(cli: terminal.Terminal) -> None:
    binary = [
        Item(key=base64.b64encode(key).decode(), value="/w==", encoding="base64") for key in (b"/kv/a", b"/kv/b\xff")
    ]
    pages = [
        kv.Ranged(revision=9, items=(binary[0],), more=True),
        kv.Ranged(revision=9, items=(binary[1],), more=True),
        kv.Ranged(revision=9, items=(Item(key="L2t2L2M=", encoding="base64"),), more=True),
        kv.Ranged(revision=9, items=(Item(key="L2t2L2Q=", encoding="base64"),)),
    ]
    cli.system.answers[Verb.KV_GET] = pages
    done = cli.run("kv", "get", "/kv/", "--prefix", "-o", "name")
    assert done.out == "/kv/a\n/kv/b\\xff\n/kv/c\n/kv/d\n"
    requests = [(one.encoding, one.key, one.after) for verb, one in cli.system.requests if verb == Verb.KV_GET]
    assert requests == [
        ("", "/kv/", ""),
        ("", "/kv/", "/kv/a"),
        ("base64", "L2t2Lw==", binary[1].key),
        ("base64", "L2t2Lw==", "L2t2L2M="),
    ]


@pytest.mark.parametrize("character", [b"\0", b"\n", b'"', "é".encode()])
def test_the_largest_value_fits_into_a_request_whatever_it_has(character: bytes, cli: terminal.Terminal) -> None:
    value = character * (limits.STORE_VALUE_BYTES // len(character))
    assert cli.run("kv", "put", "k", stdin=value).exit == 0
    request = cli.system.request(Verb.KV_STAGE)
    assert (
        base64.b64decode(request.writes[0].value) if request.encoding else request.writes[0].value.encode()
    ) == value
    assert len(msgspec.json.encode(request)) < 2 * limits.KV_TXN_BYTES  # what WS takes
    refused = cli.run("kv", "put", "k", stdin=value + b"x")
    assert (refused.exit, "the value is too large" in refused.stderr) == (3, True)


def test_a_missing_key_is_reported_in_the_message_and_the_exit_code(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.KV_GET] = kv.Ranged(revision=9, items=())
    done = cli.run("kv", "get", "none")
    assert (done.exit, done.out, done.stderr) == (1, "", "no such key: none\n")
    assert "add --prefix" in cli.run("kv", "get", "none/").stderr
    assert cli.run("kv", "get", "none", "--prefix").exit == 0


def test_a_value_comes_from_the_line_or_from_stdin_even_where_it_is_no_text(
    cli: terminal.Terminal,
) -> None:
    assert cli.run("kv", "put", "k", "v").out == "revision 43\n"
    assert len(cli.system.requests) == 1
    assert cli.system.request(Verb.KV_STAGE).writes[0].value == "v"
    cli.run("kv", "put", "k", stdin=b"\xff\x00")
    request = cli.system.request(Verb.KV_STAGE)
    assert (request.encoding, base64.b64decode(request.writes[0].value)) == ("base64", b"\xff\x00")
    cli.run("kv", "put", "k", "v\udce9")  # as Python gives a word in Latin-1
    request = cli.system.request(Verb.KV_STAGE)
    assert (request.encoding, base64.b64decode(request.writes[0].value)) == ("base64", b"v\xe9")


def test_deleting_a_prefix_needs_confirmation_and_one_key_does_not(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.KV_STAGE] = fake_mic_kv.written(44, responses=(kv.Response(op="delete", deleted=2),))
    assert cli.run("kv", "del", "k").out == "2\n"
    nobody = cli.run("kv", "del", "app/", "--prefix")
    assert nobody.exit == 64
    assert "--yes" in nobody.stderr
    assert cli.run("kv", "del", "app/", "--prefix", "--yes").out == "2\n"
    assert cli.system.request(Verb.KV_STAGE).writes[0].prefix


def test_a_transaction_is_json_and_a_false_condition_without_a_branch_is_a_conflict(cli: terminal.Terminal) -> None:
    text = b'{"compare": [{"key": "lock"}], "success": [{"op": "put", "key": "lock", "value": "me"}]}'
    done = cli.run("kv", "txn", stdin=text)
    assert (done.exit, cli.run("kv", "txn", "--detailed-exitcode", stdin=text).exit) == (4, 2)
    assert done.out == "failure, revision 45\nget: 1 key\n  /kv/app/leader = n1\nput: done\n"
    wrong = cli.run("kv", "txn", stdin=b"[1]")
    assert (wrong.exit, "is not a JSON object" in wrong.stderr) == (64, True)


def test_a_watch_goes_on_where_it_was_through_a_coordinator_that_restarts(cli: terminal.Terminal) -> None:
    gone = kv.Event(type="delete", item=Item(key="/kv/app/leader", mod_revision=44))
    cli.system.answers[Verb.KV_WATCH] = [
        fake_mic_kv.GOOD[Verb.KV_WATCH],
        errors.UnreachableError("no answer"),
        base.Problem("no_coordinator", "no coordinator (MIC) answers now"),
        kv.Watched(revision=44, events=(gone,)),
        KeyboardInterrupt(),
    ]
    cli.system.answers[Verb.KV_GET] = kv.Ranged(revision=41, items=())
    done = cli.run("kv", "watch", "app/", "--prefix")
    assert done.exit == 130
    assert done.out == "42  put     /kv/app/leader  n1\n44  delete  /kv/app/leader\n"
    revisions = [one.revision for verb, one in cli.system.requests if verb == Verb.KV_WATCH]
    assert revisions == [42, 43, 43, 43, 45]


@pytest.mark.parametrize("option", ["--previous", "--prev-kv"])
def test_a_watch_prints_previous_values_on_request(cli, option):
    gone = kv.Event(type="delete", item=Item(key="/kv/app/leader", mod_revision=44), previous=fake_mic_kv.ITEM)
    cli.system.answers[Verb.KV_WATCH] = [kv.Watched(revision=44, events=(gone,)), KeyboardInterrupt()]
    done = cli.run("kv", "watch", "app/leader", option)
    assert done.out == "42  was     /kv/app/leader  n1\n44  delete  /kv/app/leader\n"
    assert cli.system.request(Verb.KV_WATCH).previous
    assert cli.run("kv", "watch", "app/leader", "--previous", "--", "true").exit == 64


def test_leases_are_granted_kept_listed_and_ended(cli: terminal.Terminal) -> None:
    assert cli.run("kv", "lease", "grant", "10s").out == "7\n"
    assert cli.run("kv", "lease", "keep-alive", "7", "--once").stderr == "lease 7 renewed for 10 s\n"
    assert cli.run("kv", "lease", "list").out == ("LEASE  TTL   LEFT   HOLDER\n7      10 s  8.5 s  admin\n")
    assert cli.run("kv", "lease", "revoke", "7").stderr == "revoked lease 7 and deleted its keys\n"
    assert cli.run("kv", "usage").out == "3 of 500000 keys, 2.0 KiB of 256.0 MiB, revision 42\n"


@pytest.mark.parametrize(
    ("problem", "code"),
    [
        (base.Problem("no_space", "the quota of the keys below /kv/ is full"), 1),
        (base.Problem("not_allowed", "the system's keys cannot be written"), 9),
        (base.Problem("busy", "too many requests with this token"), 8),
        (base.Problem("unknown_outcome", "the store did not say whether it was done"), 6),
    ],
)
def test_a_rejection_is_reported_with_its_exit_code(cli: terminal.Terminal, problem: Any, code: int) -> None:
    cli.system.answers[Verb.KV_STAGE] = problem
    done = cli.run("kv", "put", "k", "v")
    retry = f"{problem.detail}; retrying\n" * (problem.code in {"busy", "unknown_outcome"})
    assert (done.exit, done.stderr.startswith(f"{retry}error: {problem.detail}")) == (code, True)


def test_an_explicit_timeout_begins_when_a_staged_change_should_have_ended(cli: terminal.Terminal) -> None:
    stages = (staged_changes.Stage(selector="rest"),)
    running = staged_changes.Change(prefix="/kv/app/", id="1", stages=stages, waits_for="an answer from till")
    found = staged_changes.Found(change=running, outcome=staged_changes.STAGED, expected_s=30.0)
    passed = staged_changes.Found(change=msgspec.structs.replace(running, state=staged_changes.PASSED, revision=50))
    cli.system.answers |= {Verb.KV_STAGE: found, Verb.KV_STAGED: [*[found] * 15, passed]}
    assert cli.run("kv", "put", "app/a", "1", "--timeout", "5s").out == "revision 50\n"
    cli.system.answers[Verb.KV_STAGED] = found
    done = cli.run("kv", "put", "app/a", "1", "--timeout", "5s")
    assert (done.exit, "takes about 30s" in done.stderr, "the change continues" in done.stderr) == (6, True, True)


def follow_change(cli: terminal.Terminal, monkeypatch: pytest.MonkeyPatch, *, is_live: bool) -> list[str]:
    """Follow a change of 30 s that takes 45 s, and return the lines of its progress."""
    stages = (staged_changes.Stage(selector="rest"),)
    change = staged_changes.Change(prefix="/kv/shop/", id="1", stages=stages, waits_for="the end", trying="shop (web1)")
    ended = msgspec.structs.replace(change, state=staged_changes.PASSED, revision=5)
    states, call = [change, change, change, ended], cli.system.call

    def answer(ask: Any) -> Any:
        if ask.method == "GET" and "/staged" in ask.path:
            cli.clock.sleep(14.5)  # the response takes another half second
            cli.system.answers[Verb.KV_STAGED] = staged_changes.Found(change=states.pop(0), index="1")
        return call(ask)

    monkeypatch.setattr(cli.system, "call", answer)
    cli.system.answers[Verb.KV_STAGE] = staged_changes.Found(outcome="staged", change=change, expected_s=30.0)
    done = cli.run("kv", "put", "shop/price", "13", typed="\n" * is_live)
    assert done.exit == 0
    return [line.strip() for line in (done.out + done.stderr).splitlines() if line.startswith("stage")]


def test_a_log_gets_one_line_for_each_step_of_a_change(cli: terminal.Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    assert follow_change(cli, monkeypatch, is_live=False) == [
        "stage 1 of 1: trying on shop (web1); waiting for the end"
    ]


def test_a_terminal_shows_who_tries_a_change_and_the_time_left(
    cli: terminal.Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    times = "about 30s left", "about 15s left", "30s so far", "45s so far"
    expected = [f"stage 1 of 1, {one}: trying on shop (web1); waiting for the end" for one in times]
    assert follow_change(cli, monkeypatch, is_live=True) == expected
