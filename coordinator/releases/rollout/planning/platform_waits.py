"""Finds the servers on which an application waits for a change of the platform, and keeps them waiting while a team's
release goes ahead on the other servers.

A change is *foreign* to an application if it alters the application's roles from outside its section. A server runs one
revision of an application, so it cannot start a team's change without the foreign changes that it owes.

Windows are found from the pending changes and the history, because a waiting change need not have a release record.
"""

from collections.abc import Collection, Mapping

import msgspec

from coordinator.releases.revisions import section_history
from coordinator.releases.rollout.planning import conditions, guards, owed_releases
from coordinator.releases.rollout.tracks import scopes
from coordinator.request import context, rollout_history, tracks
from coordinator.restarts import pending
from coordinator.state import state as mic_state
from coordinator.state.rollout_record import Record
from tiercast_core import names
from tiercast_core.propagation.protocol import objects, restarts

_Conditions = objects.RestartConditions
_Servers = frozenset[names.ServerName]


class Wait(msgspec.Struct, frozen=True):
    """Why a server must not start an application's newest revision now."""

    subject: str
    """Names the foreign change in a sentence."""
    window: str
    """The text of the window for which the server waits, if any."""
    is_halted: bool = False
    is_new: bool = False
    """Whether the application has yet to be given that window."""
    is_late: bool = False
    """Whether the server has already started what it should wait for."""


Waits = Mapping[names.ServerId, Wait]


class _ServersByRevision(dict[names.Version, _Servers]):
    """Caches the servers on which a revision makes a foreign change, because finding them means parsing two sources."""

    is_per_track = True


async def foreign_releases(ctx: context.RequestContext) -> list[Record]:
    """Return the unfinished foreign releases of the application of a track."""
    joint = ctx.root.state.latest_rollout.unfinished
    result = [one for one in joint if not one.applications or ctx.track in one.applications]
    own = ctx.state.latest_rollout.unfinished if ctx.track else ()
    return result + [one for one in own if await is_foreign(ctx, one)]


async def is_foreign(ctx: context.RequestContext, record: Record) -> bool:
    """Return whether a release on an application's own track is foreign, or may be so because a source is lost."""
    if record.changes_shared_part or record.policy.is_of_team:
        return record.changes_shared_part
    if not record.activated:
        return not await section_history.have_sources(ctx, ctx.state.version.revision, record.version.revision)
    return await section_history.may_edit_other_sections(ctx, record.own_revision, ctx.track)


async def is_known_to_be_foreign(ctx: context.RequestContext, record: Record) -> bool:
    """Do what `is_foreign` does, but do not count a lost source."""
    if record.changes_shared_part or record.policy.is_of_team or not record.activated:
        return record.changes_shared_part
    return await section_history.edits_other_sections(ctx, record.own_revision, ctx.track)


async def waiting_servers(ctx: context.RequestContext) -> Waits:
    """Return the servers on which a foreign change waits for its window, or belongs to a halted release."""
    owed = {server: _owed(ctx, ctx.state, server) for server in pending.restarts_by_server(ctx)}
    windows = {server: one.period for server, one in owed.items() if one is not None and one.period}
    result = {}
    for server, revision in (await _newest_foreign_revisions(ctx, windows)).items():
        subject = f"revision {revision}" if revision else "an earlier change of the platform"
        result[server] = Wait(subject, windows[server])
    unfinished = (*ctx.root.state.latest_rollout.unfinished, *ctx.state.latest_rollout.unfinished)
    for record in await foreign_releases(ctx) if any(one.is_halted for one in unfinished) else ():
        if record.is_halted and record.activated and not record.is_replaced:
            scope = await scopes.of_revision(ctx, record.own_revision)
            affected = ctx.state.document.servers if scope is None else scope.servers
            for server in owed_releases.unstarted_servers(ctx.convergence, record, affected):
                if (one := owed.get(server)) is not None and not restarts.overrides_halt(one):
                    result[server] = Wait(guards.describe(record), one.period, is_halted=True)
    return result


async def _newest_foreign_revisions(
    ctx: context.RequestContext, servers: Collection[names.ServerId]
) -> dict[names.ServerId, int]:
    """Return the newest foreign revision that each server owes. It is 0 if the server is further behind than the
    history reaches, and so may owe one.
    """
    result: dict[names.ServerId, int] = {}
    running = {server: pending.running_revision(ctx, server) for server in servers}
    revision = ctx.state.version.revision
    while running := {server: runs for server, runs in running.items() if runs < revision}:
        if not (parent := rollout_history.previous_revision(ctx, revision)):
            return result | dict.fromkeys(running, 0)
        changed = await _servers_with_foreign_change(ctx, revision)
        for server in [one for one in running if ctx.convergence.targets[one].name in changed]:
            result[server] = revision
            del running[server]
        revision = parent
    return result


