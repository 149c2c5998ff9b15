"""Checks whether plain data fits a msgspec type, and reports every error instead of only the first.

The format is defined only by the structs; this module adds no rules. `faults(value, kind)` yields nothing if and
only if `msgspec.convert(value, kind)` succeeds. `faults` is lazy, so a caller can stop early.

A second definition of the format in pydantic could report errors too, but the two definitions would have to be kept
in sync. Importing pydantic would also slow down every command that reads a document.
"""

import contextlib
import re
import types
import typing
from collections.abc import Collection, Iterator, Mapping
from typing import Annotated, Any

import msgspec

from tiercast.api import findings
from tiercast.common import units
from tiercast_core.document import exec_policy, shape_hints
from tiercast_core.formats import notation

_EXPECTED = re.compile(r"Expected `(?P<wanted>[^`]*)`(?P<bound>[^,]*)(?:, got `(?P<got>[^`]*)`)?")
_PATTERN = " matching regex "
_OF_A_FORM = "does not have the required format"
_FORMS = {
    units.DURATION_PATTERN: units.DURATION_FORM,
    units.SIZE_PATTERN: units.SIZE_FORM,
    exec_policy.USER: "the name or the number of a user",
}
_BOUNDS = {">=": "at least", "<=": "at most", ">": "more than", "<": "less than"}
_OTHER_MESSAGES = {
    "Invalid RFC3339 encoded date": "must be a date such as 2026-12-31",
    "Invalid enum value": "is not one of the allowed values",
    "Number out of range": "is out of range",
}
_WORDS = {
    "str": "text",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "object": "a map",
    "array": "a list",
    "null": "nothing",
    "date": "a date",
}
_EMPTY: dict[str, Any] = {"array": [], "object": {}}
_TRUTH = {"yes": "true", "on": "true", "y": "true", "no": "false", "off": "false", "n": "false"}
ITEMS_CHARACTERS = 200  # longest text for which a list is suggested


class Fault(msgspec.Struct, frozen=True):
    """A place at which the data does not match the expected type."""

    path: findings.Path
    message: str
    hint: str = ""
    at_key: bool = False
    """Whether the error concerns the key instead of its value."""
    missing: str = ""
    """The required key that is missing."""
    meant: Any = msgspec.UNSET
    """The value that was probably intended, or the intended key if `at_key` is set. Validation continues with this
    replacement, so that the rest of the document can be checked.
    """


def faults(value: Any, kind: Any, path: findings.Path = ()) -> Iterator[Fault]:  # noqa: ANN401 any data, any type
    """Yield each place where `value` does not fit the type `kind`."""
    kind = _unwrap_type(kind)
    origin = typing.get_origin(kind)
    if kind is Any:
        return
    if origin is Annotated:
        yield from _constraint_faults(value, kind, path)
    elif origin in {typing.Union, types.UnionType}:
        yield from _union_faults(value, kind, path)
    elif origin is typing.Literal:
        yield from _literal_faults(value, typing.get_args(kind), path)
    elif _is_struct(kind):
        yield from _struct_faults(value, kind, path)
    elif origin in {dict, Mapping} and isinstance(value, Mapping):
        for key, item in value.items():
            yield from faults(item, typing.get_args(kind)[1], (*path, key))
    elif origin in {tuple, list} and isinstance(value, list | tuple) and _is_homogeneous_sequence(kind):
        for index, item in enumerate(value):
            yield from faults(item, typing.get_args(kind)[0], (*path, index))
    else:
        yield from _conversion_faults(value, kind, path)


def _unwrap_type(kind: Any) -> Any:  # noqa: ANN401
    """Return a type without its `NewType` wrappers and descriptive annotations. Annotations that constrain the
    value are kept.
    """
    while isinstance(kind, typing.NewType) or _has_no_constraints(kind):
        kind = kind.__supertype__ if isinstance(kind, typing.NewType) else typing.get_args(kind)[0]
    return kind


def _has_no_constraints(kind: Any) -> bool:  # noqa: ANN401
    if typing.get_origin(kind) is not typing.Annotated:
        return False
    return all(
        isinstance(meta, msgspec.Meta) and meta == msgspec.Meta(title=meta.title, description=meta.description)
        for meta in typing.get_args(kind)[1:]
    )


def _is_homogeneous_sequence(kind: Any) -> bool:  # noqa: ANN401
    arguments = typing.get_args(kind)
    return typing.get_origin(kind) is list or (len(arguments) == 2 and arguments[1] is Ellipsis)


