"""Finds the track that a request about rollouts refers to; see `request.tracks`."""

from coordinator.releases.rollout.planning import guards
from coordinator.request import context, tracks
from coordinator.state.rollout_record import Record
from tiercast import errors


def matches_revision(record: Record, revision: int) -> bool:
    """Return whether a request for a revision refers to a rollout. Revision 0 refers to any rollout."""
    return revision in {
        0,
        record.version.revision,
        record.first_revision,
        record.activated_as,
        *record.earlier_revisions,
    }


def track_for_application(ctx: context.RequestContext, application: str) -> context.RequestContext:
    """Return the track on which an application's unfinished release runs. That is its own, unless it only takes part
    in a joint release. Raises `NotFoundError` if there is no such application.
    """
    own = tracks.context_for_application(ctx, application)
    joint = ctx.state.latest_rollout.in_progress
    if joint is None or own.state.latest_rollout.in_progress is not None:
        return own
    return tracks.context_for_release(ctx, joint) if application in (joint.applications or (application,)) else own


def track_for_revision(ctx: context.RequestContext, revision: int) -> context.RequestContext:
    """Return the track of the release that began with a revision, or else has it now. Raises `ConflictError` if several
    releases share the revision.
    """
    found = [
        (name, record)
        for name, latest in ctx.state.tracks.items()
        for record in (*latest.owed, *filter(None, (latest.record,)))
        if matches_revision(record, revision)
    ]
    found = list({record.id: (name, record) for name, record in found}.values())  # the joint track may have a copy
    found = [one for one in found if one[1].first_version.revision == revision] or found
    entry = next(
        (one for one in tracks.history_of_applications(ctx.state, ()) if one.version.revision == revision),
        None,
    )
    if entry is not None and not any(revision in {one.first_version.revision, one.own_revision} for _, one in found):
        return tracks.context_for_history_entry(ctx, entry) if entry.applications else tracks.joint_context(ctx)
    if len({name for name, _ in found}) > 1:
        raise ambiguity_error(ctx, [record for _, record in found], f"revision {revision} carries several releases")
    return tracks.context_for_track(ctx, found[0][0], found[0][1].applications) if found else current(ctx)


def current(ctx: context.RequestContext) -> context.RequestContext:
    """Return the track of the oldest rollout in progress, or else of the oldest halted release, or else of the last
    change.
    """
    state = ctx.state
    running = [(name, one) for name, latest in state.tracks.items() if (one := latest.in_progress) is not None]
    halted = [
        (name, one)
        for name, latest in state.tracks.items()
        for one in latest.owed
        if one.is_halted and not one.is_replaced
    ]
    if found := running or halted:
        name, record = min(found, key=lambda one: one[1].first_version)
        return tracks.context_for_track(ctx, name, record.applications)
    ended = [(name, one) for name, latest in state.tracks.items() if (one := latest.record) is not None]
    if (recent := [one for one in ended if one[1].last_revision == state.version.revision]) and state.prepared is None:
        name, record = max(recent, key=lambda one: one[1].version)
        return tracks.context_for_track(ctx, name, record.applications)
    entry = state.rollouts.get(state.rollout)
    is_single = state.prepared is None and entry is not None and entry.applications
    if entry is not None and is_single:
        return tracks.context_for_history_entry(ctx, entry)
    return tracks.context_for_track(ctx, tracks.JOINT)


def track_for_request(ctx: context.RequestContext, application: str, revision: int) -> context.RequestContext:
    """Return the track that a request names through a revision or an application, or else the `current` one."""
    if not tracks.application_names(ctx.state):
        return tracks.context_for_application(ctx, application)
    if application:
        return tracks.context_for_application(ctx, application) if revision else track_for_application(ctx, application)
    return track_for_revision(ctx, revision) if revision else current(ctx)


def ambiguity_error(ctx: context.RequestContext, records: list[Record], cause: str) -> errors.ConflictError:
    """Return the error for a request that must name one of several releases. The hint has only options that work."""
    joint, message = ctx.root.state.latest_rollout.in_progress, f"{cause}, so the command must name one"
    if joint is not None and joint.is_system_wide and any(one.id == joint.id for one in records):
        return errors.ConflictError(
            message,
            hint=f"add {_revision_option(joint)}; the other releases must wait until it has ended",
        )
    choices = ", or ".join(dict.fromkeys(map(_revision_option, records)))
    owners = {one.applications[0] for one in records if len(one.applications) == 1}
    if owners and all(track_for_application(ctx.root, name).track for name in owners):
        choices = f"--app with its application, or {choices}"
    return errors.ConflictError(message, hint=f"add {choices}")


def _revision_option(record: Record) -> str:
    return f"--revision {record.first_version.revision} for {guards.describe(record)}"
