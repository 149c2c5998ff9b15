"""Commits a transaction whose puts have a TTL. The puts with the same TTL share a new *key lease*, which ends with its
last key and does not count against the account's limit of leases.

Invariant: a key lease's record is written in the same transaction as its keys, so a record without keys is never new.
"""

import contextlib
from collections.abc import Sequence
from typing import Final

import msgspec

from coordinator.keys import lease_upkeep
from coordinator.keyspace import transactions
from coordinator.request import context
from coordinator.state import digests, keys, records
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import kv as kv_types
from tiercast.common import limits

BACKLOG: Final = 256  # beyond this many ended leases, a writer revokes some before it gets a new one


def check_ttl(ttl_s: float) -> None:
    """Raise `UsageError` if the TTL of a lease is out of range."""
    if not limits.KV_LEASE_MIN_S <= ttl_s <= limits.KV_LEASE_MAX_S:
        raise errors.UsageError(
            f"invalid lease TTL: {ttl_s:.10g} s (must be between {limits.KV_LEASE_MIN_S:g} s and "
            f"{limits.KV_LEASE_MAX_S / 86400:g} days)"
        )


def scopes(caller: context.Caller) -> tuple[str, ...]:
    """Return the caller's scopes in the form of a lease's record."""
    return tuple(map(str, caller.person.scopes))


async def commit(
    ctx: context.RequestContext,
    caller: context.Caller,
    arguments: kv_types.Txn,
    branches: transactions.Branches,
    request: str,
) -> port.TxnResult:
    """Like `Keyspace.commit`, for the `branches` that were translated from `arguments`. Also raises `UsageError` if a
    TTL is invalid.
    """
    space = ctx.kv
    assert space is not None, "the leader always has a keyspace"
    success, failure = list(map(_ttl, arguments.success)), list(map(_ttl, arguments.failure))
    if not (ttls := set(filter(None, success + failure))):
        return await space.commit(branches, request)
    if space.leases.backlog > BACKLOG:
        await lease_upkeep.revoke_ended(space, len(ttls) + 1)
    # A repeated request gets other leases, so its fingerprint must not contain them.
    fingerprint = digests.transaction(commands.Txn(branches.compare, branches.success, branches.failure))
    fingerprint += msgspec.msgpack.encode((success, failure))
    entries: dict[float, commands.Put] = {}
    try:
        for ttl_s in sorted(ttls):
            record = await lease_upkeep.stamp(ctx, space, records.UserLease(ttl_s, "", scopes(caller), caller.name))
            entries[ttl_s] = lease_upkeep.put_record(await space.grant(ttl_s), record)
        leased = msgspec.structs.replace(
            branches,
            success=_attach(branches.success, success, entries),
            failure=_attach(branches.failure, failure, entries),
            fingerprint=fingerprint,
        )
        result = await space.commit(leased, request)
    except errors.UnknownOutcomeError:
        raise  # the transaction may still attach its keys
    except errors.TiercastError as error:
        await _revoke_unrecorded(space, list(entries.values()))
        names_lease = any(operation.lease for operation in (*arguments.success, *arguments.failure))
        if isinstance(error, errors.NotFoundError) and not names_lease:
            raise errors.BusyError(
                "nothing was written, because the store needed longer than the key's TTL", hint="try again"
            ) from error
        raise
    attached = () if result.repeated else success if result.succeeded else failure
    await _revoke_unrecorded(space, [entry for ttl_s, entry in entries.items() if ttl_s not in attached])
    return result


def _ttl(operation: kv_types.Operation) -> float:
    """Return the TTL of an operation, or 0 if it has none."""
    if operation.ttl_s is msgspec.UNSET:
        return 0.0
    if operation.op != "put":
        raise errors.UsageError(f"only a put can have a TTL, but the operation is a {operation.op}")
    if operation.lease:
        raise errors.UsageError("a put cannot have both a lease and a TTL", hint="give only one of the two")
    check_ttl(operation.ttl_s)
    return operation.ttl_s


def _attach(
    operations: Sequence[commands.Operation], ttls: Sequence[float], entries: dict[float, commands.Put]
) -> tuple[commands.Operation, ...]:
    """Attach the puts of one branch to the leases for their TTLs, and append the records of those leases."""
    attached = (
        msgspec.structs.replace(operation, lease=entries[ttl_s].lease) if ttl_s else operation
        for operation, ttl_s in zip(operations, ttls, strict=True)
    )
    return (*attached, *(entry for ttl_s, entry in entries.items() if ttl_s in ttls))


async def _revoke_unrecorded(space: transactions.Keyspace, entries: Sequence[commands.Put]) -> None:
    """Revoke the new leases whose records a finished transaction has not written."""
    with contextlib.suppress(errors.TiercastError):  # such a lease counts nowhere, and the store expires it
        for entry in entries:
            if await space.store.get(keys.kv_lease(entry.lease)) is None:
                await space.revoke(entry.lease)
