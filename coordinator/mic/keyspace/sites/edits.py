"""Works out from the history of a folder's sections what each of its entries has changed, and who has set a value."""

import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from coordinator.mic.keyspace import history_index
from coordinator.mic.keyspace.sites import sections
from coordinator.mic.state import key_history
from tiercast.api import site_values

Authors = Mapping[tuple[str, str], str | None]
"""By selector and name, the account of the last change, or None if the history no longer has that change."""


class Log(NamedTuple):
    """A copy of the history of one key, oldest first, which a thread may read."""

    slots: Sequence[history_index.Slot]
    unrecorded: key_history.Entry | None
    is_cut: bool
    """Whether the key may have existed before its first entry."""

    def entries(self) -> Iterator[key_history.Entry]:
        yield from (slot.entry for slot in self.slots)
        yield from filter(None, [self.unrecorded])


def _versions(log: Log) -> Iterator[tuple[key_history.Entry, sections.Sections | None, sections.Sections | None]]:
    """Yield each entry with the sections before and after it, which are None if they are unknown."""
    old = None if log.is_cut else sections.NONE
    for entry in log.entries():
        new = None if entry.type is key_history.Type.GAP else sections.Sections(entry.value or b"")
        yield entry, old, new
        old = None if new is None else sections.Sections(new.text, decoded=new.by_selector)


def changed_sections(log: Log) -> dict[tuple[int, int], tuple[site_values.SectionChange, ...]]:
    """Return what the entries have changed, by their revision and step, as far as that is known."""
    return {
        (entry.revision, entry.step): tuple(
            site_values.SectionChange(selector=one, action=action) for one, action in new.changes_from(old).items()
        )
        for entry, old, new in _versions(log)
        if old is not None and new is not None
    }


def _changed_names(old: sections.Sections, new: sections.Sections) -> Iterator[tuple[str, str]]:
    for selector in new.changes_from(old):
        one, other = (own.by_selector.get(selector) or site_values.Section(selector="") for own in (old, new))
        names = {name for name, _ in one.values.items() ^ other.values.items()} | ({*one.removed} ^ {*other.removed})
        yield from zip(itertools.repeat(selector), names)


def find_overwritten(log: Log, account: str, stored: sections.Sections, wanted: sections.Sections) -> Authors:
    """Return the changes of other accounts that an account would overwrite by replacing the sections."""
    if not wanted.changes_from(stored) or all(entry.account == account for entry in log.entries()):
        return {}
    changed, authors = set(_changed_names(stored, wanted)), dict[tuple[str, str], str | None]()
    for entry, old, new in _versions(log):
        if new is not None:
            author = None if old is None else entry.account or None
            authors |= dict.fromkeys(changed.intersection(_changed_names(old or sections.NONE, new)), author)
    return {place: author for place, author in authors.items() if author != account}
