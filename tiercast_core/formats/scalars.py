"""Resolves plain scalars by the YAML 1.2 core schema: `no` and `1:30` are strings, and `0o17` is fifteen.

Integers must fit into 64 bits and other numbers must be finite, as JSON and the readers of the canonical form
require.
"""

import math
import re

STARTS = frozenset(("", *"~nNtTfF+-.0123456789"))
"""The characters with which an unquoted YAML number, boolean or null can start."""
_NULL = frozenset(("", "~", "null", "Null", "NULL"))
_TRUE = frozenset(("true", "True", "TRUE"))
_FALSE = frozenset(("false", "False", "FALSE"))
_INT = re.compile(r"[-+]?[0-9]+|0o[0-7]+|0x[0-9a-fA-F]+")
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_NOT_FINITE = re.compile(r"[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)")
_DIGITS = 24  # longer than any 64-bit number in octal; int() is quadratic in longer ones

INT_MIN, INT_MAX = -(2**63), 2**63 - 1

Scalar = str | int | float | bool | None


class NumberRangeError(ValueError):
    """A number outside the supported range."""


def resolve(text: str) -> Scalar:
    """Return the value of a plain scalar. Raises `NumberRangeError` for a number outside the supported range."""
    if not text or text in _NULL:
        return None
    if text[0] not in STARTS:
        return text
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    if _INT.fullmatch(text):
        return parse_int(text)
    if _FLOAT.fullmatch(text):
        return parse_float(text)
    if _NOT_FINITE.fullmatch(text):
        raise NumberRangeError(f"{text} is not a finite number")
    return text


def parse_int(text: str) -> int:
    """Parse a decimal, octal (`0o`) or hexadecimal (`0x`) integer. Raises `NumberRangeError` if it does not fit into
    64 bits.
    """
    base = {"0o": 8, "0x": 16}.get(text[:2], 10)
    value = int(text, base) if len(text) <= _DIGITS else INT_MAX + 1
    if not INT_MIN <= value <= INT_MAX:
        raise NumberRangeError(f"the number {text[:_DIGITS]} does not fit into 64 bits")
    return value


def parse_float(text: str) -> float:
    """Parse a floating-point number. Raises `NumberRangeError` if it is not finite."""
    value = float(text)
    if not math.isfinite(value):
        raise NumberRangeError(f"the number {text[:_DIGITS]} is too large")
    return value
