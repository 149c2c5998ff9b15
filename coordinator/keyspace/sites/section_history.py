"""Keeps a history for each section of an owned folder, so that no section loses entries through changes of another.
This module does no I/O.

A transaction records all sections of a folder in one entry, with its account. The histories of single sections are
derived from those *whole* entries after the commit, and outlast them. They are entries of the same index.

Invariants:

- The entries are stored in the order of their revisions, so a new leader continues at the newest one.
- If whole entries are missing, a horizon marks the revision from which the sections are known again.
- A folder has these histories only while it has whole entries.
"""

import bisect
import collections
import itertools
import math
import operator
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from coordinator.keyspace import history_horizons, history_index
from coordinator.keyspace.sites import sections
from coordinator.state import key_history, keys
from tiercast.api import site_values

_SHARE: Final = 1024  # a new rank takes this part of the room before the next one, so that many more fit behind it
_PLACE: Final = operator.attrgetter("place")
_Cause, _Slot, _Type = key_history.Cause, history_index.Slot, key_history.Type
_Version = key_history.SectionVersion
_TEXTS: Final = msgspec.json.Decoder(list[msgspec.Raw])
_SECTION: Final = msgspec.json.Decoder(site_values.Section)


class Snapshot(NamedTuple):
    """A copy of the histories of a folder's sections, which a thread may read."""

    key: bytes
    """The store key of the sections."""
    slots: Mapping[str, Sequence[history_index.Slot]]
    """By selector, oldest first."""
    horizon: key_history.Horizon | None

    def known_from(self, selectors: Iterable[str]) -> key_history.Entry | None:
        """Return the revision and the time from which some sections are known, or None if they always were."""
        starts = [own[0].entry for one in selectors if (own := self.slots.get(one)) and version_of(own[0]).number > 1]
        if self.horizon is not None:
            starts.append(key_history.Entry(self.key, _Type.GAP, self.horizon.time, revision=self.horizon.revision))
        return max(starts, key=lambda one: (one.revision, one.step), default=None)

    def text_at(self, place: tuple[int, int]) -> bytes | None:
        """Return the stored form that all sections had at a revision and step, or None if that is unknown."""
        start = self.known_from(self.slots)
        if not self.slots or (start is not None and place < (start.revision, start.step)):
            return None
        versions = {one: _last(own[: bisect.bisect_right(own, place, key=_PLACE)]) for one, own in self.slots.items()}
        text = _join(versions.values())
        return b"" if text == b"[]" else text

    def by_place(self) -> dict[tuple[int, int], dict[str, history_index.Slot]]:
        """Return the sections that each write has changed, oldest write first."""
        found: dict[tuple[int, int], dict[str, history_index.Slot]] = collections.defaultdict(dict)
        for selector, own in self.slots.items():
            for slot in own:
                found[slot.place][selector] = slot
        return dict(sorted(found.items()))

    def of_selectors(self, selectors: Collection[str]) -> Iterator[key_history.Entry]:
        """Yield the whole entries that the folder would have if its other sections did not matter, from `known_from`
        on. The value is empty only if the folder had no section at all.
        """
        start, own = self.known_from(selectors), dict[str, _Version]()
        present = {one for one, slots in self.slots.items() if slots and version_of(slots[0]).number > 1}
        for place, changed in self.by_place().items():
            had_sections = bool(present)
            for selector, slot in changed.items():
                (present.add if slot.type is _Type.PUT else present.discard)(selector)
            relevant = {one: version_of(slot) for one, slot in changed.items() if one in selectors}
            if start is not None and place > (start.revision, start.step):
                yield self._entry(start, own, has_sections=had_sections)
                start = None
            own |= relevant
            if start is None and (relevant or had_sections != bool(present)):
                yield self._entry(next(iter(changed.values())).entry, own, has_sections=bool(present))
        if start is not None:
            yield self._entry(start, own, has_sections=bool(present))

    def _entry(self, cause: key_history.Entry, own: Mapping[str, _Version], *, has_sections: bool) -> key_history.Entry:
        text = _join(own.values()) if has_sections else b""
        return msgspec.structs.replace(cause, key=self.key, type=_Type.PUT, value=text)


def version_of(slot: history_index.Slot) -> key_history.SectionVersion:
    return key_history.SECTION_VERSION.decode(slot.entry.value or b"")


def section_of(version: key_history.SectionVersion) -> site_values.Section:
    """Return an empty section for a removal."""
    return _SECTION.decode(version.text) if version.text else site_values.Section(selector="")


def _last(slots: Sequence[history_index.Slot]) -> key_history.SectionVersion:
    return version_of(slots[-1]) if slots else _Version(0, "", 0.0, b"")


def _join(versions: Iterable[key_history.SectionVersion]) -> bytes:
    return b"[%b]" % b",".join(one.text for one in sorted(versions, key=operator.attrgetter("rank")) if one.text)


def describe_write(changed: Mapping[str, history_index.Slot]) -> tuple[site_values.SectionChange, ...]:
    """Return what a write has changed, as far as that is known. The order of `site:` sections has no effect."""
    versions = sorted(((version_of(slot), one) for one, slot in changed.items()), key=lambda pair: pair[0].rank)
    return tuple(
        site_values.SectionChange(selector=selector, action=version.action)
        for version, selector in versions
        if version.action and (version.action != "move" or selector.startswith("label:"))
    )


def to_whole_slot(key: bytes, changed: Mapping[str, history_index.Slot]) -> history_index.Slot:
    """Return a substitute for the whole entry of a write. It has only the sections that the write has changed."""
    cause, text = next(iter(changed.values())).entry, _join(map(version_of, changed.values()))
    entry = msgspec.structs.replace(cause, key=key, type=_Type.PUT, value=text)
    return _Slot(cause.revision, cause.step, key, record=key_history.encode(entry))


