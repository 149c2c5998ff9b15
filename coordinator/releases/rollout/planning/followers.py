"""Finds the waiting servers that would follow a team's programs outside their window.

A server agent follows the other side of a call, and the other users of a secret, at its site. It sees only documents,
so it cannot tell a joint release from a team that has removed a reference and brought it back with a new value.
"""

import itertools
from collections.abc import Iterator, Mapping

import msgspec

from coordinator.releases.revisions import active_grants
from coordinator.releases.rollout.planning import application_calls, platform_waits
from coordinator.request import context, rollout_history, tracks
from coordinator.restarts import pending
from coordinator.state import state as mic_state
from tiercast_core import names
from tiercast_core.document import expansion, grants, references, secret_references, shared_secrets, topology
from tiercast_core.propagation.protocol import restarts

_Call = application_calls.Call
_Values = Mapping[tuple[names.RoleName, str], str]


class _ValuesByDocument(dict[names.Digest, _Values]):
    """Caches the value of each `_key` in the stored documents. An offline server may run any of them."""


class _RunningRoles(dict[names.Digest, frozenset[tuple[names.ServerName | None, names.RoleName]]]):
    """Caches the server and the identity of each running role, so that a document is not decoded again for
    each site.
    """


class _SecretUse(msgspec.Struct, frozen=True):
    """A version of a secret that a waiting server shares with another server of its site."""

    server: names.ServerId
    partner: names.ServerId
    reference: secret_references.Reference


async def waits_for_calls(
    ctx: context.RequestContext, document: expansion.Expanded
) -> list[tuple[names.ServerId, platform_waits.Wait]]:
    """Return the servers on which the application of a track must wait with `document`, because another application
    would follow it to a new address or port. A side of an active call keeps its window, and that of a new call gets the
    other's.
    """
    if not pending.has_pending_restarts(ctx.root):
        return []
    result, active = [], set(map(_identity, _calls_within_sites(ctx, ctx.state.expanded)))
    for call in _calls_within_sites(ctx, document):
        own, other = call.sides if call.caller.application == ctx.track else call.sides[::-1]
        window = platform_waits.window_of(other.ctx, other.ctx.state, other.server)
        if not (window and await _may_follow(call, other)):
            continue
        subject = f"the new value of {{{call.reference}}} in {other.application}"
        if _identity(call) not in active:
            has_started = _is_canary(own) and await _runs_value(call, own)
            result.append((own.server, platform_waits.Wait(subject, window, is_new=True, is_late=has_started)))
        elif (own_window := platform_waits.window_of(ctx, ctx.state, own.server)) and not await _runs_value(call, own):
            result.append((own.server, platform_waits.Wait(subject, own_window)))
    return result


async def leading_sides(ctx: context.RequestContext) -> list[tuple[_Call, application_calls.Side]]:
    """Return each side of a team that has yet to start a call, and that the other side would follow. The two wait for
    one window. If the other side got another window, the team's side could start first.
    """
    result, root = [], ctx.root
    granted = await active_grants.granted_applications(root) if pending.has_pending_restarts(root) else ()
    for name in sorted(set(tracks.application_names(root.state)).intersection(granted)):
        for call in _calls_within_sites(tracks.context_for_track(root, name), root.state.expanded):
            own, other = call.sides if call.caller.application == name else call.sides[::-1]
            first, second = (platform_waits.window_of(one.ctx, one.ctx.state, one.server) for one in call.sides)
            if not first or first != second or await application_calls.is_unstarted(call):
                continue  # `shared_windows.waiting_calls` has a call that both sides run with another value
            if await _may_follow(call, other) and not await _runs_value(call, own):
                result.append((call, own))
    return result


async def _may_follow(call: _Call, side: application_calls.Side) -> bool:
    """Return whether a side may run with another value of a call. Its server may have lost its link before it could
    report a later revision, but it does not start one that precedes the revision for which it has last waited.
    """
    if await application_calls.may_lack_value(call, side):
        return True
    if not (reported := application_calls.stored_revision(side)):
        return False  # `may_lack_value` has judged the unknown revision
    ack = side.ctx.convergence.facts[side.server].ack
    first = max(reported, 0 if ack is None else restarts.awaited_revision(ack))
    for revision in (reported, *sorted(one for one in side.ctx.state.records if one >= first)):
        if await _value_in_revision(call, revision) not in {None, call.value}:
            return True
    return False


async def _value_in_revision(call: _Call, revision: int) -> str | None:
    """Return the value of a call in a stored revision as an agent sees it, even if a role had another name there."""
    ctx = call.caller.ctx.root
    cache, records = ctx.component(_ValuesByDocument), ctx.state.records
    if (record := records.get(revision)) is None:
        return None
    if record.digest not in cache:
        if (document := await ctx.document(revision)) is None:
            return None
        expanded = expansion.expand(document)
        values = {
            (caller.identity, reference): value
            for caller in expanded.roles.values()
            for _, reference, value in expansion.calls_of(expanded, caller)
        }
        for pruned in cache.keys() - {one.digest for one in records.values()}:
            del cache[pruned]
        cache[record.digest] = next((one for one in cache.values() if one == values), values)
    return cache[record.digest].get(_key(call))


