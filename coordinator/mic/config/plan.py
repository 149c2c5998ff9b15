"""Plans a change against every live document: the active one and all that some server may hold.

A server may have accepted any revision since the last one it acked, also while it has no link to MIC: from its IC or
another server. A server that never sent an ack may hold any revision since the one that placed it; a server that
refused one holds the one before. Law: a revision that a plan leaves out is held by no server, or gives the same
result for every rule of change.
"""

import datetime as dt
import functools
from collections.abc import Callable
from typing import TypeVar

import anyio.to_thread
import msgspec

from coordinator import names
from coordinator.config import document_pair, model, outline, topology
from coordinator.config.changes import transition
from coordinator.mic.config import document_source
from coordinator.mic.members import prepare
from coordinator.mic.people import domains
from coordinator.mic.request import context
from coordinator.mic.state import keys, state
from coordinator.mic.state import membership as state_membership
from coordinator.propagation import convergence
from coordinator.propagation.protocol import messages
from coordinator.store import membership

_Made = TypeVar("_Made")

LARGE_BYTES = 64 * 1024  # a plan of 1,000 servers takes a good part of a second


class _Outlines(dict[names.Digest, names.Digest]):
    """Maps the digest of a document to the digest of its outline, which is all that the rules of change read."""


def ranges(ctx: context.RequestContext) -> dict[int, frozenset[names.ServerName]]:
    """By revision number, the servers that hold some revision from that number up to the active one; the revision may
    have been pruned.
    """
    result: dict[int, set[names.ServerName]] = {}
    picture = ctx.master.convergence
    for server, request in picture.asked.items():
        if state_membership.enrolled(server):
            oldest = _oldest(ctx, picture.facts[server], leaving=request.leaving)
            if oldest is not None:
                result.setdefault(oldest, set()).add(request.name)
    return {oldest: frozenset(servers) for oldest, servers in result.items()}


def _oldest(ctx: context.RequestContext, facts: convergence.Facts, *, leaving: bool) -> int | None:
    """The oldest revision that a server may hold; 0 where it may be any, None where the server has released
    everything.
    """
    ack, oldest = facts.ack, facts.oldest
    if oldest == names.NO_VERSION and ack is not None:
        if ack.level is messages.Level.RELEASED and leaving:
            return None
        if ack.outcome is not messages.Outcome.REFUSED:
            oldest = ack.version
    return oldest.revision if oldest.generation == ctx.state.version.generation else 0


async def held(ctx: context.RequestContext) -> dict[int, frozenset[names.ServerName]]:
    """By revision, the servers that may hold it; of revisions with the same outline, the oldest in each server's
    range.
    """
    result: dict[int, frozenset[names.ServerName]] = {}
    active, kept = ctx.state.version.revision, sorted(ctx.state.records)
    for oldest, servers in ranges(ctx).items():
        outlines: set[names.Digest] = set()
        for revision in [n for n in kept if min(oldest, active) <= n <= active]:
            seen = await _outline(ctx, revision)
            if seen is not None and seen not in outlines:
                outlines.add(seen)
                result[revision] = result.get(revision, frozenset()) | servers
    return result


async def _outline(ctx: context.RequestContext, revision: int) -> names.Digest | None:
    """The outline of a revision; None where its document has been pruned."""
    digest = ctx.state.records[revision].digest
    outlines = ctx.component(_Outlines)
    if digest not in outlines:
        document = await ctx.document(revision)
        if document is None:
            return None
        outlines[digest] = await anyio.to_thread.run_sync(outline.outline, document)
    return outlines[digest]


