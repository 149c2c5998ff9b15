"""Collects the facts about the running system that `policy.resolve` needs."""

from collections.abc import Collection, Mapping

import msgspec

from coordinator.releases.revisions import active_grants, document_source, secret_pins
from coordinator.releases.rollout.planning import owed_releases, strategy, trials, windows
from coordinator.releases.rollout.rules import joint_settings, policy
from coordinator.releases.rollout.tracks import composition, request, scopes
from coordinator.request import context, tracks
from coordinator.restarts import pending
from coordinator.state.rollout_record import Policy, PolicyValueSource
from tiercast import errors
from tiercast_core.document import maintenance_windows, model, rollout_settings, topology
from tiercast_core.document.applications import DEFAULT
from tiercast_core.document.changes import application_changes, diff, transition
from tiercast_core.propagation.protocol import objects


async def situation_for_change(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    document: model.Document,
    plan: transition.Plan,
) -> policy.Situation:
    """Return the facts that do not depend on the rollout in progress or on the caller."""
    restored = change.source.revision if change.is_rollback else 0
    return policy.Situation(
        undone=undone_keep(ctx, restored) if change.is_rollback else objects.MinReadyReplicas(),
        awaited_window=windows.awaited_window(ctx) if change.rotations else "",
        site_windows=site_windows(ctx, document, plan.difference, change.applications),
        affects_service=any(map(ctx.state.expanded.by_server.get, plan.difference.affected_servers)),
        restores_untried=bool(restored) and await contains_untried_release(ctx, restored),
    )


async def overruled_teams(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    requested: document_source.Prepared,
    difference: diff.Difference,
) -> tuple[str, ...]:
    """Return the applications with a grant whose `auto_revert` alone would undo a change that is not only theirs. A
    team can make its programs fail, so that setting would let it undo the changes of others.
    """
    document, granted = requested.document, await active_grants.granted_applications(ctx)
    if not granted or rollout_settings.of_document(document).auto_revert:
        return ()
    concerned = change.applications if len(change.applications) == 1 else sections_in_service(ctx, document, difference)
    reverting = tuple(name for name in concerned if rollout_settings.of_application(document, name).auto_revert)
    if not reverting or not granted.issuperset(reverting):
        return ()
    return () if await _is_of_one_section(ctx, change.applications or concerned, requested) else reverting


async def trial_for_change(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    requested: document_source.Prepared,
    plan: transition.Plan,
) -> policy.Trial | None:
    """Return what a change needs of the default stages. The failure of a team's program reverts only a change of that
    team's own section; see `overruled_teams`.
    """
    trial = await trials.needs_of_change(ctx, change, [(file.name, file.text) for file in requested.texts], plan)
    if trial is None or not (granted := await active_grants.granted_applications(ctx)):
        return trial
    concerned = change.applications or tuple(sections_in_service(ctx, requested.document, plan.difference))
    if granted.isdisjoint(concerned) or await _is_of_one_section(ctx, concerned, requested):
        return trial
    return msgspec.structs.replace(trial, may_revert=False)


async def _is_of_one_section(
    ctx: context.RequestContext, applications: Collection[str], requested: document_source.Prepared
) -> bool:
    active = await secret_pins.active_document(ctx)
    return len(applications) == 1 and not await composition.changes_shared_part(active, requested)


def settings(document: model.Document, applications: Collection[str]) -> model.Document:
    """Return a document whose `rollout` section is the one for a change of a single application. For any other change,
    return the document itself; see `settings_of_change`.
    """
    own = document.applications.get(next(iter(applications))) if len(applications) == 1 else None
    if own is None or (own.rollout is None and not own.window):
        return document
    common = rollout_settings.of_document(document)
    section = msgspec.structs.replace(own.rollout or common, window=own.window or common.window)
    return msgspec.structs.replace(document, rollout=section)


