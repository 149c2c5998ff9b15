"""A coordinator on a real etcd that is small, full, large or slow, and the watches that share one stream to it."""

import asyncio
import contextlib
import itertools
import json
import os

import anyio
import pytest

from coordinator.releases.backup import export
from coordinator.state import keys, leadership
from coordinator.status.problems import of_system
from coordinator.store import commands
from coordinator.store.backends.etcd import access, latency, messages, space, watcher
from coordinator.store.backends.etcd import store as etcd
from tests.support import conditions, etcd_cluster, etcd_releases, mic_world
from tiercast import errors
from tiercast.api import backups, base, kv
from tiercast.common import limits
from tiercast_core import names

pytestmark = [pytest.mark.integration, pytest.mark.etcd, pytest.mark.anyio]
MIB = 1024 * 1024
WITHIN_S = 90


def etcd_with_quota(directory, quota_bytes):
    # etcd updates its size only when it commits a batch, which is usually every 100 ms.
    flags = ("--quota-backend-bytes", str(quota_bytes), "--backend-batch-limit", "1")
    return etcd_cluster.running(directory / "etcd", flags=flags)


def put(key, value=b""):
    return commands.Txn(success=(commands.put(key, value),))


@contextlib.asynccontextmanager
async def coordinator_on(cluster):
    """Yield a world and its running coordinator, whose store is in the cluster."""
    world = mic_world.World()
    async with await cluster.store("/t") as world.store:
        world.store.start_serving()
        async with world.running() as (served, _tree):
            yield world, served


async def store_problems(ctx):
    return [one.id for one in of_system.find_problems(ctx, await ctx.store.status()) if one.kind == "store"]


@pytest.fixture(autouse=True)
def fresh_measurements(monkeypatch):
    monkeypatch.setattr(space, "FRESH_S", 0.0)
    monkeypatch.setattr(space, "MEASURE_S", WITHIN_S)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with etcd_cluster.running(tmp_path_factory.mktemp("etcd") / "c") as running:
        yield running


@pytest.fixture
async def store(cluster):
    cluster.revoke_leases()
    async with await cluster.store(f"/t-{etcd_cluster.RANDOM.token(4)}") as opened:
        opened.start_serving()
        yield opened


async def test_old_versions_do_not_fill_an_etcd_that_has_no_other_keys(tmp_path):
    with etcd_with_quota(tmp_path, 16 * MIB) as cluster:
        async with await cluster.store("/t") as store:
            for _ in range(200):
                last = await store.commit(put(b"/same", os.urandom(200_000)))
            assert 0 < (await store.status()).compacted < last.revision
            assert (await store.scan(b"/same", revision=last.revision - 1)).items


async def test_a_shared_etcd_is_not_compacted_but_warns_and_can_be_backed_up_when_it_is_full(tmp_path, monkeypatch):
    monkeypatch.setattr(export, "POSTPONED_RETRY_S", 0.05)
    with etcd_with_quota(tmp_path, 8 * MIB) as cluster:
        first = cluster.ask("e0", "/v3/kv/put", key=b"/other", value=b"1")["header"]["revision"]
        async with coordinator_on(cluster) as (world, served):
            await export.enable_backups(
                served.ctx, export.Source(world.disk, tmp_path / "backups", world.store.snapshot)
            )
            seen = []
            with contextlib.suppress(errors.NoSpaceError, errors.UnknownOutcomeError):
                for _ in range(100):
                    seen.append(await store_problems(served.ctx))
                    await world.store.commit(put(b"/same", os.urandom(200_000)))
            # A write of the coordinator itself can be the one that raises the alarm.
            before_alarm = list(itertools.takewhile(lambda problems: "store/alarms" not in problems, seen))
            assert (before_alarm[0], before_alarm[-1]) == ([], ["store/database"])
            assert cluster.ask("e0", "/v3/kv/range", key=b"/other", revision=first)["kvs"]
            code, begun = await world.ask(served, base.Verb.BACKUP_BEGIN, backups.Begin())
            assert (code, begun["snapshot_bytes"] > 200_000) == ("", True), begun
            assert (await world.ask(served, base.Verb.BACKUP_FINISH, backups.Finish(begun["id"])))[0] == ""
            entries = served.ctx.state.audit_next

            await world.store.compact((await world.store.scan(b"/same")).revision)
            await conditions.eventually(lambda: has_defragmented(cluster), within_s=WITHIN_S)
            member = cluster.ask("e0", "/v3/maintenance/status")["header"]["member_id"]
            cluster.ask("e0", "/v3/maintenance/alarm", action="DEACTIVATE", alarm="NOSPACE", memberID=member)
            await conditions.eventually(lambda: served.ctx.state.audit_next == entries + 2, within_s=WITHIN_S)
            assert await world.store.get(keys.LAST_BACKUP)
            assert await store_problems(served.ctx) == []


def has_defragmented(cluster):
    cluster.ask("e0", "/v3/maintenance/defragment")
    return int(cluster.ask("e0", "/v3/maintenance/status")["dbSize"]) < 2 * MIB


