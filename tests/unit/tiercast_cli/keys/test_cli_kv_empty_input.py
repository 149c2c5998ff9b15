"""An unset shell variable neither deletes keys nor erases a value."""

import pytest

from tests.support import history_world, terminal
from tiercast import errors, transactions
from tiercast.api import base, kv

pytestmark = pytest.mark.anyio
V = base.Verb


@pytest.fixture
async def world():
    made = history_world.World()
    async with made.leader():
        await made.put("flags/a", "1")
        yield made


@pytest.mark.parametrize(
    ("words", "stdin"),
    [
        (("del", "", "--prefix", "--yes"), b""),
        (("del", "--prefix", "--yes"), b""),
        (("del", "", "--prefix", "--purge", "--yes"), b""),
        (("drop-history", "", "--yes"), b""),
        (("drop-history", "--yes"), b""),
        (("revert", "", "--prefix", "--to", "1", "--yes"), b""),
        (("take", "", "--", "true"), b""),
        (("put", "flags/a"), b""),
        (("put", "flags/a", "-"), b"\n"),
        (("put", "flags/a", "--site", "b1"), b""),
        (("import", "--yes"), b'{"key": "flags/a"}'),
        (("import", "--yes"), b'[{"key": "flags/a"}]'),
        (("txn",), b'{"success": [{"op": "put", "key": "flags/a"}]}'),
        (("txn",), b'{"success": [{"op": "delete", "key": "", "prefix": true}]}'),
    ],
)
async def test_a_command_without_its_prefix_or_value_changes_nothing(world, words, stdin):
    assert (await world.tiercast("kv", *words, stdin=stdin)).exit == 64
    assert (await world.values(), await world.changes("flags/a")) == ({"a": "1"}, [("1", "admin")])


@pytest.mark.parametrize("verb", ["put", "send"])
def test_a_local_write_needs_a_value(tmp_path, verb):
    done = terminal.Terminal(tmp_path).run("kv", verb, "a/", "--local", "--dir", str(tmp_path), stdin=b"")
    assert (done.exit, "no value was given" in done.stderr) == (64, True)


async def test_an_empty_value_and_all_keys_can_be_given_explicitly(world):
    assert (await world.tiercast("kv", "put", "flags/a", "")).exit == 0
    assert await world.values() == {"a": ""}
    assert (await world.tiercast("kv", "del", "/kv/", "--prefix", "--yes")).out == "1\n"


async def test_the_api_and_the_python_clients_reject_an_empty_prefix(world):
    for verb, request in (
        (V.KV_DELETE, kv.Delete(key="", prefix=True)),
        (V.KV_PURGE, kv.Purge(key="", prefix=True)),
        (V.KV_DROP_HISTORY, kv.DropHistory()),
        (V.KV_TXN, kv.Txn(failure=(kv.Operation(op="delete", key="", prefix=True),))),
    ):
        await world.call(verb, request, "usage")
    with pytest.raises(errors.UsageError, match="the prefix is empty"):
        transactions.request((), [transactions.Delete("", prefix=True)], ())
    assert await world.values() == {"a": "1"}
