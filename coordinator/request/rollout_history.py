"""Reports the current state or the final outcome of each revision's rollout. Also chooses the revision that a
rollback restores.

After a coordinator failover, the servers need time to reconnect. Until that time has passed, the rollout of the
active revision is reported with its stored state.
"""

import re
from collections.abc import Iterator

import msgspec

from coordinator.request import context, release_names, tracks
from coordinator.state import records as state_records
from tiercast import errors
from tiercast.api import findings
from tiercast_core import names
from tiercast_core.propagation import convergence

ACTIVE = "active"
UNPROVEN_SERVERS = 1000  # keeps a history entry small; with more, a rollout ends only when it has converged
_OPEN = frozenset({convergence.RolloutState.RUNNING, convergence.RolloutState.REACHED})
_ENDED = frozenset({convergence.RolloutState.REACHED, convergence.RolloutState.FAILED})
_REVISION = re.compile(r"r?([1-9][0-9]{0,17})", re.ASCII)


def find(ctx: context.RequestContext, word: str) -> state_records.Rollout:
    """Return the rollout named by an id, by a revision (`42` or `r42`) or by `active`. The first revision of a
    release stands for the one with which the release became active. Raises `NotFoundError` if
    no such rollout is stored.
    """
    known = ctx.state.rollouts
    entry = known.get(ctx.state.rollout if word == ACTIVE else names.RolloutId(word))
    revision = _REVISION.fullmatch(word)
    if entry is None and revision is not None:
        number = int(revision[1])
        if any(one.staged and one.staged.first_version.revision == number for one in ctx.root.state.tracks.values()):
            raise errors.NotFoundError(
                f"revision {number} is not active yet, because it is being rolled out in stages",
                hint="run `tiercast rollout` to see its progress",
            )
        entry = _of_revision(ctx, release_names.activated_as(ctx, number) or number)
    if entry is None:
        raise errors.NotFoundError(
            f"there is no rollout {word[:64]}, or it is no longer kept",
            hint=findings.suggest(word[:64], list(known), "run `tiercast history` to list the revisions"),
        )
    return entry


def is_active(ctx: context.RequestContext, rollout: state_records.Rollout) -> bool:
    return rollout.id == ctx.state.rollout


def continuation(ctx: context.RequestContext, rollout: state_records.Rollout) -> state_records.Rollout:
    """Return the rollout whose progress is that of `rollout`. A revision that only opens or closes sites leaves an
    application's release in force, so the active rollout continues that release.
    """
    if not rollout.applications or rollout.state != convergence.RolloutState.SUPERSEDED:
        return rollout
    changes = (one.id for one in tracks.history_of_applications(ctx.state, ctx.applications) if not one.keeps_versions)
    return ctx.state.rollouts.get(ctx.state.rollout, rollout) if next(changes, "") == rollout.id else rollout


def with_current_state(ctx: context.RequestContext, rollout: state_records.Rollout) -> state_records.Rollout:
    """Return a rollout's history entry. If the rollout's revision is active, the entry gets the current state and
    server counts.
    """
    if not is_active(ctx, rollout):
        return rollout
    summary, released = ctx.convergence.summary, ctx.convergence.released_count
    state = summary.state
    if state in _OPEN and not ctx.settled:  # servers are still connecting after a failover
        before = rollout.state
        state = convergence.RolloutState(before) if before in _ENDED else convergence.RolloutState.RUNNING
    return msgspec.structs.replace(
        rollout,
        state=state,
        ready=summary.ready - released,
        reachable=summary.reachable - released,
        asked=summary.asked - released,
        converged_ms=converged_ms(ctx, rollout),
    )


def converged_ms(ctx: context.RequestContext, rollout: state_records.Rollout) -> float | None:
    """Return the milliseconds from the activation of a revision until all servers were ready, or None if they are
    not ready yet. If a previous coordinator activated the revision, the time is computed from the wall clock.
    """
    if rollout.converged_ms is not None:
        return rollout.converged_ms
    converged_at = ctx.convergence.converged_at
    if converged_at is None:
        return None
    activated_at = ctx.rollout_progress.activated_at.get(rollout.id)
    if activated_at is not None:
        return (converged_at - activated_at) * 1000
    ago = ctx.clock.monotonic() - converged_at
    return max(0.0, ctx.clock.wall() - ago - rollout.started) * 1000