def _calls_within_sites(ctx: context.RequestContext, document: expansion.Expanded) -> Iterator[_Call]:
    """Yield the calls of the application of a track, once for each instance of a role with `standby_on`."""
    ids = {entry.name: server for server, entry in ctx.convergence.targets.items()} if document.seconds else {}
    seconds = {one.name: one for one in document.seconds}

    def instances(side: application_calls.Side) -> Iterator[application_calls.Side]:
        yield side
        if (second := seconds.get(side.placed.name)) and second.server is not None and second.server in ids:
            yield msgspec.structs.replace(side, placed=second, server=ids[second.server])

    for call in application_calls.in_document(ctx, document):
        if ctx.track in {side.application for side in call.sides} and call.callee.placed.running:
            for caller, callee in itertools.product(*map(instances, call.sides)):
                if caller.placed.site == callee.placed.site:
                    yield msgspec.structs.replace(call, caller=caller, callee=callee)


def _key(call: _Call) -> tuple[names.RoleName, str]:
    return call.caller.placed.identity, references.with_role(call.reference, call.callee.placed.identity)


def _identity(call: _Call) -> object:
    return _key(call), call.caller.server, call.callee.server


async def _runs_value(call: _Call, side: application_calls.Side) -> bool:
    """Return whether a side's program is known to run with the value of a call."""
    if await _value_in_revision(call, side.running) != call.value:
        return False
    cache, records = side.ctx.root.component(_RunningRoles), side.ctx.root.state.records
    if (record := records.get(side.running)) is None:
        return False
    if record.digest not in cache:
        if (running := await _running_document(side.ctx, side.server)) is None:
            return False
        hosted = itertools.chain.from_iterable(running.by_server.values())
        if len(cache) >= application_calls.CACHED_DOCUMENTS:
            del cache[next(iter(cache))]
        cache[record.digest] = frozenset((one.server, one.identity) for one in hosted if one.running)
    return (side.name, side.placed.identity) in cache[record.digest]


def _is_canary(side: application_calls.Side) -> bool:
    return side.running > side.ctx.state.version.revision or rollout_history.was_never_active(side.ctx, side.running)


async def servers_following_secret(
    ctx: context.RequestContext,
    waits: platform_waits.Waits,
    after: mic_state.State,
    document: expansion.Expanded,
    revision: int,
) -> dict[names.ServerId, str]:
    """Return the waiting servers that would follow another user of one of the application's secrets, each with the name
    of that secret. `document` belongs to the active or the staged `revision` of the state `after`.
    """

    async def is_partner_ahead(use: _SecretUse, state: mic_state.State, revision: int = 0) -> bool:
        window = platform_waits.window_of(ctx, state, use.partner, revision)
        if not window or window != waits[use.server].window:
            return True
        running, partner = await _running_document(ctx, use.partner), ctx.convergence.targets[use.partner]
        return running is None or use.reference in secret_references.of_server(running, partner.name)

    result, active = {}, set(_secret_uses(ctx, waits, ctx.state.expanded))
    for use in _secret_uses(ctx, waits, document):
        if use in active and await is_partner_ahead(use, ctx.state):
            continue
        if await is_partner_ahead(use, after, revision) and await _may_rotate(ctx, use, document):
            result[use.server] = use.reference.name
    return result


def _secret_uses(
    ctx: context.RequestContext, waits: platform_waits.Waits, document: expansion.Expanded
) -> Iterator[_SecretUse]:
    targets = ctx.convergence.targets
    ids = {entry.name: server for server, entry in targets.items()} if waits else {}
    for server in waits:
        name = targets[server].name
        used = secret_references.of_server(document, name)
        if own := {one for one in used if grants.owns_name(ctx.track, one.name)}:
            for partner in ids.keys() & set(topology.servers_of(document.document, targets[server].site)) - {name}:
                for reference in own & secret_references.of_server(document, partner):
                    yield _SecretUse(server, ids[partner], reference)


async def _may_rotate(ctx: context.RequestContext, use: _SecretUse, document: expansion.Expanded) -> bool:
    if (running := await _running_document(ctx, use.server)) is None:
        return True
    rotated = shared_secrets.rotated_secrets(running, document, ctx.convergence.targets[use.server].name)
    return any(one.reference == use.reference for one in rotated)


async def _running_document(ctx: context.RequestContext, server: names.ServerId) -> expansion.Expanded | None:
    document = await ctx.document(pending.running_revision(ctx, server))
    return None if document is None else expansion.expand(document)
