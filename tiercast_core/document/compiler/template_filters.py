"""Adapts Jinja's filters and tests, and Python's string methods, to the values of a file template.

An operation on text accepts only data. An operation that would see a placeholder instead of its value is checked by
`late_values`.
"""

# ruff: noqa: ANN401 the arguments are any values of a template

import functools
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import jinja2
from jinja2 import filters, utils

from tiercast_core.document.compiler import (
    failed_conversions,
    late_values,
    template_conversions,
    template_values,
    template_warnings,
)

_BASE64 = frozenset({"b64decode", "b64encode"})
_OF_TEXT = frozenset(
    {*_BASE64, "capitalize", "format", "fromjson", "indent", "lower", "replace", "string", "title", "trim", "upper"}
)
_OF_ITEMS = frozenset({"count", "first", "join", "last", "length", "list", "reverse"})
_ORDERING = frozenset({"max", "min", "sort", "unique"})
_SELECTING = frozenset({"reject", "rejectattr", "select", "selectattr"})
_PASSING_ON = frozenset({"d", "default", "items", "string", "tojson", "lower", "urlencode"})
"""The filters that leave placeholders unchanged or handle them themselves."""
_TYPE_TESTS = frozenset(
    {
        "defined",
        "undefined",
        "none",
        "boolean",
        "true",
        "false",
        "mapping",
        "iterable",
        "sequence",
        "callable",
    }
)
_KIND_TESTS = frozenset({"string", "number", "integer", "float"})
_EQUALITY = frozenset({"eq", "ne", "==", "!=", "equalto"})
_FIELD = re.compile(r"%(?:\((?P<name>[^()%]*)\))?(?P<form>[-+ #0-9.]*[a-zA-Z%])")


def check_condition(value: Any) -> Any:
    """Return a value that is used as a condition, and record a warning if the value only looks false."""
    if template_values.reads_as_false(value):
        _warn_boolean(value)
    return value


def _warn_boolean(text: str) -> None:
    template_warnings.record(
        f"uses the text {text!r} as a boolean, but any text counts as true in a condition and equals "
        "neither true nor false",
        "write true or false in the variable, or convert the text with the filter `bool`; "
        'to test for an empty text, compare it with ""',
        is_mistake=True,
    )


def check_comparison(operator: str, left: Any, right: Any) -> tuple[Any, Any]:
    """Check the operands of a comparison or of `in`, and return them in the form in which they are compared."""
    if type(left) is int and type(right) is int:  # the common case in loops needs no checks
        return left, right
    left, right = failed_conversions.unwrap(left), failed_conversions.unwrap(right)
    left, right = late_values.fill_placement(left), late_values.fill_placement(right)
    if operator in _EQUALITY:
        late_values.check_equality("a comparison", left, right)
        for text, other in ((left, right), (right, left)):
            if isinstance(other, bool) and template_values.reads_as_boolean(text):
                _warn_boolean(text)
    elif operator not in {"in", "notin"}:
        late_values.warn_if_placeholder("a comparison", left, right)
        if isinstance(left, str) or isinstance(right, str):
            left, right = template_values.spelling_of(left), template_values.spelling_of(right)
    elif isinstance(right, str | template_values.SpelledNumber):
        left, right = template_values.spelling_of(left), template_values.spelling_of(right)
        late_values.check_search("`in`", right, left)
    elif isinstance(right, list | tuple | dict):
        right = [late_values.fill_placement(item) for item in right]
        for item in () if left in right else right:
            late_values.check_equality("`in`", left, item)
    return left, right


def check_operands(operator: str, left: Any, right: Any) -> tuple[Any, Any]:
    """Check the operands of an arithmetic operator, and return them in the form in which they are used."""
    spelling_of = template_values.spelling_of
    if operator == "%" and isinstance(left, str):
        return left, _fields(left, right)
    if operator == "+" and isinstance(left, list | tuple):
        return left, right
    if operator == "+" and (isinstance(left, str) or isinstance(right, str)):
        has_port = late_values.is_port_placeholder(left) or late_values.is_port_placeholder(right)
        is_sum = all(isinstance(item, int | float) or late_values.is_port_placeholder(item) for item in (left, right))
        if not (has_port and is_sum):
            return spelling_of(left), spelling_of(right)
    if not isinstance(left, list | tuple):
        for port in filter(late_values.is_port_placeholder, (left, right)):
            raise late_values.placeholder_error("a calculation", late_values.find_unresolved_placeholders(port)[0])
        late_values.warn_if_placeholder("a calculation", left, right)
    return left, right


