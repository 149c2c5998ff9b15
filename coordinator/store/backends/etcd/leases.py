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
TRIES: Final = 8  # limits the attempts if keys keep moving to other leases


class Store(Protocol):
    """The part of the etcd store's interface that conditional lease commands need."""

    async def commit(self, txn: commands.Txn) -> port.TxnResult: ...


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
            batch = attached_keys[position : position + AT_ONCE]
            still_attached = (
                commands.Compare(key, commands.Target.LEASE, commands.Relation.EQUAL, lease) for key in batch
            )
            txn = commands.Txn((*guard, *still_attached), tuple(map(commands.delete, batch)))
            if not (await store.commit(txn)).succeeded:
                break  # the conditions failed, or a key has left the lease: read again
        else:
            return
    raise errors.ConflictError(
        "cannot revoke the lease, because the keys that are attached to it keep changing", hint="try again"
    )


async def _attached_keys(through: gateway.Gateway, root: keys.KeyLayout, lease: int) -> list[bytes]:
    leased = await through.call(messages.LEASED, {"ID": lease, "keys": True}, messages.LeaseTtlResponse)
    if leased.TTL < 0:
        raise errors.NotFoundError("the lease does not exist or has expired")
    data = root.to_etcd_key(b"")
    return [root.to_store_key(item) for item in leased.keys if item.startswith(data)]
