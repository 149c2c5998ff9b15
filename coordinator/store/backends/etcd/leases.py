"""Implements conditional lease commands on etcd. etcd's own lease commands have no conditions, so a transaction
checks the conditions first.

A renewal or a revocation may be delayed between the check and its execution. That breaks no guarantee, because it
still does what the lease's holder has asked for.

A delayed expiry, however, could undo a renewal that the next leader has confirmed. The keys of an expired lease are
therefore deleted by conditional transactions, before etcd revokes the lease itself.

Invariant: once the conditions fail, no later step of the command has any effect.
"""

from collections.abc import Iterator
from typing import Final, Protocol

from coordinator.store import commands, port
from coordinator.store.backends.etcd import gateway, keys, large_values, messages, transactions
from tiercast import errors

# Keys deleted per transaction, each with one compare. The rest of etcd's limit is for the caller's conditions.
AT_ONCE: Final = transactions.COMPARES - 6
KNOWN_KEYS: Final = 48  # per lease; with the caller's conditions, they fit into one group of compares
KNOWN_LEASES: Final = 4096  # the oldest one is forgotten first
TRIES: Final = 8  # limits the attempts if keys keep moving to other leases


class Store(Protocol):
    """The part of the etcd store's interface that conditional lease commands need."""

    async def commit(self, txn: commands.Txn) -> port.TxnResult: ...


class KnownKeys:
    """The keys that this process has attached to its newest leases, so that an expiry need not ask etcd for them.

    The keys are complete only if no other process has written since the grant. That is certain while the condition that
    guarded the first of those writes still holds, because that condition is the leadership term.
    """

    def __init__(self) -> None:
        self._leases: dict[int, tuple[commands.Guard, set[bytes]]] = {}

    def add_lease(self, lease: int) -> None:
        self._leases[lease] = (), set()
        if len(self._leases) > KNOWN_LEASES:
            del self._leases[next(iter(self._leases))]

    def note_puts(self, txn: commands.Txn) -> None:
        """Note the keys that a transaction may attach, before it is sent."""
        for put in txn.success + txn.failure:
            if isinstance(put, commands.Put) and put.lease in self._leases:
                guard, attached = self._leases[put.lease]
                self._leases[put.lease] = guard or txn.compare[:1], attached
                attached.add(put.key)
                if len(attached) > KNOWN_KEYS or not txn.compare:
                    del self._leases[put.lease]

    def take(self, lease: int, guard: commands.Guard) -> list[bytes]:
        """Forget a lease. Return all keys that it can have while `guard` holds, or none if that is unknown."""
        first_guard, attached = self._leases.pop(lease, ((), set()))
        return sorted(attached) if first_guard == guard else []


async def check_guard(store: Store, guard: commands.Guard) -> None:
    """Evaluate the conditions in `guard`, and raise `ConflictError` if one of them is false."""
    if guard and not (await store.commit(commands.Txn(guard, (commands.read(guard[0].key),)))).succeeded:
        raise errors.ConflictError("the lease request was rejected, because one of its preconditions is no longer true")


async def delete_attached_keys(
    store: Store, through: gateway.Gateway, root: keys.KeyLayout, lease: int, guard: commands.Guard
) -> None:
    """Delete the keys that are attached to a lease, provided that the conditions in `guard` are true. Raises
    `NotFoundError` if the lease does not exist, and `ConflictError` if a condition is false or the keys keep
    changing. Errors from the commit are propagated.
    """
    for _ in range(TRIES):
        await check_guard(store, guard)
        for batch in _batches(await _attached_keys(through, root, lease)):
            if not await delete_keys(store, batch, lease, guard):
                break  # the conditions failed, or a key has left the lease: read again
        else:
            return
    raise errors.ConflictError(
        "cannot revoke the lease, because the keys that are attached to it keep changing", hint="try again"
    )


def _batches(attached: list[bytes]) -> Iterator[list[bytes]]:
    """Split keys into the largest batches that one request to etcd can compare and delete."""
    key_bytes = 2 * (large_values.OPERATION_BYTES + 8 + 2 * max(map(len, attached), default=0))
    size = min(AT_ONCE, large_values.INLINE_BYTES // key_bytes - 1)
    return (attached[position : position + size] for position in range(0, len(attached), size))


async def delete_keys(store: Store, batch: list[bytes], lease: int, guard: commands.Guard) -> bool:
    """Delete keys if all of them are attached to the lease and `guard` holds, and return whether that was the case."""
    still_attached = (commands.Compare(key, commands.Target.LEASE, commands.Relation.EQUAL, lease) for key in batch)
    return (await store.commit(commands.Txn((*guard, *still_attached), tuple(map(commands.delete, batch))))).succeeded


async def _attached_keys(through: gateway.Gateway, root: keys.KeyLayout, lease: int) -> list[bytes]:
    leased = await through.call(messages.LEASED, {"ID": lease, "keys": True}, messages.LeaseTtlResponse)
    if leased.TTL < 0:
        raise errors.NotFoundError("the lease does not exist or has expired")
    data = root.to_etcd_key(b"")
    return [root.to_store_key(item) for item in leased.keys if item.startswith(data)]