def _fields(text: str, values: Any) -> Any:
    """Check the values for a format string. A placeholder is allowed only in a plain `%s` field."""
    fields = [match for match in _FIELD.finditer(text) if match["form"] != "%"]

    def checked(value: Any, forms: set[str]) -> Any:
        printed = late_values.fill_placement(template_values.to_text(value))
        if forms == {"s"}:
            return printed
        late_values.warn_if_placeholder("a format other than %s", printed)
        return value if isinstance(value, int | float) else printed

    if isinstance(values, dict | list) and not fields:  # Python accepts both
        return ()
    if isinstance(values, dict) and "%(" in text:
        forms: dict[str, set[str]] = {}
        for match in fields:
            forms.setdefault(match["name"], set()).add(match["form"])
        return {name: checked(values[name], forms[name]) for name in forms}
    items = values if isinstance(values, tuple) else (values,)
    return tuple(checked(item, {match["form"]}) for item, match in zip(items, fields, strict=True))


def check_method(owner: Any, name: str, args: tuple[Any, ...]) -> Callable[..., Any]:
    """Check the call of a method of a text or a map, and return the method."""
    owner, operation = late_values.fill_placement(owner), f"`{name}`"
    if name == "lower":
        return functools.partial(late_values.to_lower, owner)
    if name in {"startswith", "endswith"} and len(args) == 1:
        late_values.check_affix(operation, owner, args[0], at_end=name == "endswith")
    elif name == "split":
        late_values.check_search(operation, owner, args[0] if args else None)
    elif name == "strip":
        _check_trim(operation, owner, args)
    else:
        late_values.warn_if_placeholder(operation, owner, args[:1])
    return getattr(owner, name)  # type: ignore[no-any-return]  # one of the sandbox's methods


def _check_trim(operation: str, text: str, args: Iterable[Any]) -> None:
    characters = next(iter(args), None)
    for match in late_values.find_unresolved_placeholders(text):
        before, after = text[: match.start()], text[match.end() :]
        if characters is None and match[0] == text:
            late_values.warn_if_secret(operation, text)
        elif characters is not None and not (before.strip(characters) and after.strip(characters)):
            for character in characters:
                late_values.check_search(operation, match[0], character)