def _constraint_faults(value: Any, kind: Any, path: findings.Path) -> Iterator[Fault]:  # noqa: ANN401
    """Yield the errors of a value whose type has a constraint, such as a length or a pattern. The constraint is
    checked only if the value matches the underlying type.
    """
    has_type_fault = False
    for fault in faults(value, typing.get_args(kind)[0], path):
        has_type_fault = True
        yield _check_suggestion(fault, kind) if fault.path == path else fault
    if not has_type_fault:
        yield from (_reword_pattern_error(fault, kind, value) for fault in _conversion_faults(value, kind, path))


def _check_suggestion(fault: Fault, kind: Any) -> Fault:  # noqa: ANN401
    """Return the error `fault` with a hint that is safe to follow. If the hint suggests an invalid value, it is
    replaced with examples of valid values. For example, putting `10` in quotes gives a string, but not a valid
    duration.
    """
    try:
        msgspec.convert(fault.meant, kind)
    except msgspec.ValidationError:
        examples = _examples(kind)
        return msgspec.structs.replace(fault, hint=f"for example {examples}" if examples else "", meant=msgspec.UNSET)
    return fault


def _reword_pattern_error(fault: Fault, kind: Any, value: object) -> Fault:  # noqa: ANN401
    """Reword an error about a value that does not match a regular expression. The new message describes the
    expected form in words, or shows examples of the type.
    """
    if not fault.message.startswith(_OF_A_FORM):
        return fault
    metas = [meta for meta in typing.get_args(kind)[1:] if isinstance(meta, msgspec.Meta)]
    forms = (_FORMS.get(meta.pattern or "") for meta in metas if meta.pattern)
    form = next(forms, None) or (_examples(kind) and f"written as {_examples(kind)}")
    if form:
        return msgspec.structs.replace(fault, message=f"must be {form}, but found {notation.format_value(value)}")
    return fault


def _examples(kind: Any) -> str:  # noqa: ANN401
    example_lists = [meta.examples for meta in typing.get_args(kind)[1:] if isinstance(meta, msgspec.Meta)]
    return " or ".join(str(item) for examples in example_lists for item in examples or ())


def _union_faults(value: Any, kind: Any, path: findings.Path) -> Iterator[Fault]:  # noqa: ANN401
    others = [item for item in typing.get_args(kind) if item is not types.NoneType]
    if len(others) == 1 and value is not None:
        yield from faults(value, others[0], path)
    elif isinstance(value, Mapping) and len(structs := [item for item in others if _is_struct(item)]) == 1:
        yield from faults(value, structs[0], path)
    elif (
        isinstance(value, str) and others and typing.get_origin(others[0]) is typing.Literal and _is_struct(others[-1])
    ):
        yield from faults(value, others[0], path)
    else:
        example_type = next((item for item in others if typing.get_origin(item) is Annotated and _examples(item)), kind)
        yield from (
            _reword_pattern_error(fault, example_type, value) for fault in _conversion_faults(value, kind, path)
        )


def _is_struct(kind: object) -> bool:
    return isinstance(kind, type) and issubclass(kind, msgspec.Struct) and kind.__struct_config__.tag is None


def _literal_faults(value: object, known: Collection[str], path: findings.Path) -> Iterator[Fault]:
    if value not in known:
        near = findings.nearest(value, known) if isinstance(value, str) else ""
        hint = f"did you mean {near!r}?" if near else ""
        message = f"must be one of {', '.join(known)}, but found {notation.format_value(value)}"
        yield Fault(path, message, hint, meant=near or msgspec.UNSET)


def _struct_faults(value: object, kind: type[msgspec.Struct], path: findings.Path) -> Iterator[Fault]:
    if not isinstance(value, Mapping):
        yield from _conversion_faults(value, kind, path)
        return
    result = list(_fields(value, kind, path))
    yield from result or _conversion_faults(value, kind, path)  # faults that only the struct's __post_init__ finds


def _fields(value: Mapping[Any, Any], kind: type[msgspec.Struct], path: findings.Path) -> Iterator[Fault]:
    fields = {field.encode_name: field for field in msgspec.structs.fields(kind)}
    absent = fields.keys() - value.keys()
    for key, item in value.items():
        if key in fields:
            yield from faults(item, fields[key].type, (*path, key))
        elif kind.__struct_config__.forbid_unknown_fields:
            near = (
                shape_hints.equivalent_key(key, fields)
                or findings.nearest(key, sorted(absent))
                or findings.nearest(key, fields)
            )
            hint = f"did you mean {near!r}?" if near else shape_hints.unknown_key_hint(key, fields)
            intended_key = near if near in absent else msgspec.UNSET
            absent.discard(near)
            yield Fault((*path, key), f"unknown key {key!r}", hint, at_key=True, meant=intended_key)
    for name, field in fields.items():
        if field.required and name in absent:
            hint = shape_hints.missing_key_hint(name, _literals(field.type))
            yield Fault(path, f"the key {name!r} is missing", hint, missing=name)