def settings_of_change(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    document: model.Document,
    difference: diff.Difference,
) -> tuple[model.Document, Mapping[str, str]]:
    """Return a document whose `rollout` section is the one for a change, and the settings in which the applications of
    a joint change contradict each other.
    """
    sections = {} if len(change.applications) == 1 else sections_in_service(ctx, document, difference)
    common = rollout_settings.of_document(document)
    if all(one == common for one in sections.values()):
        return settings(document, change.applications), {}
    section, contradictions = joint_settings.combine(sections, strategy.affected_servers(ctx, document, difference))
    section = msgspec.structs.replace(section, window=common.window)
    return msgspec.structs.replace(document, rollout=section), contradictions


def sections_in_service(
    ctx: context.RequestContext, document: model.Document, difference: diff.Difference
) -> dict[str, model.Rollout]:
    """Return the `rollout` section of each application whose roles change on a server that is and stays in service.
    The opening or closing of a site therefore concerns none.
    """
    active, result = ctx.state.expanded, {}
    for name in sorted({DEFAULT, *document.applications}) if document.applications else ():
        roles = application_changes.restrict_difference(difference, (name,), active.document, document).roles
        servers = (location.server for one in roles for location in one.locations)
        if any(active.by_server.get(server) and server in document.servers for server in servers):
            result[name] = rollout_settings.of_application(document, name)
    return result


def check_contradictions(kind: policy.Kind, resolved: Policy, contradictions: Mapping[str, str]) -> None:
    """Raise `RefusedError` if a joint release would use a setting in which its applications contradict each other. An
    adoption, an upgrade and an undo cannot be divided, so they go ahead.
    """
    if kind not in {policy.Kind.APPLY, policy.Kind.ROTATION} or resolved.kind or resolved.forced:
        return
    for name, reason in contradictions.items():
        if resolved.origins.get(name) is PolicyValueSource.DOCUMENT:
            raise errors.RefusedError(
                f"the applications of this joint release contradict each other: {reason}",
                hint="give each application its own copy of the shared value and release them one by one with --app, "
                f"or pass --{name.replace('_', '-')} for the whole change",
            )


def undone_keep(ctx: context.RequestContext, since: int) -> objects.MinReadyReplicas:
    """Return how many replicas stay up while the revisions after `since` are undone. The numbers come from the rollouts
    of those revisions, or else from the changes that servers still owe, or else from the active document.
    """
    later = (entry for entry in ctx.state.rollouts.values() if entry.version.revision > since)
    undone = (entry for entry in later if tracks.affects_applications(entry, ctx.applications))
    owed = (one.change.conditions for one in pending.drop_started(ctx, pending.changes_of(ctx, ctx.state)))
    for changes in (undone, owed):
        keeps = (objects.MinReadyReplicas(change.keep, change.keep_per) for change in changes if change.keep)
        if strictest := max(keeps, key=lambda keep: keep.replicas, default=None):
            return strictest
    return policy.keep_of(settings(ctx.state.document, ctx.applications))


async def contains_untried_release(ctx: context.RequestContext, restored: int) -> bool:
    """Return whether a revision contains a release that waits for its window, and that no server has started."""
    view = ctx.convergence
    for record in ctx.state.latest_rollout.unfinished:
        if record.activated and record.policy.window and not record.ignores_window and record.own_revision <= restored:
            scope = await scopes.of_revision(ctx, record.own_revision)
            if scope is not None and scope.servers.isdisjoint(owed_releases.started_servers(view, record)):
                return True
    return False


def site_windows(
    ctx: context.RequestContext,
    document: model.Document,
    difference: diff.Difference,
    applications: Collection[str] = (),
) -> frozenset[str]:
    """Return the windows of the sites and of the `applications` that a change affects, or nothing if none of them has a
    window of its own.
    """
    active = ctx.state.document
    entries = (document.applications.get(name) or active.applications.get(name) for name in applications)
    own = frozenset("" if one is None else one.window for one in entries)
    if (own and all(own)) or not any(map(maintenance_windows.has_site_windows, (document, active))):
        return own - {""}
    places = topology.site_by_server(active)
    sites = {places[server] for server in difference.affected_servers if server in places}
    return (own - {""}).union(maintenance_windows.of_change(active, document, site) for site in sites)
