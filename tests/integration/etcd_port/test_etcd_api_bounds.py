"""What etcd's API may cost and how long a right lasts in it: streams outlive no right, and no answer is larger than a
client takes.
"""

import contextlib
import pathlib
import subprocess

import anyio
import anyio.to_thread
import grpc
import grpc.aio
import msgspec
import pytest
from aetcd.rpc import rpc_pb2

from bench import ports
from coordinator.api.etcd import listener, service, watches
from coordinator.auth import accounts
from coordinator.keys import limit_usage
from coordinator.status.problems import of_system
from coordinator.store import commands, port
from tests.support import conditions, etcd_shop, etcd_sides, resource_metrics
from tests.support.etcd_accounts import known, write_to_store
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.trust import authority, certificates

pytestmark = [pytest.mark.anyio, pytest.mark.integration, pytest.mark.etcd]


async def _putting(shop: etcd_shop.Shop) -> None:
    """Again and again: nobody says when a watch has begun."""
    while True:
        await shop.good("put", "app/seen", "1")


async def ended(watch: subprocess.Popen[str]) -> tuple[str, str]:
    return await anyio.to_thread.run_sync(lambda: watch.communicate(timeout=etcd_shop.WAIT_S))


async def test_a_watch_ends_with_the_right_to_it(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "AGAIN_S", 0.05)
    async with etcd_shop.opened(tmp_path) as shop:
        user, record = known(shop, "vic", accounts.Rank.VIEWER)
        words, environment = shop.command("watch", "app/", "--prefix", user=user)
        watch = subprocess.Popen(words, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        try:
            assert watch.stdout is not None
            first = watch.stdout.readline
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(_putting, shop)
                assert await anyio.to_thread.run_sync(first) == "PUT\n"
                tasks.cancel_scope.cancel()
            write_to_store(shop, commands.delete(record.key))
            _out, error = await ended(watch)
            assert "watch is canceled by the server" in error or "permission denied" in error or "auth token" in error
        finally:
            watch.kill()
            await anyio.to_thread.run_sync(watch.wait)


async def test_an_account_at_its_limit_of_streams_is_refused_and_a_full_port_opens_problems(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "KV_ETCD_ACCOUNT_STREAMS", 1)
    monkeypatch.setattr(limits, "KV_ETCD_STREAMS", 4)
    async with etcd_shop.opened(tmp_path) as shop, contextlib.AsyncExitStack() as stack:
        ctx, users = (
            shop.mic.ctx,
            [known(shop, name, accounts.Rank.OPERATOR)[0] for name in ("ann", "bea", "cy")],
        )
        lease = (await shop.good("lease", "grant", "600")).split()[1]

        async def start_watch(user: str) -> None:
            words, environment = shop.command("watch", "app/", user=user)
            count = ctx.kv.ceilings.watches.by_account.total()
            process = await stack.enter_async_context(await anyio.open_process(words, env=environment))
            stack.callback(process.kill)
            await conditions.eventually(lambda: ctx.kv.ceilings.watches.by_account.total() > count)

        def problem_ids() -> set[str]:
            return {problem.id for problem in of_system.find_problems(ctx, None)}

        await start_watch(users[0])
        code, _out, error = await shop.etcdctl("lease", "keep-alive", "--once", lease, user=users[0])
        assert (code != 0, "too many requests" in error) == (True, True), error
        await shop.good("lease", "keep-alive", "--once", lease)
        assert problem_ids() & {"store/etcd-streams", "store/etcd-port-calls"} == {"store/etcd-streams"}
        for user in users[1:]:
            await start_watch(user)
        assert "store/etcd-port-calls" in problem_ids()
        assert "store/etcd-port-connections" not in problem_ids()
        meter = ctx.component(limit_usage.Ports).meters[limit_usage.ETCD_PORT]
        await conditions.eventually(lambda: next(meter()).amount == 3)
        used = await resource_metrics.read(shop.world, shop.mic, "etcd_port_usage")
        allowed = await resource_metrics.read(shop.world, shop.mic, "etcd_port_limit")
        assert (used["connections"], used["calls"], allowed["calls"]) == (3, 3, 3)
        assert allowed["connections"] == meter.__self__.http2.client_connections.limit
        meter.__self__.http2.client_connections._limit = 3
        assert "store/etcd-port-connections" in problem_ids()


async def test_what_would_answer_too_much_is_not_begun(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The request used to be executed first and then rejected, so the client could not know the outcome."""
    monkeypatch.setattr(limits, "KV_ETCD_ANSWER_BYTES", 1000)
    async with etcd_shop.opened(tmp_path) as shop:
        for number in range(3):
            await shop.good("put", f"big{number}", "x" * 400)
        code, _out, error = await shop.etcdctl("del", "big", "--prefix", "--prev-kv")
        assert (code, "too large" in error) == (1, True)
        text = "\n\nput done 1\nget big --prefix\n\n\n"
        code, _out, error = await shop.etcdctl("txn", stdin=text)
        assert (code, "too large" in error) == (1, True)
        assert await shop.good("get", "", "--prefix", "--keys-only", "--limit=1") == "big0\n\n"
        assert await shop.good("get", "done") == ""
        assert await shop.good("del", "big", "--prefix") == "3\n"


async def test_a_scoped_token_reads_its_prefix_in_pages_that_are_cut_by_size(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "KV_ETCD_ANSWER_BYTES", 1100)
    async with etcd_shop.opened(tmp_path) as shop:
        user, _ = known(shop, "ann", accounts.Rank.OPERATOR, "kv:/kv/app/:rw")
        lease = (await shop.good("lease", "grant", "600")).split()[1]
        for key in ("app/a", "app/b", "app/c", "apq"):
            await shop.good("put", key, "x" * 400, "--lease", lease)
        pages = []
        for start in ("app/", "app/c"):
            _code, out, _error = await shop.etcdctl("get", start, "app0", "--limit=100", "-w", "json", user=user)
            page = msgspec.json.decode(out)
            pages.append((len(page["kvs"]), page.get("more", False), page["count"]))
        assert pages == [(2, True, 3), (1, False, 1)]
        code, _out, error = await shop.etcdctl("get", "app/c", "app1", user=user)
        assert (code, "permission denied" in error) == (1, True)
        _code, out, _error = await shop.etcdctl("lease", "timetolive", lease, "--keys", user=user)
        assert "[app/a app/b app/c]" in out


async def test_a_token_that_reaches_some_keys_does_not_forget_the_history_of_all(
    tmp_path: pathlib.Path,
) -> None:
    async with etcd_shop.opened(tmp_path) as shop:
        await shop.good("put", "a", "1")
        revision = (await shop.json("put", "a", "2"))["header"]["revision"]
        user, _ = known(shop, "ann", accounts.Rank.ADMINISTRATOR, "kv:/kv/app/:rw")
        assert await shop.etcdctl("compact", str(revision), user=user) == (
            0,
            f"compacted revision {revision}\n",
            "",
        )
        older = f"--rev={revision - 1}"
        assert await shop.good("get", "a", older) == "a\n1\n"
        for command in (("get", "app/x", older), ("compact", str(revision)), ("watch", "app/x", older)):
            code, _out, error = await shop.etcdctl(*command, user=user)
            assert (code != 0, "compacted" in error) == (True, True), command
        viewer, _ = known(shop, "vic", accounts.Rank.VIEWER)
        code, _out, error = await shop.etcdctl("compact", str(revision), user=viewer)
        assert (code, "permission denied" in error) == (1, True)
        assert "compacted revision" in await shop.good("compact", str(revision))


def event(revision: int, size: int) -> watches.Change:
    """Half of it is what the key was before."""
    item = port.KeyValue(b"/kv/a", b"x" * (size // 2), revision, revision, 1, 0)
    return watches.Change(port.Event(item), item)


def test_events_are_sent_in_batches_of_whole_transactions() -> None:
    big = watches.PART_BYTES // 2
    events = [event(1, big), event(1, big), event(2, 10), event(3, big), event(3, big), event(4, 1)]
    parts = [[one.event.item.mod_revision for one in part] for part in watches.split_events(events)]
    assert parts == [[1, 1], [2, 3, 3], [4]]
    assert [one for part in watches.split_events(events) for one in part] == events
    assert list(watches.split_events([])) == []


async def test_roots_that_are_trusted_later_are_believed_without_a_restart(tmp_path: pathlib.Path) -> None:
    """After a rotation of the CA every machine had a certificate that the listener did not know."""
    async with etcd_shop.opened(tmp_path) as shop:
        world = shop.world
        outsider = authority.create_authority(names.ClusterId("other"), world.clock.wall())
        key = certificates.new_key()
        cert = authority.issue_https(
            world.authority, certificates.public_pem(key), ["127.0.0.1"], ["localhost"], world.clock.wall()
        )
        trusted = [outsider.ca_pem]
        made = listener.Listener(shop.mic)
        shop.port = await made.listen("127.0.0.1", ports.free(), lambda: listener.Tls(cert, key, b"".join(trusted)))
        try:
            assert (await shop.etcdctl("--dial-timeout=2s", "put", "a", "1"))[0] != 0
            trusted.append(world.authority.ca_pem)
            assert await shop.good("put", "a", "1") == "OK\n"
        finally:
            await made.close()


async def test_a_deletion_is_limited_by_the_keys_in_its_ranges(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "KV_DELETE_KEYS", 4)
    async with etcd_shop.opened(tmp_path) as shop:
        for folder, count in (("a", 9), ("b", 3), ("c", 3), ("d", 5)):
            for number in range(count):
                write_to_store(shop, commands.put(f"/kv/{folder}/{number}".encode(), b""))
        for words, stdin, count in (
            (("del", "a/", "--prefix"), "", 9),
            (("del", "b/", "d"), "", 6),
            (("del", "b/0", "--from-key"), "", 11),
            (("txn",), "\ndel b/ --prefix\ndel c/ --prefix\n\n\n", 6),
        ):
            code, _out, error = await shop.etcdctl(*words, stdin=stdin)
            assert (code, f"too many keys to delete in one request: {count} (limit 4)" in error) == (1, True), error
        assert await shop.good("del", "a/", "a/4") == "4\n", "the keys after the end do not count"


async def test_one_stream_has_all_watches_of_its_account(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "KV_WATCHES", 1100)
    async with etcd_shop.opened(tmp_path) as shop:
        pems = [(tmp_path / name).read_bytes() for name in ("ca.pem", "key.pem", "cert.pem")]
        async with grpc.aio.secure_channel(f"127.0.0.1:{shop.port}", grpc.ssl_channel_credentials(*pems)) as channel:
            requests = [rpc_pb2.WatchCreateRequest(key=b"%d" % number) for number in range(1101)]
            *accepted, refused = await etcd_sides.Side(channel, shop.world.token.text).watch(requests, 1101)
    assert not any(answer.get("canceled") for answer in accepted)
    assert refused["cancel_reason"] == "tiercast: too many watches for the account admin (limit 1100)"
