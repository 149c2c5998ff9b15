"""Defines the output of `tiercast kv export` and `tiercast backup export`."""

import bisect
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from tiercast import errors
from tiercast.api import site_values
from tiercast.common import key_names, wording
from tiercast.connection import key_requests
lazy from tiercast.common import key_secrets, key_types

BASE_HELP: Final = (
    "Print only keys and values, without the types of files and the schemas and sections of owned folders."
)
_ENCODER: Final = msgspec.json.Encoder()


class Folder(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The line for an owned folder."""

    folder: str
    schema: dict[str, Any] | bool
    sections: tuple[site_values.NewSection, ...] = ()


def to_folder(prefix: str, schema: bytes, sections: bytes) -> Folder:
    """Convert the JSON of a schema and of sections."""
    own = msgspec.json.decode(sections, type=tuple[site_values.NewSection, ...])
    return Folder(prefix, msgspec.json.decode(schema), own)


def format_folder(folder: Folder) -> str:
    return msgspec.json.encode(folder).decode() + "\n"


def describe_count(keys: int, folders: int) -> str:
    return wording.count(keys, "key") + f" and {wording.count(folders, 'owned folder')}" * bool(folders)


def partial_folder_error(folder: str) -> errors.RefusedError:
    """Return the error for an export of only some keys of a folder, if its sections override any of them."""
    shown = wording.escape_line_breaks(folder.removeprefix(key_names.ROOT))
    return errors.RefusedError(
        f"some of these keys have values by site, which belong to the whole folder {shown}",
        hint=f"export {shown} instead, or add --base to leave out the values by site",
    )


type Types = dict[str, dict[str, str]]
"""For each absolute folder, the names in the order of their file, each with its types, such as `null|string`."""


class _Line(msgspec.Struct, gc=False, omit_defaults=True):
    key: str
    value: str
    encoding: str = ""
    types: Types | None = None
    secrets: Types | None = None


def format_pages(pages: Iterable[tuple[Sequence[tuple[bytes, bytes]], Iterable[bytes]]]) -> Iterator[str]:
    """Yield the lines for pages of keys and values, each of which comes with its markers. A marker has no line of its
    own: what it says goes with the folder's first key on that page, or else with a neighbouring key.
    """
    last, pending = list[_Line](), list[bytes]()
    for pairs, markers in pages:
        pending += markers
        if pairs:
            lines = [_to_line(key, value) for key, value in pairs]
            for field, folder, entries in _read_markers(pending):
                index = bisect.bisect_left(pairs, (folder.encode(),))
                _add_entries(lines[min(index, len(lines) - 1)], field, folder, entries)
            yield _ENCODER.encode_lines([*last, *lines[:-1]]).decode()
            last, pending = lines[-1:], []
    for found in _read_markers(pending) if last else ():
        _add_entries(last[0], *found)
    yield _ENCODER.encode_lines(last).decode()


def _add_entries(line: _Line, field: str, folder: str, entries: key_types.Entries) -> None:
    names, types = _name_codes(), getattr(line, field) or {}
    own = {name: "|".join(names[code] for code in codes if code in names) for name, codes in entries.items()}
    types.setdefault(folder, {}).update(own)
    setattr(line, field, types)


def _read_markers(markers: Iterable[bytes]) -> Iterator[tuple[str, str, key_types.Entries]]:
    """Yield the field of a line, the folder and the entries that markers amount to."""
    names = [one.decode(errors="replace") for one in markers]
    for folder, entries in key_types.by_folder(itertools.filterfalse(key_secrets.is_marker, names)).items():
        yield "types", folder, entries
    for name, codes in key_secrets.read(names).items():
        folder, _, own = name.rpartition("/")
        yield "secrets", f"{folder}/", {own: codes}


def _name_codes() -> dict[str, str]:
    return key_types.NAMES | {key_secrets.SECRET: "secret", key_secrets.PLAIN: "plain"}


def to_codes(entries: Mapping[str, str]) -> key_types.Entries:
    """Convert one folder of `Types`. Raises `KeyError` for an unknown type."""
    codes = {name: code for code, name in _name_codes().items()}
    return {name: "".join(codes[one] for one in names.split("|") if one) for name, names in entries.items()}


def format_line(key: bytes, value: bytes) -> str:
    """Return the line for a key. It has a value even if that is empty, because an import rejects a missing value."""
    return _ENCODER.encode_lines([_to_line(key, value)]).decode()


def _to_line(key: bytes, value: bytes) -> _Line:
    try:
        return _Line(key.decode(), value.decode())
    except UnicodeDecodeError:
        return _Line(key_requests.to_base64(key), key_requests.to_base64(value), "base64")