def elapsed_s(ctx: context.RequestContext, rollout: state_records.Rollout) -> float:
    """Return the seconds since the activation, or the time that the rollout took if it has converged."""
    duration_ms = converged_ms(ctx, rollout) if is_active(ctx, rollout) else rollout.converged_ms
    if duration_ms is not None:
        return duration_ms / 1000
    activated_at = ctx.rollout_progress.activated_at.get(rollout.id)
    if activated_at is not None:
        return ctx.clock.monotonic() - activated_at
    return max(0.0, ctx.clock.wall() - rollout.started)


def is_finish_unrecorded(ctx: context.RequestContext) -> bool:
    """Return whether the rollout of the active revision has finished but is still recorded as running in the store."""
    entry = ctx.state.rollouts.get(ctx.state.rollout)
    if entry is None or entry.state != convergence.RolloutState.RUNNING:
        return False
    return with_current_state(ctx, entry).state != convergence.RolloutState.RUNNING


def with_end_noted(ctx: context.RequestContext, rollout: state_records.Rollout) -> state_records.Rollout:
    """Return the `with_current_state` of the active rollout. If no reachable server has anything left to start, note
    which servers have yet to prove that they can run the revision.
    """
    current, view = with_current_state(ctx, rollout), ctx.convergence
    if current.state not in _ENDED or not ctx.settled:
        return current
    behind = [server for server in view.targets if view.facts[server].sync is not convergence.Sync.CONVERGED]
    if any(view.facts[server].links and view.is_waiting_for_window(server) for server in behind):
        return current
    unproven = tuple(server for server in behind if not has_proven(ctx, current, server))
    return current if len(unproven) > UNPROVEN_SERVERS else msgspec.structs.replace(current, unproven=unproven)


def _is_monitored(ctx: context.RequestContext) -> bool:
    record = ctx.state.latest_rollout.in_progress
    return record is not None and record.activated


def has_proven(ctx: context.RequestContext, rollout: state_records.Rollout, server: names.ServerId) -> bool:
    """Return whether the active rollout has ended and a server has been ready with its revision. A later failure of
    that server is a problem of the system, and not the result of the rollout.
    """
    if _is_monitored(ctx):
        return False
    if rollout.converged_ms is not None or ctx.convergence.converged_at is not None:
        return True
    return rollout.unproven is not None and server not in rollout.unproven


def active_outcome(ctx: context.RequestContext, rollout: state_records.Rollout) -> str:
    """Return the state of the active rollout, without what has happened to its servers since it succeeded."""
    current, facts = with_current_state(ctx, rollout), ctx.convergence.facts
    if _is_monitored(ctx) or (current.converged_ms is None and current.unproven is None):
        return str(current.state)
    if current.converged_ms is not None:
        return str(convergence.RolloutState.CONVERGED)
    unproven = (facts[server] for server in current.unproven or () if server in ctx.convergence.targets)
    is_open = any(
        one.sync is convergence.Sync.LOST or (one.reachable and one.sync is not convergence.Sync.CONVERGED)
        for one in unproven
    )
    return str(
        current.state
        if is_open or len(current.unproven or ()) >= len(ctx.convergence.targets)
        else convergence.RolloutState.REACHED
    )


# --- rollback ---------------------------------------------------------------------------------------------------------

REVERTED = str(convergence.Sync.REVERTED)
"""The outcome of a revision that was not confirmed."""
_FAILED = convergence.RolloutState.FAILED
_UNDONE = frozenset({REVERTED, convergence.RolloutState.ABORTED})
_BAD = _UNDONE | {_FAILED}
_GOOD = frozenset({convergence.RolloutState.CONVERGED, convergence.RolloutState.REACHED})


