"""Defines how a file template prints, tests and converts its values. The module is pure."""

import decimal
import json
import re
from collections.abc import Callable
from typing import Any

import jinja2

from tiercast.api import findings
from tiercast_core.document.compiler import failed_conversions, template_warnings

_TRUE = frozenset({"true", "yes", "y", "on", "1"})
_FALSE = frozenset({"false", "no", "n", "off", "0"})
_JSON_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_DIGITS_AS_TEXT = re.compile(r"[-+]?0[0-9]+|\+[0-9]{7,}")
"""Digits with a leading zero, and international telephone numbers, which a JSON number would damage."""
_SIGNED_DIGITS = re.compile(r"\+[0-9]+")
_VERSION = re.compile(r"[0-9]+\.0*[1-9][0-9]*")
_NUMBER_MARK = "\udfff"  # a document cannot contain a surrogate
_MARKED_NUMBER = re.compile(r'"\\udfff([-+.0-9eE]+)"')
_ROUNDINGS = {"common": decimal.ROUND_HALF_UP, "ceil": decimal.ROUND_CEILING, "floor": decimal.ROUND_FLOOR}
_DIGITS = 400  # more than any float has before the decimal point


class TemplateObject:
    """The base class of the objects that a Jinja file template may read. If a template prints such an object, the
    output is the object's name.
    """

    name: str

    def __repr__(self) -> str:
        return self.name


class HintedError(jinja2.TemplateRuntimeError):
    """An expression cannot be evaluated, and the user can be told what to write instead."""

    def __init__(self, message: str, hint: str, line: int | None = None) -> None:
        """`line` is given if the cause is not the expression that raises the error."""
        super().__init__(message)
        self.hint, self.line = hint, line


class DefaultText(str):
    """Text that the template has given as a default. Unlike stored text, it may become 0 without a warning."""

    __slots__ = ()


def as_default(value: object) -> object:
    """Return a default that the template has given, in place of a value that is missing."""
    if value is None:
        template_warnings.CURRENT.get().note_none(is_default=True)
    return DefaultText(value) if type(value) is str else value


class SpelledNumber:
    """A number that is printed as its author spelled it, such as `1.50` or `007`.

    The number may also be a version or a postal code. It therefore acts as its spelling in operations with text.
    """

    spelling: str
    path: findings.Path = ()
    """Where the number is written, if it comes from a variable."""

    def __repr__(self) -> str:
        return self.spelling

    def __str__(self) -> str:
        return self.spelling

    def __eq__(self, other: object) -> bool:
        return self.spelling == other if isinstance(other, str) else super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return super().__hash__()


class _Decimal(float):
    """A decimal number as its author wrote it. `3.10` and `3.1` are the same number, but different versions."""

    spelling: str
    is_variable = False

    def __eq__(self, other: object) -> bool:
        is_equal = super().__eq__(other)
        if is_equal is not True or not isinstance(other, _Decimal) or other.spelling == self.spelling:
            return is_equal
        spellings = (self.spelling, other.spelling)
        if not all(map(_VERSION.fullmatch, spellings)):
            return True
        are_versions = any(spelling.endswith(".10") for spelling in spellings)
        hint = "to compare versions, write them in quotes; to compare numbers, convert one with the filter `float`"
        template_warnings.record(
            f"treats {' and '.join(sorted(spellings))} as "
            f"{'different versions' if are_versions else 'the same number'}",
            hint,
        )
        return not are_versions

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return super().__hash__()


class _SpelledInt(SpelledNumber, int):
    pass


class _SpelledFloat(SpelledNumber, _Decimal):
    pass


def _assignment_hint(path: findings.Path, value: str) -> str:
    """Return, for a hint, the text that gives `value` to the variable or list item at `path`."""
    if path and isinstance(path[-1], str):
        return f"`{path[-1]}: {value}`"
    return f"`{value}` at {findings.format_path(path)}"


def with_spelling(number: float, spelling: str) -> SpelledNumber:
    """Return a number that is printed as `spelling`."""
    result = _SpelledInt(number) if isinstance(number, int) else _SpelledFloat(number)
    result.spelling = spelling
    return result


def variable_for_template(value: object, number: float | None, path: findings.Path = ()) -> object:
    """Return a scalar of a variable as a template sees it. `number` is given if `value` is that number's spelling."""
    if number is not None:
        value = with_spelling(number, str(value))
    elif isinstance(value, float):
        value = _Decimal(value)
        value.spelling = str(value)
    if isinstance(value, _Decimal):
        value.is_variable = True
    if isinstance(value, SpelledNumber):
        value.path = path
    return value


def spelling_of(value: Any) -> Any:  # noqa: ANN401 any value of a template
    """Return the spelling of a `SpelledNumber` number, and any other value unchanged."""
    return value.spelling if isinstance(value, SpelledNumber) else value


