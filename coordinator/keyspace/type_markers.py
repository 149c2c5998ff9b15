"""Knows which folders have markers of types, so that a put in any other folder needs no read of the store."""

import functools
from collections.abc import Iterable

from tiercast.common import key_names, key_secrets, key_types


class Folder:
    """The markers of one folder, by their absolute names. Any change replaces the object."""

    def __init__(self, markers: frozenset[bytes]) -> None:
        self.markers = markers

    @functools.cached_property
    def _names(self) -> list[str]:
        return [one.decode(errors="replace") for one in self.markers]

    @functools.cached_property
    def types(self) -> key_types.Types:
        return key_types.Types(self._names)

    @functools.cached_property
    def secrets(self) -> frozenset[str]:
        return frozenset(key_secrets.list_secrets(self._names))

    @functools.cached_property
    def _entries(self) -> frozenset[bytes]:
        entries = (name for own in key_types.by_folder(self._names).values() for name in own)
        return frozenset(name.partition("/")[0].encode() for name in entries)

    def needs_check(self, key: bytes, value: bytes) -> bool:
        """Return whether the markers speak against a put of one of the folder's own keys."""
        if key[key.rfind(b"/") + 1 :] not in self._entries and b"" not in self._entries:  # an empty name matches all
            return False
        name = key.decode(errors="replace")
        return name in self.secrets or self.types.is_misfit(name, value.decode(errors="replace"))


class Index:
    """The folders with markers, as of the last change that the count of keys includes."""

    def __init__(self, keys: Iterable[bytes] = ()) -> None:
        self.folders: dict[bytes, Folder] = {}
        for key in keys:
            if key.endswith(b"/"):
                self.update(key, exists=True)

    def update(self, key: bytes, *, exists: bool) -> None:
        """Follow the creation or the deletion of any key."""
        if key_names.is_type_marker(key):
            known = self.folders.pop(name := folder_of(key[:-1]), NONE).markers
            if markers := known | {key} if exists else known - {key}:
                self.folders[name] = Folder(markers)


NONE = Folder(frozenset())


def folder_of(key: bytes) -> bytes:
    return key[: key.rfind(b"/") + 1]
