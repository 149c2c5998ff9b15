"""Says which changes an abort or a rollback undoes, and which later changes it keeps."""

import itertools
from collections.abc import Collection, Iterable

import msgspec

from coordinator.request import context, release_names, rollout_history, tracks
from coordinator.state import records
from coordinator.state import state as mic_state
from coordinator.state.rollout_record import Record
from tiercast.api import forecast
from tiercast.common import wording
from tiercast_core.document import applications as config_applications
from tiercast_core.propagation import convergence

UNDO, SOURCE = "undo", "source"
MESSAGE_CHARACTERS = 60
FIXED_VALUES = (
    "the undo conflicts with a later edit of the source files, so the stored source has fixed values in place of "
    "some variables; the next apply of your own files replaces them"
)
NO_SOURCE = (
    "the undo cannot be written into the source files, so a revision has none; "
    "apply your complete source again, without the undone change"
)


def add_abort_note(
    ctx: context.RequestContext,
    predicted: forecast.Forecast,
    record: Record,
    after: mic_state.State,
    *,
    source_note: str = "",
) -> forecast.Forecast:
    """Add the notes for an abort that leads to the state `after`."""
    if source_note:
        predicted = with_note(predicted, source_note, SOURCE)
    if record.migration is not None:
        return predicted
    previous = ctx.state.records.get(record.previous.revision)
    is_plain_return = record.activated and previous is not None and previous.digest == after.content.digest
    text, later = _describe_undo(record), _later_changes(ctx, record)
    if later:
        text += f"; {'also undoes' if is_plain_return else 'keeps'} {_listing(ctx, later)}"
    if record.activated and predicted.restarts and (untried := _unfinished_before(ctx, record)):
        text += f"; starts {_listing(ctx, untried)}, whose own rollout had not finished"
    undone = _revisions_of(record) | set(later if is_plain_return else ())
    return with_note(_without_undone_revisions(ctx, predicted, undone), text)


def add_withdrawal_note(
    ctx: context.RequestContext, predicted: forecast.Forecast, record: Record, *, is_alone: bool
) -> forecast.Forecast:
    """Add the note for a rollback that ends a staged release. `is_alone` means that it undoes nothing else."""
    if is_alone:
        return add_abort_note(ctx, predicted, record, ctx.state)
    predicted = _without_undone_revisions(ctx, predicted, _revisions_of(record))
    return with_note(predicted, f"also {_describe_undo(record)}, which is staged")


def _describe_undo(record: Record) -> str:
    text = f"undoes {_describe(record.name, record.author, record.message)}"
    return f"{text} for {wording.listing(record.applications)}" if len(record.applications) > 1 else text


def _revisions_of(record: Record) -> set[int]:
    return {record.first_version.revision, record.own_revision, *record.earlier_revisions}


def _later_changes(ctx: context.RequestContext, record: Record) -> list[int]:
    """Return the revisions that have changed the applications of a rollout since it began, newest first. Revisions that
    cancel each other are left out.
    """
    first = record.own_revision if record.activated else record.first_version.revision
    kept: list[int] = []
    for number in reversed(_active_revisions_after(ctx, first)):
        revision, parents = ctx.state.records[number], [ctx.state.records[one].parent for one in kept]
        if revision.digest != revision.parent and revision.digest in parents:
            del kept[parents.index(revision.digest) :]
        else:
            kept.append(number)
    others = _revisions_of_other_applications(ctx, record.applications)
    return [number for number in reversed(kept) if number not in others]


def _revisions_of_other_applications(ctx: context.RequestContext, applications: Collection[str]) -> set[int]:
    entries = tracks.history_of_applications(ctx.state, ())
    own = {one.version.revision for one in entries if tracks.affects_applications(one, applications)}
    return {one.version.revision for one in entries} - own


