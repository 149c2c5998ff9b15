"""Works out from the histories of a folder's sections who has set a value."""

from collections.abc import Mapping

from coordinator.keyspace.sites import section_history, sections
from tiercast.api import site_values

Authors = Mapping[tuple[str, str], str | None]
"""By selector and name, the account of the last change, or None if the history no longer has that change."""
_ABSENT = site_values.Section(selector="")


def _changed_names(old: site_values.Section, new: site_values.Section) -> set[str]:
    return {name for name, _ in old.values.items() ^ new.values.items()} | ({*old.removed} ^ {*new.removed})


def find_overwritten(
    history: section_history.Snapshot, account: str, stored: sections.Sections, wanted: sections.Sections
) -> Authors:
    """Return the changes of other accounts that an account would overwrite by replacing the sections."""
    authors: dict[tuple[str, str], str | None] = {}
    for selector in wanted.changes_from(stored):
        slots, old = history.slots.get(selector, ()), _ABSENT
        if slots and all(slot.entry.account == account for slot in slots):
            continue
        current = stored.by_selector.get(selector, _ABSENT)
        changed = _changed_names(current, wanted.by_selector.get(selector, _ABSENT))
        authors |= {(selector, name): None for name in changed & _changed_names(_ABSENT, current)}
        for slot in slots:
            version = section_history.version_of(slot)
            new, is_known = section_history.section_of(version), slot is not slots[0] or version.number == 1
            author = slot.entry.account or None if is_known and version.action else None
            authors |= {(selector, name): author for name in changed & _changed_names(old, new)}
            old = new
    return {place: author for place, author in authors.items() if author != account}
