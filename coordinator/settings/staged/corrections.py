"""Lets a submitted change replace the running one whose keys it corrects, as `stages.replacements` decides.

Invariant: one transaction takes the running change back and records its successor, so a failover loses neither's keys.
"""

import dataclasses
from typing import NamedTuple

import msgspec

from coordinator.keys import guarded, site_changes
from coordinator.keyspace.sites import evaluation
from coordinator.keyspace.stages import record, replacements
from coordinator.settings import client_turns
from coordinator.settings.staged import planning, steps, submitted, surveys
from tiercast.api import kv, staged_changes
from tiercast.common import key_names

_Found = staged_changes.Found


class _Draft(NamedTuple):
    """The successor of a running change."""

    new: record.FolderPatch
    old: record.FolderPatch
    outcome: evaluation.Outcome
    """It leads from the folder without the running change to the folder with the successor."""
    kept: list[bytes]
    """The names of the keys that the successor takes over."""


async def replace(own: submitted.Submitted, running: record.Stored) -> staged_changes.Found | None:
    """Return None if the request must wait for the running change. After the outcome `conflict`, the client must send
    its change again. Raises the errors of `steps.evaluate` and of the planner, which leave the running change alone.
    """
    ctx, folder = own.ctx, running.change.prefix.encode()
    has_parts = bool(own.request.schema or own.request.sections)
    if not (own.lies_within(folder) and (has_parts or running.writes_any(own.selected))):
        return None
    own.access.charge(guarded.SCHEMA_COST)
    content = (await site_changes.read_content(own.access.space, folder))[0]
    if (draft := await _draft(own, running, content)) is None:
        return None
    if not await own.is_unchanged(content.base):
        return _Found(outcome=staged_changes.CONFLICT)
    change = None
    options = planning.inherit_options(
        own.request, running.record, keeps_keys=bool(draft.kept), is_quick=ctx.deps.is_quick
    )
    if any((await surveys.find_differences(draft.outcome)).values()):
        if len(running.record.replaced) >= replacements.IN_A_ROW:
            return None
        planner = planning.Planner(ctx, folder, own.selected, options)
        planner.check_selectors()
        if (change := await planner.plan_replacement(draft.outcome, running.record)) is None:
            return None
        await steps.check_size(draft.new, draft.old, draft.outcome)
    if own.is_dry_run:
        return _describe(own, running, draft, change)
    async with steps.hold(ctx, folder, own.caller) as held:
        is_same = held.is_at(running.change.id) and await own.is_unchanged(held.content.base)
        if not is_same or (final := await _draft(own, held.running, held.content)) is None or final.new != draft.new:
            return _Found(outcome=staged_changes.CONFLICT)
        if change is None:
            return await _restore(own, held, final)
        return await _start(own, held, final, change, options.requested)


async def _draft(own: submitted.Submitted, running: record.Stored, content: evaluation.FolderState) -> _Draft | None:
    ctx, folder, tried, text = own.ctx, content.base.folder, running.record.new, content.sections.text
    if steps.find_ending(ctx, running, content.base):
        return None
    if running.change.is_in_folder:
        written, undo = await own.parse(content.base), steps.invert(ctx, running, content)[0]
        merged = replacements.extend(tried, undo, written, text)
    else:
        written, undo = await own.parse(content.base, tried), record.FolderPatch()
        merged = replacements.merge(tried, written, text, restates=own.request.restates)
    if not replacements.is_correction(running, merged, text):
        return None
    await own.check_required_keys()
    try:
        before = (await steps.evaluate(ctx, folder, undo, is_return=True, is_checked=False)).outcome.after
    except steps.REFUSALS:
        return None
    outcome = dataclasses.replace((await steps.evaluate(ctx, folder, merged)).outcome, before=before)
    stored = steps.find_replaced(own.access.space.owned, before.base, merged)
    present = record.FolderPatch(
        stored.values,
        stored.schema if undo.schema is None else undo.schema,
        None if merged.sections is None else before.sections.text,
    )
    new = replacements.without_unchanged(merged, present, tried.values)
    old = record.FolderPatch(
        {name: present.values[name] for name in new.values},
        None if new.schema is None else present.schema,
        None if new.sections is None else present.sections,
    )
    altered = {*written.values, *record.list_changed_names(text, written.sections or text)}
    names = {*new.values, *record.list_changed_names(old.sections, new.sections)}
    return _Draft(new, old, outcome, sorted(name for name in names - altered if not key_names.is_type_marker(name)))


