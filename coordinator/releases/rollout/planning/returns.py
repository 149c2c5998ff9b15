"""Keeps the revert of an unconfirmed change from starting a release that the change has withdrawn.

The revision before the change contains that release, although the servers that were waiting for their windows have
never run it. `Target.returns` lists these servers with the revision that they ran, to which their agents return
instead.

Invariant: an entry lasts until the change is confirmed or aborted, or until its servers have left the reverted change.
"""

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence

import msgspec

from coordinator.releases.rollout.planning import application_calls, restart_queue
from coordinator.releases.rollout.tracks import scopes
from coordinator.request import context, rollout_history, tracks
from coordinator.restarts import pending
from coordinator.state import state as mic_state
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.propagation.protocol import objects, restarts

_Entry = tuple[int, pending.PendingChange]
_Waiter = tuple[str, names.ServerName]
"""An application on a server."""


async def after_commit(
    ctx: context.RequestContext, after: mic_state.State, *, is_reverted: bool = False
) -> tuple[objects.Return, ...]:
    """Return `Target.returns` for the next state of the whole system. `is_reverted` means that this state reverts the
    unconfirmed change automatically.
    """
    before, current = _unconfirmed_revision(ctx.state), _unconfirmed_revision(after)
    entries: list[_Entry] = []
    for revision, owed in pending.returns_of(ctx.state):
        if revision == current or revision != before or is_reverted:
            entries.append((revision, _servers_to_return(ctx, revision, owed, is_open=revision == current)))
    if current and current != before and after.latest_rollout.migration is None:
        entries += [(current, owed) async for owed in _waiting_for_withdrawn_releases(ctx, after)]
    return tuple(
        objects.Return(revision, change)
        for revision, owed in entries
        for change in pending.encode_changes((owed,), after.document)
    )


def _unconfirmed_revision(state: mic_state.State) -> int:
    target = None if state.content.target is None else state.content.target.content
    if target is None or target.unconfirmed is None:
        return 0
    is_staged = target.prepared is not None and target.unconfirmed.previous.revision == target.active.revision
    return (target.prepared if is_staged and target.prepared else target.active).revision


def _servers_to_return(
    ctx: context.RequestContext, revision: int, owed: pending.PendingChange, *, is_open: bool
) -> pending.PendingChange:
    """Keep the servers that run the unconfirmed `revision`, or that may still go straight to it. Once the revision is
    no longer open, only an offline server may do that.
    """
    view, remaining = ctx.convergence, set()
    for server, entry in view.targets.items():
        if entry.name in owed.servers:
            runs = pending.running_revision(ctx, server, owed.change.application)
            if runs == revision or (runs <= owed.change.revision and (is_open or not view.facts[server].links)):
                remaining.add(entry.name)
    return pending.PendingChange(owed.change, frozenset(remaining))


async def _waiting_for_withdrawn_releases(
    ctx: context.RequestContext, after: mic_state.State
) -> AsyncIterator[pending.PendingChange]:
    """Yield the servers that wait for a window to start a value which the unconfirmed revision of `after` replaces, and
    those that wait to switch to a new address or port together with them.
    """
    if not pending.has_pending_restarts(ctx):
        return
    document = after.expanded
    if after.prepared is not None:
        document = await restart_queue.expanded_revision(ctx, after, after.prepared.record.revision)
    groups, returning = [], set[_Waiter]()
    for name in tracks.application_names(ctx.state) or ("",):
        view = tracks.context_for_application(ctx, name)
        for runs, waiting in sorted(_waiting_for_windows(view).items()):
            groups.append((name, runs, waiting))
            withdrawn = await _servers_of_withdrawn_values(view, runs, document)
            returning.update((name, server) for server in withdrawn.intersection(waiting))
    revisions = {(name, server): runs for name, runs, waiting in groups for server in waiting}
    returning = await _with_other_sides_of_calls(ctx, returning, revisions)
    for name, runs, waiting in groups:
        conditions = {server: one for server, one in waiting.items() if (name, server) in returning}
        for owed in pending.group_by_conditions(runs, conditions, name):
            yield owed


