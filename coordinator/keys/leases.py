"""Manages users' leases. When a lease expires, its keys are deleted.

Each user's lease has a record in the store, and the record expires together with the lease. A user can renew or
revoke only a lease that has such a record. This protects the system's own leases.

Revoking a lease deletes its keys, so only these users may revoke a lease:

- The lease's creator, whose token must have the same scopes as the token that created the lease.
- A user who may write all keys.
"""

import anyio.lowlevel
import msgspec

from coordinator.keys import key_leases, lease_upkeep, operations
from coordinator.keyspace import key_access, lease_table, transactions
from coordinator.request import context
from coordinator.state import keys, records
from coordinator.store import port
from tiercast import errors
from tiercast.api import kv as kv_types
from tiercast.common import limits


async def grant(ctx: context.RequestContext, caller: context.Caller, request: kv_types.Grant) -> kv_types.Lease:
    """Create a lease that expires `ttl_s` after its last renewal. Raises `UsageError` if the TTL is out of range,
    `NoSpaceError` if the account has too many leases, or the error of a failed commit.
    """
    access = _writer(ctx, caller)
    key_leases.check_ttl(request.ttl_s)
    space = access.space
    with space.ceilings.leases.hold(caller.name):
        record = records.UserLease(request.ttl_s, caller.name, key_leases.scopes(caller))
        record = await lease_upkeep.stamp(ctx, space, record)
        lease, revision = await space.grant_with_record(request.ttl_s, lambda new: lease_upkeep.put_record(new, record))
    space.leases.add(lease, record, revision, ctx.clock.monotonic())
    return kv_types.Lease(lease=lease, ttl_s=request.ttl_s, left_s=request.ttl_s, holder=caller.name)


async def keep_alive(
    ctx: context.RequestContext, caller: context.Caller, request: kv_types.LeaseAsked
) -> kv_types.Lease:
    """Renew a user's lease. Raises `NotFoundError` if the lease does not exist or has expired, or any error of the
    store.
    """
    access = _writer(ctx, caller)
    record = _check_owner(ctx, caller, await _read_record(access.space.store, request.lease, access.space.replica))
    space, lease = access.space, request.lease
    space.leases.renew(lease, record, ctx.clock.monotonic())
    await space.keep_alive(lease)
    if lease_table.is_long(record.ttl_s):
        try:
            await lease_upkeep.save_renewal(ctx, space, lease, record)
        except errors.NoSpaceError:
            space.leases.unsaved.add(lease)  # renewals keep working while a disk is full
    return kv_types.Lease(lease=lease, ttl_s=record.ttl_s, left_s=record.ttl_s, holder=record.account)


async def revoke(ctx: context.RequestContext, caller: context.Caller, request: kv_types.LeaseAsked) -> kv_types.Ended:
    """Revoke a user's lease and delete its keys. Raises `NotFoundError` if the lease does not exist or has expired,
    or any error of the store.
    """
    space, lease = _writer(ctx, caller).space, request.lease
    _check_owner(ctx, caller, space.known_lease(lease) or await _read_record(space.store, lease, space.replica))
    await space.revoke(lease, caller.name)
    space.leases.remove(lease)
    return kv_types.Ended(lease=lease)


async def list_leases(
    ctx: context.RequestContext, caller: context.Caller, _request: kv_types.Nothing
) -> kv_types.Leases:
    """List the leases, oldest first. Users outside the master domain see only their own leases."""
    space = operations.Access(ctx, caller).space
    listed: list[kv_types.Lease] = []
    after, more, of_keys = b"", True, 0
    while more:
        page = await space.store.scan(keys.KV_LEASES, limit=limits.KV_PAGE_KEYS, after=after)
        for item in page.items:
            record = records.USER_LEASE.decode(item.value)
            if _is_visible(ctx, caller, record):
                of_keys += bool(record.key_writer)
                if not record.key_writer or of_keys <= limits.KV_LEASES:
                    listed.append(_describe(ctx, space, keys.kv_lease_id(item.key), record))
        if more := page.more:
            after = page.items[-1].key
            await anyio.lowlevel.checkpoint()
    return kv_types.Leases(leases=tuple(listed), omitted=max(0, of_keys - limits.KV_LEASES) or msgspec.UNSET)


