"""Handles the purges of keys. `keys.history` removes the histories, and this module the other copies of their values:
the record of a staged change, the keys that are kept for replicas, and the store's recent revisions.
"""

import contextlib
from collections.abc import Sequence

import msgspec

from coordinator.auth import accounts
from coordinator.keys import history, operations
from coordinator.request import context
from coordinator.settings import rejections
from coordinator.settings.staged import steps
from coordinator.state import keys
from tiercast import errors
from tiercast.api import kv


async def purge(ctx: context.RequestContext, caller: context.Caller, request: kv.Purge) -> kv.Purged:
    """Delete keys with their histories. Raises the errors of `history.purge`."""
    access = operations.Access(ctx, caller)
    key = (access.prefix if request.prefix else access.key)(request.key, request.encoding, writes=True)
    await _clear_records(ctx, [(key, request.prefix)])
    purged = await history.purge(ctx, caller, request)
    ctx.component(rejections.Rejections).drop_copies(key)
    is_compacted = bool(purged.deleted or purged.entries) and await _compact(access, caller, purged.revision)
    return msgspec.structs.replace(purged, is_compacted=is_compacted)


async def purge_earlier_values(
    ctx: context.RequestContext, caller: context.Caller, request: kv.PurgeHistory
) -> kv.PurgedHistory:
    """Remove the earlier values of keys. Raises the errors of `history.purge_earlier_values`."""
    access = operations.Access(ctx, caller)
    selected = [access.key(name, request.encoding, writes=True) for name in request.keys]
    await _clear_records(ctx, [(key, False) for key in selected])
    purged = await history.purge_earlier_values(ctx, caller, request)
    for key in selected:
        ctx.component(rejections.Rejections).drop_copies(key)
    current = [await access.space.store.scan(key, limit=1) for key in selected]
    since = (
        found.items[0].mod_revision if found.items and found.items[0].key == key else found.revision
        for key, found in zip(selected, current, strict=True)
    )
    return msgspec.structs.replace(purged, is_compacted=await _compact(access, caller, max(since)))


async def _clear_records(ctx: context.RequestContext, selected: Sequence[tuple[bytes, bool]]) -> None:
    """Remove all values from the last change of the folders of some keys, each with whether it is a prefix."""
    space = steps.keyspace(ctx)
    await space.load_schemas()
    for folder, stored in list(space.owned.staged.items()):
        is_concerned = any(
            key.startswith(folder) or (is_prefix and folder.startswith(key)) for key, is_prefix in selected
        )
        if is_concerned and (stored.is_watched or stored.change.reason):
            async with steps.hold(ctx, folder) as held:
                await held.forget_values()


async def _compact(access: operations.Access, caller: context.Caller, revision: int) -> bool:
    """Make the earlier revisions unreadable, and return whether they are. That concerns all keys, so it takes an
    administrator, as at the etcd port. An external etcd may also have the keys of other applications.
    """
    is_permitted = caller.person.rank >= accounts.Rank.ADMINISTRATOR and access.rights.prefixes(writes=True) == (
        keys.KV,
    )
    if not is_permitted or access.space.external is not None:
        return False
    # The histories of other keys must miss no change. They never reach a revision that wrote no user's key.
    await access.space.usage.catch_up(min(revision, access.space.history.written))
    with contextlib.suppress(errors.ConflictError):  # it is already compacted
        await access.space.store.compact(revision)
    return True
