"""Hands outbox entries to consumers.

A consumer claims the oldest entries of one server's outbox, with a key that expires with the consumer's lease. After a
site was renamed or a prefix was changed, an outbox has entries under several prefixes, which are merged by their IDs.

Invariant: an outbox has at most one claim, so its entries are processed one at a time and in order, even by consumers
with different prefixes.
"""

import itertools
from collections.abc import Sequence
from typing import NamedTuple

import anyio

from coordinator.keys import leases, operations
from coordinator.keys.outbox import backlogs, failures, former_prefixes, senders
from coordinator.keyspace import key_access, server_keys, transactions
from coordinator.request import context
from coordinator.state import membership
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import kv
from tiercast.common import limits, wording
from tiercast_core import names
from tiercast_core.document import upward_keys

CLAIMS = b"/private/outbox/claims"
CHECK_S = 1.0  # how soon a waiting consumer notices that another one has finished or has lost its lease
LAST_TURN_S = 60.0  # after a failure, an outbox comes last for this long, so a restarted consumer serves the others


class _RoundRobin:
    """Remembers which outbox was served last, so that the outboxes take turns."""

    def __init__(self) -> None:
        self.last: dict[bytes, int] = {}
        self.count = 0


class _TakeRequest(NamedTuple):
    """A `kv.Take` with the keys of the store."""

    prefix: bytes
    lease: int
    limit: int
    done: frozenset[bytes]
    skipped: frozenset[bytes]
    failed: bytes
    cause: str


class _Choice(NamedTuple):
    """The entries to claim. `siblings` are the other prefixes of their outbox."""

    outbox: bytes = b""
    items: Sequence[port.KeyValue] = ()
    siblings: Sequence[bytes] = ()


async def take(ctx: context.RequestContext, caller: context.Caller, request: kv.Take) -> kv.Taken:
    """Remove the entries that a consumer has processed, record its failure, and claim the next entries. Raises
    `UsageError` if the prefix covers no outbox, `NotAllowedError` unless the caller may write the prefix, and
    `NotFoundError` if the lease has expired.
    """
    access = operations.Access(ctx, caller)
    await former_prefixes.follow(ctx)
    wanted = _parse_request(access, request)
    await leases.check_own(ctx, caller, request.lease)
    await access.space.usage.wait_until_counted()
    await ctx.component(failures.Failures).load(ctx)
    deadline = ctx.clock.monotonic() + min(max(request.wait_s, 0.0), operations.WAIT_S)
    while True:
        arrived = ctx.component(senders.Senders).arrived
        items, is_held = await _claim(ctx, access, wanted)
        if items:
            first, *following = map(key_access.to_api_item, items)
            return kv.Taken(item=first, id=_id(items[0]).decode(errors="replace"), following=tuple(following))
        wanted, left_s = wanted._replace(done=frozenset(), failed=b""), deadline - ctx.clock.monotonic()
        if left_s <= 0:
            return _empty_response(ctx, access.space.server_keys, wanted.prefix, is_held=is_held)
        with anyio.move_on_after(min(left_s, CHECK_S) if is_held else left_s):
            await arrived.wait()


def _parse_request(access: operations.Access, request: kv.Take) -> _TakeRequest:
    prefix, keys = access.prefix(request.prefix, "", writes=True), access.space.server_keys
    access.rights.check_read(prefix)
    if not any(upward_keys.covers(prefix, template) for template in keys.delivered):
        listed = wording.listing([upward_keys.format_key(one) for one in keys.templates.outbox]) or "none"
        raise errors.UsageError(
            f"{upward_keys.format_key(prefix)} is not the beginning of an outbox (outboxes: {listed})",
            hint="give the beginning of a prefix from `keys.outbox` in the document",
        )

    def entry(name: str) -> bytes:
        key = key_access.full_key(key_access.decode_text(name, ""))
        if not (key.startswith(prefix) and keys.outboxes.matching_prefix(key)):
            raise errors.UsageError(
                f"{upward_keys.format_key(key)} is not an entry under {upward_keys.format_key(prefix)}"
            )
        return key

    done = frozenset(map(entry, filter(None, (request.done, *request.processed))))
    failed = entry(request.failed) if request.failed else b""
    skipped = frozenset(map(entry, request.skip))
    return _TakeRequest(prefix, request.lease, request.limit, done, skipped, failed, request.cause)


async def _claim(
    ctx: context.RequestContext, access: operations.Access, wanted: _TakeRequest
) -> tuple[Sequence[port.KeyValue], bool]:
    """Delete the processed entries, and move the lease's claim to the next ones. Return those entries, and whether
    another consumer holds an entry under the prefix.
    """
    space, turns, failed = access.space, ctx.component(_RoundRobin), ctx.component(failures.Failures)
    while True:
        claims = {item.key.removeprefix(CLAIMS): item for item in (await space.store.scan(CLAIMS)).items}
        own = {outbox for outbox, claim in claims.items() if claim.lease == wanted.lease}
        foreign = claims.keys() - own
        outbox, items, siblings = await _choose(ctx, space, wanted, foreign) if wanted.limit else _Choice()
        changes = failed.changes(
            ctx, space.server_keys.outboxes.matching_prefix(wanted.failed), wanted.failed, wanted.cause
        )
        conditions = [commands.compare_mod(CLAIMS + one, claims[one].mod_revision) for one in sorted(own)]
        writes: list[commands.Operation] = [commands.delete(CLAIMS + one) for one in sorted(own - {outbox})]
        writes += (*map(commands.delete, sorted(wanted.done)), *failures.operations(changes))
        if items:
            conditions.append(commands.compare_mod(items[0].key, items[0].mod_revision))
            conditions += (commands.compare_absent(CLAIMS + one) for one in (outbox, *siblings) if one not in own)
            writes.append(commands.put(CLAIMS + outbox, b"", lease=wanted.lease))
            turns.count += 1
            turns.last[outbox] = turns.count
        branches = transactions.Branches(tuple(conditions), tuple(writes), author=access.author)
        if not writes or (await space.commit(branches)).succeeded:
            failed.apply_committed(changes)
            return items, any(one.startswith(wanted.prefix) for one in foreign)


