"""The digest of a member's state, and the time for which a diverged coordinator lets the others go first."""

import pytest

from coordinator.state import takeover
from coordinator.store import commands, image, mvcc, port, tree
from coordinator.store.backends.raft import comparison


def test_the_digest_of_a_format_never_changes():
    """If this test fails, raise `comparison.FORMAT`, or the members of two releases would seem to differ."""
    state = mvcc.State()
    puts = (commands.put(b"/%04d" % number, bytes(number), lease=number % 2) for number in range(2000))
    for command in (
        *(commands.LeaseGrant(5.0) for _ in range(1100)),
        commands.LeaseKeepalive(1),
        commands.SessionOpen(),
        commands.Txn(success=tuple(puts), request=commands.RequestId(1101, 1)),
        commands.Compact(1),
    ):
        state, result = mvcc.apply(state, command)
        assert isinstance(result, mvcc.Applied)
    *_, digest = comparison.hash_in_steps(state)
    assert (comparison.FORMAT, digest.hex()[:32]) == (1, "cb7402ff6226b19d9839d31ce74c28b4")


@pytest.mark.parametrize(("count", "value_bytes"), [(20 * image.CHUNK_ITEMS, 0), (20, image.CHUNK_BYTES)])
def test_many_keys_and_large_values_are_hashed_in_many_steps(count, value_bytes):
    keys, value = [b"/%06d" % number for number in range(count)], bytes(value_bytes)
    state = mvcc.State(keys=tree.from_lists(keys, [port.KeyValue(key, value, 1, 1, 1) for key in keys]))
    assert len(list(comparison.hash_in_steps(state))) > 20


def test_a_diverged_coordinator_leads_only_after_the_lease_has_stayed_free():
    deferral, wait_s = takeover.Deferral(), takeover.DEFER_S
    assert wait_s > comparison.TAKEOVER_S, "or a standby would replace the coordinator again at once"
    assert deferral.must_wait(0.0, is_wanted=True)
    assert not deferral.must_wait(1.0, is_wanted=False)
    assert deferral.must_wait(wait_s, is_wanted=True)
    assert not deferral.must_wait(2 * wait_s, is_wanted=True)
    assert deferral.must_wait(9 * wait_s, is_wanted=True), "after it has been replaced"
