"""Reads the format number of stored data before anything else of it. Pure.

Stored data is an array or an object. In later formats an array begins with its number, although the first format has
none; an object has it in a field. Law: data of a newer program is never reported as damaged, and never replaced.
"""

from types import ModuleType
from typing import Final

import msgspec

from coordinator import errors

FIRST: Final = 1
"""Also the number of data without one."""
_UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError)


class _Array(msgspec.Struct, array_like=True):
    first: msgspec.Raw = msgspec.Raw(b"")


def of(data: bytes, codec: ModuleType = msgspec.msgpack, field: str = "format") -> int:
    """The number in `data`, which `codec` (`msgspec.msgpack` or `msgspec.json`) decodes; `FIRST` where there is none."""
    try:
        result = codec.decode(data, type=_Array).first
    except _UNREADABLE:
        try:
            result = codec.decode(data, type=dict[str, msgspec.Raw]).get(field, b"")
        except _UNREADABLE:
            return FIRST
    try:
        number: int = codec.decode(result, type=int)
    except _UNREADABLE:
        return FIRST
    return number


def check(what: str, number: int, known: int = FIRST) -> None:
    """Raises `NewerError` where the number is above the known one."""
    if number > known:
        raise errors.NewerError(
            f"{what} was written by a newer program: start that one; nothing was changed "
            f"(got format {number}, have {known})",
            hint="`tiercast version` says which one this is",
        )
