"""A copy out of etcd or into etcd keeps the keys that have a lease."""

import anyio.to_thread
import pytest

from coordinator.runtime.store import adoption, etcd, files
from coordinator.state import keys, records
from coordinator.store import commands, mvcc
from tests.support import etcd_cluster, mic_world

pytestmark = [pytest.mark.integration, pytest.mark.etcd, pytest.mark.anyio]
DAY_S = 86400.0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with etcd_cluster.running(tmp_path_factory.mktemp("etcd")) as running:
        yield running


def record(lease):
    return commands.put(keys.kv_lease(lease), records.encode(records.UserLease(DAY_S, "ada", ())), lease=lease)


def with_leases(count, first):
    """Return the state of a built-in store whose leases have the IDs from `first` on, and those IDs."""
    state, leases = mvcc.State(counter=first - 1), []
    for _ in range(count):
        state, granted = mvcc.apply(state, commands.LeaseGrant(DAY_S))
        leases.append(lease := granted.answer)
        state = adoption.with_puts(
            state, (record(lease), commands.put(b"/kv/voucher/v%d" % lease, b"unused", lease=lease))
        )
    return state, leases


async def replace(cluster, prefix, state):
    await anyio.to_thread.run_sync(etcd.replace_store, cluster.access(prefix), mic_world.CLUSTER, state)


async def read(cluster, prefix):
    state, reason = await anyio.to_thread.run_sync(etcd.read_state, cluster.access(prefix), mic_world.CLUSTER)
    assert not reason
    return state


async def act(cluster, prefix, action):
    return await anyio.to_thread.run_sync(etcd.run_with_store, cluster.access(prefix), mic_world.CLUSTER, action)


def content(state):
    return [(key, item.value, item.lease) for key, item in state.keys.pairs()], list(state.leases.pairs())


async def test_leases_survive_a_move_into_etcd_a_recovery_in_place_and_a_move_back(cluster):
    original, leases = with_leases(50, 100)
    await replace(cluster, "/moved", original)
    await replace(cluster, "/moved", await read(cluster, "/moved"))
    back = await read(cluster, "/moved")
    assert content(back) == content(original)
    revoked, _ = mvcc.apply(back, commands.LeaseRevoke(leases[0]))
    await act(cluster, "/moved", lambda store: store.revoke(leases[0]))
    assert content(await read(cluster, "/moved")) == content(revoked)
    assert len(content(revoked)[0]) == 98


async def test_a_snapshot_restores_a_lease_that_has_no_record_and_has_ended_since(cluster, tmp_path):
    async def write(store):
        lease = await store.grant(600)
        await store.commit(commands.Txn(success=(commands.put(b"/k", bytes(1_000_000), lease=lease),)))
        await store.snapshot(tmp_path / "snapshot")
        await store.revoke(lease)
        return lease

    await replace(cluster, "/saved", mvcc.State())
    lease = await act(cluster, "/saved", write)
    await replace(cluster, "/saved", files.load_snapshot(tmp_path / "snapshot").state)
    expected = [(b"/k", bytes(1_000_000), lease)], [(mvcc.id_key(lease), mvcc.Lease(600))]
    assert content(await read(cluster, "/saved")) == expected


async def test_a_snapshot_keeps_a_key_whose_lease_ends_right_after_the_scan(cluster):
    original, (lease,) = with_leases(1, 200)

    async def read_during_revocation(store):
        scan = store.scan

        async def scan_and_revoke(prefix):
            found = await scan(prefix)
            await store.revoke(lease)
            return found

        store.scan = scan_and_revoke
        return await store.read_state()

    await replace(cluster, "/raced", original)
    assert content(await act(cluster, "/raced", read_during_revocation)) == content(original)


async def test_two_stores_in_one_etcd_never_share_a_lease(cluster):
    original, (lease,) = with_leases(1, 300)
    await replace(cluster, "/first", original)
    await replace(cluster, "/second", original)
    await act(cluster, "/first", lambda store: store.revoke(lease))
    second = await read(cluster, "/second")
    renumbered = second.keys.get(b"/kv/voucher/v%d" % lease).lease
    assert second.keys.get(keys.kv_lease(renumbered)).lease == renumbered != lease


async def test_the_contenders_for_a_lock_keep_their_order_and_the_leadership_is_not_copied(cluster):
    state, leases = with_leases(30, 400)
    queue = [b"/kv/lock/%x" % lease for lease in leases[::-1]]
    for key, lease in zip([*queue, keys.LEASE], [*leases[::-1], leases[0]], strict=True):
        state = adoption.with_puts(state, (commands.put(key, b"", lease=lease),))
    await replace(cluster, "/locked", state)
    copied = (await read(cluster, "/locked")).keys
    revisions = [copied.get(key).create_revision for key in queue]
    assert (revisions, copied.get(keys.LEASE)) == (sorted(set(revisions)), None)
