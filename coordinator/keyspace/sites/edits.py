"""Works out from the histories of a folder's sections who has set a value."""

from collections.abc import Iterator, Mapping

from coordinator.keyspace.sites import section_history, sections
from tiercast.api import site_values

Authors = Mapping[tuple[str, str], str | None]
"""By selector and name, the account of the last change, or None if the history no longer has that change."""
_ABSENT = site_values.Section(selector="")
_UNSET = (None, False)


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


def find_undone(
    history: section_history.Snapshot, authors: Authors, stored: sections.Sections, wanted: sections.Sections
) -> Iterator[site_values.UndoneValue]:
    """Yield those of the overwritten changes that the new sections undo, by returning a name to an earlier state. A
    removal is deliberate if the sections keep another value that was written together with the removed one.
    """
    if not any(authors.values()):
        return
    writes = {selector: _last_writes(history, selector) for selector in history.slots}
    known = {
        revision
        for selector, own in writes.items()
        for name, revision in own.items()
        if _state(stored.by_selector.get(selector), name) == _state(wanted.by_selector.get(selector), name) != _UNSET
    }
    for (selector, name), author in sorted(authors.items()):
        if not author:
            continue
        state = _state(wanted.by_selector.get(selector), name)
        if state == _UNSET:
            is_undone = writes[selector][name] not in known
        else:
            is_undone = any(_state(one, name) == state for _, one in _versions(history, selector))
        if is_undone:
            yield site_values.UndoneValue(section=selector, name=name, author=author)


def _versions(history: section_history.Snapshot, selector: str) -> Iterator[tuple[int, site_values.Section]]:
    for slot in history.slots[selector]:
        yield slot.entry.revision, section_history.section_of(section_history.version_of(slot))


def _last_writes(history: section_history.Snapshot, selector: str) -> dict[str, int]:
    """Return the revision of the last change of each name in a section."""
    writes, old = dict[str, int](), _ABSENT
    for revision, new in _versions(history, selector):
        writes |= dict.fromkeys(_changed_names(old, new), revision)
        old = new
    return writes


def _state(section: site_values.Section | None, name: str) -> tuple[str | None, bool]:
    return _UNSET if section is None else (section.values.get(name), name in section.removed)
