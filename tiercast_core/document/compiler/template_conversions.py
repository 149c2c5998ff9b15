"""Implements the filters that convert text to numbers, and to and from JSON and base64. The module is pure.

Invariant: text that is not a number never becomes 0 in silence, unless the template itself has supplied that text.
"""

# ruff: noqa: ANN401 the arguments are any values of a template

import base64
from typing import Any

import jinja2
import msgspec
from jinja2 import filters

from tiercast_core.document.compiler import failed_conversions, late_values, template_values, template_warnings

_NOT_GIVEN: Any = sentinel("_NOT_GIVEN")
_SHOWN = 40  # characters of a value in a message


def to_int(value: Any, default: Any = _NOT_GIVEN, base: int = 10) -> Any:
    """Implement the filter `int`."""
    number = filters.do_int(value, default, base)
    return _replace_with_zero("int", value, 0) if number is _NOT_GIVEN else number


def to_float(value: Any, default: Any = _NOT_GIVEN) -> Any:
    """Implement the filter `float`."""
    number = filters.do_float(value, default)
    return _replace_with_zero("float", value, 0.0) if number is _NOT_GIVEN else number


def _replace_with_zero(name: str, value: object, zero: float) -> object:
    """Return the result of the filter `name` for a value that is not a number."""
    rendering = template_warnings.CURRENT.get()
    is_default = isinstance(value, template_values.DefaultText) or (value is None and rendering.is_none_a_default)
    if is_default or late_values.find_unresolved_placeholders(value):  # a placeholder has a warning of its own
        return zero
    hint = f"store a number, or give the filter a default, as in `{name}(0)`"
    if value is None:
        template_warnings.record(f"converts a missing value to 0{rendering.cause_of_none}", hint, is_mistake=True)
    elif isinstance(value, str) and not value.strip():
        template_warnings.record("converts an empty text to 0", hint, is_mistake=True)
    else:
        template_warnings.record(f"converts {_describe(value)} to 0, because it is not a number", hint, is_mistake=True)
        if rendering.rejects_wrong_numbers:
            rendering.has_failed_conversion = True
            message = f"the filter `{name}` cannot convert {_describe(value)} to a number"
            error = template_values.HintedError(message, hint, template_warnings.current_line())
            return failed_conversions.Withheld(zero, error)
    return zero


def _describe(value: object) -> str:
    if isinstance(value, dict | list | tuple):
        return "a map" if isinstance(value, dict) else "a list"
    return repr(str(value)[:_SHOWN])


def from_json(text: str) -> object:
    """Implement the filter `fromjson`. The keys of each map are sorted, like those of a variable."""
    try:
        value = msgspec.json.decode(text.removeprefix("\ufeff"))
        return msgspec.json.decode(msgspec.json.encode(value, order="sorted"))
    except msgspec.DecodeError, RecursionError:
        raise template_values.HintedError(
            f"the filter `fromjson` cannot read {_describe(text)} as JSON",
            "store one complete JSON value, with its names and texts in double quotes",
        ) from None


def to_base64(text: str) -> str:
    """Implement the filter `b64encode`."""
    return base64.b64encode(text.encode()).decode()


def from_base64(text: str) -> str:
    """Implement the filter `b64decode`. Line breaks, missing padding and the alphabet for URLs are accepted."""
    digits = "".join(text.split()).rstrip("=").replace("-", "+").replace("_", "/")
    try:
        data = base64.b64decode(digits, validate=True, padded=False)
    except ValueError:
        raise jinja2.TemplateRuntimeError("the filter `b64decode` has received text that is not base64") from None
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise jinja2.TemplateRuntimeError("the result of the filter `b64decode` is not UTF-8 text") from None
