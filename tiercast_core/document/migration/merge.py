"""Merges an ordinary change into a migration that is in progress. The change is applied both to the active document
and to the migration's goal document. The module does no I/O.

- If the migration does not change a value, the value is taken from the new document.
- If the migration changes a value, the active document and the goal each keep their own version of the value.

The user may have based the new document on either the active document or the goal.
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from tiercast_core.document import model

_MISSING: Final = sentinel("_MISSING")
SETS: Final = frozenset({"structure"})
"""The document sections whose lists are merged as sets of names."""


class MergeResult(msgspec.Struct, frozen=True):
    """The active document and the migration's goal after a change has been merged into both."""

    active: model.Document
    goal: model.Document
    base: model.Document


class MergeConflictError(Exception):
    """A new change conflicts with the migration in progress, because both modify the same paths of the document."""

    def __init__(self, places: tuple[str, ...]) -> None:
        super().__init__(", ".join(places))
        self.paths = places


def merge(active: model.Document, goal: model.Document, base: model.Document, new: model.Document) -> MergeResult:
    """Apply the change in the document `new` to both the active document and the migration's goal.

    Raises `MergeConflictError` if the change conflicts with the migration, and `msgspec.ValidationError` if a merged
    result does not have the shape of a document.
    """
    result, conflicts = merge_with_conflicts(active, goal, base, new)
    if conflicts:
        raise MergeConflictError(conflicts)
    return result


def merge_with_conflicts(
    active: model.Document, goal: model.Document, base: model.Document, new: model.Document
) -> tuple[MergeResult, tuple[str, ...]]:
    """Apply the change in the document `new` to both the active document and the migration's goal. Return the
    result and the paths at which the change conflicts with the migration.

    Unlike `merge`, this function does not raise `MergeConflictError`; a conflicting path keeps its value. Raises
    `msgspec.ValidationError` if a result does not have the shape of a document.
    """
    plain = [_to_builtins(document) for document in (active, goal, base, new)]
    conflicts: list[str] = []
    new_active = _merge_value(plain[1], plain[3], plain[0], "", conflicts)
    new_goal = _merge_value(plain[0], plain[3], plain[1], "", conflicts)
    new_base = _merge_value(plain[0], new_active, plain[2], "", [])
    result = MergeResult(*(msgspec.convert(one, model.Document) for one in (new_active, new_goal, new_base)))
    return result, tuple(dict.fromkeys(conflicts))


def _to_builtins(document: model.Document) -> Any:  # noqa: ANN401 JSON
    return msgspec.json.decode(model.canonical(document))


def _merge_value(old: Any, new: Any, other: Any, path: str, conflicts: list[str]) -> Any:  # noqa: ANN401 JSON
    """Do a three-way merge: apply the change from `old` to `new` to the value `other`. If all three values differ,
    keep `other` and record the path as a conflict in `conflicts`.
    """
    if new in (old, other):
        return other
    if other == old:
        return new
    maps = [value for value in (old, new, other) if isinstance(value, Mapping)]
    if len(maps) == 3 or (len(maps) == 2 and old is _MISSING):
        before = {} if old is _MISSING else old
        keys = dict.fromkeys((*other, *new, *before))
        result = {
            key: _merge_value(
                before.get(key, _MISSING),
                new.get(key, _MISSING),
                other.get(key, _MISSING),
                f"{path}.{key}" if path else key,
                conflicts,
            )
            for key in keys
        }
        return {key: value for key, value in result.items() if value is not _MISSING}
    if path.partition(".")[0] in SETS and all(isinstance(value, list) for value in (new, other)):
        before = old if isinstance(old, list) else []
        remaining = [item for item in other if item in new or item not in before]
        return remaining + [item for item in new if item not in other and item not in before]
    conflicts.append(path)
    return other
