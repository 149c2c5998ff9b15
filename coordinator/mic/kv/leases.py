"""Manages users' leases. When a lease expires, its keys are deleted.

Each user's lease has a record in the store, and the record expires together with the lease. A user can renew or
revoke only a lease that has such a record. This protects the system's own leases.

Revoking a lease deletes its keys, so only these users may revoke a lease:

- The lease's creator, whose token must have the same scopes as the token that created the lease.
- A user who may write all keys.
"""

import anyio.lowlevel

from coordinator import errors, limits
from coordinator.apitypes import kv as kv_types
from coordinator.mic.keyspace import key_access, transactions
from coordinator.mic.kv import operations
from coordinator.mic.request import context
from coordinator.mic.state import keys, records
from coordinator.store import commands, port


async def grant(ctx: context.RequestContext, caller: context.Caller, request: kv_types.Grant) -> kv_types.Lease:
    """Create a lease that expires `ttl_s` after its last renewal. Raises `UsageError` if the TTL is out of range,
    `NoSpaceError` if the account has too many leases, or the error of a failed commit.
    """
    access = _writer(ctx, caller)
    if not limits.KV_LEASE_MIN_S <= request.ttl_s <= limits.KV_LEASE_MAX_S:
        raise errors.UsageError(
            f"invalid lease TTL: {request.ttl_s:.10g} s (must be between {limits.KV_LEASE_MIN_S:g} s and "
            f"{limits.KV_LEASE_MAX_S / 86400:g} days)"
        )
    counted = access.space.ceilings.leases
    with counted.hold(caller.name):
        lease = await access.space.grant(request.ttl_s)
        record = records.UserLease(request.ttl_s, caller.name, _scopes(caller))
        entry = commands.put(keys.kv_lease(lease), records.encode(record), lease=lease)
        await access.space.commit(transactions.Branches(success=(entry,)))
    counted.add(lease, caller.name)
    access.space.renewed[lease] = ctx.clock.monotonic()
    return kv_types.Lease(lease=lease, ttl_s=request.ttl_s, left_s=request.ttl_s, holder=caller.name)


async def keep_alive(
    ctx: context.RequestContext, caller: context.Caller, request: kv_types.LeaseAsked
) -> kv_types.Lease:
    """Renew a user's lease. Raises `NotFoundError` if the lease does not exist or has expired, or any error of the
    store.
    """
    access = _writer(ctx, caller)
    record = _check_owner(ctx, caller, await _read_record(access.space.store, request.lease, access.space.replica))
    await access.space.keep_alive(request.lease)
    access.space.renewed[request.lease] = ctx.clock.monotonic()
    return kv_types.Lease(lease=request.lease, ttl_s=record.ttl_s, left_s=record.ttl_s, holder=record.holder)


async def revoke(ctx: context.RequestContext, caller: context.Caller, request: kv_types.LeaseAsked) -> kv_types.Ended:
    """Revoke a user's lease and delete its keys. Raises `NotFoundError` if the lease does not exist or has expired,
    or any error of the store.
    """
    access = _writer(ctx, caller)
    _check_owner(ctx, caller, await _read_record(access.space.store, request.lease, access.space.replica))
    await access.space.revoke(request.lease)
    access.space.ceilings.leases.remove(request.lease)
    return kv_types.Ended(lease=request.lease)


async def list_leases(
    ctx: context.RequestContext, caller: context.Caller, _request: kv_types.Nothing
) -> kv_types.Leases:
    """List all leases, oldest first. Users outside the master domain see only their own leases."""
    space = operations.Access(ctx, caller).space
    listed: list[kv_types.Lease] = []
    after, more = b"", True
    while more:
        page = await space.store.scan(keys.KV_LEASES, limit=limits.KV_PAGE_KEYS, after=after)
        leases = (_describe(ctx, space, item) for item in page.items)
        listed += (lease for lease in leases if _is_visible(ctx, caller, lease))
        if more := page.more:
            after = page.items[-1].key
            await anyio.lowlevel.checkpoint()
    return kv_types.Leases(leases=tuple(listed))


async def find(ctx: context.RequestContext, caller: context.Caller, lease: int) -> kv_types.Lease | None:
    """Return one lease as `list_leases` would show it to the caller, or None if the list would not contain it."""
    space = operations.Access(ctx, caller).space
    item = await space.store.get(keys.kv_lease(lease)) if lease > 0 else None
    described = None if item is None else _describe(ctx, space, item)
    return described if described is not None and _is_visible(ctx, caller, described) else None


def _describe(ctx: context.RequestContext, space: transactions.Keyspace, item: port.KeyValue) -> kv_types.Lease:
    lease, record = int(item.key[len(keys.KV_LEASES) :]), records.USER_LEASE.decode(item.value)
    now = ctx.clock.monotonic()
    left_s = max(0.0, record.ttl_s - (now - space.renewed.get(lease, now)))
    return kv_types.Lease(lease=lease, ttl_s=record.ttl_s, holder=record.holder, left_s=left_s)


def _is_visible(ctx: context.RequestContext, caller: context.Caller, lease: kv_types.Lease) -> bool:
    return caller.person.domain in {ctx.master_domain, ""} or lease.holder == caller.name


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


def _scopes(caller: context.Caller) -> tuple[str, ...]:
    return tuple(map(str, caller.person.scopes))


def _check_owner(ctx: context.RequestContext, caller: context.Caller, record: records.UserLease) -> records.UserLease:
    """Return the lease's record. Raises `NotAllowedError` if the lease belongs to another user, unless the caller
    may write all keys.
    """
    if (record.holder, record.scopes) != (caller.name, _scopes(caller)):
        try:
            key_access.Rights(caller.person, ctx.master_domain).check_write(keys.KV)
        except errors.NotAllowedError:
            raise errors.NotAllowedError(
                f"this lease belongs to {record.holder}, and may hold keys that you are not allowed to write",
                hint="use the token that created the lease, or a token that may write all of /kv/",
            ) from None
    return record


async def _read_record(store: port.Store, lease: int, replica: port.Replicated | None = None) -> records.UserLease:
    """Read a lease's record, which never changes. A caller whose next command fails for an ended lease may pass the
    local `replica`, which spares a round trip to a quorum.
    """
    item = None
    if lease > 0:
        key = keys.kv_lease(lease)
        item = (None if replica is None else replica.local(key)) or await store.get(key)
    if item is None:
        raise errors.NotFoundError(f"lease {lease} does not exist or has expired")
    return records.USER_LEASE.decode(item.value)
