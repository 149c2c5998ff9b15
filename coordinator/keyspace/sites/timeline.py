"""Replays the histories of a folder's keys, sections and schema for one site. This module does no I/O.

Invariant: if the histories do not show what the site had, the result has a gap, and never a value that may be wrong.
"""

import heapq
import itertools
import operator
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from coordinator.keyspace.sites import sections, validation
from coordinator.state import key_history, keys
from tiercast_core import names
from tiercast_core.document.key_schemas import checking
from tiercast_core.propagation.keys import hash_tree

_VALUES: Final = 500_000  # that one replay merges, in about two seconds; older changes become a gap
_Entry, _Type = key_history.Entry, key_history.Type


class Log(NamedTuple):
    """The history of one key."""

    entries: Iterable[key_history.Entry]
    """Oldest first. They are read only once."""
    is_cut: bool
    """Whether the key may have existed before its first entry."""


class Placement(NamedTuple):
    """What a document says about the site, from the time of its activation."""

    time: float
    account: str
    name: names.SiteName | None
    """None if the document is no longer stored."""
    site: sections.Site | None = None
    """None if the site does not get the folder."""


class Change(NamedTuple):
    entry: key_history.Entry
    section: str = ""


class _Moment(NamedTuple):
    cause: key_history.Entry
    """Has the revision, the time and the account."""
    entries: Sequence[key_history.Entry] = ()
    placement: Placement | None = None


_Value = tuple[bytes | None, str]
"""A value or None, with the selector of its section."""


