"""Follows the 0 of a failed `int` or `float` through a template of `kv render`. The module is pure.

A template may compare and test that 0, and whatever it calculates or prints from it, but none of these values may
reach the file. Each is wrapped in a `Withheld`, which is neither a number nor a text. An operation that knows nothing
of the wrapper therefore fails, and cannot let the 0 through.
"""

# ruff: noqa: ANN401 the arguments are any values of a template

import functools
from collections.abc import Callable, Iterable
from typing import Any, NoReturn

from tiercast_core.document.compiler import template_warnings


class Withheld:
    """A value that comes from a failed conversion. Anything but a comparison or a test raises `error`."""

    def __init__(self, value: Any, error: Exception) -> None:
        self.value, self.error = value, error

    def __bool__(self) -> bool:
        return bool(self.value)

    def __hash__(self) -> int:
        return hash(self.value)

    def __eq__(self, other: object) -> bool:
        return bool(self.value == unwrap(other))

    def __lt__(self, other: object) -> bool:
        return bool(self.value < unwrap(other))

    def __le__(self, other: object) -> bool:
        return bool(self.value <= unwrap(other))

    def __gt__(self, other: object) -> bool:
        return bool(self.value > unwrap(other))

    def __ge__(self, other: object) -> bool:
        return bool(self.value >= unwrap(other))

    def __neg__(self) -> Withheld:
        return Withheld(-self.value, self.error)

    def __pos__(self) -> Withheld:
        return Withheld(+self.value, self.error)

    def _fail(self, *_args: object) -> NoReturn:
        raise self.error

    __repr__ = __index__ = __len__ = __iter__ = __getitem__ = _fail


class _Printed(str):
    """Stands for a `Withheld` in the output of a template or a macro, where Jinja accepts only text."""

    __slots__ = ("withheld",)
    withheld: Withheld

    def __str__(self) -> str:
        return self

    def __html__(self) -> NoReturn:  # escaping would make ordinary text of it
        raise self.withheld.error


def unwrap(value: Any) -> Any:
    """Return the value that a comparison or a test sees."""
    return value.value if isinstance(value, Withheld) else value


def reject(value: Any) -> Any:
    """Return a value, or raise the error of the failed conversion from which the value comes."""
    if isinstance(withheld := _from_output(value), Withheld):
        raise withheld.error
    return value


def _from_output(piece: Any) -> Any:
    return piece.withheld if isinstance(piece, _Printed) else piece


def _has_any() -> bool:
    rendering = template_warnings.CURRENT.get(None)
    return rendering is not None and rendering.has_failed_conversion


def _unwrap_all(value: Any, found: list[Withheld], *, is_deep: bool) -> Any:
    if isinstance(value, Withheld):
        found.append(value)
        return value.value
    if not is_deep or not isinstance(value, dict | list | tuple):
        return value
    count = len(found)
    items = [_unwrap_all(item, found, is_deep=True) for item in (value.items() if isinstance(value, dict) else value)]
    if len(found) == count:
        return value
    return dict(items) if isinstance(value, dict) else items if isinstance(value, list) else tuple(items)


def calculate(function: Callable[..., Any], *args: Any, is_deep: bool = False) -> Any:
    """Call a function with unwrapped arguments. The result is withheld if an argument was. With `is_deep`, the same
    applies to the items of lists and maps.
    """
    if not _has_any():
        return function(*args)
    found: list[Withheld] = []
    plain = [_unwrap_all(argument, found, is_deep=is_deep) for argument in args]
    try:
        result = function(*plain)
    except ArithmeticError, TypeError, ValueError:
        if found:  # as in a division by the 0
            raise found[0].error from None
        raise
    return Withheld(unwrap(result), found[0].error) if found else result


def for_filter(name: str, function: Any) -> Callable[..., Any]:
    """Return a filter that accepts withheld values."""
    if name in {"d", "default"}:
        return function  # type: ignore[no-any-return]  # it only tests its arguments, and returns one of them
    if name == "bool":
        return for_test(function)
    count = 1 + hasattr(function, "jinja_pass_arg")  # the input, after the environment or context

    @functools.wraps(function)
    def adapted(*args: Any, **kwargs: Any) -> Any:
        if not _has_any():
            return function(*args, **kwargs)
        if name in _KEEPING_ITEMS:
            return calculate(lambda *first: function(*first, *args[count:], **kwargs), *args[:count])
        return calculate(lambda values, named: function(*values, **named), args, kwargs, is_deep=True)

    return adapted


_KEEPING_ITEMS = frozenset(
    {
        *("count", "dictsort", "first", "items", "last", "length", "list", "map", "max", "min", "reject"),
        *("rejectattr", "reverse", "select", "selectattr", "sort", "unique"),
    }
)
"""The filters that only count, compare, test or pass on the items of a list or a map."""


def for_test(function: Any) -> Callable[..., Any]:
    """Return a test that sees through withheld values."""

    @functools.wraps(function)
    def adapted(*args: Any, **kwargs: Any) -> Any:
        if not _has_any():
            return function(*args, **kwargs)
        return function(*map(unwrap, args), **{name: unwrap(value) for name, value in kwargs.items()})

    return adapted


def to_piece(convert: Callable[[Any], str], value: Any) -> str:
    """Return the piece of output that `convert` makes of a value."""
    text = calculate(convert, value, is_deep=True)
    if not isinstance(text, Withheld):
        return text  # type: ignore[no-any-return]  # the result of `convert`
    piece = _Printed()
    piece.withheld = text
    return piece


def join_pieces(join: Callable[[Iterable[str]], str], pieces: Iterable[Any]) -> Any:
    """Return the text that `join` makes of pieces of output. The text is withheld if a piece was."""
    return calculate(lambda *plain: join(plain), *map(_from_output, pieces)) if _has_any() else join(pieces)