def with_final_outcome(
    ctx: context.RequestContext, rollout: state_records.Rollout, *, is_scheduled: bool = False
) -> state_records.Rollout:
    """Return the history entry of the active rollout with its final outcome filled in. Call this when a new
    revision replaces the active one. `is_scheduled` means that servers still wait for their time to start it.
    """
    unproven = () if active_outcome(ctx, rollout) in _GOOD else None
    final = msgspec.structs.replace(with_current_state(ctx, rollout), was_scheduled=is_scheduled, unproven=unproven)
    view = ctx.convergence
    has_failures = any(
        view.facts[server].sync is convergence.Sync.FAILED
        and not (view.expected.is_reached_by_staged_rollout(server) or view.is_waiting_for_window(server))
        for server in view.targets
    )
    was_failing = not ctx.settled and rollout.state == _FAILED  # the servers have not reported yet
    if has_failures or was_failing:
        final = msgspec.structs.replace(final, state=_FAILED)
    if final.state == convergence.RolloutState.CONVERGED:
        return final
    ran_everywhere = final.converged_ms is not None and final.state != _FAILED
    last_state = convergence.RolloutState.CONVERGED if ran_everywhere else final.state
    return msgspec.structs.replace(
        final, state=convergence.RolloutState.SUPERSEDED, overtaken=final.overtaken or str(last_state)
    )


def outcome(ctx: context.RequestContext, revision: int) -> str:
    """Return the current state or the final outcome of a revision's rollout, or an empty string if that is
    unknown.
    """
    rollout = _of_revision(ctx, revision)
    if rollout is None:
        return ""
    if is_active(own := tracks.context_for_history_entry(ctx, rollout), rollout):
        return active_outcome(own, rollout)
    has_failed_later = recorded_outcome(rollout) == _FAILED and rollout.unproven == ()
    if rollout.converged_ms is not None and (has_failed_later or rollout.overtaken not in _BAD):
        return str(convergence.RolloutState.CONVERGED)
    if has_failed_later:
        return str(convergence.RolloutState.REACHED)
    is_interrupted = rollout.overtaken == convergence.RolloutState.RUNNING
    return str(rollout.state if is_interrupted else recorded_outcome(rollout))


def recorded_outcome(rollout: state_records.Rollout) -> str:
    """Return the outcome that a history entry has recorded, or else its last stored state."""
    return rollout.overtaken or rollout.state


def _of_revision(ctx: context.RequestContext, revision: int) -> state_records.Rollout | None:
    """Return the newest history entry of a revision. A recovery issues a revision again, in a new generation."""
    entries = (entry for entry in ctx.state.rollouts.values() if entry.version.revision == revision)
    return max(entries, key=lambda entry: (entry.version, entry.started), default=None)


def was_never_active(ctx: context.RequestContext, revision: int) -> bool:
    """Return whether a revision's staged rollout was aborted before the revision became active."""
    rollout = _of_revision(ctx, revision)
    return rollout is not None and rollout.state == convergence.RolloutState.ABORTED


def was_withdrawn_by_recovery(ctx: context.RequestContext, revision: int) -> bool:
    """Return whether a revision was still staged in a backup, and the recovered revision has replaced an
    earlier one.
    """
    records = ctx.state.records
    if records[revision].generation == ctx.state.version.generation or _of_revision(ctx, revision):
        return False
    later = (one for one in ctx.state.rollouts.values() if one.version.revision > revision)
    following = min(later, key=lambda one: one.version, default=None)
    return (
        following is not None
        and following.version.generation > records[revision].generation
        and following.version.revision in records
        and 0 < previous_revision(ctx, following.version.revision) < revision
    )


def previous_revision(ctx: context.RequestContext, revision: int) -> int:
    """Return the number of the revision that was active before `revision`. Return 0 if that earlier revision has
    been pruned.

    A revision stores only the digest of the document that it replaced. The result is therefore the newest earlier
    revision with that digest.
    """
    record = ctx.state.records[revision]
    older = (item for item in ctx.state.records.values() if item.revision < revision)
    return max((item.revision for item in older if item.digest == record.parent), default=0)


