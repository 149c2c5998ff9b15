"""`kv import` reads the exports of etcd and Consul, and reports everything that it leaves out."""

import base64
import json

import msgspec
import pytest

from coordinator.store.backends.etcd import keys as etcd_keys
from tests.support import fake_mic_kv, terminal
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import limits
from tiercast_cli.keys import kv_copy

Verb = base.Verb
VALUES = {b"app/a": b"1\r\n", b"/app/a": bytes(range(256)), b"/kv/a": b"2", "app/é".encode(): b""}


@pytest.fixture
def cli(tmp_path):
    return terminal.Terminal(tmp_path)


def coded(data):
    return base64.b64encode(data).decode()


def etcd_key(key, value, **fields):
    return {
        "key": coded(key),
        "create_revision": 2,
        "version": 1,
        **({"value": coded(value)} if value else {}),
        **fields,
    }


def etcd(*keys, **fields):
    return {"header": {"cluster_id": 2**64 - 1, "revision": 9}, "kvs": keys, "count": len(keys), **fields}


def consul_key(key, value, **fields):
    return {"key": key.decode(), "flags": 0, "value": coded(value), **fields}


def run_import(cli, content, new=0):
    """Import into an empty store. Return the command's result and the values that it wrote."""
    absent = kv.Done(revision=9, responses=(kv.Response(op="get"),) * new)
    cli.system.answers[Verb.KV_TXN] = absent
    done = cli.run("kv", "import", stdin=content if isinstance(content, bytes) else json.dumps(content).encode())
    puts = cli.system.request(Verb.KV_STAGE).writes if new else ()
    return done, {base64.b64decode(put.key): base64.b64decode(put.value) for put in puts}


@pytest.mark.parametrize(
    "content",
    [etcd(*(etcd_key(*pair) for pair in VALUES.items())), [consul_key(*pair) for pair in VALUES.items()]],
)
@pytest.mark.parametrize(
    ("indent", "encoding"), [(None, "utf-8"), ("\t", "utf-8-sig"), (2, "utf-16"), (None, "utf-16-le")]
)
def test_keys_get_their_names_of_the_etcd_api_however_the_file_was_saved(cli, content, indent, encoding):
    text = json.dumps(content, indent=indent, sort_keys=bool(indent), ensure_ascii=False) + "\n"
    done, written = run_import(cli, text.replace("\n", "\r\n").encode(encoding), len(VALUES))
    assert written == {b"/kv/" + key: value for key, value in VALUES.items()}
    assert (done.exit, "/kv//app/a" in done.stderr, done.stderr.splitlines()[-1]) == (0, True, "4 keys written")


@pytest.mark.parametrize(
    ("content", "code", "reason"),
    [
        (etcd(etcd_key(b"a", b"1"), etcd_key(b"left", b"", lease=2**63 - 1)), 0, "lease"),
        (etcd(etcd_key(b"a", b"1"), etcd_key(b"left", b"2", lease="7"), count="2"), 0, "lease"),
        (etcd(etcd_key(b"a", b"1"), etcd_key(b"left" * 256, b"2")), 3, "too long"),
        (etcd(etcd_key(b"a", b"1"), etcd_key(b"left", b"2" * (limits.STORE_VALUE_BYTES + 1))), 3, "too large"),
        ([consul_key(b"a", b"1"), consul_key(b"left/.lock", b"", flags=0x2DDCCBC058A50C18)], 0, "locks"),
        ([consul_key(b"a", b"1"), consul_key(b"left/.lock", b"{}", flags=0xE0F69A2BAA414DE0)], 0, "semaphores"),
    ],
)
def test_a_key_that_cannot_be_carried_over_is_named_and_counted(cli, content, code, reason):
    done, written = run_import(cli, content, 1)
    warning, *_, summary = done.stderr.splitlines()
    assert (done.exit, written, summary) == (code, {b"/kv/a": b"1"}, "1 key written, 1 skipped, with 1 warning")
    assert (reason in warning, ": left" in warning) == (True, True)


