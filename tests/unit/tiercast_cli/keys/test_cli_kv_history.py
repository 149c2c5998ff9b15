"""`tiercast kv history`, `kv revert` and `kv del --purge`: what they print, and which value a revert writes."""

import base64

import pytest

from tests.support import fake_mic_kv, terminal
from tiercast.api import base, kv

Verb = base.Verb
KEY = "/kv/flags/a"


@pytest.fixture
def cli(tmp_path):
    cli = terminal.Terminal(tmp_path)
    cli.system.answers[Verb.KV_TXN] = kv.Done(revision=50)
    cli.system.answers[Verb.KV_STAGE] = fake_mic_kv.written(50)
    return cli


def history(*changes, **fields):
    """Build a history from values and types, with the revisions 9, 8 and so on."""
    entries = tuple(
        kv.HistoryEntry(type="put", key=KEY, value=one, revision=9 - index, lease=7 * one.startswith("leased"))
        if one not in {"delete", "expire", "gap"}
        else kv.HistoryEntry(type=one, key=KEY, revision=0 if one == "gap" else 9 - index)
        for index, one in enumerate(changes)
    )
    exists = bool(entries) and entries[0].type == "put"
    return kv.History(**{"revision": 9, "recorded": True, "entries": entries, "mod_revision": 9 * exists} | fields)


def test_the_table_says_what_is_unknown(cli):
    assert cli.run("kv", "history", "app/leader").out == (
        "REVISION  TIME                  ACCOUNT  VALUE\n"
        "42        2027-01-12 09:14:02Z  deploy   n1\n"
        "41        unknown               unknown  n2\n"
    )
    cli.system.answers[Verb.KV_HISTORY] = history("expire", "gap")
    assert [line.split() for line in cli.run("kv", "history", "--prefix").out.splitlines()[1:]] == [
        ["9", "unknown", "-", KEY, "(expired)"],
        ["-", "-", "-", KEY, "(changes", "may", "be", "missing", "here)"],
    ]


def test_pages_are_joined_and_a_cut_list_says_so(cli):
    cli.system.answers[Verb.KV_HISTORY] = [history("a", next="1"), history("b", next="2")]
    done = cli.run("kv", "history", "--prefix", "--limit", "2", "-o", "json")
    assert [entry["value"] for entry in done.json()["entries"]] == ["a", "b"]
    assert (cli.system.request(Verb.KV_HISTORY).after, "--limit" in done.stderr) == ("1", True)


@pytest.mark.parametrize("command", ["history", "revert"])
def test_a_key_without_a_history_says_how_to_turn_one_on(cli, command):
    cli.system.answers[Verb.KV_HISTORY] = history(recorded=False)
    done = cli.run("kv", command, "flags/a")
    assert done.exit != 0
    assert "tiercast kv configure flags/ --history" in done.stderr


@pytest.mark.parametrize(
    ("changes", "options", "value", "condition", "lease"),
    [
        (("off", "on", "old"), (), "on", 9, 0),
        (("delete", "on", "old"), (), "on", 0, 0),
        (("off", "expire", "on"), ("--if-revision", "9"), "on", 9, 0),
        (("off", "gap", "on"), ("--to", "7"), "on", 9, 0),
        (("leased 2", "leased 1"), (), "leased 1", 9, 7),
        (("leased", "on"), (), "on", 9, 0),
    ],
)
def test_a_revert_writes_a_value_unless_the_key_has_changed(cli, changes, options, value, condition, lease):
    cli.system.answers[Verb.KV_HISTORY] = history(*changes)
    done = cli.run("kv", "revert", "flags/a", *options)
    if lease or "--if-revision" in options:
        sent = cli.system.request(Verb.KV_TXN)
        (compare,), (put,) = sent.compare, sent.success
        assert (compare.target, compare.number, put.lease) == ("mod", condition, lease)
    else:
        (put,) = cli.system.request(Verb.KV_STAGE).writes
        assert put.revision == condition
    assert (base64.b64decode(put.value).decode(), done.out) == (value, "revision 50\n")
    cli.system.answers |= {Verb.KV_TXN: kv.Done(revision=50, succeeded=False), Verb.KV_STAGE: fake_mic_kv.CONFLICT}
    assert cli.run("kv", "revert", "flags/a", *options).exit == 4


@pytest.mark.parametrize(
    ("changes", "options"),
    [
        (("on",), ()),
        (("expire", "leased"), ()),
        (("on", "leased"), ("--to", "8")),
        (("off", "gap", "on"), ()),
        (("off", "delete", "on"), ("--to", "8")),
        (("off", "on"), ("--if-revision", "8")),
    ],
)
def test_a_revert_without_a_certain_value_writes_nothing(cli, changes, options):
    cli.system.answers[Verb.KV_HISTORY] = history(*changes)
    done = cli.run("kv", "revert", "flags/a", *options)
    assert (done.exit != 0, done.out) == (True, "")


def test_a_revert_waits_for_the_servers(cli):
    assert "stored on 3 of 4 servers" in cli.run("kv", "revert", "app/leader", "--wait").out


def test_a_purge_names_the_remaining_copies(cli):
    done = cli.run("kv", "del", "db/password", "--purge")
    assert (done.out, cli.system.request(Verb.KV_PURGE).key) == ("removed 1 key and 2 history entries\n", "db/password")
    assert "backups" in done.stderr
    assert "change it" in done.stderr


def test_a_purge_that_finds_nothing_is_no_success(cli):
    cli.system.answers[Verb.KV_PURGE] = kv.Purged(revision=9, deleted=0, entries=0)
    done = cli.run("kv", "del", "db/pasword", "--purge")
    assert (done.exit, "nothing was purged" in done.stderr) == (1, True)
