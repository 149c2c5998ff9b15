"""Gives the rollout engine a view of the system in which only some applications exist.

A *track* is a sequence of releases, of which one at a time is in progress. Each application has its own track, and the
*joint* track carries the changes that concern several. A view of a track is a `TrackContext`, whose state has only that
track's records, pending changes and stages, and whose convergence has only the acks of its applications. The engine
runs unchanged on a view, and `rollout.tracks.write_back` writes the result back into the state of the whole system.

Without applications, there is only the joint track, and its view is the coordinator's own context.
"""

import functools
from collections.abc import Collection, Iterator

import msgspec

from coordinator.request import context, track_context
from coordinator.state import records, rollout_progress, rollout_record, rollout_store
from coordinator.state import state as mic_state
from tiercast import errors
from tiercast.api import findings
from tiercast_core import names
from tiercast_core.propagation import convergence, mirror
from tiercast_core.propagation.protocol import by_application, id_ranges, objects

JOINT = mic_state.JOINT


class ProjectedTarget(mirror.SignedTarget, frozen=True):
    """The target as one track sees it. It has no signature, so it can be neither committed nor sent to a server."""

    def __post_init__(self) -> None:
        assert not self.raw, "a signature covers only the target of the whole system"

    @classmethod
    def from_content(cls, content: objects.Target) -> ProjectedTarget:
        return cls(b"", content)


class _Views(dict[tuple[str, frozenset[str]], track_context.TrackContext]):
    """The views that have been used, by track and applications."""

    is_per_track = True  # the views of a `PreviewContext` show its state


class _Timers(dict[str, rollout_progress.Progress]):
    """The timers of each application's track."""


def timers_of(ctx: context.RequestContext, track: str) -> rollout_progress.Progress:
    """Return the timers of a track."""
    root, timers = ctx.root, ctx.component(_Timers)
    if track == JOINT:
        return root.rollout_progress
    if track not in timers:
        timers[track] = rollout_progress.Progress()
        timers[track].activated_at = root.rollout_progress.activated_at
        timers[track].follow(root.state.tracks.get(track, rollout_store.Latest()).in_progress, root.clock)
    return timers[track]


def application_names(state: mic_state.State) -> tuple[str, ...]:
    """Return the applications that are released independently, or an empty tuple if the system has none."""
    return by_application.application_names(None if state.content.target is None else state.content.target.content)


def context_for_track(
    ctx: context.RequestContext, track: str, applications: Collection[str] = ()
) -> context.RequestContext:
    """Return the view of a track. The joint track is limited to `applications`, if any are given."""
    root = ctx.root
    if not (known := application_names(root.state)):
        return root
    key, views = (track, frozenset((track,) if track else applications or known)), root.component(_Views)
    if key not in views:
        views[key] = track_context.TrackContext(root, *key, timers_of(root, track), project_state)
    return views[key]


def context_for_application(ctx: context.RequestContext, application: str) -> context.RequestContext:
    """Return the view of the application that a request names, or `ctx` if it names none. Raises `NotFoundError` if
    there is no such application.
    """
    if not application:
        return ctx
    if application not in (known := application_names(ctx.root.state)):
        hint = f"the applications are {', '.join(known)}" if known else "the active document declares no applications"
        raise errors.NotFoundError(
            f"there is no application {application[:64]}",
            hint=findings.suggest(application[:64], known, hint),
        )
    return context_for_track(ctx, application)


def context_for_release(ctx: context.RequestContext, record: rollout_record.Record) -> context.RequestContext:
    """Return the view in which to observe a release of the track of `ctx`."""
    return context_for_track(ctx, ctx.track, record.applications)


def context_for_change(ctx: context.RequestContext, applications: Collection[str]) -> context.RequestContext:
    """Return the view in which to change these applications on the track of `ctx`, concurrently with its rollout in
    progress.
    """
    running = ctx.state.latest_rollout.in_progress
    is_everything = not applications or (running is not None and not running.applications)
    return context_for_track(
        ctx, ctx.track, () if is_everything else {*applications, *(running.applications if running else ())}
    )


def context_for_history_entry(ctx: context.RequestContext, entry: records.Rollout) -> context.RequestContext:
    """Return the view in which the rollout of a revision is evaluated."""
    if not entry.applications:
        return ctx.root
    return context_for_track(ctx, entry.applications[0] if len(entry.applications) == 1 else JOINT, entry.applications)