async def test_the_quota_of_the_keys_grows_with_that_of_etcd(tmp_path):
    with etcd_with_quota(tmp_path, 4 * limits.ETCD_QUOTA_BYTES) as cluster:
        async with coordinator_on(cluster) as (world, served):
            _, usage = await world.ask(served, base.Verb.KV_USAGE, kv.Nothing())
    assert (usage["quota_bytes"], usage["quota_keys"]) == (4 * limits.KV_QUOTA_BYTES, 4 * limits.KV_KEYS)


@contextlib.asynccontextmanager
async def slow_line(cluster, delay_s):
    """Yield the access to a proxy that delays each part of a response by `delay_s[0]` seconds."""
    connections = set()

    async def copy(reader, writer, delay_s):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(MIB):
                await asyncio.sleep(delay_s[0])
                writer.write(data)

    async def attend(reader, writer):
        connections.add(asyncio.current_task())
        with contextlib.suppress(asyncio.CancelledError), contextlib.closing(writer):
            responses, requests = await asyncio.open_connection(etcd_cluster.HOST, cluster.client_ports["e0"])
            await asyncio.gather(copy(reader, requests, [0]), copy(responses, writer, delay_s))

    async with await asyncio.start_server(attend, etcd_cluster.HOST, 0) as server:
        try:
            yield access.Access(access.Address((f"{etcd_cluster.HOST}:{server.sockets[0].getsockname()[1]}",), "/slow"))
        finally:
            for task in connections:
                task.cancel()
            await asyncio.wait(connections)


@pytest.mark.real_timeouts("store", "leader")
async def test_the_timeouts_and_the_lease_grow_while_etcd_is_slow_and_shrink_afterwards(cluster, monkeypatch):
    delay_s, clock, random = [0.0], etcd_cluster.CLOCK, etcd_cluster.RANDOM

    async def lease_ttl_s():
        lease = (await store.get(keys.LEASE)).lease
        return int(cluster.ask("e0", "/v3/lease/timetolive", ID=lease)["grantedTTL"])

    async with (
        slow_line(cluster, delay_s) as line,
        etcd.EtcdStore(line, names.ClusterId("c"), clock, random, create=True) as store,
    ):
        await etcd_cluster.when_available(store.ensure_connected)
        store.gateway.latency = latency.Latency()
        delay_s[0] = 2.0  # longer than a call may take
        await etcd_cluster.when_available(lambda: store.get(b"/k"))
        delay_s[0] = 0.0
        leader = await leadership.Leadership.acquire(
            store, leadership.LeadershipEnv(names.ServerId("a"), clock, random)
        )
        assert await lease_ttl_s() >= 4 * limits.LEASE_TTL_S
        delay_s[0] = 2.0
        await leader.renew()
        await leader.commit((commands.put(b"/k", b""),))
        assert leader.left_s > leadership.ACTS_S

        delay_s[0] = 0.0
        monkeypatch.setattr(latency, "MEMORY_S", 0.0)
        monkeypatch.setattr("coordinator.store.backends.etcd.gateway.CALL_S", WITHIN_S)
        await leader.resize_lease()
        assert leader.left_s <= leadership.ACTS_S
        assert await lease_ttl_s() == limits.LEASE_TTL_S


async def next_keys(watch, count):
    found = []
    with anyio.fail_after(WITHIN_S):
        while len(found) < count:
            batch = await watch.next()
            assert batch.reset is None
            found += [event.item.key for event in batch.events]
    return found


async def test_watches_share_one_stream_and_advance_with_every_write(cluster, store):
    quiet = store.watch(b"/quiet/")
    start = (await quiet.next()).revision + 1
    watches = [store.watch(b"/w/%d/" % number, start) for number in range(300)]
    written = await store.commit(
        commands.Txn(success=tuple(commands.put(b"/w/%d/" % number, b"") for number in range(300)))
    )
    assert [await next_keys(watch, 1) for watch in watches] == [[b"/w/%d/" % number] for number in range(300)]
    assert not store._watches
    waiting = asyncio.ensure_future(quiet.next())
    await conditions.eventually(lambda: quiet.revision >= written.revision, within_s=WITHIN_S)
    foreign = int(cluster.ask("e0", "/v3/kv/put", key=b"/other")["header"]["revision"])
    await store.lost()
    await conditions.eventually(lambda: quiet.revision > foreign, within_s=WITHIN_S)
    await store.close()
    with pytest.raises(errors.NoQuorumError):
        await waiting