def test_the_store_of_a_system_in_the_same_etcd_is_not_imported(cli):
    guard = etcd_key(etcd_keys.guard_key("/own"), msgspec.json.encode(etcd_keys.Guard(1, "cluster", "root")))
    secret = etcd_key(etcd_keys.KeyLayout("/own", "root").to_etcd_key(b"/secrets/db"), b"password")
    kept = {b"/owner": b"1", b"app/guard": b'{"root": "\xff"}', b"app/a": b"2"}
    done, written = run_import(cli, etcd(guard, secret, *(etcd_key(*pair) for pair in kept.items())), len(kept))
    assert written == {b"/kv/" + key: value for key, value in kept.items()}
    assert "skipped 2 keys of Tiercast's own store" in done.stderr


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        ([consul_key(b"a", b"", flags=42)], "flags of 1 key"),
        ([consul_key(b"a", b"", namespace="shop")], "namespace"),
        (etcd({"key": coded(b"a"), "value": ""}, count=3), "etcd found 3 keys"),
        ([{"key": "a", "value": "", "comment": "x"}], "comment"),
    ],
)
def test_a_key_that_is_written_with_a_loss_or_a_doubt_draws_a_warning(cli, content, expected):
    done, written = run_import(cli, content, 1)
    assert (done.exit, written, expected in done.stderr) == (0, {b"/kv/a": b""}, True)
    assert done.stderr.endswith("1 key written, with 1 warning\n")


def test_a_hand_written_file_is_read_as_consul_reads_it(cli):
    wrapped = base64.encodebytes(b"x" * 100).decode().replace("\n", "\r\n")
    content = [{"key": "a", "value": wrapped}, {"Key": "b", "Flags": None, "Value": "MQ=="}, {"key": "c/"}]
    done, written = run_import(cli, content, 3)
    assert (written, "warning" in done.stderr) == ({b"/kv/a": b"x" * 100, b"/kv/b": b"1", b"/kv/c/": b""}, False)
    assert "not text" in run_import(cli, [{"key": "a", "value": "true"}], 1)[0].stderr


def test_an_oversized_file_is_rejected_without_being_read(tmp_path):
    with (tmp_path / "large").open("w+b") as file:
        file.truncate(kv_copy.FILE_BYTES + 1)
        with pytest.raises(errors.UsageError, match="too large"):
            kv_copy._read(file)
        assert file.tell() < 100


def test_a_folder_of_consul_becomes_a_key_with_an_empty_value(cli):
    done, written = run_import(cli, [consul_key(b"app/", b"", namespace="default")], 1)
    assert (written, "1 folder" in done.stderr, "warning" in done.stderr) == ({b"/kv/app/": b""}, True, False)


def test_an_exported_empty_value_draws_no_warning(cli):
    cli.system.answers[Verb.KV_GET] = kv.Ranged(revision=9, items=(kv.Item(key="/kv/a"),))
    done, written = run_import(cli, cli.written("kv", "export"), 1)
    assert (written, "warning" in done.stderr) == ({b"/kv/a": b""}, False)


@pytest.mark.parametrize("content", [b"", [], {"header": {"revision": 1}}])
def test_a_file_without_keys_is_rejected(cli, content):
    done, _ = run_import(cli, content)
    assert (done.exit, "the file contains no keys" in done.stderr) == (64, True)


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (etcd(etcd_key(b"a", b"1"), more=True, count=5), "1 of 5 keys"),
        (etcd(etcd_key(b"a", b""), etcd_key(b"b", b"")), "--keys-only"),
        (etcd(etcd_key(b"a", b"1"), etcd_key(b"a", b"2")), "repeats the key a"),
        (json.dumps(etcd(etcd_key(b"a", b"1"))).encode()[:-9], "truncated"),
        (json.dumps(etcd(etcd_key(b"a", b"1"))).encode() * 2, "at a time"),
        ([{"key": "/kv/a", "value": "text"}], "one object per line"),
        ([{"value": "MQ=="}], "entry 1"),
        (bytes(16) + b"\xed\xda\x0c\xed" + bytes(4096), "snapshot of etcd"),
        ([{"key": "a", "flags": 0, "value": "not base64"}], "base64"),
        (b"app/a\n1\n", "-w json"),
    ],
)
def test_an_incomplete_or_ambiguous_file_is_rejected_before_any_request(cli, content, expected):
    done, _ = run_import(cli, content)
    assert (done.exit, expected in done.stderr, cli.system.requests) == (64, True, []), done.stderr


def test_an_import_that_fails_says_how_many_keys_it_has_written(cli):
    cli.system.answers[Verb.KV_GET] = base.Problem("not_allowed", "the token may not read the common prefix")
    looked = [kv.Done(revision=9, responses=(kv.Response(op="get"),) * count) for count in (64, 1)]
    cli.system.answers[Verb.KV_TXN] = looked
    cli.system.answers[Verb.KV_STAGE] = [fake_mic_kv.written(10), base.Problem("no_space", "the quota is full")]
    done = cli.run("kv", "import", stdin=json.dumps([consul_key(b"%d" % one, b"1") for one in range(65)]).encode())
    assert (done.exit, "after writing 64 of 65 keys" in done.stderr) == (1, True)
