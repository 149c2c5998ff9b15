"""Builds validators with jsonschema-rs, and words their errors. No other module uses that library.

Invariants: a validator fetches nothing and matches patterns in linear time, and a description never quotes a value.
"""

import datetime as dt
import decimal
import functools
import ipaddress
import re
import uuid
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec

from tiercast.api import findings
from tiercast.common import key_tree, wording

if TYPE_CHECKING:
    from jsonschema_rs import ValidationError, Validator

_AMOUNT = r"[0-9]+(?:[.,][0-9]+)?"
_DURATION = rf"[-+]?P(?:{_AMOUNT}[YMWD]){{0,4}}(?:T(?:{_AMOUNT}[HMS]){{1,3}})?(?<!P)"
_TIME = r"(?:[01][0-9]|2[0-3]):[0-5][0-9](?::[0-5][0-9](?:\.[0-9]+)?)?(?:[Zz]|[-+][0-9]{2}:?[0-9]{2})?"
_URL = r"[A-Za-z][-+.A-Za-z0-9]*:(?://[^/?#\s]*+(?:[/?#].*)?|(?!//)\S.*)"
_PARSERS: Final[Mapping[str, Callable[[str], object]]] = {
    "date-time": lambda text: msgspec.convert(text, dt.datetime),
    "time": re.compile(_TIME).fullmatch,
    "duration": re.compile(_DURATION).fullmatch,
    "url": re.compile(_URL).fullmatch,  # replaces `uri` in an owned folder, because that forbids brackets in a query
    "decimal": lambda text: decimal.Decimal(text).is_finite(),
    "ipvanyaddress": ipaddress.ip_address,
    "ipvanynetwork": ipaddress.ip_network,
    "ipv4network": ipaddress.IPv4Network,
    "ipv6network": ipaddress.IPv6Network,
    **{f"uuid{version}": uuid.UUID for version in range(1, 9)},
}
"""The formats that pydantic and msgspec add, or for which they accept more than the standard, such as a local time."""
FORMATS: Final = _PARSERS.keys() - {"url"} | {
    "date",
    "email",
    "hostname",
    "ipv4",
    "ipv6",
    "uri",
    "uri-reference",
    "uuid",
}
_EXAMPLES: Final = {"date-time": "2027-01-05T09:00:00Z", "date": "2027-01-05", "time": "09:00:00", "duration": "PT90S"}
_TYPES: Final = {
    "integer": "an integer",
    "boolean": "true or false",
    "null": "null",
    "array": "a JSON list",
    "object": "a folder or a JSON object",
}
_EXPECTED: Final = {
    "const": "{}",
    "minimum": "at least {}",
    "maximum": "at most {}",
    "exclusiveMinimum": "more than {}",
    "exclusiveMaximum": "less than {}",
    "multipleOf": "a multiple of {}",
    "minLength": "a length of at least {}",
    "maxLength": "a length of at most {}",
    "minItems": "{} or more items",
    "maxItems": "{} or fewer items",
    "minProperties": "{} or more names",
    "maxProperties": "{} or fewer names",
    "uniqueItems": "a list without duplicates",
    "required": "a value for {}",
    "falseSchema": "no value here",
    "not": "a value that does not match {}",
}
MISSING = _EXPECTED["required"].format('"')
"""How `describe` begins to demand any required field."""


def _satisfies(parse: Callable[[str], object], text: str) -> bool:
    try:
        return bool(parse(text))
    except ValueError, ArithmeticError:
        return False


def validator(schema: key_tree.Schema) -> Validator:
    """Return a validator. Raises `ValueError` if the schema has a pattern that the library cannot match."""
    import jsonschema_rs  # noqa: PLC0415 only a system with schemas pays for its memory

    return jsonschema_rs.Draft202012Validator(
        schema,
        formats={name: functools.partial(_satisfies, parse) for name, parse in _PARSERS.items()},
        validate_formats=True,
        pattern_options=jsonschema_rs.RegexOptions(),
        offline=True,
    )


@functools.cache
def meta_validator() -> Validator:
    """Return the validator of schemas themselves. The library contains the document that this address names."""
    import jsonschema_rs  # noqa: PLC0415 as above

    return jsonschema_rs.Draft202012Validator({"$ref": "https://json-schema.org/draft/2020-12/schema"}, offline=True)


def first_error(checker: Validator, value: object) -> ValidationError | None:
    try:
        checker.validate(value)
    except ValueError as error:
        return error  # type: ignore[return-value]  # for JSON of limited depth, the library raises no other error
    return None


def describe(error: ValidationError) -> tuple[findings.Path, str]:
    """Return the place of an error within the value, and a sentence with the expectation and the rule."""
    causes = _causes(error)
    expected = " or ".join(dict.fromkeys(map(_expected, causes)))
    rule = causes[0].kind.name if causes[0].kind.name != "falseSchema" else "false"
    return tuple(causes[0].instance_path), f"expected {wording.shorten(expected, 400)} (rule `{rule}`)"


def describe_missing(name: str) -> str:
    """Return the words with which `describe` demands a required field."""
    return _EXPECTED["required"].format(_json(name))


def _causes(error: ValidationError) -> list[ValidationError]:
    """Replace the error of `anyOf` with those of its alternatives, preferring those of the value's type and tag."""
    if error.kind.name not in {"anyOf", "oneOf"} or not all(error.kind.value):
        return [error]
    alternatives = [(_wrong_tags(error, errors), errors) for errors in error.kind.value]
    typed = (tags for tags, errors in alternatives if not any(_is_wrong_type(error, one) for one in errors))
    fewest = min(map(len, typed), default=0)
    causes = [one for tags, errors in alternatives if len(tags) <= fewest for one in _causes((tags or errors)[0])]
    closer = [one for one in causes if not _is_wrong_type(error, one)]
    has_choices = any(one.kind.name in {"enum", "const"} and one.instance_path == error.instance_path for one in closer)
    if not closer or has_choices:
        return causes
    return [one for one in closer if one.instance_path == closer[0].instance_path]


def _is_wrong_type(union: ValidationError, error: ValidationError) -> bool:
    return error.kind.name == "type" and error.instance_path == union.instance_path


def _wrong_tags(union: ValidationError, errors: list[ValidationError]) -> list[ValidationError]:
    """Return the errors of an alternative which say that a property selects another one, those of constants first."""
    direct = [one for one in errors if len(one.instance_path) == len(union.instance_path) + 1]
    choices = [
        one for one in direct if one.kind.name == "enum" and (union.kind.name == "oneOf" or not one.kind.value[1:])
    ]
    return [one for one in direct if one.kind.name == "const"] + choices


def _expected(error: ValidationError) -> str:
    rule, detail = error.kind.name, error.kind.value
    if rule == "type":
        return " or ".join(_TYPES.get(name, f"a {name}") for name in reversed(detail))
    if rule == "enum":
        return f"one of {wording.listing(map(_json, detail), 20)}"
    if rule == "format":
        return f"the format {detail}" + (f", such as {_EXAMPLES[detail]}" if detail in _EXAMPLES else "")
    if rule == "pattern":
        return f"a text that matches {wording.escape_line_breaks(detail)}"
    if rule == "additionalProperties":
        return f"only the names that the schema lists, but found {wording.listing(map(_json, detail))}"
    return _EXPECTED[rule].format(_json(detail)) if rule in _EXPECTED else "a value that satisfies the rule"


def _json(value: Any) -> str:  # noqa: ANN401 a part of a schema
    return msgspec.json.Encoder(decimal_format="number").encode(value).decode()
