"""Builds the state that a migration observes: the active document, and who still holds older ones."""

from typing import Any

from tests.support import builders, document_changes
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.document.changes import transition
from tiercast_core.document.migration import kinds

N1, N2 = (names.ServerName(name) for name in ("n1", "n2"))
EVERYONE = frozenset({document_changes.C1, document_changes.C2, N1, N2})


def seen(
    *documents: model.Document, holders: frozenset[names.ServerName] = EVERYONE, **rest: Any
) -> kinds.ObservedState:
    """The first document is active; the others are still held."""
    active, *older = documents
    live = [transition.DocumentInUse(names.Version(1, 9), active, frozenset())]
    live += [transition.DocumentInUse(names.Version(1, 8), document, holders) for document in older]
    return kinds.ObservedState(builders.CATALOGUE, tuple(live), today=document_changes.TODAY, **rest)
