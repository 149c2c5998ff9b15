"""Defines the output of `tiercast kv export` and `tiercast backup export`."""

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from tiercast import errors
from tiercast.api import kv, site_values
from tiercast.common import key_names, wording
from tiercast.connection import key_requests

BASE_HELP: Final = "Leave out the schemas and the sections of owned folders."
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


class _Line(msgspec.Struct, gc=False, omit_defaults=True):
    key: str
    value: str
    encoding: str = ""


def format_items(items: Iterable[kv.Item]) -> str:
    """Return the lines for the items of a response."""
    lines = [
        _to_line(key_requests.key_bytes(item), item.data) if item.encoding else _Line(item.key, item.value)
        for item in items
    ]
    return _ENCODER.encode_lines(lines).decode()


def format_line(key: bytes, value: bytes) -> str:
    """Return the line for a key. It has a value even if that is empty, because an import rejects a missing value."""
    return _ENCODER.encode_lines([_to_line(key, value)]).decode()


def _to_line(key: bytes, value: bytes) -> _Line:
    try:
        return _Line(key.decode(), value.decode())
    except UnicodeDecodeError:
        return _Line(key_requests.to_base64(key), key_requests.to_base64(value), "base64")