async def _choose(
    ctx: context.RequestContext, space: transactions.Keyspace, wanted: _TakeRequest, claimed: set[bytes]
) -> _Choice:
    """Return the next entries of the outbox whose turn it is."""
    keys, turns, wall = space.server_keys, ctx.component(_RoundRobin).last, ctx.clock.wall()
    owners = {
        one: owner for one in keys.stored if one.startswith(wanted.prefix) and (owner := keys.outboxes.owner(one))
    }
    skipped = {keys.outboxes.matching_prefix(key) for key in wanted.skipped if space.usage.has(key)}
    failed = ctx.component(failures.Failures).current(ctx)
    last = {outbox for outbox, one in failed.items() if abs(wall - one.at) < LAST_TURN_S}
    for outbox in sorted(owners.keys() - claimed - skipped, key=lambda one: (one in last, turns.get(one, 0), one)):
        items, owner = await _entries(space, outbox, wanted.done, wanted.limit), owners[outbox]
        siblings = {one for one, other in owners.items() if keys.is_same_outbox(owner, other)}
        if items:
            for former, is_on_server in (await _former_prefixes(ctx, keys, owner, wanted.prefix)).items():
                siblings.add(former)
                if is_on_server and not await _entries(space, former, wanted.done, 1):
                    items = []  # earlier entries have yet to arrive
        siblings.discard(outbox)
        for sibling in sorted(siblings):
            for rival in await _entries(space, sibling, wanted.done, 1):
                items = [item for item in items if _id(item) <= _id(rival)]
        if items and claimed.isdisjoint(siblings):
            return _Choice(outbox, items, sorted(siblings))
    return _Choice()


async def _former_prefixes(
    ctx: context.RequestContext, keys: server_keys.ServerKeys, owner: upward_keys.Owner, prefix: bytes
) -> dict[bytes, bool]:
    """Return the prefixes within `prefix` that a server had before that of `owner`. Each says whether the server still
    has entries to deliver there. The record is read from the store, so that it is as new as the entries that were read.
    """
    earlier = itertools.takewhile(lambda one: one != owner.template, keys.former)
    name, templates = owner.server, [one for one in earlier if upward_keys.covers(prefix, one)]
    member = membership.by_name(ctx.state.content).get(name) if templates else None
    if member is None or member.server_id not in ctx.convergence.targets:
        return {}
    waiting = (await senders.read(ctx, member)).remaining.by_template
    prefixes = {upward_keys.prefix(one, member.site, name): bool(waiting.get(one)) for one in templates}
    return {one: is_waiting for one, is_waiting in prefixes.items() if one.startswith(prefix)}


async def _entries(
    space: transactions.Keyspace, outbox: bytes, done: frozenset[bytes], limit: int
) -> list[port.KeyValue]:
    """Return the oldest entries under a prefix, other than `done`, as far as they fit into one response."""
    page_keys, after, keys = limit + sum(key.startswith(outbox) for key in done), b"", space.server_keys
    while True:
        page = await space.store.scan(outbox, limit=page_keys, after=after)
        items, size_bytes = list[port.KeyValue](), 0
        for item in page.items:
            if item.key not in done and keys.outboxes.matching_prefix(item.key) == outbox:
                size_bytes += len(item.key) + len(item.value)
                if items and (len(items) == limit or size_bytes > limits.KV_PAGE_BYTES):
                    break
                items.append(item)
        if items or not page.more:
            return items
        page_keys, after = limits.KV_PAGE_KEYS, page.items[-1].key


def _id(item: port.KeyValue) -> bytes:
    return item.key.rpartition(b"/")[2]


def _empty_response(
    ctx: context.RequestContext, keys: server_keys.ServerKeys, prefix: bytes, *, is_held: bool
) -> kv.Taken:
    """Say what is left elsewhere. A server's backlog counts if one of its outboxes lies under the prefix."""
    table = ctx.component(senders.Senders)
    waiting, is_arriving, offline = 0, False, []
    for server, item in ctx.convergence.targets.items():
        known = backlogs.current_backlog(ctx, server)
        if known is None or not (known.entries or known.is_unknown):
            continue
        covered = [one for one in keys.delivered if upward_keys.prefix(one, item.site, item.name).startswith(prefix)]
        entries = sum(known.by_template.get(template, 0) for template in covered)
        waiting += entries
        if known.is_unknown:
            offline += [item.name] if covered else []
        elif entries and server in table.connected and server not in table.refused:
            is_arriving = is_arriving or not _is_held_up(ctx, keys, item.name)
    return kv.Taken(more=is_held or is_arriving, backlog=waiting, offline=tuple(sorted(offline)))


def _is_held_up(ctx: context.RequestContext, keys: server_keys.ServerKeys, name: names.ServerName) -> bool:
    """Return whether a failed entry holds up an outbox of a server, so that its backlog will not arrive."""
    owners = map(keys.outboxes.owner, ctx.component(failures.Failures).current(ctx))
    return any(owner and owner.server == name for owner in owners)
