"""Gives the restarts that a recovery has carried over a rollout again, so that an operator can control them. A hold
gets a paused rollout, and the waiting changes of an application or of a joint release get an owed release.
"""

import collections

import msgspec

from coordinator.releases.revisions import active_grants
from coordinator.releases.rollout.actions import transaction
from coordinator.releases.rollout.planning import owed_releases, strategy
from coordinator.releases.rollout.rules import cohorts, recovered_limits
from coordinator.request import context, rollout_history, tracks
from coordinator.restarts import pending
from coordinator.state import rollout_record
from tiercast.common import units
from tiercast_core import names
from tiercast_core.document import rollout_settings
from tiercast_core.propagation.protocol import restarts

REASON = "the rollout was paused, stopped or frozen before the recovery"


async def restore(ctx: context.RequestContext) -> None:
    """Create the rollout of a track whose servers are held or waiting, although the track has no rollout."""
    if not (_is_held_without_rollout(ctx) or _lacks_release(ctx) or _lacks_joint_releases(ctx)):
        return
    async with ctx.write_lock:
        if not ctx.track:
            if _is_held_without_rollout(ctx) or _lacks_joint_releases(ctx):
                await _restore_joint_track(ctx)
        elif _is_held_without_rollout(ctx):
            await _save(ctx, await _paused_rollout_record(ctx, 0, (ctx.track,)), [])
        elif _lacks_release(ctx):
            await _save(ctx, None, [await _owed_release(ctx, 0, (ctx.track,))])


async def pause_adoption(ctx: context.RequestContext, revision: int) -> bool:
    """Pause the rollout that adopts a site's paused revision, and return whether it was still running."""
    async with ctx.write_lock:
        record = ctx.state.latest_rollout.in_progress
        if record is None or (record.version.revision, record.state) != (
            revision,
            rollout_record.State.RUNNING,
        ):
            return False
        txn = transaction.Transaction(ctx, None)
        txn.save(rollout_record.with_state(record, rollout_record.State.PAUSED, REASON))
        await txn.commit()
        return True


def _is_held_without_rollout(ctx: context.RequestContext) -> bool:
    target = ctx.state.content.target
    is_held = target is not None and recovered_limits.holds_back(target.content)
    latest = ctx.state.latest_rollout
    is_explained = any(record.is_halted for record in latest.owed)
    return is_held and latest.in_progress is None and not is_explained


def _lacks_release(ctx: context.RequestContext) -> bool:
    """Return whether servers wait for an application's window, and the recovery was the application's last change."""
    latest, entry = ctx.state.latest_rollout, ctx.state.rollouts.get(ctx.state.rollout)
    if not ctx.track or latest.record or latest.owed or entry is None or entry.author != recovered_limits.AUTHOR:
        return False
    joint, owed = _revisions_of_joint_track(ctx), pending.restarts_by_server(ctx).values()
    return any(one.conditions.period and not joint.issuperset(one.changes) for one in owed)


def _revisions_of_joint_track(ctx: context.RequestContext) -> set[int]:
    """Return the revisions that an application's track leaves to the joint track."""
    latest = ctx.root.state.latest_rollout
    records = (*latest.unfinished, latest.record) if ctx.track else ()
    return {one.own_revision for one in records if one and one.version.generation == ctx.state.version.generation}


def _joint_releases(ctx: context.RequestContext) -> dict[int, tuple[str, ...]]:
    """Return the applications of each joint release that servers owe, oldest first. The backup may lack the release,
    and later releases of an application may have absorbed its pending change, so either source suffices.
    """
    state, found = ctx.root.state, collections.defaultdict[int, set[str]](set)
    for owed in pending.changes_of(ctx.root, state):
        change = owed.change
        if change.application and not (change.withdrawn or restarts.overrides_halt(change.conditions)):
            found[change.revision].add(change.application)
    for entry in state.rollouts.values():
        revision, stored = entry.version.revision, state.records.get(entry.version.revision)
        if revision in found and stored is not None and stored.digest == entry.digest:
            found[revision].update(set(entry.applications).intersection(tracks.application_names(state)))
    return {revision: tuple(sorted(own)) for revision, own in sorted(found.items()) if len(own) > 1}


def _lacks_joint_releases(ctx: context.RequestContext) -> bool:
    """Return whether servers owe joint releases, and no track has had a record since the recovery."""
    state = ctx.root.state
    latest, entry = state.latest_rollout, state.rollouts.get(state.rollout)
    if ctx.track or entry is None or entry.author != recovered_limits.AUTHOR:
        return False
    has_record = latest.record is not None and latest.record.version.generation == state.version.generation
    return not (has_record or latest.owed or state.application_rollouts) and bool(_joint_releases(ctx))


