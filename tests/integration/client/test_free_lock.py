"""A client that finds a lock's queue empty needs no read of that queue, and often no new thread."""

import pytest

from tests.support import conditions, direct_world
from tiercast import errors, leases

pytestmark = pytest.mark.integration


@pytest.fixture(params=[False, True], ids=["memory", "built-in"])
def system(tmp_path, request):
    leases._RenewalThread._sleeping.get().clear()
    with direct_world.running(tmp_path, built_in=request.param) as running:
        yield running


def test_a_free_lock_takes_two_requests_and_its_release_one(system):
    client = system.client(path="https")
    with client.lock("lock", ttl=600) as lock:
        assert [verb for verb in system.https_verbs if verb != "kv.endpoints"] == ["kv.grant", "kv.txn"]
        (item,) = client.get_prefix("lock/")
        assert (item.key, item.create_revision) == (f"/kv/lock/{item.lease:x}", lock.revision)
    assert system.https_verbs[-2:] == ["kv.get", "kv.revoke"]
    assert client.get_prefix("lock/") == ()
    assert not system.mic.ctx.kv.leases.ids()


@pytest.mark.parametrize("other", ["lock/!", "lock/~"], ids=["sorts first", "sorts last"])
def test_an_older_key_blocks_the_lock_wherever_it_sorts(system, other):
    client = system.client()
    client.put(other, "")
    with pytest.raises(errors.TimedOutError):
        client.lock("lock", timeout=1).acquire()
    client.delete(other)
    with client.lock("lock", timeout=direct_world.WITHIN_S) as lock:
        assert lock.held


def test_a_lock_is_renewed_by_the_thread_that_it_has_taken_over(system, monkeypatch):
    monkeypatch.setattr(leases, "REUSE_S", 3600.0)  # the thread then sleeps until the first renewal
    monkeypatch.setattr(leases, "SHORTEST_INTERVAL_S", 3.0)
    client = system.client()
    with client.lock("lock", ttl=9) as first:
        thread = first._lease._thread
        with client.lock("other", ttl=9) as other:
            assert other._lease._thread is not thread
    with client.lock("lock", ttl=9) as second:
        until = second._lease._until
        assert second._lease._thread is thread
        conditions.until(lambda: second._lease._until > until)
    conditions.until(lambda: not thread.is_alive())


def test_a_short_lease_does_not_take_over_a_thread_that_would_wake_too_late(system, monkeypatch):
    monkeypatch.setattr(leases, "REUSE_S", 4.0)
    client = system.client()
    with client.lease(600) as long:
        pass
    with client.lease(9) as short:
        assert short._thread is not long._thread