class Histories:
    """The histories of the sections of all folders. A folder is given by the store key of its sections."""

    def __init__(self, index: history_index.Index, horizons: history_horizons.Horizons) -> None:
        self._index, self._horizons = index, horizons
        self._selectors: dict[bytes, set[str]] = {}
        self._followed: dict[bytes, tuple[int, int]] = {}
        """The place of the last whole entry that has been split up."""

    def copy(self, key: bytes) -> Snapshot:
        start = key_history.section_key(key, "")
        horizon = next(iter(self._horizons.overlapping(start, start + b"\0", _Cause.DROPPED)), None)
        return Snapshot(key, {one: list(self._slots(key, one)) for one in self._selectors.get(key, ())}, horizon)

    def _slots(self, key: bytes, selector: str) -> Sequence[history_index.Slot]:
        return self._index.slots.get(key_history.section_key(key, selector), ())

    def reset(self, last_purge: int) -> None:
        """Catch up with the whole entries of all folders. `last_purge` is the revision of the store's last purge."""
        self._selectors, self._followed = {}, {}
        for own in [one for one in self._index.slots if one.startswith(key_history.SECTIONS)]:
            key, selector = key_history.split_section_key(own)
            self._selectors.setdefault(key, set()).add(selector)
        for key in {*self._selectors, *(one for one in self._index.slots if one.startswith(keys.KV_SECTIONS))}:
            slots = list(itertools.chain.from_iterable(self.copy(key).slots.values()))
            gaps = [slot for slot in slots if slot.type is _Type.GAP]
            newest = max((slot.place for slot in slots if slot.type is not _Type.GAP), default=(0, 0))
            # A leader that does not know these histories ends them with gaps, and its purges miss them.
            removed = slots if gaps and last_purge > newest[0] else gaps
            self._index.remove(removed)
            if len(removed) < len(slots):
                self._followed[key] = newest[0], newest[1] - 1  # that write may be stored only in part
            self.follow(key)

    def follow(self, key: bytes) -> None:
        """Follow any change of the whole entries of a folder. The key of any other history has no effect."""
        if not key.startswith(keys.KV_SECTIONS):
            return
        if not (whole := self._index.slots.get(key)):
            for selector in self._selectors.pop(key, ()):
                self._index.remove(self._slots(key, selector))
            self._followed.pop(key, None)
            return
        followed = self._followed.get(key)
        for number in range(bisect.bisect_right(whole, followed or (0, 0), key=_PLACE), len(whole)):
            if (slot := whole[number]).type is _Type.GAP:
                continue
            if number:
                is_direct = whole[number - 1].type is not _Type.GAP
            elif followed is not None:
                is_direct = followed[0] == slot.revision
            else:
                is_direct = not self._horizons.may_lack_start(key, slot.revision, len(whole))
            self._split(slot.entry, is_direct=is_direct and not slot.entry.is_late)
        self._followed[key] = whole[-1].place

    def _split(self, whole: key_history.Entry, *, is_direct: bool) -> None:
        """Add an entry for each section that differs. `is_direct` says that no other change has come in between."""
        if not is_direct:
            start = key_history.section_key(whole.key, "")
            self._horizons.advance(_Cause.DROPPED, (start, start + b"\0"), whole.revision + whole.step, whole.time)
        texts = {_SECTION.decode(one).selector: bytes(one) for one in _TEXTS.decode(whole.value or b"[]")}
        selectors = self._selectors.setdefault(whole.key, set())
        selectors.update(texts)
        before = {one: _last(self._slots(whole.key, one)) for one in sorted(selectors)}
        ranks = _rank(texts, {one: old.rank for one, old in before.items() if old.text and one in texts})
        for selector, old in before.items():
            text, rank = texts.get(selector, b""), ranks.get(selector, old.rank)
            if (text, rank) != (old.text, old.rank):
                action = (
                    "delete" if not text else "create" if not old.text else "move" if text == old.text else "update"
                )
                value = key_history.encode(_Version(old.number + 1, action if is_direct else "", rank, text))
                key, kind = key_history.section_key(whole.key, selector), _Type.PUT if text else _Type.DELETE
                self._index.add(msgspec.structs.replace(whole, key=key, type=kind, value=value))

    def mentions(self, key: bytes, purge: key_history.Deletion) -> Iterator[tuple[history_index.Slot, bytes]]:
        """Yield each earlier entry of a folder that has values for purged keys, with its value without them."""
        folder = keys.folder_of_record(key)

        def clean(text: bytes) -> bytes | None:
            names = [name for name in sections.set_names(text) if purge.covers(folder + name)]
            return sections.without_keys(text, names) if names else None

        for slot in itertools.chain(self._index.slots[key], *self.copy(key).slots.values()):
            if slot is self._index.slots[slot.key][-1] or slot.type is not _Type.PUT or slot.revision > purge.revision:
                continue
            if slot.key == key:
                yield from [(slot, text)] if (text := clean(slot.entry.value or b"[]")) else ()
            elif text := clean(_join([version := version_of(slot)])):
                yield slot, key_history.encode(msgspec.structs.replace(version, text=text[1:-1]))


def _rank(selectors: Iterable[str], old: Mapping[str, float]) -> dict[str, float]:
    """Return rising numbers for the selectors. One that is added or removed leaves the numbers of the others alone."""
    taken, floor, ranks = sorted(old.values()), 0.0, {}
    for selector in selectors:
        if (rank := old.get(selector, 0.0)) <= floor:
            above = bisect.bisect_right(taken, floor)
            step = (taken[above] - floor) / _SHARE if above < len(taken) else 1.0
            rank = max(floor + step, math.nextafter(floor, math.inf))
        ranks[selector] = floor = rank
    return ranks