def _checked_text(name: str, value: Any, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
    text, operation = template_values.to_text(value), f"`{name}`"
    if name in _BASE64 and (matches := late_values.find_unresolved_placeholders(text)):
        raise late_values.placeholder_error(operation, matches[0])
    if name == "replace":
        for other in (*args[:2], *kwargs.values()):
            template_values.to_text(other)
        late_values.check_search(operation, text, str(args[0] if args else kwargs.get("old")))
    elif name == "trim":
        _check_trim(operation, text, (*args, *kwargs.values()))
    elif name == "indent":
        late_values.warn_if_secret(operation, text)  # the secret may have several lines
    elif name not in _PASSING_ON and name != "format":
        late_values.warn_if_placeholder(operation, text)
    return text


def _checked_input(
    environment: jinja2.Environment, name: str, value: Any, args: tuple[Any, ...], kwargs: Mapping[str, Any]
) -> Any:
    """Check the input of a filter, and return the input in the form that the filter receives."""
    operation = f"`{name}`"
    if name in {"d", "default"}:
        return value
    value = late_values.fill_placement(value)
    if name in _OF_TEXT:
        return _checked_text(name, value, args, kwargs)
    if name in _ORDERING and not isinstance(value, str):
        attribute = kwargs.get("attribute", next(iter(args[2 if name == "sort" else 1 :]), None))
        keys = map(filters.make_multi_attrgetter(environment, attribute), value)
        late_values.warn_if_placeholder(operation, *_significant_sort_keys(list(keys)))
    elif name == "dictsort" and "value" in (*args, *kwargs.values()) and isinstance(value, dict):
        late_values.warn_if_placeholder(operation, *value.values())
    elif name not in _PASSING_ON and isinstance(value, str):
        late_values.warn_if_placeholder(operation, value)
    elif name in _SELECTING and len(args) == name.endswith("attr"):
        for item in map(filters.make_attrgetter(environment, args[0] if args else None), value):
            check_condition(item)
    has_base = name == "int" and (len(args) > 1 or "base" in kwargs)
    return template_values.spelling_of(value) if name in _OF_ITEMS or has_base else value


def _significant_sort_keys(keys: list[Any]) -> list[Any]:
    """Return the parts of sort keys that can decide the order. For the items of a map, these are the names."""
    names = [key[0][0] for key in keys if isinstance(key[0], tuple) and key[0] and isinstance(key[0][0], str)]
    return names if len({name.lower() for name in names}) == len(keys) else keys


def adapted_filter(environment: jinja2.Environment, name: str) -> Callable[..., Any]:
    """Return the filter with this name, with its input checked."""
    function: Any = _OWN.get(name) or environment.filters[name]
    skipped = int(hasattr(function, "jinja_pass_arg"))  # the environment or context that Jinja passes first

    @functools.wraps(function)
    def adapted(*args: Any, **kwargs: Any) -> object:
        value, others = args[skipped], args[skipped + 1 :]
        checked = _checked_input(environment, name, value, others, kwargs)
        result = function(*args[:skipped], checked, *others, **kwargs)
        stays_default = name in _OF_TEXT and not others and isinstance(value, template_values.DefaultText)
        return template_values.as_default(result) if stays_default else result

    return adapted


def adapted_test(name: str, function: Any) -> Callable[..., Any]:
    """Return a test with its input checked."""
    if name in _TYPE_TESTS or hasattr(function, "jinja_pass_arg"):
        return function  # type: ignore[no-any-return]  # a test of Jinja

    def adapted(value: Any, *args: Any, **kwargs: Any) -> object:
        if (name in _EQUALITY or name == "in") and len(args) == 1:
            return function(*check_comparison(name, value, args[0]))
        if name not in _KIND_TESTS or late_values.is_port_placeholder(value):
            value = late_values.fill_placement(value)
            late_values.warn_if_placeholder(f"the test `{name}`", value, args)
        return function(value, *args, **kwargs)

    return adapted


@jinja2.pass_environment
def _join(environment: jinja2.Environment, value: Any, d: Any = "", attribute: Any = None) -> str:
    items: Iterator[Any] = map(filters.make_attrgetter(environment, attribute), value)
    return template_values.to_text(d).join(map(template_values.to_text, items))


def _format(value: str, *args: Any, **kwargs: Any) -> str:
    if args and kwargs:
        raise jinja2.TemplateRuntimeError("`format` cannot take both positional and named arguments")
    return str(value % _fields(value, kwargs or args))


def _urlencode(value: Any) -> str:
    def encoded(item: Any, *, in_query: bool) -> str:
        text = str(late_values.fill_placement(template_values.to_text(item)))
        return late_values.url_encode(text, functools.partial(utils.url_quote, for_qs=in_query))

    if isinstance(value, str) or not isinstance(value, Iterable):
        return encoded(value, in_query=False)
    pairs = value.items() if isinstance(value, dict) else value
    return "&".join(f"{encoded(key, in_query=True)}={encoded(item, in_query=True)}" for key, item in pairs)


def _tojson(value: Any, indent: int | str | None = None) -> str:
    return template_values.to_json(value, indent, late_values.mark_secrets_for_json)


_OWN: Mapping[str, Callable[..., Any]] = {
    "b64decode": template_conversions.from_base64,
    "b64encode": template_conversions.to_base64,
    "bool": template_values.bool_filter,
    "float": template_conversions.to_float,
    "format": _format,
    "fromjson": template_conversions.from_json,
    "int": template_conversions.to_int,
    "join": _join,
    "lower": late_values.to_lower,
    "round": template_values.round_half_up,
    "tojson": _tojson,
    "urlencode": _urlencode,
}
