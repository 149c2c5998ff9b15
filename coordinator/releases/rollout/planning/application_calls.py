"""Finds the references between the roles of different applications, and whether a server has yet to switch to the
current value of one. `shared_windows` and `shared_holds` keep the two sides of such a call together.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping

import msgspec

from coordinator.releases.revisions import plan
from coordinator.request import context, health, rollout_history, tracks
from coordinator.restarts import pending
from coordinator.state import membership
from coordinator.state import state as mic_state
from tiercast_core import names
from tiercast_core.document import applications, expansion, model, references

CACHED_DOCUMENTS = 16  # few servers lag behind, and most of them run the same revisions

_Values = Mapping[names.RoleName, Mapping[str, str]]


class Side(msgspec.Struct, frozen=True):
    """The caller or the callee of a call."""

    placed: expansion.PlacedRole
    application: str
    server: names.ServerId
    ctx: context.RequestContext
    """The view of the application."""

    @property
    def name(self) -> names.ServerName:
        """The name of the server."""
        return self.ctx.convergence.targets[self.server].name

    @property
    def running(self) -> int:
        """The revision from which the server counts the changes that it owes."""
        return pending.running_revision(self.ctx, self.server)


class Call(msgspec.Struct, frozen=True):
    """A reference to another application's role, with its value in one document."""

    caller: Side
    callee: Side
    reference: str
    value: str

    @property
    def sides(self) -> tuple[Side, Side]:
        return self.caller, self.callee

    def value_in(self, expanded: expansion.Expanded) -> str | None:
        """Return the value of the reference in another document, or None if that document lacks the reference."""
        placed = expanded.roles.get(self.caller.placed.name)
        return None if placed is None else placed.references.get(self.reference)


class _ValuesByDocument(dict[names.Digest, _Values]):
    """Caches the values of the references in stored documents."""


def in_state(ctx: context.RequestContext, state: mic_state.State) -> Iterator[Call]:
    """Yield the calls in the active document of `state`."""
    return in_document(ctx, state.expanded)


def in_document(ctx: context.RequestContext, active: expansion.Expanded) -> Iterator[Call]:
    """Yield the calls that there are while a document is active."""
    known = tracks.application_names(ctx.root.state)
    servers = {entry.name: server for server, entry in ctx.convergence.targets.items()} if known else {}

    def side_of(placed: expansion.PlacedRole | None) -> Side | None:
        if placed is None or placed.server is None or placed.server not in servers:
            return None
        if (name := applications.of_role(active.document, placed.name)) not in known:
            return None
        return Side(placed, name, servers[placed.server], tracks.context_for_track(ctx, name))

    for placed in active.roles.values() if known else ():
        for reference, value in placed.references.items() if placed.running else ():
            caller, callee = side_of(placed), side_of(active.roles.get(references.role_of(reference)))
            if caller and callee and caller.application != callee.application:
                yield Call(caller, callee, reference, value)


async def value_in_revision(call: Call, revision: int) -> str | None:
    """Return the value of a call's reference in a revision, or None if the revision lacks it or is not stored."""
    ctx = call.caller.ctx.root
    if (record := ctx.state.records.get(revision)) is None:
        return None
    return await _value_in_document(call, record.digest, lambda: ctx.document(revision))


async def with_staged_value(state: mic_state.State, call: Call) -> Call:
    """Return a call with the value that a staged joint release gives it, or else the call itself."""
    ctx, prepared = call.caller.ctx.root, state.prepared
    if prepared is None or state.latest_rollout.staged is None:
        return call
    value = await _value_in_document(call, prepared.record.digest, lambda: ctx.decode_document(prepared.body))
    return call if value is None else msgspec.structs.replace(call, value=value)


async def _value_in_document(
    call: Call, digest: names.Digest, load: Callable[[], Awaitable[model.Document | None]]
) -> str | None:
    ctx = call.caller.ctx.root
    cache = ctx.component(_ValuesByDocument)
    if digest not in cache:
        if (document := await load()) is None:
            return None
        expanded = await plan.run_in_thread_if_large(ctx.state, expansion.expand, document)
        if len(cache) >= CACHED_DOCUMENTS:
            del cache[next(iter(cache))]
        cache[digest] = {name: one.references for name, one in expanded.roles.items() if one.references}
    return cache[digest].get(call.caller.placed.name, {}).get(call.reference)


def stored_revision(side: Side) -> int:
    """Return a stored revision with the document that a side last reported, even before a restore, or 0."""
    version, records = pending.last_version(side.ctx, side.server), side.ctx.state.records
    if version is None:
        return 0
    if version.revision in records and records[version.revision].generation == version.generation:
        return version.revision
    ack = side.ctx.convergence.facts[side.server].ack
    digest = ack.digest if ack is not None and ack.version == version else None
    return next((number for number, record in records.items() if record.digest == digest), 0)


def runs_unknown_revision(side: Side) -> bool:
    """Return whether a side runs a revision that is lost or pruned, or that its server has not reported."""
    ctx, server = side.ctx, side.server
    if pending.last_version(ctx, server) is not None:
        return not stored_revision(side)
    is_recovered = ctx.state.content.target is not None and ctx.state.content.target.content.recovered
    return membership.is_enrolled(server) and bool(is_recovered or health.has_ever_connected(ctx, server))


def _offered_document(side: Side) -> tuple[names.Digest, bytes] | None:
    """Return the digest and the body of the document that a side runs, if a site has offered it after a recovery."""
    ack = side.ctx.convergence.facts[side.server].ack
    body = None if ack is None else side.ctx.root.master.offers.bodies.get(ack.digest)
    return None if ack is None or body is None else (ack.digest, body)


def runs_lost_document(side: Side) -> bool:
    """Return whether a side runs a revision that a recovery has lost, and of whose document nothing is known."""
    version, state = pending.last_version(side.ctx, side.server), side.ctx.state
    if version is None or version.generation == state.version.generation or stored_revision(side):
        return False
    is_pruned = any(
        one.generation == version.generation and one.revision > version.revision for one in state.records.values()
    )
    return not is_pruned and _offered_document(side) is None


async def may_lack_value(call: Call, side: Side) -> bool:
    """Return whether a side may still run with another value. A revision that is not stored counts as having the value
    only if the stored revisions before and after it both have it.
    """
    ctx = side.ctx
    if not runs_unknown_revision(side):
        return await value_in_revision(call, stored_revision(side)) not in {None, call.value}
    if ctx.convergence.keeps_newer_revision(side.server):
        return True
    if (offered := _offered_document(side)) is not None:
        digest, body = offered
        return await _value_in_document(call, digest, lambda: ctx.decode_document(body)) not in {
            None,
            call.value,
        }
    version, restart = pending.last_version(ctx, side.server), pending.restart_of(ctx, side.server)
    running = version.revision if version else restart.changes[0] - 1 if restart else 0
    stored = sorted(ctx.state.records)
    before = next((one for one in stored[::-1] if one <= running and not rollout_history.was_never_active(ctx, one)), 0)
    after = next((one for one in stored if one > running and not rollout_history.was_never_active(ctx, one)), before)
    return {await value_in_revision(call, one) for one in (before, after)} != {call.value}


async def is_unstarted(call: Call) -> bool:
    """Return whether both sides of a call may have yet to switch to its value."""
    return await may_lack_value(call, call.caller) and await may_lack_value(call, call.callee)
