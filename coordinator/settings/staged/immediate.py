"""Writes a submitted change in one transaction, and ends the running changes that such a write supersedes.

Invariant: a running change ends only by going back, so that no write releases values that are still on trial.
"""

import msgspec

from coordinator.keys import operations
from coordinator.keyspace.stages import record
from coordinator.settings.staged import deferred, steps, submitted
from tiercast.api import kv, staged_changes
from tiercast.common import key_names

_Found = staged_changes.Found


async def write(own: submitted.Submitted, found: staged_changes.Found) -> staged_changes.Found:
    """Carry out a decision with an outcome of `staged_changes.AT_ONCE`. Raises the errors of `operations.txn`."""
    ctx, request, space = own.ctx, own.request, own.access.space
    if own.is_dry_run:
        notes = (f"this write would end the staged change by {one.change.author}" for one in _list_superseded(own))
        return msgspec.structs.replace(found, warnings=(*found.warnings, *notes))
    if request.urgent and own.selected:  # first, so that no use lacks an entry
        await steps.audit_urgent(ctx, own.caller, own.selected)
    ended = await _end_in_advance(own) if found.outcome == staged_changes.DIRECT else []
    if not ((records := own.list_folder_records()) or own.selected):
        done = kv.Done(revision=space.usage.revision, is_followed=False)
    else:
        own.access.refund()
        done = await operations.txn(ctx, own.caller, own.to_transaction(), records)
    if not done.succeeded:  # going back fails a guard, and the client then plans against the earlier values
        return _Found(outcome=staged_changes.CONFLICT, warnings=tuple(ended))
    if found.outcome == staged_changes.UNREAD and done.is_followed is msgspec.UNSET:  # known despite a failover
        done = msgspec.structs.replace(done, is_followed=False)
    if found.outcome != staged_changes.UNREAD or request.folder:
        ended += await _end_afterwards(own, done)
    ended += await _update_held(own)
    change = staged_changes.Change(prefix="", state=staged_changes.PASSED, revision=done.revision)
    return msgspec.structs.replace(found, done=done, change=change, warnings=(*found.warnings, *ended))


def _list_superseded(own: submitted.Submitted) -> list[record.Stored]:
    """An urgent write ends every change of its folders, and any other one only a change of the same keys. A deferred
    change continues, because its own command has already succeeded.
    """
    changes = own.access.space.owned.staged_changes_of(own.selected)
    running = (one for one in changes if one.is_running and not one.change.is_deferred)
    return [one for one in running if own.request.urgent or one.writes_any(own.selected)]


async def _update_held(own: submitted.Submitted) -> list[str]:
    """Give the held sites the write. An urgent change without any keys gives them their whole folder."""
    notes, is_release = [], own.request.urgent and not (own.selected or own.request.save_stages)
    selected = [(own.guarded, True)] if is_release else own.selected
    for stored in (one for one in own.access.space.owned.staged_changes_of(selected) if one.is_held):
        async with steps.hold(own.ctx, folder := stored.change.prefix.encode()) as held:
            if held.running.is_held and is_release and folder.startswith(own.guarded):
                notes.append(await deferred.release(own.ctx, held, f"{own.caller.name} has made an urgent change"))
            elif held.running.is_held and held.find_ending():
                await deferred.hold_again(own.ctx, held)
    return notes


async def _end_in_advance(own: submitted.Submitted) -> list[str]:
    """Take back the other keys of running changes, so that no replica restarts for the write with those values.

    Going back gives the keys new revisions, after which a client with a guard plans again. Any other write comes first
    if it has a condition on those keys, or if it leaves nothing of the change. Going back then keeps that write.
    """
    conditional = [(key, False) for key, one in own.keys if one.revision is not msgspec.UNSET and not own.guarded]
    early = [
        one
        for one in _list_superseded(own)
        if own.guarded or (_list_others(own, one) and not one.writes_any(conditional))
    ]
    if not early or await own.was_written():
        return []
    await own.check_transaction()
    notes = []
    for stored in early:
        async with steps.hold(own.ctx, stored.change.prefix.encode()) as held:
            if held.is_at(stored.change.id) and await own.is_unchanged(held.content.base):
                notes.append(await _end(own, held))
    return notes


async def _end_afterwards(own: submitted.Submitted, done: kv.Done) -> list[str]:
    """Also record that the changes which have gone back are no longer the last ones."""
    superseded, notes = _list_superseded(own), []
    for stored in own.access.space.owned.staged_changes_of(own.selected):
        is_earlier = not done.repeated or stored.revision < done.revision
        if is_earlier and (stored.record.undone or stored in superseded):
            async with steps.hold(own.ctx, stored.change.prefix.encode()) as held:
                if held.is_at(stored.change.id):
                    notes.append(await _end(own, held))
                    continue
                if held.running.change.id == stored.change.id and held.running.record.undone:
                    await held.forget_return()
                if stored in superseded and held.running.change.state == staged_changes.SUPERSEDED:
                    notes.append(_describe_end(stored.change.author))  # a controller has noticed the write first
    return notes


def _list_others(own: submitted.Submitted, stored: record.Stored) -> list[bytes]:
    """Return the keys that a change has on trial, and that the write does not replace."""
    folder, new = stored.change.prefix.encode(), stored.record.new
    written = {key for key, one in own.keys if not one.prefix}
    deleted = tuple(key for key, one in own.keys if one.prefix)
    in_sections = record.list_changed_names(stored.record.old.sections, new.sections)
    return sorted(
        folder + name
        for name in stored.staged_names
        if not key_names.is_type_marker(name)
        if name in in_sections or not (folder + name in written or (folder + name).startswith(deleted))
    )


async def _end(own: submitted.Submitted, held: steps.HeldFolder) -> str:
    stored = held.running
    others, how = _list_others(own, stored), "an urgent change" if own.request.urgent else "a change without stages"
    cause = f"{own.caller.name} has made {how}{', so the untried values have gone back' * bool(others)}"
    ended = await held.go_back(steps.Ending(staged_changes.SUPERSEDED, cause))
    if ended.state == staged_changes.STUCK:
        return f"{_describe_end(stored.change.author)}, whose values could not go back, and stay in the folder"
    if not others:
        return _describe_end(stored.change.author)
    names = steps.name_keys(others, own.access.rights)
    return f"{_describe_end(stored.change.author)}, whose untried change of {names} has gone back"


def _describe_end(author: str) -> str:
    return f"this write has ended the staged change by {author}"
