"""Holds the sections of an owned folder, and merges those that match a site over the folder's own keys (the *base*).

Invariant: merging sections gives the same keys as merging layers of files. All names are relative to the folder.
"""

import collections
import functools
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from tiercast import errors
from tiercast.api import site_values
from tiercast.common import key_names, key_tree, limits, wording
from tiercast_core import names
from tiercast_core.document import model, published_keys
from tiercast_core.propagation.keys import hash_tree, site_table

EMPTY_MAPPING: Final = b"{}"
_REMEMBERED_MERGES: Final = 64  # combinations of labels; each holds all of their values
_SELECTOR: Final = re.compile(r"site:[^ ,]+|label:[^ ,=]+=.*")
_DECODER: Final = msgspec.json.Decoder(tuple[site_values.NewSection, ...])

Values = Mapping[bytes, bytes]
_BySelector = Mapping[str, site_values.NewSection]


class Site(NamedTuple):
    """What the document says about a site."""

    labels: tuple[str, ...] = ()
    """The `label:` selectors that match it."""
    former: tuple[names.SiteName, ...] = ()


Sites = Mapping[names.SiteName, Site]


class Audience(NamedTuple):
    """The sites to which any part of a folder is published. If there are none, all sites take their place."""

    sites: Sites
    is_published: bool


def find_audience(document: model.Document, folder: bytes) -> Audience:
    sites = {
        name: Site(tuple(f"label:{key}={value}" for key, value in site.labels.items()), site.former)
        for name, site in document.sites.items()
    }
    reached = {
        name: sites[name]
        for name, prefixes in published_keys.by_site(document).items()
        if any(folder.startswith(prefix[: len(folder)]) for prefix in prefixes)
    }
    return Audience(reached or sites, bool(reached))


