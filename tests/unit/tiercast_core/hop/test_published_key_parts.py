"""The parts of published keys: the cost of a catch-up, the file, the limits and the document's section."""

import errno
import os
import threading

import anyio
import msgspec
import pytest
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import refusals, replica_reads
from coordinator.keyspace import site_quota
from nodeagent.servershell.local import local_keys
from tests.simulation.published_keys import KEYRING, SIGNER, content
from tiercast import errors
from tiercast.common import clock, limits
from tiercast_core.document import model, published_keys
from tiercast_core.hop.keys import journal, replica
from tiercast_core.propagation.keys import (
    batch_signature,
    flow,
    hash_tree,
    messages,
    origin,
    receiver,
    sender,
    snapshot,
)

SITES = {"north": (b"/kv/flags/", b"/kv/north/"), "south": (b"/kv/flags/", b"/kv/south/")}


class Store:
    def __init__(self, keys):
        self.signer = origin.Signer(1, 1, SIGNER.sign)
        entries = (hash_tree.Entry(b"/kv/flags/%04d" % number, b"v", 1, 1, 1) for number in range(keys))
        self.origin = origin.Origin(SITES, entries, 1)

    def snapshot(self):
        return self.origin.snapshot("north", self.signer, 0.0)

    def write(self, number, value):
        key, revision = b"/kv/flags/%04d" % number, self.origin.revision + 1
        self.origin.apply([(key, value and hash_tree.Entry(key, value, 1, revision, 2))], revision)
        return self.snapshot()


def transfer(child, target, parts=None):
    """Connect, and return the number of keys that were sent."""
    updates = list(sender.Sender(child.hello(b"", is_relay=False)).updates(target, 4096))[:parts]
    for update in updates:
        child.current = child.apply_update(update, KEYRING, "north", 0.0) or child.current
    return sum(len(patch.puts) for update in updates for patch in update.patches)


def test_an_interrupted_transfer_resumes_and_a_catch_up_sends_only_the_changed_buckets():
    store, child = Store(5000), receiver.Receiver(None)
    first = transfer(child, store.snapshot(), parts=20)
    assert first > 1000
    assert child.current is None
    assert first + transfer(child, store.snapshot()) < 5010
    store.write(7, None)
    assert transfer(child, store.write(8, b"new")) < 10
    assert content(child.current.trees) == content(store.snapshot().trees)


def test_damage_to_the_file_is_never_read_as_an_older_revision(tmp_path):
    store, file = Store(3), journal.Journal(tmp_path)
    for value in (b"a", b"b", b"c"):
        file.store(store.write(1, value), 0.0)
    path = tmp_path / journal.FILE
    intact = path.read_bytes()
    assert journal.Journal(tmp_path).load(0.0).revision == 4
    for offset in range(0, len(intact), 7):
        path.write_bytes(intact[:offset] + bytes([intact[offset] ^ 0x40]) + intact[offset + 1 :])
        with pytest.raises(errors.DamagedError):
            journal.Journal(tmp_path).load(0.0)


def test_the_file_stays_proportional_to_its_keys(tmp_path):
    store, file = Store(1), journal.Journal(tmp_path)
    for number in range(30):
        file.store(store.write(0, bytes([number]) * 100_000), 0.0)
    assert (tmp_path / journal.FILE).stat().st_size < journal.SLACK_BYTES + 400_000
    assert journal.Journal(tmp_path).load(0.0).get(b"/kv/flags/0000").value[0] == 29


@pytest.mark.anyio
async def test_a_purge_during_a_restart_removes_earlier_values_from_the_file_once(tmp_path):
    store, path = Store(1), tmp_path / journal.FILE
    file = journal.Journal(tmp_path)
    for value in (b"secret", None):
        file.store(store.write(1, value), 0.0)
    assert b"secret" in path.read_bytes()
    store.origin.last_purge = store.origin.revision
    store.origin.confirm(["north"])
    copy = replica.Replica(tmp_path, clock.SystemClock())
    await copy.load()
    copy.offer(store.snapshot())
    await copy.store()
    rewritten = path.read_bytes()
    assert b"secret" not in rewritten
    file.load(0.0)
    file.store(store.write(1, b"new"), 0.0)
    assert path.read_bytes().startswith(rewritten)


