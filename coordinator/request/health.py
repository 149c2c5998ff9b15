"""Derives the health, the progress and the presence of servers and roles from the servers' last acks.

Invariant: the health describes the revision that a server runs, so a revision that waits never changes the health.
"""

import collections
from collections.abc import Iterator

from coordinator.request import context, tracks
from coordinator.state import rollout_record
from tiercast_core import names
from tiercast_core.document import applications, expansion, topology
from tiercast_core.propagation import convergence, role_states
from tiercast_core.propagation.protocol import by_application, messages, objects
from tiercast_core.support import conditions

REVISIONS = 4  # documents in memory; on a server with a rarer revision, every role counts as scheduled
_CONVERGED = convergence.Sync.CONVERGED


class _ServerSetCache:
    """Caches two sets of servers, each until its source is replaced."""

    is_per_track = True

    def __init__(self) -> None:
        self.sources: tuple[object, object] = (None, None)
        self.installed: frozenset[str] = frozenset()
        """The servers that count as installed even without an ack: those that were revoked, and those whose last ack
        a recovery may have lost.
        """
        self.staged: frozenset[names.ServerId] = frozenset()
        """The servers that a staged rollout has yet to reach."""


def _server_set_cache(ctx: context.RequestContext) -> _ServerSetCache:
    cache, admissions = ctx.component(_ServerSetCache), ctx.state.content.admissions
    if cache.sources[0] is not admissions:
        cache.installed = frozenset(
            admission.name
            for admission in (one.content for one in admissions.values())
            if admission.state is objects.AdmissionState.EXPELLED
            or admission.earlier
            or admission.generation < ctx.state.version.generation
        )
    if cache.sources[1] is not ctx.state:
        cache.staged = frozenset(_awaiting_stages(ctx))
    cache.sources = admissions, ctx.state
    return cache


def _staged_rollouts(ctx: context.RequestContext) -> list[rollout_record.Record]:
    records = (one for one in ctx.root.state.rollouts_in_progress if one.steps and not one.activated)
    wanted = ctx.applications
    return [one for one in records if not (wanted and one.applications and wanted.isdisjoint(one.applications))]


def _awaiting_stages(ctx: context.RequestContext) -> Iterator[names.ServerId]:
    for record in _staged_rollouts(ctx):
        view = tracks.context_for_track(ctx, tracks.JOINT, record.applications).convergence
        yield from (server for server in record.servers if not view.expected.is_reached_by_staged_rollout(server))


def server_condition(ctx: context.RequestContext, server: names.ServerId) -> conditions.Condition:
    """Return the condition of a server that must acknowledge the active revision."""
    observed = ctx.convergence
    facts = observed.facts[server]
    if facts.sync is _CONVERGED and not _awaits_stage(ctx, server):
        return conditions.WELL
    presence, ack = conditions.ONLINE if facts.links else conditions.OFFLINE, facts.report
    if ack is None:
        if facts.links:
            return conditions.Condition(conditions.UNKNOWN, conditions.CHANGING, presence)
        is_installed = facts.refused or observed.targets[server].name in _server_set_cache(ctx).installed
        return conditions.PLANNED._replace(presence=presence) if is_installed else conditions.PLANNED
    return conditions.Condition(role_states.server_health(ack), _progress(ctx, server, ack), presence)


def has_ever_connected(ctx: context.RequestContext, server: names.ServerId | None) -> bool:
    """Return whether a server has ever connected. `server` is None for a server that has no identity yet."""
    return server is not None and server_condition(ctx, server).presence != conditions.NOT_INSTALLED


def _awaits_stage(ctx: context.RequestContext, server: names.ServerId) -> bool:
    return server in _server_set_cache(ctx).staged and not ctx.convergence.expected.is_reached_by_staged_rollout(server)


def is_ack_current(ctx: context.RequestContext, server: names.ServerId, ack: messages.AckState) -> bool:
    """Return whether an ack describes the revision that its server is meant to run."""
    observed = ctx.convergence
    early = observed.expected.for_server(server, observed.targets[server].site)
    return (ack.version, ack.digest) == (early or (observed.version, observed.digest))


def _progress(ctx: context.RequestContext, server: names.ServerId, ack: messages.AckState) -> str:
    observed = ctx.convergence
    facts = observed.facts[server]
    if observed.is_waiting_for_window(server):
        return conditions.SCHEDULED
    if not is_ack_current(ctx, server, ack):
        return conditions.CHANGING if facts.links else conditions.SCHEDULED
    has_arrived = (
        facts.done
        or ack.level >= messages.Level.READY
        or (bool(ack.roles) and all(map(role_states.has_finished_starting, ack.roles)))
    )
    if not has_arrived:
        return conditions.CHANGING
    return conditions.SCHEDULED if _awaits_stage(ctx, server) else conditions.CURRENT


class _Revisions:
    """Caches the documents of the revisions that waiting servers run or wait for."""

    def __init__(self) -> None:
        self.expanded: dict[int, expansion.Expanded] = {}


async def load_revisions(ctx: context.RequestContext) -> None:
    """Load the documents that `roles_changed_by_awaited` needs."""
    cache, observed = ctx.component(_Revisions), ctx.convergence
    running = collections.Counter(
        version.revision
        for server in observed.targets
        if (ack := observed.facts[server].ack) and server_condition(ctx, server).progress == conditions.SCHEDULED
        for version in by_application.versions(ack)
    )
    wanted = {next_revision(ctx), *dict(running.most_common(REVISIONS))}
    loaded = {}
    for revision in wanted - {ctx.state.version.revision}:
        if (expanded := await expanded_revision(ctx, revision)) is not None:
            loaded[revision] = expanded
    cache.expanded = loaded


async def expanded_revision(ctx: context.RequestContext, revision: int) -> expansion.Expanded | None:
    """Return the document of a revision, or None if it is no longer stored."""
    if revision == ctx.state.version.revision:
        return ctx.state.expanded
    if (cached := ctx.component(_Revisions).expanded.get(revision)) is not None:
        return cached
    document = await ctx.document(revision)
    return None if document is None else expansion.expand(document)


def next_revision(ctx: context.RequestContext) -> int:
    """Return the revision that all servers are to run: a staged one, or else the active one."""
    return next((record.version.revision for record in _staged_rollouts(ctx)), ctx.state.version.revision)


def roles_changed_by_awaited(
    ctx: context.RequestContext, name: names.ServerName, ack: messages.AckState
) -> dict[names.RoleName, bool] | None:
    """For each role that a waiting server runs, return whether the awaited revision changes the role. Return None if
    one of the two documents is not loaded.
    """
    known = {**ctx.component(_Revisions).expanded, ctx.state.version.revision: ctx.state.expanded}
    awaited, result = known.get(next_revision(ctx)), dict[names.RoleName, bool]()
    for application in tracks.application_names(ctx.state) or (applications.DEFAULT,):
        running = known.get(by_application.ack_for_applications(ack, (application,)).version.revision)
        if running is None or awaited is None:
            return None
        before, after = (
            {role.name: (node.name, role) for node in topology.nodes(one, name) for role in node.roles}
            for one in (running, awaited)
        )
        is_own = applications.membership_predicate(running.document, ctx.state.document, (application,))
        result |= {role: after.get(role) != placed for role, placed in before.items() if is_own(placed[1])}
    return result
