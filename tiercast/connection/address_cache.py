"""Stores the addresses that clients have learned, in a folder beside the contexts file, with one file for each context.

- An entry counts only for the context that it was learned with: the same name, CA and own addresses.
- An entry that is missing, damaged or in another user's folder counts as empty.
- Each write replaces a whole entry atomically, so concurrent clients need no lock.
"""

import binascii
import contextlib
import os
import pathlib
import stat
from collections.abc import Sequence

import msgspec

from tiercast.connection import contexts

_ENTRY_BYTES = 256 * 1024  # an entry has about 1 KiB, most of which is the CA


class _Entry(msgspec.Struct, frozen=True):
    name: str
    ca: str
    own: tuple[str, ...]
    replaces: tuple[str, ...]
    """The learned addresses that the contexts file had. If the file has others by now, those are newer."""
    learned: tuple[str, ...]


def folder_of(place: pathlib.Path) -> pathlib.Path:
    """Return the folder of the cache that belongs to the contexts file at `place`."""
    return place.with_name(f"{place.name}.cache")


def read(place: pathlib.Path, name: str, stored: contexts.Context) -> tuple[str, ...] | None:
    """Return the addresses that replace the learned ones of the context `stored`, or None if there is no entry."""
    try:
        file = _entry_path(place, name)
        _check_folder(place)
        if not file.is_file():
            return None
        with file.open("rb") as stream:
            entry = msgspec.json.decode(stream.read(_ENTRY_BYTES), type=_Entry)
    except (OSError, ValueError, RecursionError):
        return None
    is_same_system = (entry.name, entry.ca, entry.own) == (name, stored.ca, stored.own_servers)
    return entry.learned if is_same_system and stored.learned_servers in {(), entry.replaces} else None


def write(place: pathlib.Path, name: str, stored: contexts.Context, learned: Sequence[str]) -> None:
    """Replace the entry of the context `stored`. Raises `OSError` or `ValueError` on failure."""
    folder = folder_of(place)
    with contextlib.suppress(FileExistsError):
        folder.mkdir(mode=0o700)
        (folder / ".gitignore").write_bytes(b"*\n")  # the contexts file may be in a repository
    _check_folder(place)
    entry = _Entry(name, stored.ca, stored.own_servers, stored.learned_servers, tuple(learned))
    temporary = folder / f"{os.urandom(8).hex()}.new"
    try:
        temporary.write_bytes(msgspec.json.encode(entry))
        temporary.replace(_entry_path(place, name))
    finally:
        temporary.unlink(missing_ok=True)


def remove(place: pathlib.Path, name: str) -> None:
    """Remove the entry of a context, if that is possible."""
    with contextlib.suppress(OSError):
        _check_folder(place)
        _entry_path(place, name).unlink()


def _entry_path(place: pathlib.Path, name: str) -> pathlib.Path:
    return folder_of(place) / f"{binascii.crc32(name.encode(errors='replace')):08x}.json"


def _check_folder(place: pathlib.Path) -> None:
    """Raise `OSError` unless the cache is a folder of the user who owns the contexts file."""
    status = folder_of(place).lstat()
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != place.stat().st_uid:
        raise PermissionError(f"{folder_of(place)} is not a folder of the owner of {place}")