@pytest.mark.anyio
async def test_the_relay_pages_through_one_revision_and_resumes_watches(tmp_path):
    store, copy = Store(4), replica.Replica(tmp_path, clock.SystemClock(), keeps_history=True)
    reads = replica_reads.ReplicaReader(copy, 1, 1)
    for new in (store.snapshot(), store.write(2, None), store.write(3, b"new")):
        copy.offer(new)
        await copy.store()
    span = {"key": b"flags/0001", "range_end": b"flags0"}
    page = reads.range_(rpc_pb2.RangeRequest(**span, limit=2, revision=1))
    assert ([pair.key for pair in page.kvs], page.more, page.count) == (
        [b"flags/0001", b"flags/0002"],
        True,
        3,
    )
    assert [pair.value for pair in reads.range_(rpc_pb2.RangeRequest(**span)).kvs] == [b"v", b"new"]
    with pytest.raises(refusals.EtcdError):
        reads.range_(rpc_pb2.RangeRequest(key=b"south/x"))
    with pytest.raises(errors.NotAllowedError):  # `etcdctl endpoint health` takes any other error for a failure
        reads.range_(rpc_pb2.RangeRequest(key=b"health"))
    responses = []

    async def requests():
        for start in (3, 1):
            yield rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(**span, start_revision=start))
        scope.cancel()

    async def write(response):
        responses.append(response)

    with anyio.CancelScope() as scope:
        await replica_reads.WatchStream(reads, write).serve(requests())
    assert [event.kv.value for response in responses for event in response.events] == [b"new"]
    assert (responses[-1].canceled, responses[-1].compact_revision) == (True, 2)


@pytest.mark.anyio
async def test_a_stream_at_a_relay_takes_as_many_watches_as_an_account(tmp_path):
    copy, responses = replica.Replica(tmp_path, clock.SystemClock(), keeps_history=True), []
    copy.offer(history_of("a")[2])
    await copy.store()

    async def requests():
        for number in range(limits.KV_WATCHES + 1):
            yield rpc_pb2.WatchRequest(create_request={"key": b"flags/%d" % number})
        scope.cancel()

    async def write(response):
        responses.append(response)

    with anyio.CancelScope() as scope:
        await replica_reads.WatchStream(replica_reads.ReplicaReader(copy, 1, 1), write).serve(requests())
    assert [response.canceled for response in responses] == [False] * limits.KV_WATCHES + [True]
    assert responses[-1].cancel_reason == "tiercast: too many watches on one stream (limit 12000)"


def history_of(steps):
    """Return the snapshot at each revision, for a list of keys that are created or, if they exist, deleted."""
    store, live = Store(0), set()
    snapshots = {1: store.snapshot()}
    for revision, name in enumerate(steps, 2):
        key = b"/kv/flags/" + name.encode()
        live ^= {key}
        entry = hash_tree.Entry(key, b"v", revision, revision, 1) if key in live else None
        store.origin.apply([(key, entry)], revision)
        snapshots[revision] = store.snapshot()
    return snapshots