class Base:
    """The keys of a folder. A key that a pending transaction writes has the `mod_revision` 0."""

    def __init__(self, folder: bytes, entries: Iterable[hash_tree.Entry]) -> None:
        self.folder = folder
        self.entries = {entry.key[len(folder) :]: entry for entry in entries}
        self.values = {name: entry.value for name, entry in self.entries.items()}

    @functools.cached_property
    def below(self) -> Mapping[bytes, list[bytes]]:
        """The names of the keys in each subfolder, at any depth."""
        found = collections.defaultdict(list)
        for name in self.entries:
            for parent in site_table.parents(name):
                found[parent].append(name)
        return dict(found)

    def covered(self, removed: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the keys that some removed names stand for."""
        for name in removed:
            yield from self.entries if name == site_table.EVERYTHING else self.below.get(name, ())
            yield from (name,) if name in self.entries else ()


class Overrides(NamedTuple):
    """How the values of a site differ from the base."""

    values: Values
    removed: tuple[bytes, ...] = ()
    """As in `site_table.Row`, in sorted order."""
    sources: Mapping[bytes, str] = {}
    """The selector of the section that has set or removed each name."""

    def over(self, base: Base) -> dict[bytes, bytes]:
        """Return all values of the site."""
        result = dict(base.values)
        for name in base.covered(self.removed):
            result.pop(name, None)
        result.update(self.values)
        return result

    def source(self, name: bytes) -> str:
        """Return the selector that has set or removed a key, or an empty text."""
        return next((self.sources[one] for one in (name, *site_table.parents(name)) if one in self.sources), "")


def difference(values: Values, base: Base, pinned: Iterable[bytes] = ()) -> Overrides:
    """Return the overrides that give a site exactly these values, apart from the keys of the base that have a lease.
    The `pinned` names are overridden even if the base has the same value.
    """
    leased = {name for name, entry in base.entries.items() if entry.lease}
    removed = base.values.keys() - values.keys() - leased
    differing = {name for name, _ in values.items() - base.values.items()} - leased
    own = (differing | {*base.covered(removed), *pinned}) & values.keys()
    return Overrides({name: values[name] for name in own}, tuple(sorted(removed)))


class _Selectors:
    """The selectors of a folder, in their order. Versions of the sections that differ only in values share them."""

    def __init__(self, selectors: tuple[str, ...]) -> None:
        self.label_ranks = {one: rank for rank, one in enumerate(selectors) if one.startswith("label:")}
        self._all = dict.fromkeys(selectors)
        self._ordered: dict[tuple[str, ...], tuple[str, ...]] = {}
        self._last: tuple[Sites, Mapping[names.SiteName, tuple[str, ...]]] = {}, {}
        self._last_unmatched: tuple[Sites, list[str]] = {}, []

    def matching(self, name: names.SiteName, site: Site) -> tuple[str, ...]:
        if (labels := self._ordered.get(site.labels)) is None:
            ranks = self.label_ranks
            labels = self._ordered[site.labels] = tuple(sorted(ranks.keys() & site.labels, key=ranks.__getitem__))
        return (*labels, own) if (own := "site:" + name) in self._all else labels

    def matching_by_site(self, sites: Sites) -> Mapping[names.SiteName, tuple[str, ...]]:
        if (last := self._last)[0] is not sites:
            last = self._last = sites, {name: self.matching(name, site) for name, site in sites.items()}
        return last[1]

    def unmatched(self, sites: Sites) -> Sequence[str]:
        if (last := self._last_unmatched)[0] is not sites:
            matched = set[str]().union(*self.matching_by_site(sites).values())
            last = self._last_unmatched = sites, [one for one in self._all if one not in matched]
        return last[1]


_shared_selectors: Final = functools.lru_cache(maxsize=4)(_Selectors)


class Sections:
    """All sections of one folder. They are decoded when they are first needed."""

    def __init__(self, text: bytes, revision: int = 0, decoded: _BySelector | None = None) -> None:
        self.text, self.revision, self._decoded = text, revision, decoded
        self._changes: tuple[Sections, dict[str, str]] | None = None

    def __bool__(self) -> bool:
        return bool(self.text)

    @functools.cached_property
    def by_selector(self) -> _BySelector:
        return self._decoded or {section.selector: section for section in _DECODER.decode(self.text or b"[]")}

    @functools.cached_property
    def _selectors(self) -> _Selectors:
        return _shared_selectors(tuple(self.by_selector))

    @property
    def labels(self) -> Collection[str]:
        """The `label:` selectors, in their order."""
        return self._selectors.label_ranks.keys()

    def matching(self, name: names.SiteName, site: Site) -> tuple[str, ...]:
        """Return the selectors that match a site. The one that wins comes last."""
        return self._selectors.matching(name, site)

    def matching_by_site(self, sites: Sites) -> Mapping[names.SiteName, tuple[str, ...]]:
        """Return `matching` for each site. The result is reused, so `sites` must never change."""
        return self._selectors.matching_by_site(sites)

    def unmatched(self, sites: Sites) -> Sequence[str]:
        """Return the selectors that match none of the sites, which must never change."""
        return self._selectors.unmatched(sites)

    def overrides_any(self, selector: str, selected: Iterable[tuple[bytes, bool]]) -> bool:
        """Return whether a section sets or removes any of these keys, each of which may be marked as a prefix."""
        section = self.by_selector[selector]
        own = {name.encode() for name in (*section.values, *section.removed)}
        return any(
            any(site_table.overlaps(one, name) for one in own) if is_prefix else site_table.is_removed(name, own)
            for name, is_prefix in selected
        )

    def changes_from(self, old: Sections) -> dict[str, str]:
        """Return the action of `site_values.SectionChange` for each section that differs."""
        if old.text == self.text:
            return {}
        if self._changes is None or self._changes[0] is not old:
            self._changes = old, self._compare(old)
        return self._changes[1]

    def _compare(self, old: Sections) -> dict[str, str]:
        before, after = old.by_selector, self.by_selector
        kept = ([one for one in own.labels if one in before and one in after] for own in (old, self))
        found = {one: "move" for other, one in zip(*kept, strict=True) if one != other}
        found |= {one: "update" if one in before else "create" for one, new in after.items() if before.get(one) != new}
        return found | dict.fromkeys(sorted(before.keys() - after.keys()), "delete")

    def merge(self, selectors: Iterable[str], base: Base) -> Overrides:
        """Return the combined effect of some sections, of which the last wins."""
        return Merger(self, base).merge(tuple(selectors))


NONE: Final = Sections(b"")
_last_parsed: Final[collections.deque[Sections]] = collections.deque([NONE], maxlen=1)
"""The same sections arrive in a check, then in its write, and then from the store."""


def from_store(text: bytes, revision: int) -> Sections:
    last = _last_parsed[0]
    return Sections(text, revision, last.by_selector if last.text == text else None)


class Merger:
    """Merges the sections of many sites over one base, and remembers the first steps, which sites have in common."""

    def __init__(self, own: Sections, base: Base) -> None:
        self._sections, self._base = own.by_selector, base
        self._started: dict[tuple[str, ...], _Merge] = {}

    def merge(self, selectors: tuple[str, ...]) -> Overrides:
        if (started := self._started.get(selectors[:-1])) is None:
            started = _Merge(self._base)
            for selector in selectors[:-1]:
                started.add(self._sections[selector])
            if len(self._started) < _REMEMBERED_MERGES:
                self._started[selectors[:-1]] = started
        merge = started.copy()
        if selectors:
            merge.add(self._sections[selectors[-1]])
        return Overrides(merge.values, tuple(sorted(merge.removed)), merge.sources)


class _Merge:
    def __init__(self, base: Base) -> None:
        self._base = base
        self.values: dict[bytes, bytes] = {}
        self.removed: set[bytes] = set()
        self.sources: dict[bytes, str] = {}
        self._below: dict[bytes, set[bytes]] = collections.defaultdict(set)

    def copy(self) -> _Merge:
        other = _Merge(self._base)
        other.values, other.removed, other.sources = dict(self.values), set(self.removed), dict(self.sources)
        other._below.update((name, set(below)) for name, below in self._below.items())
        return other

    def add(self, section: site_values.Section) -> None:
        removed = [name.encode() for name in section.removed]
        filled = list(filter(self._has_keys, {name.rpartition(b"/")[0] for name in removed} - {b""}))
        for name in removed:
            self._remove(name, section.selector)
        for own, text in section.values.items():
            self._set(own.encode(), text.encode(), section.selector)
        for parent in sorted(filled, reverse=True):  # without a key, a program would use the mapping's default again
            if not self._has_keys(parent) and self.values.keys().isdisjoint((parent, *site_table.parents(parent))):
                self._set(parent, EMPTY_MAPPING, section.selector)

    def _has_keys(self, folder: bytes) -> bool:
        inherited = (name for name in self._base.below.get(folder, ()) if not site_table.is_removed(name, self.removed))
        return bool(self._below.get(folder)) or not all(map(key_names.is_type_marker, inherited))

    def _remove(self, name: bytes, selector: str) -> None:
        for own in (name, *self._below.get(name, ())):
            self._unset(own)
        self.removed.add(name)
        self.sources[name] = selector

    def _unset(self, name: bytes) -> None:
        if self.values.pop(name, None) is not None:
            del self.sources[name]
            for parent in site_table.parents(name):
                self._below[parent].discard(name)

    def _set(self, name: bytes, value: bytes, selector: str) -> None:
        if name in self._base.below or self._below.get(name):
            self._remove(name, selector)
        for parent in site_table.parents(name):
            self._unset(parent)
            self._below[parent].add(name)
            if parent in self._base.entries and parent not in self._base.below:
                self.removed.add(parent)
                self.sources[parent] = selector
        self.values[name], self.sources[name] = value, selector


def complete(change: site_values.SectionsChange, stored: Sections) -> Sequence[site_values.NewSection]:
    """Return all sections after a change. Raises `ConflictError` if a partial change would have to add a section."""
    if not change.partial:
        return change.sections
    given = _index(change.sections)
    if missing := [one for one in given if one not in stored.by_selector]:
        raise errors.ConflictError(
            f"the folder has no section {wording.shorten(missing[0], 80)!r}", hint="send all sections to add one"
        )
    return tuple({**stored.by_selector, **given}.values())


def _index(items: Sequence[site_values.NewSection]) -> _BySelector:
    if len(found := {section.selector: section for section in items}) < len(items):
        ((selector, _),) = collections.Counter(one.selector for one in items).most_common(1)
        raise errors.UsageError(f"two sections have the selector {wording.shorten(selector, 80)!r}")
    return found


def parse(folder: bytes, items: Sequence[site_values.NewSection], stored: Sections) -> Sections:
    """Return the sections of a request. Raises `UsageError` if one is malformed, and `TooLargeError`."""
    if not items:
        return NONE
    if len(text := msgspec.json.encode(items)) > limits.KV_SECTIONS_BYTES:
        raise errors.TooLargeError(
            f"the sections are too large: {len(text)} bytes (limit {limits.KV_SECTIONS_BYTES})",
            hint="give values that many sites share to a label, or split the folder",
        )
    if text == stored.text:
        return stored
    if (sections := _last_parsed[0]).text != text:
        _last_parsed.append(sections := Sections(text, decoded=_index(items)))
    for selector in filter(sections.by_selector.__contains__, sections.changes_from(stored)):
        _check_names(folder, sections.by_selector[selector])
    return sections


def _check_names(folder: bytes, section: site_values.Section) -> None:
    shown = repr(wording.shorten(section.selector, 80))
    if not _SELECTOR.fullmatch(section.selector):
        raise errors.UsageError(f"invalid selector {shown}", hint="write site:NAME or label:KEY=VALUE")
    for name in (*section.values, *section.removed):
        parts = name.split("/")
        if "" in parts or len(parts) > key_tree.MAX_DEPTH or len(folder) + len(name.encode()) > limits.STORE_KEY_BYTES:
            raise errors.UsageError(
                f"the section {shown} has an invalid name {wording.shorten(name, 80)!r}",
                hint=f"a key has at most {limits.STORE_KEY_BYTES} bytes and {key_tree.MAX_DEPTH} parts, none of which "
                "is empty",
            )
    if both := sorted(key_tree.folders(section.values) & section.values.keys()):
        raise errors.UsageError(f"in the section {shown}, {wording.shorten(both[0], 80)!r} is both a key and a folder")


def without_keys(text: bytes, purged: Iterable[bytes]) -> bytes:
    """Return stored sections without their values for some names."""
    unwanted = {name.decode() for name in purged}
    items = [
        msgspec.structs.replace(one, values={name: own for name, own in one.values.items() if name not in unwanted})
        for one in _DECODER.decode(text)
    ]
    return msgspec.json.encode(items)


def set_names(text: bytes) -> set[bytes]:
    """Return the names to which stored sections give a value."""
    return {name.encode() for one in _DECODER.decode(text) for name in one.values}
