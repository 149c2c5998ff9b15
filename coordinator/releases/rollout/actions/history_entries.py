"""Works out which entries of the revision history a transaction rewrites, and which revisions it must keep.

The functions take the transaction's state, and return the new entries without storing them.
"""

from collections.abc import Iterable, Iterator

import msgspec

from coordinator.releases.rollout.planning import faults, owed_releases, windows
from coordinator.releases.rollout.tracks import scopes
from coordinator.request import context, rollout_history, tracks
from coordinator.state import records, rollout_record
from coordinator.state import state as mic_state
from tiercast_core import names
from tiercast_core.document.changes import diff
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import effective, objects

APPLICATION_REVISIONS = 4  # of each application stay in the history, however often the others change
_ENDED_BADLY = frozenset({rollout_record.State.STOPPED, rollout_record.State.ABORTED})


def needed_revisions(ctx: context.RequestContext, state: mic_state.State) -> set[int]:
    """Return the revisions that an abort of an unfinished release needs, those of the pending changes, and the last
    ones of each application, which a rollback of that application needs.
    """
    whole = ctx.root.state
    others = (latest for name, latest in whole.tracks.items() if name != ctx.track)
    unfinished = [one for latest in (state.latest_rollout, *others) for one in latest.unfinished]
    needed = {number for one in unfinished for number in (one.previous.revision, one.own_revision)}
    for name in tracks.application_names(whole):
        changes = tracks.history_of_applications(whole, (name,))
        for entries in (changes, [one for one in changes if not one.keeps_versions]):
            needed.update(entry.version.revision for entry in entries[:APPLICATION_REVISIONS])
    policies = (
        state.target.restart_policy,
        whole.target.restart_policy if ctx.applications else None,
    )
    needed.update(one.revision for one in effective.earlier_revisions(whole.target))
    return needed.union(change.revision for one in policies for change in (one and one.pending) or ())


def is_of_team(ctx: context.RequestContext, caller: context.Caller | None, rollout: names.RolloutId) -> bool:
    """Return whether a team's token has started a rollout, which may have been staged until now."""
    staged = ctx.state.latest_rollout.staged
    if staged is not None and staged.rollout == rollout:
        return staged.policy.is_of_team
    return caller is not None and caller.team is not None


async def overwritten_untried(ctx: context.RequestContext, state: mic_state.State) -> list[records.Rollout]:
    """If the new document overwrites a value of a waiting release before any server has started that value, note
    in the history that a rollback must not restore the revisions that contain it.
    """
    releases = [(ctx, record) for record in state.latest_rollout.unfinished]
    for name in sorted(ctx.applications) if ctx.track == tracks.JOINT else ():
        own = tracks.context_for_track(ctx, name)
        releases += ((own, record) for record in own.state.latest_rollout.unfinished)
    result: list[records.Rollout] = []
    for view, record in releases:
        if await owed_releases.is_overwritten_untried(view, record, state.expanded):
            result.extend(
                _as_unfit(msgspec.structs.replace(entry, was_scheduled=False), record.applications or (tracks.JOINT,))
                for entry in state.rollouts.values()
                if record.is_contained_in(entry.version) and tracks.affects_applications(entry, record.applications)
            )
    return result


def _as_unfit(entry: records.Rollout, unfit_tracks: Iterable[str]) -> records.Rollout:
    return msgspec.structs.replace(entry, unfit_for=tuple(sorted({*(entry.unfit_for or ()), *unfit_tracks})))


def with_outcome(
    state: mic_state.State, record: rollout_record.Record, entry: records.Rollout, outcome: str
) -> Iterator[records.Rollout]:
    """Note the outcome of a rollout in its own `entry`, and in the other revisions that contain its change."""
    # The revisions from before an urgent change that passed the rollout contain the rollout's change too.
    # A release of one application stays in the revisions of the others, but it is not their outcome.
    passed = range(record.activated_as or record.version.revision, record.version.revision)
    earlier = [item for item in state.rollouts.values() if item.version.revision in passed]
    if not record.activated:  # the history shows the revision that the user has applied
        earlier = [item for item in state.rollouts.values() if item.version == record.first_version]
    for item in (*earlier, entry):
        if tracks.affects_applications(item, record.applications):
            has_passed = record.activated and item.version.revision != record.own_revision
            outcome_of = record.first_version.revision if has_passed else 0
            yield msgspec.structs.replace(item, overtaken=outcome, outcome_of=outcome_of)


def of_discarded_revision(
    rollout: names.RolloutId, prepared: objects.Record, account: str, *, is_replaced: bool
) -> records.Rollout:
    """Return the entry of a prepared revision that an account has replaced or withdrawn before any server ran it."""
    return records.Rollout(
        rollout,
        names.Version(prepared.generation, prepared.revision),
        prepared.digest,
        prepared.issued,
        roles=0,
        sites=0,
        asked=0,
        author=prepared.author,
        state=convergence.RolloutState.ABORTED,
        implies_keep=False,
        is_replaced=is_replaced,
        discarded_by=account,
    )


async def superseded(
    ctx: context.RequestContext, state: mic_state.State, applications: tuple[str, ...], difference: diff.Difference
) -> list[records.Rollout]:
    """Record the final outcome of the revision that was active until now, or of the last one of each of the
    `applications`. `difference` is the change that supersedes it.
    """
    result: dict[names.RolloutId, records.Rollout] = {}
    for view in [tracks.context_for_track(ctx, name) for name in applications] or [ctx]:
        if (entry := state.rollouts.get(view.state.rollout if applications else state.rollout)) is None:
            continue
        record = state.latest_rollout.record
        is_own = record is not None and entry.version.revision in {
            record.version.revision,
            record.activated_as if applications else 0,
        }
        has_ended_badly = record is not None and is_own and record.state in _ENDED_BADLY
        is_scheduled = not has_ended_badly and windows.only_waits_for_windows(view)
        final = rollout_history.with_final_outcome(view, entry, is_scheduled=is_scheduled)
        unfit = [*(result.get(entry.id, entry).unfit_for or ())]
        if rollout_history.recorded_outcome(final) != convergence.RolloutState.CONVERGED:
            scope = await scopes.of_revision(view, entry.version.revision)
            unfit += [view.track] if faults.has_own_fault(view.convergence, final, scope, difference) else []
        result[entry.id] = _as_unfit(final, unfit)
    return list(result.values())


def intermediate_revision(state: mic_state.State, record: rollout_record.Record) -> Iterator[records.Rollout]:
    """Note in the history if the active revision is an intermediate document of the record's migration."""
    migration, entry = record.migration, state.rollouts.get(state.rollout)
    if migration is None or entry is None or entry.version <= record.base:
        return
    if entry.digest not in {migration.goal, migration.before}:
        yield msgspec.structs.replace(entry, is_step=True)


def with_first_revision(state: mic_state.State, record: rollout_record.Record) -> Iterator[records.Rollout]:
    """Note in the history if a release has become active with another revision than its first."""
    entry = state.rollouts.get(record.rollout)
    if (
        record.activated
        and not record.activated_as
        and entry
        and entry.version == record.version != record.first_version
    ):
        yield msgspec.structs.replace(entry, first_revision=record.first_revision)


def keeps_servers_and_placement(difference: diff.Difference) -> bool:
    servers = {item.name for item in difference.servers if item.action in {"added", "removed"}}
    locations = (location for change in difference.roles for location in change.locations)
    return not difference.templates and all(location.server in servers for location in locations)