def _intermediate_revisions(ctx: context.RequestContext) -> range:
    """Return the intermediate revisions of the most recent migration, which an older release may not have marked."""
    latest, records = ctx.state.latest_rollout, ctx.state.records
    last_run = latest.recent.migration
    if last_run is None or (migration := last_run.migration) is None or latest.migration is not None:
        return range(0)
    goal, base = migration.before if migration.back else migration.goal, last_run.base.revision
    last = max(
        (revision for revision, record in records.items() if revision > base and record.digest == goal),
        default=0,
    )
    return range(base + 1, last)


def _is_unfit(ctx: context.RequestContext, rollout: state_records.Rollout | None) -> bool:
    """Return whether the change of a revision did not work, or was overwritten before any server tried it."""
    if rollout is None:
        return False
    if rollout.unfit_for is not None:
        return any(not (ctx.track and track) or track == ctx.track for track in rollout.unfit_for)
    # Older releases have not recorded which role failed, so a failure counts only if it began with the revision.
    return recorded_outcome(rollout) == _FAILED and rollout.unproven is None and not rollout.already_failing


def track_of_stopped_release(ctx: context.RequestContext) -> str | None:
    """Return the track of the last change if that is a staged release which is on trial or has stopped after a failure,
    and otherwise None. A rollback then withdraws the release, and keeps the active revision.
    """
    state = ctx.root.state
    staged = {name: latest.staged for name, latest in state.tracks.items() if latest.staged is not None}
    for name, record in sorted(staged.items(), key=lambda item: item[1].first_version, reverse=True)[:1]:
        if record.yields_to_rollback and record.first_version > state.last_change:
            return name
    return None


def default_rollback_revision(ctx: context.RequestContext) -> int:
    """Return the revision that a rollback restores by default, or 0 if there is no revision before the active one."""
    return next(rollback_candidates(ctx), 0)


def _revisions_with_undone_change(ctx: context.RequestContext, outcomes: dict[int, str]) -> Iterator[int]:
    """Yield the revisions that still contain an application's earlier release that was reverted or aborted."""
    undone: set[str] = set()
    for entry in reversed(tracks.history_of_applications(ctx.state, ()) if tracks.application_names(ctx.state) else ()):
        undone = undone.difference(entry.applications) if entry.applications else set()
        if outcomes.get(entry.version.revision) in _UNDONE:
            undone.update(entry.applications)
        elif undone:
            yield entry.version.revision


def rollback_candidates(ctx: context.RequestContext) -> Iterator[int]:
    """Yield the revisions that a rollback may restore, best first. In the view of an application, these are the
    revisions that have changed the application.

    The newest revision with a different document comes first, so that a rollback undoes the last change. A revision
    whose own change did not work comes after all others; see `Rollout.unfit_for`. Reverted and aborted revisions,
    intermediate steps of a migration, and revisions that were never active are never chosen.
    """
    active, records = ctx.state.last_change.revision, ctx.state.records
    steps = {entry.version.revision for entry in ctx.state.rollouts.values() if entry.is_step}
    refreshes = {entry.version.revision for entry in ctx.state.rollouts.values() if entry.is_refresh}
    if active in refreshes:  # the change to undo is the one before
        changes = {entry.version.revision for entry in ctx.state.rollouts.values()} - refreshes - steps
        active = max((number for number in changes if number < active), default=active)
    earlier = {number for number in records if number < active}.difference(steps, _intermediate_revisions(ctx))
    if ctx.applications:
        earlier &= {entry.version.revision for entry in tracks.history_of_applications(ctx.state, ctx.applications)}
    older = sorted((number for number in earlier if not was_never_active(ctx, number)), reverse=True)
    outcomes = {number: outcome(ctx, number) for number in older}
    kept = [number for number in older if outcomes[number] not in _UNDONE]
    unfit = {number for number in kept if _is_unfit(ctx, _of_revision(ctx, number))}
    if not ctx.applications:
        unfit.update(_revisions_with_undone_change(ctx, outcomes))
    return iter(sorted(kept, key=lambda number: (records[number].digest == ctx.state.content.digest, number in unfit)))