async def live(ctx: context.RequestContext, target: model.Document) -> tuple[transition.Live, ...]:
    """The active document first, then one document per outline, with all servers that may hold one of that outline."""
    past = ctx.state
    active = await _outline(ctx, past.version.revision)
    assert active is not None
    revisions, servers = {active: past.version.revision}, {active: frozenset[names.ServerName]()}
    holders = await held(ctx)
    for revision in sorted(holders, reverse=True):
        seen = await _outline(ctx, revision)
        if seen is not None:
            revisions.setdefault(seen, revision)
            servers[seen] = servers.get(seen, frozenset()) | holders[revision]
    kept = await domains.kept(ctx, past.document.domains.keys() - target.domains.keys())
    result = []
    for seen, revision in revisions.items():
        document = past.document if seen == active else await ctx.document(revision)
        assert document is not None
        version = names.Version(past.version.generation, revision)
        live = transition.Live(version, document, servers[seen])
        if (
            seen == active
        ):  # entities are attached to present roles, and an older document has no data in its domains
            live = msgspec.structs.replace(live, attached=kept.attached, inhabited=kept.inhabited)
        result.append(live)
    return tuple(result)


def absent(ctx: context.RequestContext, target: model.Document) -> frozenset[names.ServerName]:
    """Servers of the active or the next document that have no link at present."""
    linked = {server for server, facts in ctx.master.convergence.facts.items() if facts.links}
    there = {
        admission.content.name
        for admission in ctx.state.content.admissions.values()
        if admission.content.server_id in linked
    }
    return frozenset({*topology.places(target), *topology.places(ctx.state.document)} - there)


def older(ctx: context.RequestContext) -> dict[names.ServerName, int]:
    """Linked servers and ICs whose programs speak an older protocol, with its number."""
    picture, newest = ctx.master.convergence, messages.PROTOCOL
    result = {
        item.name: facts.ack.speaks
        for server, item in picture.asked.items()
        if (facts := picture.facts[server]).links and facts.ack is not None and facts.ack.speaks < newest
    }
    for child in ctx.master.publisher.children.values():
        if child.hello.kind is messages.ChildKind.IC and child.hello.speaks < newest:
            result[child.admit.server] = min(child.hello.speaks, result.get(child.admit.server, newest))
    return result


async def members(ctx: context.RequestContext) -> frozenset[names.ServerName]:
    """Servers with a member of the store (D1), or those to which it may move at this moment; an unknown one is listed by
    its id, which no document contains.
    """
    move = await prepare.ready(ctx)
    if move is not None:
        return frozenset(ctx.state.content.admissions[seat.server].content.name for seat in move.seats)
    status = await ctx.store.status()
    admissions = ctx.state.content.admissions
    if status.shared:
        return await _placed(ctx)
    seats = [membership.seat(member.member) for member in status.members]
    result = set()
    for seat in seats:
        admitted = None if seat is None else admissions.get(seat.server)
        if seat is None:
            result.add(ctx.deps.server)
        else:
            result.add(names.ServerName(seat.server) if admitted is None else admitted.content.name)
    return frozenset(result)


async def _placed(ctx: context.RequestContext) -> frozenset[names.ServerName]:
    """Servers that have the settings of the external engine; this one alone, where they were never distributed."""
    admissions = ctx.state.content.admissions
    result = {
        names.ServerId(item.key.removeprefix(keys.MEMBERS).decode())
        for item in (await ctx.store.scan(keys.MEMBERS)).items
    }
    known = {server: admission.content.name for server, admission in admissions.items()}
    return frozenset({known.get(server, names.ServerName(server)) for server in result} or {ctx.deps.server})


async def plan(
    ctx: context.RequestContext, ready: document_source.Prepared, entry: document_pair.Entry | None = None
) -> transition.Plan:
    """The plan for making this document active, for a request that came through `entry`."""
    away = absent(ctx, ready.document)
    make = functools.partial(
        transition.plan,
        await live(ctx, ready.document),
        ready.document,
        ctx.catalogue,
        absent=away,
        unenrolled=away.difference(state_membership.by_name(ctx.state.content)),
        members=await members(ctx),
        today=dt.datetime.fromtimestamp(ctx.clock.wall(), dt.UTC).date(),
        entry=entry or document_pair.Entry(),
        older=older(ctx),
        stepping=ctx.state.latest_rollout.migration is not None,
    )
    return await beside(ready, make)


async def beside(ready: document_source.Prepared | state.State, make: Callable[[], _Made]) -> _Made:
    """Compute a value from a document; for a large one in a thread."""
    return make() if len(ready.body) < LARGE_BYTES else await anyio.to_thread.run_sync(make)
