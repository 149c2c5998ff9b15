"""Holds the keys that a template has read, and decides which watches cover them. The module is pure.

Invariant: all keys in a `Snapshot` are as they were at its `revision`.
"""

import collections
from collections.abc import Collection, Iterable, Sequence

import msgspec

from tiercast.api import kv
from tiercast.common import key_names
from tiercast_core.support import prefixes

USER_KEYS = "/kv/"


class Selection(msgspec.Struct, frozen=True, order=True):
    """One key, or all keys with a prefix. The name is absolute."""

    name: str
    prefix: bool

    def contains(self, key: str) -> bool:
        return key.startswith(self.name) if self.prefix else key == self.name

    def covers(self, other: Selection) -> bool:
        return other.name.startswith(self.name) if self.prefix else other == self


Values = dict[str, bytes]
"""Values by their absolute keys."""


class Folder(msgspec.Struct, frozen=True):
    """The keys that a program takes as its settings, at one store revision."""

    revision: int
    values: Values

    def has_same_keys(self, other: Folder | None) -> bool:
        return other is not None and self.values == other.values


def enclose(selections: Collection[Selection]) -> Selection:
    """Return the narrowest selection that covers all `selections`."""
    if len(selections) == 1:
        return next(iter(selections))
    names = [selection.name for selection in selections]
    return Selection(prefixes.common(names), prefix=True)


def top_folder(selection: Selection) -> str:
    return selection.name.removeprefix(USER_KEYS).lstrip("/").partition("/")[0]


def plan_watches(selections: Iterable[Selection], denied: Collection[Selection]) -> set[Selection]:
    """Return few watches that cover the selections: one for each top-level folder. If the token may not read a whole
    watch, which is then in `denied`, each of its selections is watched separately.
    """
    folders: dict[str, list[Selection]] = collections.defaultdict(list)
    for selection in selections:
        folders[top_folder(selection)].append(selection)
    return {
        watch
        for members in folders.values()
        for watch in (members if enclose(members) in denied else [enclose(members)])
    }


def find_folders(selections: Iterable[Selection]) -> set[str]:
    """Return the outermost folders that contain the selections. A key outside all folders is not a setting."""
    folders = {one.name.rpartition("/")[0] + "/" for one in selections if one.name.startswith(USER_KEYS)} - {USER_KEYS}
    outermost: list[str] = []
    for name in sorted(folders):
        if not (outermost and name.startswith(outermost[-1])):
            outermost.append(name)
    return set(outermost)


def affects(events: Iterable[kv.Event], selections: Collection[Selection]) -> bool:
    keys = (event.item.name for event in events)
    return any(selection.contains(key) for key in keys for selection in selections)


class Snapshot:
    """Some keys at one store revision. The revision is 0 until the first keys have been read."""

    def __init__(self, revision: int = 0) -> None:
        self.revision = revision
        self.values: dict[Selection, Values] = {}
        self._locks: set[str] = set()
        """The keys that are places in the queue of a lock."""

    def take(self, items: Iterable[kv.Item]) -> Values:
        """Return the values of keys that have been read at this revision, and remember which of them are locks."""
        values = {}
        for item in items:
            values[item.name] = item.data
            (self._locks.add if key_names.is_named_after_lease(item.name, item.lease) else self._locks.discard)(
                item.name
            )
        return values

    def to_folder(self, values: Values) -> Folder:
        return Folder(self.revision, {key: value for key, value in values.items() if key not in self._locks})

    def advance(self, watch: Selection, events: Sequence[kv.Event], revision: int) -> None:
        """Move to `revision`. `events` must include all changes in `watch` after the snapshot's revision. The keys
        outside the watch may have changed too, so they are dropped and must be read again.
        """
        if revision <= self.revision:
            return
        self.values = {selection: values for selection, values in self.values.items() if watch.covers(selection)}
        for event in events:
            key = event.item.name
            for selection, values in self.values.items():
                if event.item.mod_revision <= self.revision or not selection.contains(key):
                    continue
                if event.type == "delete":
                    values.pop(key, None)
                    self._locks.discard(key)
                else:
                    values.update(self.take([event.item]))
        self.revision = revision
