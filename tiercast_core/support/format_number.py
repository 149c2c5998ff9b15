"""Reads the format version of stored data before the rest of the data is decoded. Data written by a newer release
is therefore never reported as damaged and never overwritten.

If the data is an object, one of its fields holds the version. If the data is an array, the version is the first
item, except that arrays in the first format have no version.
"""

from types import ModuleType
from typing import Final

import msgspec

from tiercast import errors

FIRST: Final = 1
"""The first format version. Data without a version number is assumed to be in this format."""


class _Array(msgspec.Struct, array_like=True):
    first: msgspec.Raw = msgspec.Raw(b"")


def read_version(data: bytes, codec: ModuleType = msgspec.msgpack, field: str = "format") -> int:
    """Return the format version of `data`, or `FIRST` if it has none. `codec` is `msgspec.msgpack` or
    `msgspec.json`.
    """
    try:
        result = codec.decode(data, type=_Array).first
    except msgspec.DecodeError:
        try:
            result = codec.decode(data, type=dict[str, msgspec.Raw]).get(field, b"")
        except msgspec.DecodeError:
            return FIRST
    try:
        number: int = codec.decode(result, type=int)
    except msgspec.DecodeError:
        return FIRST
    return number


def check_supported(what: str, number: int, known: int = FIRST) -> None:
    """Raise `NewerError` if the format version is newer than this release supports."""
    if number > known:
        raise errors.NewerError(
            f"{what} was written by a newer version of Tiercast: it has format {number}, and this version supports "
            f"only formats up to {known}; nothing was changed",
            hint="start the newer version; `tiercast version` shows which version is installed",
        )
