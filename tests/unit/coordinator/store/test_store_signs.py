"""Tests the signed store positions that servers keep as evidence of the store's history.

Servers report these positions to their parents. A store that lacks such a position accepts no writes.
"""

import anyio
import msgspec
import pytest

from coordinator.store import port
from tests.support import mic_world
from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation import store_signs
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.trust import authority, signing

AUTHORITY = authority.create_authority(names.ClusterId("acme"), 1_700_000_000.0)
KEYRING = signing.Keyring.from_trusted_bundle(AUTHORITY.initial_trust_bundle(), names.ClusterId("acme"))


def sign(index: int, term: int = 3, count: int = 1, by: authority.Authority = AUTHORITY) -> bytes:
    store = objects.StorePoint("group", index, term)
    fresh = objects.CoordinatorHeartbeat(1, 5, count, names.Serial(1, 1), names.Serial(1, 1), 0.0, store)
    return by.signer().sign(objects.Kind.FRESH, objects.encode(fresh))


def test_newest_signed_position_of_each_recent_term_is_kept() -> None:
    signs = store_signs.TermHeartbeats()
    assert signs.verify_and_record(sign(10), KEYRING)
    assert not signs.verify_and_record(sign(9), KEYRING)
    assert signs.verify_and_record(sign(12), KEYRING)
    assert signs.signed_heartbeats == (sign(12),)
    for term in range(4, 20):
        assert signs.verify_and_record(sign(1, term), KEYRING)
    assert len(signs.signed_heartbeats) == store_signs.KEPT


@pytest.mark.parametrize(
    "raw",
    [b"", b"\xc1", sign(99, by=authority.create_authority(names.ClusterId("acme"), 1_700_000_000.0))],
    ids=["empty", "not msgpack", "of another authority"],
)
def test_position_that_the_coordinator_did_not_sign_is_ignored(raw: bytes) -> None:
    signs = store_signs.TermHeartbeats()
    assert not signs.verify_and_record(raw, KEYRING)
    assert signs.points == ()


class Lineage:
    """A fake store that may lack positions that servers have recorded."""

    revision = 7

    def __init__(self) -> None:
        self.seen: tuple[port.CommitPoint, ...] = ()

    def point(self) -> port.CommitPoint:
        return port.CommitPoint("group", 7, 3)

    async def lost(self, seen: tuple[port.CommitPoint, ...] = ()) -> tuple[str, ...]:
        self.seen = tuple(seen)
        return ("servers have seen a newer store than this",) if any(one.index > 7 for one in seen) else ()


@pytest.mark.anyio
async def test_writes_stop_if_a_server_recorded_a_position_that_the_store_lacks() -> None:
    world = mic_world.World()
    mic, tree = await world.open()
    mic.ctx.deps = msgspec.structs.replace(mic.ctx.deps, lineage=Lineage())
    tree.connect(mic_world.FIRST)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(mic.run)
        for index in (7, 8):
            assert not mic.recovery
            point = objects.StorePoint("group", index, 3)
            fresh = objects.CoordinatorHeartbeat(1, 1, 1, names.Serial(1, 1), names.Serial(1, 1), 0.0, point)
            beat = messages.Heartbeat(mic.ctx.sign(objects.Kind.FRESH, fresh), objects.SerialNumbers(), 0)
            tree.feed(events.FrameReceived(tree.links[mic_world.FIRST], beat))
        await mic_world.until(lambda: mic.recovery)
        tasks.cancel_scope.cancel()
    assert "newer store" in mic.recovery
    with pytest.raises(errors.NeedsRecoveryError, match="newer store"):
        mic.ctx.require_writable()
    again, _tree = await world.open()
    assert again.recovery == mic.recovery, "also after a restart"
