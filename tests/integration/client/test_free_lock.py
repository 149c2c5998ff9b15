"""A client that finds a lock's queue empty needs no read of that queue."""

import pytest

from tests.support import direct_world
from tiercast import errors

pytestmark = pytest.mark.integration


@pytest.fixture(params=[False, True], ids=["memory", "built-in"])
def system(tmp_path, request):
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
