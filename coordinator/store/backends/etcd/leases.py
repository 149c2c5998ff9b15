"""Implements conditional lease commands on etcd. etcd's own lease commands have no conditions, so a transaction
checks the conditions first.

A renewal may be delayed between the check and its execution. Such a renewal still extends the lease, but that
breaks no guarantee.

A lease is revoked in two steps. First, a conditional transaction deletes the lease's keys. Then etcd revokes the
lease itself. If a key is attached to the lease between the two steps, the key is removed as if the lease had
expired.

Invariant: once the conditions fail, no later step of the command has any effect.
"""

from typing import Final, Protocol

from coordinator.store import commands, port
from coordinator.store.backends.etcd import gateway, keys, messages
from tiercast import errors

# Keys deleted per transaction, each with one compare. With the caller's conditions, they fit into one group.
AT_ONCE: Final = 48
KNOWN_LEASES: Final = 4096  # the oldest one is forgotten first
TRIES: Final = 8  # limits the attempts if keys keep moving to other leases


class Store(Protocol):
    """The part of the etcd store's interface that conditional lease commands need."""

    async def commit(self, txn: commands.Txn) -> port.TxnResult: ...


class KnownKeys:
    """The keys that this process has attached to its newest leases, so that a revocation need not ask etcd for them.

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
                if len(attached) > AT_ONCE or not txn.compare:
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
        attached_keys = await _attached_keys(through, root, lease)
        for position in range(0, len(attached_keys), AT_ONCE):
            if not await delete_keys(store, attached_keys[position : position + AT_ONCE], lease, guard):
                break  # the conditions failed, or a key has left the lease: read again
        else:
            return
    raise errors.ConflictError(
        "cannot revoke the lease, because the keys that are attached to it keep changing", hint="try again"
    )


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
