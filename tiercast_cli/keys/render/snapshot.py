"""Holds the keys that a template has read, and decides which watches cover them. The module is pure.

Invariant: all keys in a `Snapshot` are as they were at its `revision`.
"""

import collections
from collections.abc import Collection, Iterable

import msgspec

from tiercast.api import kv, readers
from tiercast.common import key_names, key_secrets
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
    secrets: readers.SecretsInUse | None = None

    def has_same_keys(self, other: Folder | None) -> bool:
        return other is not None and (self.values, self.secrets) == (other.values, other.secrets)


class Staged(msgspec.Struct, frozen=True):
    """The write of a staged change that is still running."""

    revision: int
    earlier: dict[str, bytes | None]
    """What the changed keys were before. None stands for no key."""

    @classmethod
    def between(cls, revision: int, before: Values, after: Values) -> Staged:
        return cls(revision, {key: before.get(key) for key, _ in before.items() ^ after.items()})


def undo(changes: Iterable[Staged], selection: Selection, values: Values) -> Values:
    """Return the selected keys as they would be if the changes went back."""
    earlier = {
        key: value
        for change in sorted(changes, key=lambda one: -one.revision)
        for key, value in change.earlier.items()
        if selection.contains(key)
    }
    return {key: value for key, value in (values | earlier).items() if value is not None} if earlier else values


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


def affects(keys: Iterable[str], selections: Collection[Selection]) -> bool:
    return any(selection.contains(key) for key in keys for selection in selections)


class Snapshot:
    """Some keys at one store revision. The revision is 0 until the first keys have been read."""

    def __init__(self, revision: int = 0) -> None:
        self.revision = revision
        self.values: dict[Selection, Values] = {}
        self.staged: dict[Selection, tuple[int, ...]] = {}
        """For a folder in `values`, the revisions of the staged changes that were running at its last change."""
        self._locks: set[str] = set()
        """The keys that are places in the queue of a lock."""
        self._markers: set[str] = set()

    def take(self, items: Iterable[kv.Item], types: Iterable[kv.Item] = ()) -> Values:
        """Return the values of keys that have been read at this revision, and remember which of them are locks. Of the
        hidden keys in `types`, the result has those that declare secrets.
        """
        values = {item.name: b"" for item in types if key_secrets.is_marker(item.name)}
        self._markers.update(values)
        for item in items:
            values[item.name] = item.data
            (self._locks.add if key_names.is_named_after_lease(item.name, item.lease) else self._locks.discard)(
                item.name
            )
        return values

    def to_folder(self, values: Values) -> Folder:
        hidden = self._locks | self._markers
        return Folder(self.revision, {key: value for key, value in values.items() if key not in hidden})

    def advance(self, watch: Selection, changes: kv.Watched) -> None:
        """Move to the revision of `changes`, which must include all changes in `watch` after the snapshot's revision.
        The keys outside the watch may have changed too, so they are dropped and must be read again. So is a folder if
        the watch is none, because only the watch of a folder tells of staged changes.
        """
        if changes.revision <= self.revision:
            return
        events = *changes.events, *(changes.types or ())
        tells_all = not events or watch.name.endswith("/")
        self.values = {
            selection: values
            for selection, values in self.values.items()
            if watch.covers(selection) and (tells_all or not selection.name.endswith("/"))
        }
        self.staged = {one: (changes.staged or ()) if events else self.staged.get(one, ()) for one in self.values}
        for event in events:
            key = event.item.name
            for selection, values in self.values.items():
                if event.item.mod_revision <= self.revision or not selection.contains(key):
                    continue
                if event.type == "delete":
                    values.pop(key, None)
                    self._locks.discard(key)
                elif changes.types and key_names.is_type_marker(key):
                    values.update(self.take((), [event.item]))
                else:
                    values.update(self.take([event.item]))
        self.revision = changes.revision
