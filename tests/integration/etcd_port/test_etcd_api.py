"""etcdctl, as Debian has it, against our listener: real TLS, a MIC over the memory store, and whoever must
be refused.
"""

import pathlib
import subprocess
from collections.abc import Sequence

import anyio
import anyio.to_thread
import msgspec
import pytest
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import listener, refusals, spans
from coordinator.auth import accounts
from coordinator.request import context
from coordinator.servers import revoke
from coordinator.state import keys
from coordinator.store import commands
from tests.support import mic_world
from tests.support.etcd_shop import TODAY, WAIT_S, Shop, identity, opened
from tiercast.api import routes
from tiercast_core import names
from tiercast_core.trust import tokens

pytestmark = [pytest.mark.anyio, pytest.mark.integration, pytest.mark.etcd]


async def test_put_get_by_prefix_and_by_revision_and_delete(tmp_path: pathlib.Path) -> None:
    async with opened(tmp_path) as shop:
        assert await shop.good("put", "app/a", "1") == "OK\n"
        older = (await shop.json("put", "app/b", "2"))["header"]["revision"]
        assert await shop.good("put", "app/b", "3", "--prev-kv") == "OK\napp/b\n2\n"
        assert await shop.good("get", "app/", "--prefix") == "app/a\n1\napp/b\n3\n"
        assert await shop.good("get", "app/b", f"--rev={older}") == "app/b\n2\n"
        assert await shop.good("get", "app/a", "app/b") == "app/a\n1\n"
        assert await shop.good("get", "app/b", "--from-key", "--keys-only") == "app/b\n\n"
        descending = await shop.good("get", "", "--prefix", "--order=DESCEND", "--sort-by=KEY", "--limit=1")
        assert descending == "app/b\n3\n"
        counted = await shop.json("get", "app/", "--prefix", "--limit=1")
        assert (counted["count"], counted.get("more")) == (2, True)
        assert await shop.good("del", "app/", "--prefix", "--prev-kv") == "2\napp/a\n1\napp/b\n3\n"
        assert await shop.good("get", "app/", "--prefix") == ""
        stored = await shop.world.store.get(b"/kv/app/a")
        assert stored is None


async def test_a_transaction_takes_one_branch(tmp_path: pathlib.Path) -> None:
    async with opened(tmp_path) as shop:
        text = 'version("lock") = "0"\n\nput lock mine\n\nget lock\n\n'
        assert await shop.good("txn", stdin=text) == "SUCCESS\n\nOK\n"
        assert await shop.good("txn", stdin=text) == "FAILURE\n\nlock\nmine\n"
        swap = 'value("lock") = "mine"\n\ndel lock\nput other 1\n\nput lost 1\n\n'
        assert await shop.good("txn", stdin=swap) == "SUCCESS\n\n1\n\nOK\n"


async def watched(shop: Shop, words: Sequence[str], changes: Sequence[Sequence[str]], until: str) -> str:
    command, environment = shop.command("watch", *words)
    process = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    lines: list[str] = []

    def read() -> None:
        for line in process.stdout or ():
            lines.append(line)
            if until in line:
                return

    try:
        async with anyio.create_task_group() as tasks:
            with anyio.fail_after(WAIT_S):
                tasks.start_soon(anyio.to_thread.run_sync, read)
                for change in changes:
                    await shop.good(*change)
    finally:
        process.kill()
        await anyio.to_thread.run_sync(process.wait)
        process.stdout.close()
    return "".join(lines)


async def test_a_watch_from_a_revision_tells_what_was_and_what_comes(tmp_path: pathlib.Path) -> None:
    async with opened(tmp_path) as shop:
        first = (await shop.json("put", "w/a", "1"))["header"]["revision"]
        out = await watched(
            shop,
            ["w/", "--prefix", f"--rev={first}"],
            [["put", "x", "foreign"], ["del", "w/a"], ["put", "w/b", "end"]],
            "end",
        )
        assert out == "PUT\nw/a\n1\nDELETE\nw/a\n\nPUT\nw/b\nend\n"


async def test_a_forgotten_revision_ends_a_watch_and_a_read_with_etcds_own_words(
    tmp_path: pathlib.Path,
) -> None:
    async with opened(tmp_path) as shop:
        await shop.good("put", "a", "1")
        revision = (await shop.json("put", "a", "2"))["header"]["revision"]
        assert await shop.good("compaction", str(revision)) == f"compacted revision {revision}\n"
        code, _out, error = await shop.etcdctl("get", "a", "--rev=1")
        assert (code, refusals.COMPACTED in error) == (1, True)
        code, _out, error = await shop.etcdctl("watch", "a", "--rev=1")
        assert "compacted" in error
        code, _out, error = await shop.etcdctl("get", "a", "--rev=999999")
        assert refusals.FUTURE in error


async def test_leases_are_granted_kept_looked_at_and_revoked(tmp_path: pathlib.Path) -> None:
    async with opened(tmp_path) as shop:
        granted = await shop.good("lease", "grant", "60")
        number = granted.split()[1]
        await shop.good("put", "eph", "1", f"--lease={number}")
        reported = await shop.good("lease", "timetolive", number, "--keys")
        assert "granted with TTL(60s)" in reported
        assert "attached keys([eph])" in reported
        assert f"lease {number} keepalived with TTL(60)" in await shop.good("lease", "keep-alive", "--once", number)
        assert number in await shop.good("lease", "list")
        assert await shop.good("lease", "revoke", number) == f"lease {number} revoked\n"
        assert await shop.good("get", "eph") == ""
        code, _out, error = await shop.etcdctl("lease", "revoke", number)
        assert (code, refusals.NO_LEASE in error) == (1, True)