def replay(
    folder: bytes, logs: Mapping[bytes, Log], placements: Sequence[Placement], selects: Callable[[bytes], bool]
) -> list[Change]:
    """Return the changes of the selected keys at the site, oldest first. `logs` has the folder's keys and records."""
    place = operator.attrgetter("revision", "step")
    entries = sorted((entry for log in logs.values() for entry in log.entries), key=place)
    written = (_Moment(own[0], own) for own in (list(group) for _, group in itertools.groupby(entries, place)))
    placed = (_Moment(_Entry(b"", _Type.PUT, one.time, one.account), (), one) for one in placements)
    moments = list(heapq.merge(written, placed, key=lambda one: one.cause.time))
    site = _Site(folder, logs, selects)
    relevant = [index for index, one in enumerate(moments) if site.is_affected(one)]
    shown = set(relevant[-max(1, _VALUES // max(1, sum(map(selects, logs)))) :])
    site.is_blind = len(shown) < len(relevant)
    changes = [Change(_Entry(b"", _Type.GAP, 0.0, is_late=True))] * site.is_blind
    for index, moment in enumerate(moments):
        was_invalid = index in shown and site.is_known_invalid()
        site.follow(moment)
        changes += site.changes(moment, was_invalid=was_invalid) if index in shown else ()
    return changes


class _Site:
    def __init__(self, folder: bytes, logs: Mapping[bytes, Log], selects: Callable[[bytes], bool]) -> None:
        self._folder, self._selects = folder, selects
        self._selected = [key for key in logs if key.startswith(folder) and selects(key)]
        self._sections_key = keys.folder_record(keys.KV_SECTIONS, folder)
        self._schema_key = keys.folder_record(keys.KV_SCHEMAS, folder)
        self._stored: dict[bytes, bytes] = {}
        self._unknown = {key for key, log in logs.items() if log.is_cut}
        self._sections, self._placement = sections.NONE, Placement(0.0, "", None)
        self._may_be_invalid = False
        """Only a change of the document makes a site invalid, and the site then keeps earlier values."""
        self._wanted: dict[bytes, _Value | None] = {}
        """What the sections gave each key at the last moment, or None if that is unknown."""
        self._shown: dict[bytes, _Value | None] = {}
        self.is_blind = False
        """Whether all values were unknown at the last moment."""

    def is_affected(self, moment: _Moment) -> bool:
        return not moment.entries or any(
            self._selects(one.key) or one.key == self._sections_key for one in moment.entries
        )

    def follow(self, moment: _Moment) -> None:
        if moment.placement is not None:
            self._placement, self._may_be_invalid = moment.placement, True
        for entry in moment.entries:
            self._stored.pop(entry.key, None)
            self._stored |= {entry.key: entry.value or b""} if entry.type is _Type.PUT else {}
            (self._unknown.add if entry.type is _Type.GAP else self._unknown.discard)(entry.key)
            if entry.key == self._sections_key:
                self._sections = sections.Sections(entry.value or b"")

    def is_known_invalid(self) -> bool:
        is_known = not self._unknown and self._placement.name is not None and self._schema_key in self._stored
        return self._may_be_invalid and is_known and not self._is_valid()

    def changes(self, moment: _Moment, *, was_invalid: bool) -> Iterator[Change]:
        """The moment that repairs an invalid site is the cause of all values that the site then gets."""
        was_blind, earlier = self.is_blind, self._wanted
        self.is_blind = self._placement.name is None or self._sections_key in self._unknown
        self._wanted = {} if self.is_blind else self._find_wanted()
        self._may_be_invalid = self.is_blind or (self._may_be_invalid and not self._is_valid())
        if self.is_blind and (moment.entries or self._sections_key in self._unknown):
            yield Change(_Entry(b"", _Type.GAP, 0.0, is_late=True))
        written = {one.key for one in moment.entries}
        for key in sorted({*self._wanted, *self._shown}):
            value, last = None if self._may_be_invalid else self._wanted.get(key, (None, "")), self._shown.get(key, ())
            is_written = key in written and value is not None and value[0] is not None and not value[1]
            is_still_absent = value is not None and value[0] is None and (last == () or (last and last[0] is None))
            if (value == last and not is_written) or is_still_absent:
                continue
            self._shown[key] = value
            before = None if was_blind else earlier.get(key, (None, ""))
            is_cause = value is not None and (is_written or was_invalid or before not in {None, value})
            cause = moment.cause if is_cause else _Entry(b"", _Type.GAP, 0.0, is_late=True)
            data, section = value or (None, "")
            kind = _Type.GAP if value is None else _Type.DELETE if data is None else _Type.PUT
            yield Change(msgspec.structs.replace(cause, key=key, type=kind, value=data or b"", lease=0), section)

    def _merge(self, stored: Sequence[bytes]) -> tuple[sections.Overrides, sections.Values]:
        _, _, name, site = self._placement
        assert name is not None
        assert site is not None
        entries = (hash_tree.Entry(key, self._stored[key], 0, 0, 0) for key in stored if key in self._stored)
        base = sections.Base(self._folder, entries)
        overrides = self._sections.merge(self._sections.matching(name, site), base)
        return overrides, overrides.over(base)

    def _find_wanted(self) -> dict[bytes, _Value | None]:
        if self._placement.site is None:
            return {}
        own, values = self._merge(self._selected)
        found: dict[bytes, _Value | None] = {}
        for key in {*self._selected, *filter(self._selects, (self._folder + name for name in own.values))}:
            name = key[len(self._folder) :]
            section = "" if name in values and name not in own.values else own.source(name)
            found[key] = None if key in self._unknown and not section else (values.get(name), section)
        return found

    def _is_valid(self) -> bool:
        if not self._sections or self._placement.site is None:
            return True
        if (schema := self._stored.get(self._schema_key)) is None:
            return False
        checker = checking.Checker(self._folder, msgspec.json.decode(schema), owned=True)
        _, values = self._merge([key for key in self._stored if key.startswith(self._folder)])
        return not validation.Validator(self._folder, [checker]).of_site(values)


def end_with(changes: Sequence[Change], current: Sequence[Change]) -> list[Change]:
    """Complete a replay with what the site has now, which also covers the values that it keeps or has from a stage."""
    result, newest = list(changes), {one.entry.key: index for index, one in enumerate(changes)}
    for now in sorted(current, key=lambda one: one.entry.revision):
        index = newest.pop(now.entry.key, None)
        last, section = (None, "") if index is None else result[index]
        if (
            index is None
            or last is None
            or (last.type, last.value, section) != (_Type.PUT, now.entry.value, now.section)
        ):
            result.append(now)
        elif not last.revision:
            result[index] = Change(msgspec.structs.replace(last, revision=now.entry.revision), section)
        elif last.revision < now.entry.revision:  # another value has come and gone, as in a stage that went back
            result += (Change(_Entry(b"", _Type.GAP, 0.0, is_late=True)), now)
    lacking = (key for key, index in newest.items() if changes[index].entry.type is _Type.PUT)
    result += (Change(_Entry(key, _Type.DELETE, 0.0, is_late=True)) for key in lacking)
    runs = itertools.groupby(result, lambda one: one.entry.type is _Type.GAP)
    return [one for is_gap, run in runs for one in itertools.islice(run, 1 if is_gap else None)]