async def _restore_joint_track(ctx: context.RequestContext) -> None:
    """Create the owed joint releases. A hold does not show which of them was halted, so the newest one carries it."""
    releases = list(_joint_releases(ctx).items()) if _lacks_joint_releases(ctx) else []
    paused = None
    if _is_held_without_rollout(ctx):
        revision, own = releases.pop() if releases else (0, ())
        parts = ctx.root.state.target.applications
        held = {one.name for one in parts if one.joint_hold.is_held_by_halted_rollout}.union(own)
        applications = tuple(sorted(held)) if len(held) < len(parts) else ()
        ctx = tracks.context_for_track(ctx, tracks.JOINT, applications)
        paused = await _paused_rollout_record(ctx, revision, applications)
        if applications:  # an application may have a recovered rollout of its own
            paused = _as_separate_release(ctx, paused)
    owed = [
        await _owed_release(tracks.context_for_track(ctx, tracks.JOINT, own), revision, own)
        for revision, own in releases[-owed_releases.KEPT :]
    ]
    await _save(ctx, paused, owed)


async def _save(
    ctx: context.RequestContext, paused: rollout_record.Record | None, owed: list[rollout_record.Record]
) -> None:
    txn = transaction.Transaction(ctx, None)
    if paused is not None:
        txn.add_event(paused, paused.state, paused.reason)
        txn.save(paused)
    else:
        txn.save(msgspec.structs.replace(owed[-1], state=rollout_record.State.DONE, step=1, owing=()))
    if owed:
        txn.set_owed(tuple(owed))
    await txn.commit()


def _as_separate_release(ctx: context.RequestContext, record: rollout_record.Record) -> rollout_record.Record:
    """Name a recovered release after its own revision, instead of the one that the recovery has issued."""
    return msgspec.structs.replace(
        record, id=strategy.new_rollout_id(ctx, record.own_revision), first_revision=record.activated_as
    )


async def _owed_release(
    ctx: context.RequestContext, revision: int, applications: tuple[str, ...]
) -> rollout_record.Record:
    record = await _paused_rollout_record(ctx, revision, applications)
    known, changes = ctx.state.records.get(record.own_revision), pending.changes_of(ctx, ctx.state)
    owing = {ctx.convergence.targets[server].name for server in pending.restarts_by_server(ctx)}
    if revision:
        owing &= {server for one in changes if one.change.revision == revision for server in one.servers}
    return msgspec.structs.replace(
        _as_separate_release(ctx, record),
        author=record.author if known is None else known.author,
        message="" if known is None else known.message,
        state=rollout_record.State.RUNNING,
        reason="",
        owing=tuple(sorted(owing)),
    )


async def _policy(
    ctx: context.RequestContext, applications: tuple[str, ...], *, can_revert: bool
) -> rollout_record.Policy:
    """Return the settings with which a recovered release is watched. A team's setting cannot revert a joint release."""
    if not applications:
        return rollout_record.Policy()
    document = ctx.state.document
    sections = {name: rollout_settings.of_application(document, name) for name in applications}
    reverting = {name for name, one in sections.items() if one.auto_revert}
    if not (ctx.track or rollout_settings.of_document(document).auto_revert):
        reverting.difference_update(await active_grants.granted_applications(ctx))
    return rollout_record.Policy(
        healthy_s=max(units.parse_duration_s(one.stage_time) for one in sections.values()),
        auto_revert=bool(reverting) and can_revert,
    )


def _held_revision(ctx: context.RequestContext) -> int:
    """Return the revision of the newest change of a track that a hold would stop."""
    state, joint = ctx.state, _revisions_of_joint_track(ctx)
    changes = [owed.change for owed in pending.changes_of(ctx, state) if not owed.change.withdrawn]
    haltable = [one.revision for one in changes if not restarts.overrides_halt(one.conditions)]
    held = max(set(haltable) - joint or haltable, default=0)
    is_passed = any(one.revision > held for one in changes)  # by an urgent change or a joint release
    is_passed |= bool(ctx.track) and 0 < held < state.version.revision  # or by another application
    return held if is_passed else state.version.revision


async def _paused_rollout_record(
    ctx: context.RequestContext, revision: int, applications: tuple[str, ...]
) -> rollout_record.Record:
    """Return a rollout that ends when it is resumed. The pending changes in the target then decide the restarts, and
    they also supply the `revision` if it is 0.
    """
    state, first = ctx.state, revision or _held_revision(ctx)
    base = names.Version(
        state.version.generation,
        rollout_history.previous_revision(ctx, first) if first in state.records else 0,
    )
    step = rollout_record.Step(state.version, state.content.digest, cohorts.REST)
    return rollout_record.Record(
        id=state.rollout,
        author=recovered_limits.AUTHOR,
        message="",
        started=ctx.clock.wall(),
        base=base,
        policy=await _policy(ctx, applications, can_revert=bool(base.revision)),
        state=rollout_record.State.PAUSED,
        reason=REASON,
        steps=(step,),
        previous=base,
        activated=True,
        rollout=state.rollout,
        activated_as=0 if first == state.version.revision else first,
        applications=applications,
        changes_shared_part=bool(applications) and not ctx.track,
    )
