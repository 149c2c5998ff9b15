"""Implements conditional lease commands. etcd's leases have no conditions, so a transaction checks them first.

A delayed renewal can still extend a lease, which breaks no guarantee. To revoke a lease, its keys are first
deleted conditionally. When etcd then revokes the lease, it holds only keys that were put in between, and those
are removed as if it had expired.

Invariant: once the conditions fail, no later step has any effect.
"""

from typing import Final, Protocol

from coordinator import errors
from coordinator.store import commands, port
from coordinator.store.backends.etcd import gateway, keys, messages

AT_ONCE: Final = 64  # keys deleted in one transaction, each with a compare; etcd accepts 96 of ours
TRIES: Final = 8  # for keys that are moved to other leases all the time


class Store(Protocol):
    """The part of a store that is needed here."""

    async def commit(self, txn: commands.Txn) -> port.TxnResult: ...


async def check(store: Store, guard: commands.Guard) -> None:
    """Raises `ConflictError` if the guard does not hold."""
    if guard and not (await store.commit(commands.Txn(guard, (commands.read(guard[0].key),)))).succeeded:
        raise errors.ConflictError("the conditions of this command no longer hold")


async def empty(
    store: Store, through: gateway.Gateway, root: keys.Root, lease: int, guard: commands.Guard
) -> None:
    """Delete the keys under the lease, while `guard` holds. Raises `NotFoundError`, `ConflictError`, and the errors
    of a commit.
    """
    for _ in range(TRIES):
        await check(store, guard)
        held = await _under(through, root, lease)
        for position in range(0, len(held), AT_ONCE):
            some = held[position : position + AT_ONCE]
            still = (
                commands.Compare(key, commands.Target.LEASE, commands.Relation.EQUAL, lease) for key in some
            )
            txn = commands.Txn((*guard, *still), tuple(map(commands.delete, some)))
            if not (await store.commit(txn)).succeeded:
                break  # the conditions failed, or a key has left the lease: read again
        else:
            return
    raise errors.ConflictError("the keys of this lease keep changing", hint="try again")


async def _under(through: gateway.Gateway, root: keys.Root, lease: int) -> list[bytes]:
    leased = await through.call(messages.LEASED, {"ID": lease, "keys": True}, messages.Leased)
    if leased.TTL < 0:
        raise errors.NotFoundError("the lease does not exist or has expired")
    data = root.data(b"")
    return [root.key(item) for item in leased.keys if item.startswith(data)]
