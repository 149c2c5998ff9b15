"""Decides whether a write corrects the running change of its folder, and works out the change that takes its place.

The running change goes back everywhere, and its successor is tried from the first stage on. The successor has the
values of the write, and all other values of the running change.

Invariant: a write that leaves every value on trial as it is replaces nothing.
"""

from collections.abc import Collection
from typing import Final

from coordinator.keyspace.stages import inverse, observations, record
from tiercast.api import readers
from tiercast.common import key_names

IN_A_ROW: Final = 2  # replacements; a further one waits, so that the other sites get a change at all
RETURN_S: Final = 120.0  # for which a successor waits until the programs run with the earlier values again


def merge(
    running: record.FolderPatch, write: record.FolderPatch, stored_sections: bytes, *, restates: bool
) -> record.FolderPatch:
    """Return a write on top of a change that has not reached the folder. The write has been planned against the folder,
    so its types cannot be mixed with those of the change. With `restates`, the same holds for its sections.
    """
    has_types = restates or any(map(key_names.is_type_marker, write.values))
    values = {name: one for name, one in running.values.items() if not (has_types and key_names.is_type_marker(name))}
    text = running.sections if write.sections is None else write.sections
    if running.sections is not None and write.sections is not None and not restates:
        text = inverse.rebase_sections(stored_sections, write.sections, running.sections)
    return record.FolderPatch(values | write.values, running.schema if write.schema is None else write.schema, text)


def extend(
    running: record.FolderPatch, undo: record.FolderPatch, write: record.FolderPatch, sections: bytes
) -> record.FolderPatch:
    """Return a write on top of a change that the folder has, and that `undo` takes back. What later writes have
    replaced no longer belongs to the change. `sections` are the stored ones.
    """
    own = record.FolderPatch(
        {name: running.values[name] for name in undo.values},
        None if undo.schema is None else running.schema,
        None if undo.sections is None else sections,
    )
    return overlay(own, write)


def overlay(first: record.FolderPatch, second: record.FolderPatch) -> record.FolderPatch:
    """Return two patches as one, in which the second wins."""
    return record.FolderPatch(
        first.values | second.values,
        first.schema if second.schema is None else second.schema,
        first.sections if second.sections is None else second.sections,
    )


def is_correction(running: record.Stored, merged: record.FolderPatch, stored_sections: bytes) -> bool:
    """Return whether a merged write alters a key on trial, in the base or in any section, or a schema on trial."""
    own = running.record.new
    altered = {name for name, one in merged.values.items() if name not in own.values or own.values[name] != one}
    if merged.sections is not None:
        altered |= record.list_changed_names(stored_sections if own.sections is None else own.sections, merged.sections)
    is_altered = not all(map(key_names.is_type_marker, altered & running.staged_names))
    return is_altered or own.schema not in {None, merged.schema}


def without_unchanged(
    merged: record.FolderPatch, present: record.FolderPatch, tried: Collection[bytes]
) -> record.FolderPatch:
    """Leave out what a folder already has as `present`. Of the keys, that concerns only those that were `tried`,
    because a write may repeat a value whose type it changes.
    """
    return record.FolderPatch(
        {name: one for name, one in sorted(merged.values.items()) if name not in tried or present.values[name] != one},
        None if merged.schema == present.schema else merged.schema,
        None if merged.sections == present.sections else merged.sections,
    )


def find_returning(own: record.Record, seen: observations.Observation, sites: Collection[str]) -> list[readers.Reader]:
    """Return the processes that are still leaving the values of the replaced change. A baseline would take them for
    broken, and so deny them their veto.
    """
    programs = set(own.returning)
    return [
        one
        for one in (seen.programs if programs else ())
        if one.site in sites and seen.identify_program(one) in programs and _is_returning(one)
    ]


def _is_returning(one: readers.Reader) -> bool:
    if one.state == readers.WAITING:
        return one.awaits_turn or not one.postponed
    return one.state == readers.DOWN or (one.state == readers.CURRENT and bool(one.role) and one.ready_s is None)
