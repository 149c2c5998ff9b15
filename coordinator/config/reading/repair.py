"""Replaces the values that do not fit, so that the rest of the document can be checked in the same run.

A value is replaced by the one that was probably meant, where a hint names it, else by a stand-in, and its path then
counts as lost. Law: the given value is never changed; the work is linear in it.
"""

import itertools
from collections.abc import Sequence
from typing import Any

import msgspec

from coordinator import limits
from coordinator.config import findings, model, shape
from coordinator.config.reading import empty_parts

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
}
"""Stand-ins for required keys."""
_NAMED = frozenset(("domains", "templates", "sites", "servers", "roles", "structure"))
"""Sections whose names other sections refer to."""
_ROUNDS = 4  # a replaced value may have faults below it


class Mended(msgspec.Struct, frozen=True):
    """The repaired document, and the faults for which the original text is refused."""

    document: model.Document | None
    faults: Sequence[shape.Fault]
    lost: Sequence[findings.Path]
    """Paths at which a value is missing that the text may have meant."""


def fitted(value: dict[str, Any], kind: type[model.Document] = model.Document) -> Mended:
    """The document in a value, repaired where necessary."""
    lines: list[shape.Fault] = []
    lost: list[findings.Path] = []
    try:
        return Mended(msgspec.convert(value, kind), lines, lost)
    except msgspec.ValidationError:
        value = empty_parts.filled(value, kind)
    for _ in range(_ROUNDS):
        try:
            return Mended(msgspec.convert(value, kind), lines, lost)
        except msgspec.ValidationError:
            result = list(itertools.islice(shape.faults(value, kind), limits.FINDINGS))
        lines += [fault for fault in result if not (fault.missing and _follows(fault, lost))]
        if len(lines) >= limits.FINDINGS:
            break
        rest = _Copy(value)
        for fault in sorted(result, key=_from_the_end, reverse=True):
            _mend(rest, fault, lost)
        value = rest.value
    return Mended(None, lines, lost)


def _follows(fault: shape.Fault, lost: Sequence[findings.Path]) -> bool:
    """Whether a key is only missing because a value was removed before."""
    return fault.path in lost or (*fault.path, fault.missing) in lost


def _from_the_end(fault: shape.Fault) -> tuple[int, int]:
    """Deeper faults first, and in a list the last: removing an item then does not move the others."""
    last = fault.path[-1] if fault.path else 0
    return len(fault.path), last if isinstance(last, int) else 0


def _mend(rest: "_Copy", fault: shape.Fault, lost: list[findings.Path]) -> None:
    if fault.missing:
        lost.append((*fault.path, fault.missing))
        rest.holder(fault.path)[fault.missing] = _STAND_INS.get(fault.missing)
        return
    *above, last = fault.path
    holder = rest.holder(above)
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
        """The container at a path, copied for writing."""
        position: Any = self.value
        for part in path:
            below = position[part]
            if id(below) not in self._own:
                below = position[part] = dict(below) if isinstance(below, dict) else list(below)
                self._own.add(id(below))
            position = below
        return position