async def find(ctx: context.RequestContext, caller: context.Caller, lease: int) -> kv_types.Lease | None:
    """Describe one lease, or return None if it does not exist or the caller may not see it."""
    space = operations.Access(ctx, caller).space
    item = await space.store.get(keys.kv_lease(lease)) if lease > 0 else None
    record = None if item is None else records.USER_LEASE.decode(item.value)
    return _describe(ctx, space, lease, record) if record is not None and _is_visible(ctx, caller, record) else None


async def time_left_s(ctx: context.RequestContext, space: transactions.Keyspace, lease: int) -> float | None:
    """Return the remaining time of the lease of a key that the caller has read, or None if it has no record."""
    try:
        return _describe(ctx, space, lease, await _read_record(space.store, lease, space.replica)).left_s
    except errors.NotFoundError:
        return None


def _describe(
    ctx: context.RequestContext, space: transactions.Keyspace, lease: int, record: records.UserLease
) -> kv_types.Lease:
    left_s = space.leases.left_s(lease, record, ctx.clock.monotonic())
    is_recorded = lease_table.is_long(record.ttl_s) and record.renewed.epoch == space.leases.epoch
    if is_recorded and isinstance(space.store, port.External):  # its timers run while no coordinator is active
        left_s = max(0.0, min(left_s, record.renewed_wall + record.ttl_s - ctx.clock.wall()))
    return kv_types.Lease(lease=lease, ttl_s=record.ttl_s, holder=record.account, left_s=left_s)


def _is_visible(ctx: context.RequestContext, caller: context.Caller, record: records.UserLease) -> bool:
    return caller.person.domain in {ctx.master_domain, ""} or record.account == caller.name


async def check_own(ctx: context.RequestContext, caller: context.Caller, lease: int) -> None:
    """Raise `NotFoundError` unless a user's lease exists, and `NotAllowedError` unless the caller may use it."""
    _check_owner(ctx, caller, await _read_record(ctx.store, lease))


def _writer(ctx: context.RequestContext, caller: context.Caller) -> operations.Access:
    """Return the caller's access to keys. Raises `NotAllowedError` if the caller may not write any key."""
    access = operations.Access(ctx, caller)
    prefixes = [
        scope.prefix.encode() for scope in caller.person.scopes if scope.area == key_access.AREA and scope.writes
    ]
    domain = caller.person.domain
    own = keys.KV if domain in {ctx.master_domain, ""} else key_access.of_domain(domain)
    access.rights.check_write(next((data for data in prefixes if data), own))
    return access


def _check_owner(ctx: context.RequestContext, caller: context.Caller, record: records.UserLease) -> records.UserLease:
    """Return the lease's record. Raises `NotAllowedError` if the lease belongs to another user, unless the caller
    may write all keys.
    """
    if (record.account, record.scopes) != (caller.name, key_leases.scopes(caller)):
        try:
            key_access.Rights(caller.person, ctx.master_domain).check_write(keys.KV)
        except errors.NotAllowedError:
            raise errors.NotAllowedError(
                f"this lease belongs to {record.account}, and may hold keys that you are not allowed to write",
                hint="use the token that created the lease, or a token that may write all of /kv/",
            ) from None
    return record


async def _read_record(store: port.Store, lease: int, replica: port.Replicated | None = None) -> records.UserLease:
    """Read a lease's record, whose owner never changes. A caller whose next command fails for an ended lease may pass
    the local `replica`, which spares a round trip to a quorum.
    """
    item = None
    if lease > 0:
        key = keys.kv_lease(lease)
        item = (None if replica is None else replica.local(key)) or await store.get(key)
    if item is None:
        raise lease_table.gone_error(lease)
    return records.USER_LEASE.decode(item.value)
