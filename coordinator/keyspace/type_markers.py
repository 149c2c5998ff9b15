"""Knows which folders have markers of types, so that a put in any other folder needs no read of the store."""

import functools
from collections.abc import Iterable
from typing import Final

from tiercast.common import key_names, key_secrets, key_types

REMEMBERED: Final = 256  # keys of a folder whose types are kept ready


class Folder:
    """The markers of one folder, by their absolute names. Any change replaces the object."""

    def __init__(self, markers: frozenset[bytes]) -> None:
        self.markers = markers
        self._codes: dict[bytes, str | None] = {}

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
    def _with_exceptions(self) -> frozenset[str]:
        entries = (folder + name for folder, own in key_types.by_folder(self._names).items() for name in own)
        return frozenset(one.rpartition("/#")[0] for one in entries)

    def _find_codes(self, name: str) -> str | None:
        """Return the codes of a key, or None if it is a secret or if they depend on its text."""
        return None if name in self.secrets or name in self._with_exceptions else self.types.codes(name, "")

    def needs_check(self, key: bytes, value: bytes) -> bool:
        """Return whether the markers speak against a put of one of the folder's own keys."""
        if key not in self._codes:
            if len(self._codes) >= REMEMBERED:
                self._codes.clear()
            self._codes[key] = self._find_codes(key.decode(errors="replace"))
        if (codes := self._codes[key]) is not None:
            return bool(codes) and key_types.is_misfit(value.decode(errors="replace"), codes)
        name, text = key.decode(errors="replace"), value.decode(errors="replace")
        return name in self.secrets or key_types.is_misfit(text, self.types.codes(name, text))


class Index:
    """The folders with markers, as of the last change that the count of keys includes."""

    def __init__(self, keys: Iterable[bytes] = ()) -> None:
        self.folders: dict[bytes, Folder] = {}
        for key in keys:
            if key.endswith(b"/"):
                self.update(key, exists=True)

    @functools.cached_property
    def roots(self) -> tuple[bytes, ...]:
        """The folders that lie in no other one."""
        found: list[bytes] = []
        for folder in sorted(self.folders):
            if not (found and folder.startswith(found[-1])):
                found.append(folder)
        return tuple(found)

    def update(self, key: bytes, *, exists: bool) -> None:
        """Follow the creation or the deletion of any key."""
        if key_names.is_type_marker(key):
            vars(self).pop("roots", None)
            known = self.folders.pop(name := folder_of(key[:-1]), NONE).markers
            if markers := known | {key} if exists else known - {key}:
                self.folders[name] = Folder(markers)


NONE = Folder(frozenset())


def folder_of(key: bytes) -> bytes:
    return key[: key.rfind(b"/") + 1]
