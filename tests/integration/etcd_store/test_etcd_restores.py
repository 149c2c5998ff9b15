"""A coordinator recognises a restored etcd, whatever has restarted since, until the store is recovered."""

import contextlib

import pytest

from coordinator.store import commands
from coordinator.store.backends.etcd import history_marks, restores
from tests.support import etcd_cluster
from tiercast import errors
from tiercast_core.host import disk

pytestmark = [pytest.mark.integration, pytest.mark.etcd, pytest.mark.anyio]


@pytest.fixture
def cluster(tmp_path):
    with etcd_cluster.running(tmp_path / "etcd") as running:
        yield running


@contextlib.asynccontextmanager
async def coordinator(cluster, name):
    """Open the store as the coordinator on the server `name` does when it starts."""
    async with await cluster.store("/t") as store:
        store.gateway.patience_s = etcd_cluster.START_S
        store.keep_evidence(restores.Detector(disk.DirectoryDisk(cluster.directory.parent / name)))
        yield store


async def write(store, count=1):
    for _ in range(count):
        await store.commit(commands.Txn(success=(commands.put(b"/k", b""),)))


async def find_loss(cluster, name):
    async with coordinator(cluster, name) as store:
        return await store.find_loss()


@pytest.mark.parametrize("witness", ["active", "standby"])
async def test_one_coordinator_with_evidence_convinces_all_until_the_recovery(cluster, tmp_path, witness):
    async with coordinator(cluster, "active") as active, coordinator(cluster, "standby") as standby:
        assert await active.lost() == ()
        cluster.save_snapshot(tmp_path / "snapshot")
        await write(active)
        assert await active.lost() == ()
        assert await standby.find_loss() == ""
        old_point = active.point()
    cluster.restore_snapshot(tmp_path / "snapshot")
    async with coordinator(cluster, "new") as new:
        for _ in range(3):  # the count passes the lost one
            await write(new)
            assert await new.lost() == ()
        assert await find_loss(cluster, witness) == history_marks.LOST
        assert await new.lost() == (history_marks.LOST,)
        async with await cluster.store("/t") as recovery:
            await recovery.replace_content(())
        with pytest.raises(errors.NoQuorumError):
            await new.find_loss()
        assert new.must_reopen
    async with coordinator(cluster, witness) as store:
        assert await store.lost([old_point]) == ()


@pytest.mark.parametrize("token", ["etcd-cluster", "another-id"])
async def test_a_loss_that_only_the_revision_has_shown_outlasts_a_restart(cluster, tmp_path, token):
    async with coordinator(cluster, "active") as store:
        assert await store.lost() == ()
        cluster.save_snapshot(tmp_path / "snapshot")
        await write(store, 3)
        cluster.restore_snapshot(tmp_path / "snapshot", token)
        with pytest.raises(errors.NeedsRecoveryError):
            await store.get(b"/k")
        assert store.must_reopen
    assert "older data" in await find_loss(cluster, "active")
    assert "older data" in await find_loss(cluster, "standby")


async def test_a_snapshot_from_after_the_last_write_raises_no_alarm(cluster, tmp_path):
    async with coordinator(cluster, "active") as store:
        await write(store)
        assert await store.lost() == ()
    cluster.save_snapshot(tmp_path / "snapshot")
    cluster.restore_snapshot(tmp_path / "snapshot", "another-id")
    assert await find_loss(cluster, "active") == ""
    (tmp_path / "active" / restores.FILE).write_bytes(b"{")
    assert await find_loss(cluster, "active") == ""