def joint_context(ctx: context.RequestContext) -> context.RequestContext:
    """Return the view of the joint track for its most recent release."""
    latest = ctx.root.state.latest_rollout
    record = latest.in_progress or (latest.owed[-1] if latest.owed else latest.record)
    return context_for_track(ctx, JOINT, () if record is None else record.applications)


def each_application(ctx: context.RequestContext) -> Iterator[context.RequestContext]:
    """Yield a view of the track of `ctx` for each of its applications, or `ctx` itself if it has none."""
    if not ctx.applications:
        yield ctx
    for name in sorted(ctx.applications):
        yield context_for_track(ctx, ctx.track, (name,))


def busy_contexts(ctx: context.RequestContext) -> list[context.RequestContext]:
    """Return the view of the joint track, and of each application that has an unfinished release or a
    pending change.
    """
    state = ctx.root.state
    assert state.content.target is not None or not application_names(state)
    restart_policy = state.content.target.content.restart_policy if state.content.target else None
    owing = {change.application for change in (restart_policy and restart_policy.pending) or ()}
    parts = state.content.target.content.applications if state.content.target else ()
    found = (
        one.name
        for one in parts
        if owing & {one.name, ""} or one.early or state.tracks.get(one.name, rollout_store.Latest()).unfinished
    )
    return [joint_context(ctx), *(context_for_track(ctx, name) for name in found)]


def held_by_other_track(ctx: context.RequestContext) -> objects.HeldServers:
    """Return the servers that another track holds back for the one application of a view."""
    target = ctx.root.state.content.target
    if target is None or len(ctx.applications) != 1:
        return objects.HeldServers()
    own = next((one for one in target.content.applications if one.name in ctx.applications), None)
    if own is None:
        return objects.HeldServers()
    if ctx.track:
        return own.joint_hold
    return objects.HeldServers() if own.restart_policy is None else own.restart_policy.hold


def affects_applications(entry: records.Rollout, applications: Collection[str]) -> bool:
    """Return whether the revision of a history entry has changed one of these applications. No names stand for all."""
    return not (entry.applications and applications) or any(name in applications for name in entry.applications)


def history_of_applications(state: mic_state.State, applications: Collection[str]) -> list[records.Rollout]:
    """Return the history entries of the active and formerly active revisions that changed these applications, newest
    first.
    """
    found = (
        entry
        for entry in state.rollouts.values()
        if entry.version <= state.version
        and entry.state != convergence.RolloutState.ABORTED
        and affects_applications(entry, applications)
    )
    return sorted(found, key=lambda entry: entry.version, reverse=True)


def project_state(state: mic_state.State, track: str, applications: frozenset[str]) -> mic_state.State:
    """Return the state of the whole system as a track sees it. In the view of a single application, the pending changes
    name no application.
    """
    signed = state.content.target
    if signed is None or not signed.content.applications:
        return state
    target, latest = signed.content, state.tracks.get(track, rollout_store.Latest())
    pending = by_application.pending_changes_for(target, applications)
    if len(applications) == 1:
        pending = tuple(msgspec.structs.replace(change, application="") for change in pending)
    parts = [one for one in target.applications if one.name in applications]
    restart_policy: objects.RestartPolicy | None
    if track == JOINT:
        early, restart_policy = target.early, _joint_restart_policy(target, parts)
    else:
        own = parts[0] if parts else objects.Application(track)
        early = own.early
        restart_policy = own.restart_policy or (objects.RestartPolicy("") if pending else None)
    newest = next(iter(history_of_applications(state, applications)), None)
    content = msgspec.structs.replace(
        target,
        early=early,
        window=restart_policy and msgspec.structs.replace(restart_policy, pending=pending),
        rollout=target.rollout if newest is None else names.RolloutId(newest.id),
    )
    is_own = latest.staged is not None or not any(one.staged for one in state.tracks.values())
    return msgspec.structs.replace(
        state,
        content=state.content.with_object(ProjectedTarget.from_content(content)),
        latest_rollout=latest,
        prepared=state.prepared if is_own else None,
    )


def _joint_restart_policy(target: objects.Target, parts: Collection[objects.Application]) -> objects.RestartPolicy:
    """Return the settings of the joint track, with the queues and the freezes that its applications maintain."""
    policies = [one.restart_policy for one in parts if one.restart_policy is not None]
    return msgspec.structs.replace(
        target.restart_policy or objects.RestartPolicy(""),
        queued=tuple(sorted({server for policy in policies for server in policy.queued})),
        queued_ranges=functools.reduce(id_ranges.union, (policy.queued_ranges for policy in policies), b""),
        frozen=tuple(dict.fromkeys(freeze for policy in policies for freeze in policy.frozen)),
    )