async def _with_other_sides_of_calls(
    ctx: context.RequestContext, returning: set[_Waiter], revisions: Mapping[_Waiter, int]
) -> set[_Waiter]:
    """Add the applications that wait for a new address or port together with a `returning` one. `revisions` holds the
    revision to which each waiting application would return.
    """
    partners: dict[_Waiter, set[_Waiter]] = {}
    for call in application_calls.in_state(ctx, ctx.state) if returning else ():
        sides = {(side.application, side.name) for side in call.sides}
        if all(side in revisions for side in sides):
            values = [await application_calls.value_in_revision(call, revisions[side]) for side in sides]
            for side in sides if {None, call.value}.isdisjoint(values) else ():
                partners.setdefault(side, set()).update(sides)
    result, added = set(returning), returning
    while added := {other for side in added for other in partners.get(side, ())} - result:
        result |= added
    return result


def _waiting_for_windows(
    ctx: context.RequestContext,
) -> dict[int, dict[names.ServerName, objects.RestartConditions]]:
    """Return the conditions of the servers that wait to start the active revision, by the revision that they run."""
    state = ctx.state
    listed = pending.by_server(state.target, state.document)
    result: dict[int, dict[names.ServerName, objects.RestartConditions]] = {}
    for server, entry in ctx.convergence.targets.items():
        runs = pending.running_revision(ctx, server)
        changes = [one for one in listed.get(entry.name, ()) if not one.withdrawn]
        changes = [one for one in changes if runs < one.revision <= state.version.revision]
        if fix := restarts.postponed_fix(changes, is_halted=False):  # the server must not lose its fix
            runs, changes = fix, [one for one in changes if one.revision > fix]
        owed = restarts.combine_conditions(one.conditions for one in changes)
        if owed is not None and owed.period and runs in state.records:
            result.setdefault(runs, {})[entry.name] = owed
    return result


async def _servers_of_withdrawn_values(
    ctx: context.RequestContext, runs: int, document: expansion.Expanded
) -> set[names.ServerName]:
    """Return the servers for which a revision after `runs` has set a value that `document` replaces."""
    result: set[names.ServerName] = set()
    for revision in [one for one in ctx.state.records if runs < one <= ctx.state.version.revision]:
        if not rollout_history.was_never_active(ctx, revision) and (scope := await scopes.of_revision(ctx, revision)):
            result.update(scope.servers_losing_values(ctx.state.expanded, document))
    return result


def with_restored_waits(
    ctx: context.RequestContext, changes: Iterable[pending.PendingChange], previous: int
) -> Sequence[pending.PendingChange]:
    """Return the pending changes of an automatic revert, in which the returning servers wait for the revision
    `previous` as they did before. The unconfirmed change may have removed their windows.
    """
    result, unconfirmed = list(changes), _unconfirmed_revision(ctx.state)
    for revision, waiting in pending.returns_of(ctx.root.state):
        application = waiting.change.application
        if revision != unconfirmed or (ctx.applications and application not in {"", *ctx.applications}):
            continue
        application = application if len(ctx.applications) > 1 else ""
        others = (
            pending.PendingChange(one.change, one.servers - waiting.servers)
            if one.change.application == application and waiting.change.revision < one.change.revision <= previous
            else one
            for one in result
        )
        restored = msgspec.structs.replace(waiting.change, revision=previous, application=application)
        result = _insert_by_revision(list(others), pending.PendingChange(restored, waiting.servers))
    return result


def _insert_by_revision(
    changes: list[pending.PendingChange], added: pending.PendingChange
) -> list[pending.PendingChange]:
    revision = added.change.revision
    earlier = [one for one in changes if one.change.revision <= revision]
    return [*earlier, added, *(one for one in changes if one.change.revision > revision)]
