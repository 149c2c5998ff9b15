"""Records which entries of a folder are secrets instead of keys, and which are plain keys by choice. Does no I/O.

The record consists of markers as `key_types` describes them, with numbers of their own and one more code for each
entry. It therefore changes, travels and goes back together with the keys. A marker lies in the same folder as its
entries, so the reader of any folder has the markers of all entries that it reads.

Invariant: a marker gives nobody a secret. A reader gets the value only through its own scopes or its role's parameters.
"""

import re
import urllib.parse
from collections.abc import Iterable, Mapping
from typing import Final

from tiercast.common import key_names, key_types

SECRET, PLAIN = "x", "p"
PLACEHOLDER: Final = "(secret)"
"""In a file, the value of an entry whose secret stays as it is."""
_FIRST: Final = 8000  # after the markers of types, and before those that a reader derives from a schema
_MARKER: Final = re.compile(rf"(.*/|){re.escape(key_names.TYPE_MARKER)}8[0-9]{{3}}-([^/]*)/", re.DOTALL)
_NOT_IN_NAME: Final = re.compile(r"[^A-Za-z0-9_./-]|(?:^|(?<=/))[.-]")


def is_marker(name: str) -> bool:
    return name[-1:] == "/" and _MARKER.fullmatch(name) is not None


def read(names: Iterable[str]) -> key_types.Entries:
    """Return the entries in the markers among some keys, each with its types followed by `SECRET` or `PLAIN`."""
    found = {}
    for match in filter(None, (_MARKER.fullmatch(name) for name in names if name[-1:] == "/")):
        for name, _, codes in (entry.partition("=") for entry in match[2].split(",")):
            found[match[1] + urllib.parse.unquote(name)] = codes
    return found


def list_secrets(names: Iterable[str]) -> list[str]:
    """Return the entries that the markers among some keys declare as secrets."""
    return sorted(name for name, codes in read(names).items() if codes.endswith(SECRET))


def to_markers(entries: Mapping[str, str]) -> list[str]:
    """Return the markers for a result of `read` whose names are absolute."""
    by_folder: dict[str, key_types.Entries] = {}
    for name, codes in sorted(entries.items()):
        folder, _, own = name.rpartition("/")
        by_folder.setdefault(f"{folder}/", {})[own] = codes
    return [marker for folder, own in by_folder.items() for marker in key_types.to_markers(folder, own, _FIRST)]


def to_secret_name(name: str) -> str:
    """Return the name of the secret for an entry, or the prefix for a folder. A character that a secret's name cannot
    have, as in `users[0].password`, becomes its hexadecimal code between underscores.
    """
    return _NOT_IN_NAME.sub(lambda match: f"_{ord(match[0]):02X}_", name.removeprefix(key_names.ROOT))
