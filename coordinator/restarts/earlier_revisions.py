"""Works out which earlier revisions the target names, and for which sites.

The coordinator only makes these revisions available. Each server agent decides whether it runs one
(`servershell.restarts.earlier_revisions`), so the choice also works while the site is offline.
"""

import itertools
from collections.abc import Iterable, Iterator, Mapping

from coordinator.request import context, rollout_history, tracks
from coordinator.restarts import pending, restart_status, urgent_fixes
from coordinator.state import state as mic_state
from tiercast_core import names
from tiercast_core.document import secret_references
from tiercast_core.propagation.protocol import objects, restarts

_Need = tuple[int, names.SiteName]


def required(ctx: context.RequestContext, state: mic_state.State) -> tuple[objects.EarlierRevision, ...]:
    """Return `Target.earlier_revisions` for a state of the whole system."""
    needs = set(_for_returns(ctx, state))
    canaries_run: dict[int, set[int]] = {}
    withdrawn: dict[int, set[int]] = {}
    for view, own in _applications_with_fixes_or_rotations(ctx, state):
        found = {
            *_for_fixes(view, own),
            *_for_missed_rotations(view, own),
            *_for_started_rotations(view, own),
        }
        needs.update(found)
        for (revision, site), staged in _for_undos(view, own):
            needs.add((revision, site))
            withdrawn.setdefault(revision, set()).update(staged)
        for revision in {revision for revision, _ in found}:
            passed = urgent_fixes.passed_revisions(state, view.applications, revision)
            canaries_run.setdefault(revision, set()).update(passed)
    sites: dict[int, list[names.SiteName]] = {}
    for revision, site in sorted(needs):
        if revision in state.records:
            sites.setdefault(revision, []).append(site)
    result = []
    for revision, listed in sites.items():
        staged = tuple(sorted(withdrawn.get(revision, ())))
        result.append(objects.EarlierRevision(_pointer(state, revision), tuple(listed), withdrawn=staged))
        if runs := tuple(sorted(canaries_run.get(revision, ()))):
            result.append(objects.EarlierRevision(_pointer(state, revision + 1), tuple(listed), revision, runs))
    return tuple(result)


def _pointer(state: mic_state.State, revision: int) -> objects.RevisionPointer:
    record = state.records[revision]
    return objects.RevisionPointer(record.revision, record.digest, record.size_bytes)


def _applications_with_fixes_or_rotations(
    ctx: context.RequestContext, state: mic_state.State
) -> Iterator[tuple[context.RequestContext, mic_state.State]]:
    restart_policy = None if state.content.target is None else state.content.target.content.restart_policy
    owing = {
        change.application
        for change in (restart_policy and restart_policy.pending) or ()
        if change.conditions.rotates or restarts.overrides_halt(change.conditions)
    }
    listed = tracks.application_names(state)
    if owing and not listed:
        yield ctx, state
    for name in (one for one in listed if owing & {one, ""}):
        view = tracks.context_for_track(ctx, name)
        is_committed = state is ctx.state
        yield view, view.state if is_committed else tracks.project_state(state, name, frozenset((name,)))


def _for_fixes(ctx: context.RequestContext, state: mic_state.State) -> Iterator[_Need]:
    """Yield the postponed fixes. A server that waited for its fix during a freeze could not follow a later rotation."""
    rotations = [one for one in pending.changes_of(ctx, state) if one.change.conditions.rotates]
    for server, fix in urgent_fixes.postponed_servers(ctx, state).items():
        entry = ctx.convergence.targets[server]
        owes_rotation = any(entry.name in one.servers and one.change.revision > fix for one in rotations)
        if not (owes_rotation and restart_status.frozen_until(ctx, objects.RestartConditions(), entry.site)):
            yield fix, entry.site


def _for_undos(ctx: context.RequestContext, state: mic_state.State) -> Iterator[tuple[_Need, tuple[int, ...]]]:
    """Yield the undos that servers owe before later changes, each with the staged revision that it withdraws, if any. A
    server starts the undo alone if the deadline of a confirmation passes, or if a freeze or a window delays the later
    changes.
    """
    changes = pending.changes_of(ctx, state)
    undoing = set[str]().union(*(one.servers for one in changes if one.change.conditions.kind == restarts.REVERT))
    for server, entry in ctx.convergence.targets.items() if undoing else ():
        if entry.name not in undoing or (runs := pending.running_revision(ctx, server)) not in ctx.state.records:
            continue
        own = [
            one.change
            for one in changes
            if entry.name in one.servers and restarts.applies_to_switch(one.change, runs, state.version.revision)
        ]
        if undo := restarts.undo_revision(own):
            yield (undo, entry.site), ()
        elif restarts.undo_prefix_length(own):
            yield (rollout_history.previous_revision(ctx, runs), entry.site), (runs,)


def _for_missed_rotations(ctx: context.RequestContext, state: mic_state.State) -> Iterator[_Need]:
    """Among the servers of a site that owe a rotation, one may have missed an earlier rotation too. Yield the newest
    revision that they run, if they do not all run it.
    """
    owed = [one for one in pending.changes_of(ctx, state) if one.change.conditions.rotates]
    running: dict[names.SiteName, set[int]] = {}
    for server, entry in ctx.convergence.targets.items() if owed else ():
        revisions = [one.change.revision for one in owed if entry.name in one.servers]
        if revisions and (runs := pending.running_revision(ctx, server)) < max(revisions):
            running.setdefault(entry.site, set()).add(runs)
    for site, numbers in running.items():
        newest = max(numbers)
        if len(numbers) > 1 and newest <= state.version.revision and not rollout_history.was_never_active(ctx, newest):
            yield newest, site


def _for_started_rotations(ctx: context.RequestContext, state: mic_state.State) -> Iterator[_Need]:
    """Yield the rotations that a connected server owes before a later change, if another server of its site shares a
    secret with it and has made the rotation. The server then need not wait for the downloads of the later change.
    """
    changes = pending.changes_of(ctx, state)
    # An urgent change or an undo may remove a fault of the revisions before it, so no server may start those.
    undoing = (one for one in changes if one.change.conditions.kind in {restarts.URGENT, restarts.REVERT})
    oldest = max((one.change.revision for one in undoing), default=0)
    owed = [
        one
        for one in changes
        if one.change.conditions.rotates
        and oldest <= one.change.revision < state.version.revision
        and not rollout_history.was_never_active(ctx, one.change.revision)
    ]
    running: dict[names.SiteName, dict[names.ServerName, int]] = {}
    for server, entry in ctx.convergence.targets.items() if owed else ():
        if ctx.convergence.facts[server].links:
            running.setdefault(entry.site, {})[entry.name] = pending.running_revision(ctx, server)
    for one, (site, revisions) in itertools.product(owed, running.items()):
        ahead = {name for name, runs in revisions.items() if runs >= one.change.revision}
        behind = one.servers.intersection(revisions) - ahead
        if ahead and behind and _secrets_of(state, ahead) & _secrets_of(state, behind):
            yield one.change.revision, site


def _secrets_of(state: mic_state.State, servers: Iterable[names.ServerName]) -> set[secret_references.Reference]:
    return {one for server in servers for one in secret_references.of_server(state.expanded, server)}


def _for_returns(ctx: context.RequestContext, state: mic_state.State) -> Iterator[_Need]:
    returns = pending.returns_of(state)
    sites: Mapping[names.ServerName, names.SiteName] = (
        {entry.name: entry.site for entry in ctx.convergence.targets.values()} if returns else {}
    )
    for _, owed in returns:
        yield from ((owed.change.revision, sites[server]) for server in owed.servers & sites.keys())
