"""Describes the outbox entries that a server has not delivered yet. The module is pure."""

from collections.abc import Mapping, Sequence
from typing import Annotated

import msgspec

from tiercast.common import limits, units, wording

OUTBOXES = 4 * limits.UPWARD_PREFIXES  # a server also keeps the outboxes of earlier documents
UNKNOWN = "is offline, and may hold undelivered entries in its outbox"

_Count = Annotated[int, msgspec.Meta(ge=0)]


class Backlog(msgspec.Struct, frozen=True, omit_defaults=True):
    """The entries that wait in a server's outboxes, or in the store."""

    entries: _Count = 0
    size_bytes: _Count = 0
    age_s: Annotated[float, msgspec.Meta(ge=0, le=1e12)] = 0.0
    """The age of the oldest entry."""
    is_full: bool = False
    """Whether an outbox rejects new entries."""
    damaged_files: _Count = 0
    """The number of files in which entries have become unreadable."""
    cause: Annotated[str, msgspec.Meta(max_length=limits.DETAIL_CHARACTERS)] = ""
    """Why the entries wait, if the server knows."""
    by_template: Annotated[Mapping[str, _Count], msgspec.Meta(max_length=OUTBOXES)] = {}
    """The number of entries in each outbox that has any, by its prefix in the document."""
    is_unknown: bool = False
    """Whether the server is offline. The other fields are then from the last contact, and it may hold more."""

    @property
    def summary(self) -> str:
        """The backlog as in `3 entries (1.5 KiB)`."""
        return f"{wording.count(self.entries, 'entry', 'entries')} ({units.format_size(self.size_bytes)})"


def combine_backlogs(parts: Sequence[Backlog]) -> Backlog:
    """Combine several backlogs. The cause is that of the oldest one."""
    oldest = max(parts, key=lambda one: (bool(one.entries), one.age_s), default=Backlog())
    return Backlog(
        sum(one.entries for one in parts),
        sum(one.size_bytes for one in parts),
        oldest.age_s,
        any(one.is_full for one in parts),
        sum(one.damaged_files for one in parts),
        oldest.cause,
        dict([pair for one in parts for pair in one.by_template.items()][:OUTBOXES]),
    )