async def test_health_and_status_are_answered(tmp_path: pathlib.Path) -> None:
    async with opened(tmp_path) as shop:
        assert "is healthy" in "".join((await shop.etcdctl("endpoint", "health"))[1:])
        (status,) = await shop.json("endpoint", "status")
        assert status["Status"]["version"] == "3.4.31"
        assert status["Status"]["header"]["member_id"] == status["Status"]["leader"]
        (member,) = (await shop.json("member", "list"))["members"]
        assert (member["name"], member["clientURLs"]) == ("c1", [f"https://127.0.0.1:{shop.port}"])


async def test_nobody_does_anything_without_a_token_or_beyond_its_rights(tmp_path: pathlib.Path) -> None:
    async with opened(tmp_path) as shop:
        for user, sentence in (("", refusals.USER_EMPTY), ("admin:wrong", refusals.LOGIN_FAILED)):
            code, _out, error = await shop.etcdctl("put", "a", "1", user=user)
            assert (code != 0, sentence in error) == (True, True)
            assert error.count("retrying") <= 1, "etcd's client asks once where it knows the sentence"
        viewer = tokens.new_token(shop.world.random)
        record = accounts.TokenRecord(viewer.id, tokens.digest(viewer.text), "vic", accounts.Rank.VIEWER, 0.0, "acme")
        shop.world.store._apply(commands.Txn(success=(commands.put(record.key, msgspec.msgpack.encode(record)),)))
        code, out, _error = await shop.etcdctl("get", "a", user=f"vic:{viewer.text}")
        assert (code, out) == (0, "")
        code, _out, error = await shop.etcdctl("put", "a", "1", user=f"vic:{viewer.text}")
        assert (code, "permission denied" in error) == (1, True)
        code, _out, error = await shop.etcdctl("get", "a", user=f"admin:{viewer.text}")
        assert code != 0
        assert (await shop.world.store.scan(keys.KV)).items == ()


async def test_a_machine_of_another_cluster_fails_the_handshake(tmp_path: pathlib.Path) -> None:
    other = tmp_path / "other"
    other.mkdir()
    async with opened(tmp_path) as shop:
        foreign = mic_world.World(TODAY)
        async with foreign.running() as (served, _tree):
            await identity(foreign, served, other, "p1")
        (other / "ca.pem").write_bytes((tmp_path / "ca.pem").read_bytes())
        shop.directory = other
        code, _out, _error = await shop.etcdctl("--dial-timeout=2s", "get", "a")
        assert code != 0


async def test_a_machine_that_was_revoked_is_refused_at_its_next_request(tmp_path: pathlib.Path) -> None:
    async with opened(tmp_path) as shop:
        await shop.good("put", "a", "1")
        server = names.ServerId(shop.server)
        caller = context.Caller("admin", "", "servers.expel", "")
        await revoke.revoke(shop.mic.ctx, caller, server)
        code, _out, error = await shop.etcdctl("get", "a")
        assert (code != 0, "permission denied" in error) == (True, True)


async def test_what_is_not_understood_is_refused_and_not_passed_over(tmp_path: pathlib.Path) -> None:
    async with opened(tmp_path) as shop:
        for words, command in (
            (("member", "add", "x", "--peer-urls=http://127.0.0.1:1"), "tiercast store members"),
            (("user", "add", "ann:secret"), "tiercast admin add"),
            (("snapshot", "save", str(tmp_path / "saved")), "tiercast store snapshot"),
        ):
            code, _out, error = await shop.etcdctl(*words)
            assert (code != 0, command in error) == (True, True)
        code, _out, error = await shop.etcdctl("put", "")
        assert code != 0


def test_every_method_has_a_right_that_stands_in_the_table() -> None:
    for row in listener.ROWS:
        assert (row.verb is None) == (row.method in {"Authenticate", "MemberList"})
        if row.verb is not None:
            assert routes.BY_VERB[row.verb].other_domains
            assert row.verb.startswith("kv.")


@pytest.mark.parametrize(
    ("key", "end", "within", "has", "lacks"),
    [
        (b"a", b"", b"/kv/a", [b"/kv/a"], [b"/kv/ab", b"/kv/b"]),
        (b"a", b"b", b"/kv/a", [b"/kv/a", b"/kv/az"], [b"/kv/b"]),
        (b"a/", b"a0", b"/kv/a/", [b"/kv/a/x"], [b"/kv/a0"]),
        (b"\0", b"\0", b"/kv/", [b"/kv/a", b"/kv/zz"], [b"/kw", b"/config/target"]),
        (b"b", b"\0", b"/kv/", [b"/kv/b", b"/kv/z"], [b"/kv/a", b"/kw"]),
        (b"ab", b"ad", b"/kv/a", [b"/kv/ab", b"/kv/acz"], [b"/kv/ad", b"/kv/aa"]),
        (b"b", b"a", b"/kv/b", [], [b"/kv/a", b"/kv/b"]),
    ],
)
def test_a_range_never_reaches_out_of_kv(
    key: bytes, end: bytes, within: bytes, has: list[bytes], lacks: list[bytes]
) -> None:
    span = spans.from_request_range(key, end)
    assert span.common_prefix == within
    assert [one for one in has if not span.has(one)] == []
    assert [one for one in lacks if span.has(one)] == []
    assert within.startswith(keys.KV)


def test_messages_of_the_stubs_are_what_the_listener_speaks() -> None:
    assert rpc_pb2.RangeRequest.FromString(rpc_pb2.RangeRequest(key=b"a").SerializeToString()).key == b"a"