def _literals(kind: Any) -> tuple[str, ...]:  # noqa: ANN401
    plain = _unwrap_type(kind)
    return typing.get_args(plain) if typing.get_origin(plain) is typing.Literal else ()


def _conversion_faults(value: Any, kind: Any, path: findings.Path) -> Iterator[Fault]:  # noqa: ANN401
    try:
        msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        message, _, dotted = str(error).partition(" - at `$")
        below = parse_path(dotted.rstrip("`"))
        part = _value_at_path(value, below)
        sentence, _, near = _reword_message(message, part).partition("; did you mean ")
        intended_value, hint = _suggest_value(message, part, (*path, *below))
        yield Fault((*path, *below), sentence, f"did you mean {near}" if near else hint, meant=intended_value)


def _value_at_path(value: Any, path: findings.Path) -> Any:  # noqa: ANN401 plain data of any shape
    """Return the nested value at the path that a msgspec error reports. If the path cannot be followed to its end,
    return the last value that was reached.
    """
    with contextlib.suppress(LookupError, TypeError):
        for step in path:
            value = value[step]
    return value


def parse_path(dotted: str) -> findings.Path:
    """Parse a msgspec path such as `.ready.tcp[0]`. Parsing stops at a step without a name (`[...]`)."""
    result: list[str | int] = []
    for match in re.finditer(r"\.(\w+)|\[(\d+)\]|(\[\.\.\.\])", dotted):
        if match[3]:
            break
        result.append(match[1] or int(match[2]))
    return tuple(result)


def _reword_message(message: str, value: object) -> str:
    """Reword a msgspec error message for users. If the message comes from a struct's own `__post_init__` check, its
    wording is kept.
    """
    actual = f"found {notation.format_value(value)}"
    if _PATTERN in message:
        return f"{_OF_A_FORM} ({actual}); see the documentation of this parameter"
    for start, sentence in _OTHER_MESSAGES.items():
        if message.startswith(start):
            return f"{sentence} ({actual})"
    match = _EXPECTED.match(message)
    if match is None:
        return message[:1].lower() + message[1:]
    if match["bound"] == " of length >= 1":
        return "must not be empty"
    wanted = " or ".join(_WORDS.get(word, word) for word in match["wanted"].split(" | "))
    bound = match["bound"].replace(" of length", " with a length of")
    for sign, words in _BOUNDS.items():
        bound = bound.replace(sign, words if "length" in bound else f"of {words}")
    return f"must be {wanted}{bound}, but {actual}"


def _suggest_value(message: str, value: Any, path: findings.Path) -> tuple[object, str]:  # noqa: ANN401
    """Guess what the author meant by a value of the wrong type. Return the intended value and a hint on how to
    write it. `message` is msgspec's error message for the value.
    """
    match = _EXPECTED.match(message)
    wanted = match["wanted"].split(" | ")[0] if match and match["got"] else ""
    if wanted == "str" and isinstance(value, bool | int | float):
        text = notation.format_value(value)
        return text, f'write it in quotes: "{text}"'
    if wanted == "str" and (text := shape_hints.misparsed_placeholder(value)):
        return text, f'write it in quotes: "{text}"'
    if wanted == "object" and value is not None:
        return msgspec.UNSET, shape_hints.map_hint(value, path)
    if wanted == "array" and isinstance(value, str):
        words = notation.split_items(value[:ITEMS_CHARACTERS])
        return words, f"write it as a list: {notation.flow_list(words)}"
    if wanted in _EMPTY and value is None:
        return msgspec.UNSET, f"write an empty {_WORDS[wanted].split()[-1]} as {_EMPTY[wanted]}"
    if wanted in {"int", "float", "bool"} and isinstance(value, str):
        return _suggest_unquoted_value(value, wanted)
    if wanted == "int" and isinstance(value, float) and value.is_integer():
        return int(value), f"write it as {int(value)}"
    return msgspec.UNSET, ""


def _suggest_unquoted_value(text: str, wanted: str) -> tuple[object, str]:
    """Convert a string to the number or boolean that the author probably meant. Return that value and a hint that
    shows the correct spelling.
    """
    plain = _TRUTH.get(text.strip().lower(), text.strip()) if wanted == "bool" else text.strip()
    kind: Any = {"int": int, "float": float, "bool": bool}[wanted]
    try:
        value: object = msgspec.convert(plain, kind, strict=False)
    except msgspec.ValidationError:
        return msgspec.UNSET, ""
    return value, f"write it without quotes: {plain}" if plain == text.strip() else f"write it as {plain}"
