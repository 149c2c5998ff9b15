"""Replaces the values that do not fit their type, so that the rest of the document can be checked in the same
run.

A value is replaced with the value that its hint suggests. If there is no suggestion, a dummy value is used and
the path is recorded in `RepairResult.lost`. The input is never modified, and the work is linear in its size.
"""

import itertools
from collections.abc import Sequence
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core.document import model, shape
from tiercast_core.document.reading import empty_parts

_STAND_INS: dict[str, Any] = {
    "schema": model.SCHEMA,
    "general": {"master_domain": ""},
    "master_domain": "",
    "interfaces": {},
    "fqdn": "",
    "type": "communication",
    "reason": "-",
    "author": "-",
    "expires": "9999-12-31",
    "plan": "",
    "user": "nobody",
}
"""The dummy values that are inserted for missing required keys, so that validation can continue."""
_NAMED = frozenset(("domains", "templates", "sites", "servers", "roles", "structure"))
"""The sections that define names, such as those of roles, to which other sections refer."""
_ROUNDS = 4  # a replaced value may have faults below it


class RepairResult(msgspec.Struct, frozen=True):
    """A repaired document and the errors that were found in it. The repair replaces invalid values, so that
    validation can continue.
    """

    document: model.Document | None
    faults: Sequence[shape.Fault]
    lost: Sequence[findings.Path]
    """The paths at which the repaired document lacks a value that the author may have intended."""


def convert(value: dict[str, Any], kind: type[model.Document] = model.Document) -> RepairResult:
    """Convert parsed data to a document. Values that do not match their type are recorded as errors and replaced,
    so that the rest of the document can still be validated.
    """
    faults: list[shape.Fault] = []
    lost: list[findings.Path] = []
    try:
        return RepairResult(msgspec.convert(value, kind), faults, lost)
    except msgspec.ValidationError:
        value = _with_joined_window(empty_parts.fill_empty_keys(value, kind))
    for _ in range(_ROUNDS):
        try:
            return RepairResult(msgspec.convert(value, kind), faults, lost)
        except msgspec.ValidationError:
            new_faults = list(itertools.islice(shape.faults(value, kind), limits.FINDINGS))
        faults += [fault for fault in new_faults if not (fault.missing and _is_side_effect(fault, lost))]
        if len(faults) >= limits.FINDINGS:
            break
        repaired = _Copy(value)
        for fault in sorted(new_faults, key=_deepest_last_first_key, reverse=True):
            _repair(repaired, fault, lost)
        value = repaired.value
    return RepairResult(None, faults, lost)


def _with_joined_window(value: dict[str, Any]) -> dict[str, Any]:
    """Accept the periods of `rollout.window` as a list, as for a site. Programs read that setting as one string."""
    rollout = value.get("rollout")
    periods = rollout.get("window") if isinstance(rollout, dict) else None
    if isinstance(periods, list) and all(isinstance(period, str) for period in periods):
        return {**value, "rollout": {**value["rollout"], "window": ", ".join(periods)}}
    return value


def _is_side_effect(fault: shape.Fault, lost: Sequence[findings.Path]) -> bool:
    """Return whether a "missing key" error is only a side effect of an earlier repair, which removed an invalid
    value from the document.
    """
    return fault.path in lost or (*fault.path, fault.missing) in lost


def _deepest_last_first_key(fault: shape.Fault) -> tuple[int, int]:
    """Return a sort key that puts deeper errors first, and later list items before earlier ones. Removing an item
    then does not shift the items that still need repair.
    """
    last = fault.path[-1] if fault.path else 0
    return len(fault.path), last if isinstance(last, int) else 0


def _repair(repaired: _Copy, fault: shape.Fault, lost: list[findings.Path]) -> None:
    if fault.missing:
        lost.append((*fault.path, fault.missing))
        repaired.holder(fault.path)[fault.missing] = _STAND_INS.get(fault.missing)
        return
    *above, last = fault.path
    holder = repaired.holder(above)
    if fault.at_key:
        item = holder.pop(last)
        if fault.meant is not msgspec.UNSET:
            holder[fault.meant] = item
    elif fault.meant is not msgspec.UNSET:
        holder[last] = fault.meant
    else:
        lost.append(fault.path)
        if above and above[0] in _NAMED and len(above) == 1:
            holder[last] = {}  # references to the name stay valid
        else:
            del holder[last]


class _Copy:
    """A copy-on-write view of a value; each part is copied at most once."""

    def __init__(self, value: dict[str, Any]) -> None:
        self.value = dict(value)
        self._own = {id(self.value)}

    def holder(self, path: Sequence[str | int]) -> Any:  # noqa: ANN401 a map or a list
        """Return the map or list at a path, so that the caller can modify it. The container and its ancestors are
        copied first, unless they have already been copied.
        """
        position: Any = self.value
        for part in path:
            below = position[part]
            if id(below) not in self._own:
                below = position[part] = dict(below) if isinstance(below, dict) else list(below)
                self._own.add(id(below))
            position = below
        return position