def _without_undone_revisions(
    ctx: context.RequestContext, predicted: forecast.Forecast, undone: set[int]
) -> forecast.Forecast:
    """Keep a forecast from saying that the restarts of an undo take along the very revisions that it undoes."""
    groups = []
    for group in predicted.restarts:
        applications = (group.application,) if group.application else ()
        dropped = undone | _revisions_of_other_applications(ctx, applications)
        waiting = tuple(number for number in group.waiting_revisions if number not in dropped)
        is_undo = group.cause == forecast.CHANGE
        groups.append(msgspec.structs.replace(group, waiting_revisions=waiting) if is_undo else group)
    return msgspec.structs.replace(predicted, restarts=tuple(groups))


def _unfinished_before(ctx: context.RequestContext, record: Record) -> list[int]:
    """Return the changes just before a rollout that were withdrawn or interrupted, and that its abort brings back."""
    earlier = (
        one for one in tracks.history_of_applications(ctx.state, record.applications) if one.version <= record.previous
    )
    unfinished = itertools.takewhile(
        lambda one: (
            one.was_scheduled is False
            and rollout_history.outcome(ctx, one.version.revision) == convergence.RolloutState.SUPERSEDED
        ),
        earlier,
    )
    return [one.version.revision for one in unfinished if one.version.revision in ctx.state.records]


def add_rollback_note(
    ctx: context.RequestContext, predicted: forecast.Forecast, restored: int, application: str
) -> forecast.Forecast:
    """Add the note for a rollback of the document, or of one application's section, to the revision `restored`."""
    later, subject = _active_revisions_after(ctx, restored), ""
    if application:
        entries = tracks.history_of_applications(ctx.state, (application,))
        has_placement = application == config_applications.DEFAULT  # its section has the sites and servers
        own = {
            one.version.revision
            for one in entries
            if (has_placement or len(one.applications) == 1 or not one.keeps_versions)
            and not _repeats_revision(ctx, one)
        }
        later, subject = [one for one in later if one in own], f"the changes to {application} in "
    predicted = _without_undone_revisions(ctx, predicted, set(later))
    if active := release_names.activated_as(ctx, restored):
        predicted = with_note(
            predicted,
            f"revision {restored} itself was never active, and lacks the changes that passed its rollout; "
            f"to restore the release as it became active, use --to {active}",
        )
    return with_note(predicted, f"undoes {subject}{_listing(ctx, later)}") if later else predicted


def _repeats_revision(ctx: context.RequestContext, entry: records.Rollout) -> bool:
    """Return whether a recovery has only issued a known revision again, in a new generation."""
    return any(
        one.version < entry.version and (one.version.revision, one.digest) == (entry.version.revision, entry.digest)
        for one in ctx.state.rollouts.values()
    )


def revision_message(record: Record, reason: str) -> str:
    """Return the message of the revision that undoes a release. The status of an application shows it as the version
    that the sites run, so it must not read as if that version had been aborted.
    """
    return f"undo of {record.name}: {reason}" if record.applications else reason


def _active_revisions_after(ctx: context.RequestContext, revision: int) -> list[int]:
    later = (number for number in ctx.state.records if revision < number <= ctx.state.version.revision)
    active = (number for number in later if not rollout_history.was_never_active(ctx, number))
    return sorted((one for one in active if not rollout_history.was_withdrawn_by_recovery(ctx, one)), reverse=True)


def _listing(ctx: context.RequestContext, revisions: Iterable[int]) -> str:
    listed = (ctx.state.records[number] for number in revisions)
    return wording.listing(_describe(f"revision {one.revision}", one.author, one.message) for one in listed)


def _describe(name: str, author: str, message: str) -> str:
    return f"{name} by {author}" + (f" ({wording.shorten(message, MESSAGE_CHARACTERS)})" if message else "")


def with_note(predicted: forecast.Forecast, text: str, kind: str = UNDO) -> forecast.Forecast:
    """Return a forecast with another note before its own."""
    return msgspec.structs.replace(predicted, notes=(forecast.Note(kind, text), *predicted.notes))