async def _servers_with_foreign_change(ctx: context.RequestContext, revision: int) -> _Servers:
    known, version = ctx.component(_ServersByRevision), names.Version(ctx.state.version.generation, revision)
    if (servers := known.get(version)) is not None:
        return servers
    entry = next((one for one in ctx.state.rollouts.values() if one.version == version), None)
    servers = frozenset()
    if entry is None or tracks.affects_applications(entry, ctx.applications):
        is_joint = not ctx.track or (entry is not None and len(entry.applications) > 1)
        if is_joint or await section_history.may_edit_other_sections(ctx, revision, ctx.track):
            scope = await scopes.of_revision(ctx, revision)
            servers = frozenset(ctx.state.document.servers if scope is None else scope.servers)
    for pruned in [one for one in known if one.revision not in ctx.state.records]:
        del known[pruned]
    known[version] = servers
    return servers


def _owed(
    ctx: context.RequestContext, state: mic_state.State, server: names.ServerId, revision: int = 0
) -> _Conditions | None:
    """Return the conditions under which a server starts a revision, by default the active one of `state`. The server's
    next restart may be an earlier one, for an urgent fix.
    """
    entry, running = ctx.convergence.targets[server], pending.running_revision(ctx, server)
    owed = restarts.combine_conditions(
        one.change.conditions
        for one in pending.changes_of(ctx, state)
        if entry.name in one.servers
        and restarts.applies_to_switch(one.change, running, revision or state.version.revision)
    )
    if owed is None:
        return None
    return msgspec.structs.replace(owed, period=restarts.maintenance_window_text(owed, entry.site, state.document))


def window_of(ctx: context.RequestContext, state: mic_state.State, server: names.ServerId, revision: int = 0) -> str:
    """Return the text of the window in which a server starts a revision, by default the active one of `state`."""
    owed = _owed(ctx, state, server, revision)
    return "" if owed is None else owed.period


def hurried_servers(ctx: context.RequestContext, waits: Waits, after: mic_state.State) -> dict[names.ServerId, str]:
    """Return the servers that the state `after` frees from their wait, each with the window that it gets instead."""
    staged, result = after.latest_rollout.staged, {}
    revisions = (0, staged.version.revision) if staged is not None and staged.policy.is_of_team else (0,)
    for server, wait in waits.items():
        for later in (_owed(ctx, after, server, revision) for revision in revisions):
            if later is None or wait.is_late:
                result[server] = ""
            elif wait.window not in {"", later.period} or (wait.is_halted and restarts.overrides_halt(later)):
                result[server] = later.period
    return result


def with_restored_waits(
    ctx: context.RequestContext, after: mic_state.State, waits: Waits
) -> objects.RestartPolicy | None:
    """Return the restart policy of `after`, in which some servers wait as they do now. They keep the entries of the
    revisions that are already active, and the entries of the new revisions override nothing on them. A new wait gets
    an entry of its own.
    """
    active, targets = ctx.state.version.revision, ctx.convergence.targets
    servers = frozenset(targets[server].name for server in waits)
    with_window = frozenset(targets[server].name for server, wait in waits.items() if wait.window)
    added = {targets[server].name: _Conditions(wait.window) for server, wait in waits.items() if wait.is_new}
    earlier = [
        pending.PendingChange(one.change, one.servers & servers)
        for one in pending.changes_of(ctx, ctx.state)
        if one.change.revision <= active and not one.change.withdrawn
    ]
    result = list(pending.inline_removed_windows(ctx, earlier, ctx.state.document, after.document))
    for one in pending.changes_of(ctx, after):
        result.append(pending.PendingChange(one.change, one.servers - servers))
        if one.change.revision > active or one.change.withdrawn:
            owed = one.change.conditions
            kind = restarts.REVERT if owed.kind == restarts.REVERT else restarts.PLANNED
            for group, period, own_kind in (
                (with_window.difference(added), "", kind),
                (frozenset(added), "", restarts.PLANNED),  # an undo would start before the new window
                (servers - with_window, owed.period, kind),
            ):
                result.append(
                    pending.with_conditions(
                        pending.PendingChange(one.change, one.servers & group),
                        period=period,
                        kind=own_kind,
                        together=False,
                        forced=False,
                        overdue=False,
                    )
                )
    result += pending.group_by_conditions(after.version.revision, added)
    return conditions.with_changes(after, result)