async def resume(directory, snapshots, revision, before, after):
    """Resume a watch after `revision` at a relay that has the snapshots `before`, and then receives those `after`.
    Return the client's keys at the end, or None if the watch is compacted.
    """
    copy = replica.Replica(directory, clock.SystemClock(), keeps_history=True)
    keys, responses = set(content(snapshots[revision].trees)), []

    async def receive(revisions):
        for number in revisions:
            copy.offer(snapshots[number])
            await copy.store()
            if responses:
                yield rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())

    async def requests():
        assert [request async for request in receive(before)] == []
        create = rpc_pb2.WatchCreateRequest(key=b"flags/", range_end=b"flags0", start_revision=revision + 1)
        yield rpc_pb2.WatchRequest(create_request=create)
        async for request in receive(after):
            yield request
        scope.cancel()

    async def write(response):
        responses.append(response)

    with anyio.CancelScope() as scope:
        await replica_reads.WatchStream(replica_reads.ReplicaReader(copy, 1, 1), write).serve(requests())
    for event in (event for response in responses for event in response.events):
        assert event.kv.mod_revision > revision
        (keys.discard if event.type else keys.add)(b"/kv/" + event.kv.key)
    return None if any(response.compact_revision for response in responses) else keys


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("steps", "revision", "before", "after", "is_compacted"),
    [
        ("aa", 2, [1, 3], [], True),
        ("aa", 2, [1], [3], True),
        ("aba", 2, [1, 3, 4], [], False),
        ("aba", 2, [1], [3, 4], False),
        ("aa", 2, [1, 2, 3], [], False),
        ("abac", 3, [2, 5], [], False),
    ],
)
async def test_a_watch_from_another_relay_loses_no_deletion(tmp_path, steps, revision, before, after, is_compacted):
    snapshots = history_of(steps)
    expected = None if is_compacted else set(content(snapshots[max(snapshots)].trees))
    assert await resume(tmp_path, snapshots, revision, before, after) == expected


def test_a_copy_from_writes_that_the_store_has_lost_does_not_count_as_delivered():
    store = Store(1)
    revision = store.write(0, b"a").revision
    assert [store.origin.includes("north", stored, revision) for stored in (1, 2, 3)] == [False, True, False]


def test_frequent_changes_are_combined_and_few_updates_need_an_ack():
    pace, window = flow.RateLimiter(), flow.Window()
    assert [pace.reserve(100.0) for _ in range(6)] == pytest.approx([0] * 5 + [flow.INTERVAL_S])
    assert pace.reserve(100.0 + flow.INTERVAL_S) == pytest.approx(2 * flow.INTERVAL_S)
    assert pace.reserve(101.0) == 0
    assert [window.add(300, must_ack=False) for _ in range(8)] == [False] * 7 + [True]
    window.acknowledge()
    assert window.add(limits.PUBLISHED_PART_BYTES, must_ack=False)


@pytest.mark.parametrize(("heartbeat_s", "confirmations"), [(0, 12), (9, 12), (12, 6), (30, 2)])
def test_a_site_with_a_longer_heartbeat_is_confirmed_less_often(heartbeat_s, confirmations):
    assert sum(flow.is_confirmed(turn, heartbeat_s) for turn in range(12)) == confirmations


@pytest.mark.parametrize("sites", [1, 2, 3, 11])
def test_one_signature_covers_the_head_of_each_site_and_no_other_head(sites):
    heads = [messages.SiteKeyDigests((1, 5, 1, number), f"s{number}", {}) for number in range(sites)]
    signed = batch_signature.sign(heads, SIGNER.sign)
    assert [batch_signature.verify(raw, KEYRING) for raw in signed] == heads
    proofs = [messages.SIGNED_HEAD.decode(raw) for raw in signed]
    assert len({proof.root for proof in proofs}) == 1
    newer = msgspec.msgpack.encode(messages.SiteKeyDigests((1, 6, 1, 0), "s0", {}))
    for change in (
        {"head": newer},
        {"path": [*proofs[0].path, bytes(32)]},
        {"root": SIGNER.sign("keys", bytes(32))},
    ):
        with pytest.raises(errors.SignatureError):
            batch_signature.verify(msgspec.msgpack.encode(msgspec.structs.replace(proofs[0], **change)), KEYRING)


