"""`kv get` prints each page as it arrives, a key cannot forge a line, and `kv import` skips the keys of servers."""

import json

import msgspec
import pytest
import yaml

from tests.support import terminal
from tiercast import errors
from tiercast.api import base, kv
from tiercast.connection import key_requests
from tiercast_cli.console.output import printing

Verb = base.Verb
FORGING = kv.Item(key="/kv/a\n44  delete  /kv/b", value="1", mod_revision=43)


@pytest.fixture
def cli(tmp_path):
    return terminal.Terminal(tmp_path)


def pages(*sizes):
    return [
        kv.Ranged(
            revision=9,
            items=tuple(kv.Item(key=f"/kv/{page}/{n}", value="[\n  ]\n}\n") for n in range(size)),
            more=page < len(sizes) - 1,
        )
        for page, size in enumerate(sizes)
    ]


@pytest.mark.parametrize("sizes", [(0,), (1,), (3,), (1, 1), (2, 3, 1), (2, 0)])
def test_pages_are_printed_as_one_object(cli, sizes):
    whole = kv.Ranged(revision=9, items=tuple(item for page in pages(*sizes) for item in page.items))
    for form, text in (
        ("json", msgspec.json.format(msgspec.json.encode(whole), indent=2).decode() + "\n"),
        ("yaml", yaml.safe_dump(json.loads(msgspec.json.encode(whole)), sort_keys=False)),
    ):
        cli.system.answers[Verb.KV_GET] = pages(*sizes)
        assert cli.run("kv", "get", "--prefix", "-o", form).out == text


def test_a_read_starts_again_if_its_revision_is_compacted_unless_the_user_has_chosen_it(cli):
    current = kv.Ranged(revision=12, items=(kv.Item(key="/kv/new"),))
    script = (pages(2, 1)[0], base.Problem("conflict", "revision 9 is compacted"), current)
    for command in (("get", "--prefix", "-o", "json"), ("export",)):
        cli.system.answers[Verb.KV_GET] = list(script)
        done = cli.run("kv", *command)
        assert (done.exit, "/kv/0/0" in done.out, "/kv/new" in done.out) == (0, False, True)
        assert (cli.system.request(Verb.KV_GET).revision, cli.system.request(Verb.KV_GET).after) == (0, "")
    cli.system.answers[Verb.KV_GET] = list(script)
    assert cli.run("kv", "get", "--prefix", "--rev", "9").exit == 4


def test_a_page_of_a_large_read_is_printed_before_the_next_one_is_read(cli, monkeypatch):
    monkeypatch.setattr(key_requests, "HELD_BYTES", 10)
    cli.system.answers[Verb.KV_GET] = [pages(2, 1)[0], errors.ConflictError("compacted")]
    done = cli.run("kv", "get", "--prefix", "-o", "json")
    assert (done.exit, "/kv/0/0" in done.out) == (4, True)


def test_a_line_break_in_a_key_is_escaped(cli):
    cli.system.answers[Verb.KV_GET] = [kv.Ranged(revision=9, items=(FORGING,))]
    assert cli.run("kv", "get", "--prefix", "-o", "name").out == "/kv/a\\n44  delete  /kv/b\n"
    changed = kv.Watched(revision=43, events=(kv.Event(type="put", item=FORGING),))
    cli.system.answers[Verb.KV_WATCH] = [kv.Watched(revision=42), changed, KeyboardInterrupt()]
    assert cli.run("kv", "watch", "--prefix").out.count("\n") == 1


@pytest.mark.parametrize(("words", "code"), [(("/config/db",), 1), (("/config/db", "--prefix"), 0)])
def test_a_missing_key_with_a_leading_slash_is_given_its_name_in_tiercast(cli, words, code):
    cli.system.answers[Verb.KV_GET] = kv.Ranged(revision=9, items=())
    done = cli.run("kv", "get", *words)
    assert (done.exit, "/kv//config/db" in done.stderr) == (code, True)
    assert "hint" not in cli.run("kv", "get", f"/kv/{words[0]}", *words[1:]).stderr


def test_an_import_skips_the_keys_that_only_servers_write_and_says_so(cli):
    cli.system.answers[Verb.KV_USAGE] = kv.Usage(
        revision=1,
        keys=0,
        size_bytes=0,
        quota_keys=9,
        quota_bytes=9,
        server_prefixes=("/kv/status/{server}/",),
        former_outboxes=("/kv/sales/{server}/",),
    )
    cli.system.answers[Verb.KV_TXN] = [kv.Done(revision=9, responses=(kv.Response(op="get"),))]
    keys = ("status/a1/till", f"/kv/sales/a1/{'0' * 16}-{1:010d}", "/kv/sales/a1/notes")
    done = cli.run(
        "kv", "import", "--dry-run", stdin="\n".join(json.dumps({"key": key, "value": ""}) for key in keys).encode()
    )
    assert (done.exit, "skipped 2 keys" in done.stderr, "1 new" in done.stderr) == (0, True, True)


def test_yaml_output_keeps_the_type_of_every_value():
    value = {
        "texts": ["no", "1", "", "null", "a: b", "two\nlines", "é😀", "2027-01-05"],
        "others": [1, 1.0, 1e30, True],
    }
    value |= {"1": None, "empty": {}, "none": []}
    assert repr(yaml.safe_load(printing.format_structured("yaml", json.dumps(value).encode()))) == repr(value)