async def _restore(own: submitted.Submitted, held: steps.HeldFolder, draft: _Draft) -> staged_changes.Found:
    """End a change whose keys the request returns to their earlier values."""
    running, name = held.running, own.caller.name
    ending = steps.Ending(staged_changes.SUPERSEDED, f"{name} has restored the earlier values", account=name)
    found = _describe(own, running, draft, None)
    if (await held.go_back(ending)).state == staged_changes.STUCK or draft.new != draft.old:
        return _Found(outcome=staged_changes.CONFLICT, warnings=found.warnings)  # the rest is an ordinary change
    folder = held.content.base.folder
    tried = (name for name, value in running.record.new.values.items() if value is not None)
    had = [folder + name for name in {*held.content.base.values, *tried} if not key_names.is_type_marker(name)]
    responses = (
        kv.Response(
            op="delete", deleted=sum(own_key.startswith(key) if one.prefix else own_key == key for own_key in had)
        )
        if one.value is None
        else kv.Response(op="put")
        for key, one in own.keys
    )
    revision = own.access.space.owned.staged[folder].revision
    done = kv.Done(revision=revision, responses=tuple(responses), is_followed=True)
    change = staged_changes.Change(prefix="", state=staged_changes.PASSED, revision=revision)
    return msgspec.structs.replace(found, done=done, change=change)


async def _start(
    own: submitted.Submitted,
    held: steps.HeldFolder,
    draft: _Draft,
    change: staged_changes.Change,
    requested: record.Requested,
) -> staged_changes.Found:
    ctx, running, folder = own.ctx, held.running, held.content.base.folder
    last, name = running.record, own.caller.name
    successor = msgspec.structs.replace(
        await own.build_record(change, draft.new, draft.old, draft.outcome, requested),
        replaced=(*last.replaced, last.change.revision),
        returning=tuple(sorted({*last.returning, *(one.digest for one in last.witnesses)})),
        authors={key: last.authors.get(key, last.change.author) for key in draft.kept},
    )
    cause = f"{name} has replaced it with a newer change{', which keeps its other keys' * bool(draft.kept)}"
    client_turns.prefer_pilots(ctx, running, successor.change.id)
    ended = await held.replace(steps.Ending(staged_changes.SUPERSEDED, cause), successor, own.list_folder_records())
    if ended.state == staged_changes.STUCK:
        return _Found(outcome=staged_changes.CONFLICT)
    return _describe(own, running, draft, steps.describe(own.access.space.owned.staged[folder], own.access.rights))


def _describe(
    own: submitted.Submitted, running: record.Stored, draft: _Draft, change: staged_changes.Change | None
) -> staged_changes.Found:
    folder, author = running.change.prefix.encode(), running.change.author
    if change is None:
        text = f"this write {'would end' if own.is_dry_run else 'has ended'} the staged change by {author}"
        return _Found(outcome=staged_changes.PROVEN, warnings=(text,))
    text = f"this write {'would replace' if own.is_dry_run else 'replaces'} the staged change by {author}"
    if draft.kept:
        text += f", and keeps its change of {steps.name_keys([folder + one for one in draft.kept], own.access.rights)}"
    gone = (name for name, value in draft.new.values.items() if value is None and name not in draft.kept)
    deleted = sum(draft.old.values[name] is not None and not key_names.is_type_marker(name) for name in gone)
    return _Found(
        outcome=staged_changes.STAGED, change=change, expected_s=change.expected_s, deleted=deleted, warnings=(text,)
    )