async def test_the_shared_stream_has_fragments_only_while_it_catches_up_with_a_long_message(store, monkeypatch):
    send, fragments = store.gateway.members.send, []

    async def record(member, path, body, *arguments, **options):
        if path == messages.WATCH:
            fragments.append(json.loads(body)["create_request"]["fragment"])
        return await send(member, path, body, *arguments, **options)

    monkeypatch.setattr(store.gateway.members, "send", record)
    monkeypatch.setattr(watcher, "LINE_BYTES", 100_000)
    await conditions.eventually(lambda: fragments, within_s=WITHIN_S)
    watch = store.watch(b"/w/", (await store.commit(put(b"/other"))).revision)
    await store.commit(put(b"/w/long", bytes(MIB // 2)))
    await conditions.eventually(lambda: True in fragments, within_s=WITHIN_S)
    monkeypatch.setattr(watcher, "LINE_BYTES", 4 * MIB)  # etcd's fragments are larger than the test's limit
    await store.commit(put(b"/w/short"))
    assert await next_keys(watch, 2) == [b"/w/long", b"/w/short"]
    await conditions.eventually(lambda: not fragments[-1], within_s=WITHIN_S)
    assert not fragments[0]


async def test_an_exact_watch_on_the_shared_stream_omits_the_longer_keys(store):
    exact, wide = store.watch(b"/w/a", exact=True), store.watch(b"/w/a")
    for watch in (exact, wide):
        await watch.next()
    for key in (b"/w/ab", b"/w/a"):
        await store.commit(put(key))
    assert await next_keys(wide, 2) == [b"/w/ab", b"/w/a"]
    wide.close()
    await store.commit(put(b"/w/a"))
    assert await next_keys(exact, 2) == [b"/w/a", b"/w/a"]


async def test_a_watch_that_falls_behind_the_history_misses_nothing(store, monkeypatch):
    monkeypatch.setattr(limits, "STORE_HISTORY_BYTES", 4000)
    behind, current = store.watch(b"/w/"), store.watch(b"/w/")
    start = (await behind.next()).revision + 1
    await current.next()
    written = [b"/w/%d" % number for number in range(20)]
    for key in written:
        await store.commit(put(key))
        assert await next_keys(current, 1) == [key]
    for watch in (behind, store.watch(b"/w/", start)):
        assert await next_keys(watch, len(written)) == written
    await store.commit(put(b"/w/last"))
    assert await next_keys(behind, 1) == [b"/w/last"]
    assert not store._watches


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_watches_from_before_a_restart_share_one_stream(cluster, is_compacted):
    prefix = f"/restart-{is_compacted}"
    async with await cluster.store(prefix) as before:
        revisions = [(await before.commit(put(b"/busy"))).revision for _ in range(20)]
        await before.commit(put(b"/w/0/"))
        await before.commit(commands.Txn(success=(commands.delete(b"/w/0/"),)))
        if is_compacted:
            await before.compact(revisions[5])
    async with await cluster.store(prefix) as store:
        store.start_serving()
        await store.watch(b"/busy").next()
        last = (await store.commit(put(b"/busy"))).revision
        await next_keys(store.watch(b"/busy", last), 1)
        oldest = asyncio.ensure_future(store.watch(b"/busy", revisions[0]).next())
        watches = [store.watch(b"/w/%d/" % number, revisions[19 - number % 10]) for number in range(100)]
        waiting = [asyncio.ensure_future(next_keys(watch, 1)) for watch in watches[1:]]
        assert await next_keys(watches[0], 2) == [b"/w/0/", b"/w/0/"]
        assert ((await oldest).reset is not None) == is_compacted
        assert not store._watches
        await conditions.eventually(lambda: all(watch.revision >= last for watch in watches[1:]), within_s=WITHIN_S)
        await store.commit(commands.Txn(success=tuple(commands.put(watch.prefix, b"") for watch in watches)))
        assert await asyncio.gather(*waiting) == [[watch.prefix] for watch in watches[1:]]


async def test_the_status_reuses_the_count_of_many_keys(store, monkeypatch):
    monkeypatch.setattr(etcd, "MANY_KEYS", 2)
    monkeypatch.setattr(etcd, "RECOUNT_S", 3600.0)
    for key, count in ((b"/a", 1), (b"/b", 2), (b"/c", 2)):
        written, status = await store.commit(put(key)), await store.status()
        assert (status.keys, status.revision) == (count, written.revision)


@pytest.mark.parametrize("release", etcd_releases.ALL)
async def test_every_release_reports_its_quota_and_checks_many_conditions_atomically(release, tmp_path):
    cluster = etcd_cluster.Cluster(tmp_path / "etcd")
    cluster.program = etcd_releases.program(release)
    absent = tuple(commands.compare_absent(b"/c/%d" % number) for number in range(130))
    txn = commands.Txn(absent, (commands.put(b"/result", b"yes"),), (commands.read(b"/result"),))
    with cluster:
        async with await cluster.store("/t") as store:
            assert (await store.status()).space.quota_bytes == limits.ETCD_QUOTA_BYTES
            assert (await store.commit(txn)).succeeded
            for compare in (absent[0], absent[64], absent[-1]):
                await store.commit(put(compare.key))
                result = await store.commit(txn)
                assert (result.succeeded, result.responses[0].items[0].version) == (False, 1)
                await store.commit(commands.Txn(success=(commands.delete(compare.key),)))
