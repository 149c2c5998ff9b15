"""Decides which entries of a batch enter the store, and how the store's space is shared among the servers.

Invariants:

- An entry enters the store only after its predecessor, and only once.
- The keys that servers write never use more than `limits.UPWARD_POOL_BYTES` and twice `limits.UPWARD_RESERVE_BYTES`.
- Each prefix of each server has a share that no other one can take.
"""

from tiercast.common import limits
from tiercast_core.propagation.outbox import messages

RUNS_KEPT = 32  # a disk image that is restored after more runs than this delivers its entries again
MOST_ROOM_BYTES = 4 * 1024 * 1024  # more than a server has in flight
TOTAL_BYTES = limits.UPWARD_POOL_BYTES + 2 * limits.UPWARD_RESERVE_BYTES


def room(used_bytes: int, total_bytes: int, prefixes: int) -> messages.Capacity:
    """Return how much more one of `prefixes` may store, if it uses `used_bytes` and all together use `total_bytes`.

    A prefix may grow until it is as large as the free part of the pool, so the pool never runs out at once.
    """
    ceiling_bytes = limits.UPWARD_POOL_BYTES + limits.UPWARD_RESERVE_BYTES
    free_bytes = prefix_limit(total_bytes - used_bytes, prefixes) - used_bytes
    takes_one = not used_bytes and total_bytes + 2 * limits.OUTBOX_ENTRY_BYTES <= ceiling_bytes
    return messages.Capacity(min(MOST_ROOM_BYTES, max(0, free_bytes)), takes_one)


def prefix_limit(others_bytes: int, prefixes: int) -> int:
    """Return the size to which one of `prefixes` may grow while the other ones use `others_bytes`."""
    return max((limits.UPWARD_POOL_BYTES - others_bytes) // 2, limits.UPWARD_RESERVE_BYTES // max(1, prefixes))


def should_announce_free_space(told: messages.Capacity, now: messages.Capacity) -> bool:
    """Return whether a server that waits for free space should be notified of the change."""
    return now.takes_one > told.takes_one or now.size_bytes.bit_length() > told.size_bytes.bit_length()


def select_new_entries(
    outbox: messages.Outbox, part: messages.EntryRange
) -> tuple[list[tuple[messages.Position, bytes]], messages.Cursors]:
    """Return the entries of a slice that are new and fit into the store, and the cursors after these entries."""
    after = messages.Position(*part.after)
    if outbox.cursors.get(after.run, 0) < after.number:
        return [], outbox.cursors
    last, left, accepted = outbox.cursors.get(part.run, 0), outbox.room, []
    for number, value in part.entries:
        cost_bytes = messages.cost(outbox.key_bytes + len(value))
        if number <= last:
            continue
        if len(value) > limits.OUTBOX_ENTRY_BYTES or not left.fits(cost_bytes):
            break
        last, left = number, left.without(cost_bytes)
        accepted.append((messages.Position(part.run, number), value))
    if not accepted:
        return [], outbox.cursors
    others = [(run, number) for run, number in outbox.cursors.items() if run != part.run]
    return accepted, dict([*others, (part.run, last)][-RUNS_KEPT:])
