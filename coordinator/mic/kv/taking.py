"""Hands outbox entries to consumers.

A consumer claims the oldest entry of one server's outbox, with a key that expires with the consumer's lease.

Invariant: an outbox has at most one claim, so its entries are processed one at a time and in order, even by consumers
with different prefixes.
"""

import anyio

from coordinator import errors
from coordinator.apitypes import kv
from coordinator.config import upward_keys
from coordinator.mic.keyspace import key_access, transactions
from coordinator.mic.kv import leases, operations
from coordinator.mic.outbox import backlogs, senders
from coordinator.mic.request import context
from coordinator.store import commands, port
from coordinator.support import wording

CLAIMS = b"/private/outbox/claims"
CHECK_S = 1.0  # how soon a waiting consumer notices that another one has finished or has lost its lease


class _Turns:
    """Remembers which outbox was served last, so that the outboxes take turns."""

    def __init__(self) -> None:
        self.last: dict[bytes, int] = {}
        self.count = 0


async def take(ctx: context.RequestContext, caller: context.Caller, request: kv.Take) -> kv.Taken:
    """Remove the entry that a consumer has processed, and claim the next one. Raises `UsageError` if the prefix covers
    no outbox, `NotAllowedError` unless the caller may write the prefix, and `NotFoundError` if the lease has expired.
    """
    access = operations.Access(ctx, caller)
    prefix, keys = access.prefix(request.prefix, "", writes=True), access.space.server_keys
    access.rights.may_read(prefix)
    if not any(upward_keys.covers(prefix, template) for template in keys.templates.outbox):
        listed = wording.listing([upward_keys.shown(one) for one in keys.templates.outbox]) or "none"
        raise errors.UsageError(
            f"{upward_keys.shown(prefix)} is not the beginning of an outbox (outboxes: {listed})",
            hint="give the beginning of a prefix from `keys.outbox` in the document",
        )
    done = access.key(request.done, "", writes=True) if request.done else b""
    if done and not (done.startswith(prefix) and keys.outboxes.of(done)):
        raise errors.UsageError(
            f"{upward_keys.shown(done)} is not an entry under {upward_keys.shown(prefix)}"
        )
    await leases.check_own(ctx, caller, request.lease)
    await access.space.usage.counted()
    deadline = ctx.clock.monotonic() + min(max(request.wait_s, 0.0), operations.WAIT_S)
    while True:
        arrived = ctx.component(senders.Senders).arrived
        item, is_held = await _claim(ctx, access.space, prefix, request.lease, done)
        if item is not None:
            return kv.Taken(
                item=key_access.item(item), id=item.key.rpartition(b"/")[2].decode(errors="replace")
            )
        done, left_s = b"", deadline - ctx.clock.monotonic()
        if left_s <= 0:
            return _nothing(ctx, prefix, is_held=is_held)
        with anyio.move_on_after(min(left_s, CHECK_S) if is_held else left_s):
            await arrived.wait()


async def _claim(
    ctx: context.RequestContext, space: transactions.Keyspace, prefix: bytes, lease: int, done: bytes
) -> tuple[port.KeyValue | None, bool]:
    """Delete `done`, and move the lease's claim to the next entry. Return that entry, if there is one, and whether
    another consumer holds an entry under the prefix.
    """
    turns = ctx.component(_Turns)
    while True:
        claims = {item.key.removeprefix(CLAIMS): item for item in (await space.store.scan(CLAIMS)).items}
        own = {outbox for outbox, claim in claims.items() if claim.lease == lease}
        keys = space.server_keys
        outboxes = [one for one in keys.used if one.startswith(prefix) and keys.outboxes.of(one)]
        free = sorted(set(outboxes) - (claims.keys() - own), key=lambda one: (turns.last.get(one, 0), one))
        outbox, item = await _first_entry(space.store, free, done)
        conditions = [commands.compare_mod(CLAIMS + one, claims[one].mod_revision) for one in sorted(own)]
        writes: list[commands.Operation] = [commands.delete(CLAIMS + one) for one in sorted(own - {outbox})]
        writes += [commands.delete(done)] if done else []
        if item is not None:
            conditions.append(commands.compare_mod(item.key, item.mod_revision))
            conditions += [] if outbox in own else [commands.absent(CLAIMS + outbox)]
            writes.append(commands.put(CLAIMS + outbox, b"", lease=lease))
            turns.count += 1
            turns.last[outbox] = turns.count
        if (
            not writes
            or (await space.commit(transactions.Branches(tuple(conditions), tuple(writes)))).succeeded
        ):
            return item, len(free) < len(outboxes)


async def _first_entry(
    store: port.Store, outboxes: list[bytes], done: bytes
) -> tuple[bytes, port.KeyValue | None]:
    for outbox in outboxes:
        for item in (await store.scan(outbox, limit=2)).items:
            if item.key != done:
                return outbox, item
    return b"", None


def _nothing(ctx: context.RequestContext, prefix: bytes, *, is_held: bool) -> kv.Taken:
    """Say what is left elsewhere. A server's backlog counts if one of its outboxes lies under the prefix."""
    templates, table = upward_keys.of(ctx.state.document).outbox, ctx.component(senders.Senders)
    waiting, is_arriving, offline = 0, False, []
    for server, item in ctx.master.convergence.asked.items():
        known = backlogs.of_server(ctx, server)
        if known is None or (not known.entries and backlogs.is_online(ctx, server)):
            continue
        covered = [
            one for one in templates if upward_keys.prefix(one, item.site, item.name).startswith(prefix)
        ]
        entries = sum(known.by_template.get(template, 0) for template in covered)
        waiting += entries
        if not backlogs.is_online(ctx, server):
            offline += [item.name] if covered else []
        elif entries and server in table.connected and server not in table.refused:
            is_arriving = True
    return kv.Taken(more=is_held or is_arriving, backlog=waiting, offline=tuple(sorted(offline)))
