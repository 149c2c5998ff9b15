"""Recognises a change of types or order that no program notices, and that therefore needs no trial."""

from collections.abc import Collection
from typing import Final

from coordinator.keyspace.sites import evaluation
from tiercast.api import readers
from tiercast.common import key_names, key_secrets, key_types

_VISIBLE: Final = frozenset({key_types.NULL, key_types.ARRAY})
"""The types that decide which variables a program gets, so that every program may notice them."""


def is_unnoticed(outcome: evaluation.Outcome, present: Collection[readers.Reader]) -> bool:
    """Return whether a change alters only types and order, which all `present` processes ignore."""
    before, after = outcome.before, outcome.after
    if not all(one.ignores_types for one in present) or after.sections.changes_from(before.sections):
        return False
    changed = {name.decode(errors="replace") for name, _ in before.base.values.items() ^ after.base.values.items()}
    if not all(key_names.is_type_marker(name) and not key_secrets.is_marker(name) for name in changed):
        return False
    old, new = (key_types.Types(name.decode(errors="replace") for name in one.base.values) for one in (before, after))
    texts = [(name.decode(errors="replace"), one.decode(errors="replace")) for name, one in after.base.values.items()]
    texts += (item for section in after.sections.by_selector.values() for item in section.values.items())
    types = ({old.type_of(name, text), new.type_of(name, text)} for name, text in texts)
    return not any(len(one) > 1 and one & _VISIBLE for one in types)