def to_output(value: object) -> str:
    """Return the text that a value has in a file. Raises a Jinja error if the value cannot be printed."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, str | int | float | jinja2.Undefined) or (
        isinstance(value, TemplateObject) and hasattr(value, "name")
    ):
        return str(value)
    if value is None:
        cause = template_warnings.CURRENT.get().cause_of_none
        raise HintedError(
            f"an expression evaluates to none, so there is no value to insert{cause}",
            "the filter `default` does not replace none or JSON's null; write `1 if x is none else x`",
        )
    if not isinstance(failed_conversions.reject(value), dict | list | tuple):
        raise HintedError(
            "this value cannot be printed; only text, numbers, booleans, lists and maps can",
            "use a loop, or one of the filters `join` and `tojson`",
        )
    if not isinstance(value, list) or not all(type(item) in {int, float, _Decimal} for item in value):
        template_warnings.record(
            f"prints {'a map' if isinstance(value, dict) else 'a list'} in Python's notation",
            "use a loop, or one of the filters `join` and `tojson`",
        )
    return repr(_to_plain_python(value))


def _to_plain_python(value: Any) -> object:  # noqa: ANN401 any value of a template
    if isinstance(value, dict):
        return {_to_plain_python(key): _to_plain_python(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        items = [_to_plain_python(item) for item in value]
        return items if isinstance(value, list) else tuple(items)
    if isinstance(value, _SpelledFloat) and not value.is_variable:
        return float(value)
    if value is not None:
        to_output(value)  # rejects what is not data
    return spelling_of(value)


def to_text(value: object) -> str:
    """Return the text that a filter or an operator makes of a value."""
    if value is None:
        template_warnings.record(
            f'converts a missing value to the text "None"{template_warnings.CURRENT.get().cause_of_none}',
            "give the value a default, as in `get(NAME, '')`",
            is_mistake=True,
        )
        return str(value)
    return to_output(value)


def reads_as_false(value: object) -> bool:
    """Return whether a value is text such as `no`, which is nevertheless true in a condition."""
    return isinstance(value, str) and len(value) <= len("false") and value.lower() in _FALSE


def reads_as_boolean(value: object) -> bool:
    """Return whether a value is text such as `yes` or `off`."""
    return isinstance(value, str) and len(value) <= len("false") and value.lower() in _TRUE | _FALSE


def bool_filter(value: object) -> bool:
    """Implement the filter `bool`, which reads the usual words for true and false, and rejects any other text."""
    if isinstance(value, int | float):
        return bool(value)
    text = to_output(value).strip().lower()
    if text and text not in _TRUE | _FALSE:
        raise HintedError(
            f"the filter `bool` cannot convert {text[:40]!r}", "use true, false, yes, no, on, off, 1 or 0"
        )
    return text in _TRUE


def round_half_up(value: float, precision: int = 0, method: str = "common") -> float:
    """Implement the filter `round`. Unlike Python, the filter rounds the decimal number, and rounds a half up."""
    if method not in _ROUNDINGS:
        raise jinja2.TemplateRuntimeError("the method of `round` must be common, ceil or floor")
    context = decimal.Context(prec=_DIGITS, rounding=_ROUNDINGS[method])
    # Fifteen digits remove the binary error of a calculation, such as that in 1.1 * 3 = 3.3000000000000003.
    exact = decimal.Decimal(value if isinstance(value, int) else f"{value + 0.0:.15g}")
    result = context.quantize(exact, context.scaleb(1, -precision))
    return int(result) if isinstance(value, int) else float(result) + 0.0


def _is_quoted_in_json(number: SpelledNumber) -> bool:
    """Return whether JSON gets a number as text. A short number that loses its plus sign gets a warning."""
    if _DIGITS_AS_TEXT.fullmatch(number.spelling):
        return True
    if not _SIGNED_DIGITS.fullmatch(number.spelling):
        return False
    text, digits = f'"{number}"', number.spelling[1:]
    template_warnings.record(
        f"writes {number} as the number {digits}",
        f"for text, write {_assignment_hint(number.path, text)}; "
        f"for a number, write {_assignment_hint(number.path, digits)}",
    )
    return False


def to_json(value: object, indent: int | str | None, escape: Callable[[str], str]) -> str:
    """Implement the filter `tojson`. `escape` is applied to every text before the text is encoded."""

    def plain(item: Any) -> object:  # noqa: ANN401 any value of a template
        if isinstance(item, SpelledNumber):
            if _JSON_NUMBER.fullmatch(item.spelling):
                return _NUMBER_MARK + item.spelling
            return item.spelling if _is_quoted_in_json(item) else item
        if isinstance(item, dict):
            return {escape(key) if isinstance(key, str) else spelling_of(key): plain(item[key]) for key in item}
        if isinstance(item, list | tuple):
            return [plain(element) for element in item]
        return escape(str(item)) if isinstance(item, str | jinja2.Undefined) else item

    encoded = jinja2.utils.htmlsafe_json_dumps(plain(value), json.dumps, sort_keys=True, indent=indent)
    return _MARKED_NUMBER.sub(r"\1", str(encoded))