def test_a_key_that_only_moves_to_another_prefix_is_not_a_change():
    a, b, c = (hash_tree.Entry(key, b"v", 1, 1, 1) for key in (b"a/1", b"a/2", b"b/1"))
    narrow, wide = {b"a/": hash_tree.build([a, b])}, {b"": hash_tree.build([a, c])}
    assert snapshot.changes(narrow, wide) == [(b.key, None), (c.key, c)]
    assert snapshot.changes(wide, narrow) == [(b.key, b), (c.key, None)]


@pytest.mark.anyio
async def test_a_full_disk_delays_readers_but_not_forwarding(tmp_path, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(replica, "RETRY_FIRST_S", 0.001)
    store, copy, failed = Store(1), replica.Replica(tmp_path, clock.SystemClock()), anyio.Event()
    copy.on_problem = failed.set
    copy.offer(store.snapshot())
    await copy.store()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(copy.run_writer)
        with monkeypatch.context() as disk:
            disk.setattr(os, "fdatasync", full)
            disk.setattr(os, "fsync", full)
            copy.offer(store.write(0, b"new"))
            await failed.wait()
            assert (copy.verified.revision, copy.current.revision) == (2, 1)
        await copy.change_event.wait()
        assert (copy.current.revision, copy.problem) == (2, None)
        tasks.cancel_scope.cancel()
    assert journal.Journal(tmp_path).load(0.0).revision == 2


@pytest.mark.anyio
async def test_many_keys_are_compared_and_listed_outside_the_event_loop(tmp_path, monkeypatch):
    threads = set()

    def noting(function):
        return lambda *arguments: threads.add(threading.current_thread()) or function(*arguments)

    store, copy = Store(12_000), replica.Replica(tmp_path, clock.SystemClock(), keeps_history=True)
    monkeypatch.setattr(hash_tree, "difference", noting(hash_tree.difference))
    monkeypatch.setattr(hash_tree, "get", noting(hash_tree.get))
    await copy.load()
    copy.offer(store.snapshot())
    await copy.store()
    everything = local_keys.Selection(b"/kv/", True, lambda: (b"",))
    response = await local_keys.Reader(copy, lambda: SITES["north"]).read(everything)
    assert [item.key for item in response.items] == sorted(f"/kv/flags/{number:04}" for number in range(12_000))
    assert threads
    assert threading.current_thread() not in threads


def test_a_write_is_rejected_only_if_it_grows_a_site_beyond_its_limits():
    quota = site_quota.SiteQuota(SITES, {b"/kv/north/a": limits.PUBLISHED_BYTES - 10})
    quota.check({b"/kv/flags/a": (1, 10), b"/kv/south/a": (1, 99), b"/kv/other": (1, 10**9)}, ())
    for growth, pending in (
        ({b"/kv/flags/a": (1, 11)}, ()),
        ({b"/kv/flags/a": (1, 6)}, [{b"/kv/north/b": (1, 6)}]),
        ({b"/kv/south/a": (limits.PUBLISHED_KEYS + 1, 0)}, ()),
    ):
        with pytest.raises(errors.NoSpaceError):
            quota.check(growth, pending)
    quota.count(b"/kv/north/b", 1, 100)
    assert quota.excess("north")
    quota.check({b"/kv/north/a": (0, 0)}, ())


def test_prefixes_are_filled_in_for_each_site_and_never_overlap():
    keys = msgspec.convert({"publish": ["a/b/", "a/", "s/{site}/", "/kv//skydns/"]}, model.Keys)
    document = model.Document("tiercast/2", model.General("acme"), keys=keys)
    assert published_keys.prefixes_for_site(document, "north") == (
        b"/kv//skydns/",
        b"/kv/a/",
        b"/kv/s/north/",
    )


@pytest.mark.parametrize("prefix", ["", "/kv/", "/private/", "s/{site}", "s/{server}/"])
def test_a_prefix_that_would_publish_other_keys_is_invalid(prefix):
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert({"publish": [prefix]}, model.Keys)
