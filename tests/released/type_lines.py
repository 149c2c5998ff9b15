"""Describes a msgspec type as lines of text, one for each field, tag and enumeration value, and makes an example value.

Class and module names are not part of a format and do not appear, so code may move. A field of a struct that is encoded
as an array is identified by its position and name, a field of an object by its name.
"""

import itertools
import re
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
from msgspec import inspect

STRICT = "refuses unknown fields"
"""The only line that may be removed: a reader may become more tolerant."""
REQUIRED = ", required"
ROOT = "root"
_PLAIN: dict[type[inspect.Type], str] = {
    inspect.AnyType: "any",
    inspect.CustomType: "any",
    inspect.NoneType: "null",
    inspect.BoolType: "bool",
    inspect.IntType: "int",
    inspect.FloatType: "float",
    inspect.StrType: "str",
    inspect.BytesType: "bytes",
    inspect.RawType: "raw",
    inspect.DateType: "date",
}
_RECORDED_NAMES = {
    ("transport.Hello", "summary"): "claim",
    ("messages.AckState", "stored_serials"): "holds",
    ("messages.AckState", "max_protocol"): "speaks",
    ("messages.Heartbeat", "seq_or_interval"): "told",
    ("messages.Hello", "max_protocol"): "speaks",
    ("messages.OldWorker", "max_protocol"): "speaks",
    ("messages.Welcome", "max_protocol"): "speaks",
    ("messages.LostEntriesNotice", "entry_term"): "held",
    ("messages.VoteRequest", "is_transfer"): "bidden",
}
"""The renamed fields of arrays, with the names that the records have. The encoded array contains no names."""
_BOUNDS = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern")
_LISTS = (
    inspect.VarTupleType,
    inspect.ListType,
    inspect.SetType,
    inspect.FrozenSetType,
    inspect.CollectionType,
)


def describe(type_: Any) -> list[str]:
    """All lines of a type."""
    return list(_lines(inspect.type_info(type_), "", ()))


def _lines(info: inspect.Type, path: str, above: tuple[type, ...], default: str = "") -> Iterator[str]:
    """`path` is where `info` stands in the type, `above` are the structs that contain it."""
    info = _unwrapped(info)
    if isinstance(info, inspect.UnionType):
        yield from _union(info, path, above, default)
        return
    yield f"{path or ROOT}: {_word(info)}{default}"
    if isinstance(info, inspect.StructType):
        yield from _fields(info, path, above)
    elif isinstance(info, inspect.EnumType):
        yield from (f"{path} = {one.value!r}" for one in info.cls)
    elif isinstance(info, inspect.LiteralType):
        yield from (f"{path} = {one!r}" for one in info.values)
    elif isinstance(info, _LISTS):
        yield from _lines(info.item_type, f"{path}[]", above)
    elif isinstance(info, inspect.TupleType):
        for number, one in enumerate(info.item_types):
            yield from _lines(one, f"{path}[{number}]", above)
    elif isinstance(info, inspect.DictType):
        yield from _lines(info.key_type, f"{path}{{key}}", above)
        yield from _lines(info.value_type, f"{path}{{}}", above)


def _unwrapped(info: inspect.Type) -> inspect.Type:
    """A string whose schema names the known words counts as an enumeration, though it accepts others."""
    while isinstance(info, inspect.Metadata):
        words = (info.extra_json_schema or {}).get("enum")
        info = inspect.LiteralType(tuple(words)) if words else info.type
    return info


def _union(info: inspect.UnionType, path: str, above: tuple[type, ...], default: str) -> Iterator[str]:
    """Something or null is one line more than something; each of several has a line of its own."""
    real = [one for one in info.types if not _null(one)]
    nothing = " or null" if len(real) < len(info.types) else ""
    if len(real) == 1:
        yield from _lines(real[0], path, above, nothing + default)
        return
    yield f"{path or ROOT}: union{nothing}{default}"
    for one in sorted(real, key=_word):
        yield from _lines(one, f"{path}<{_word(one)}>", above)


def _fields(info: inspect.StructType, path: str, above: tuple[type, ...]) -> Iterator[str]:
    if info.cls in above:
        yield f"{path}: recursive"
        return
    if info.forbid_unknown_fields:
        yield f"{path or ROOT}: {STRICT}"
    first = 0 if info.tag is None else 1
    owner = f"{info.cls.__module__.rpartition('.')[2]}.{info.cls.__name__}"
    for number, field in enumerate(info.fields, first):
        recorded = _RECORDED_NAMES.get((owner, field.name), field.encode_name)
        name = f"[{number}]{recorded}" if info.array_like else f".{field.encode_name}"
        yield from _lines(field.type, path + name, (*above, info.cls), _default(field))


def _default(field: inspect.Field) -> str:
    if field.required:
        return REQUIRED
    if field.default is msgspec.NODEFAULT and field.default_factory is msgspec.NODEFAULT:
        return ", left out where unset"
    made = field.default_factory() if field.default is msgspec.NODEFAULT else field.default
    return f", default {msgspec.json.encode(made).decode()}"


def _word(info: inspect.Type) -> str:
    if isinstance(info, inspect.Metadata):  # examples, or a description
        return _word(info.type)
    if type(info) in _PLAIN:
        bounds = [f"{name} {getattr(info, name)}" for name in _BOUNDS if getattr(info, name, None) is not None]
        return " ".join((_PLAIN[type(info)], *(f"({one})" for one in bounds)))
    if isinstance(info, inspect.StructType):
        tag = "" if info.tag is None else f" {'' if info.array_like else f'{info.tag_field}='}{info.tag}"
        return f"{'array' if info.array_like else 'object'}{tag}"
    if isinstance(info, inspect.EnumType | inspect.LiteralType):
        return "enum"
    if isinstance(info, inspect.DictType):
        return "map"
    if isinstance(info, inspect.TupleType):
        return f"tuple of {len(info.item_types)}"
    if isinstance(info, _LISTS):
        return "list"
    raise TypeError(f"{info} has no description")


# --- examples ---------------------------------------------------------------------------------------------------------


def example(type_: Any) -> Any:
    """A value as lists, maps and scalars with something in every field, the same at every call."""
    return _example(inspect.type_info(type_), "value", itertools.count(1), ())


def _example(info: inspect.Type, name: str, count: Iterator[int], above: tuple[type, ...]) -> Any:
    if isinstance(info, inspect.Metadata):
        return _example(info.type, name, count, above)
    if isinstance(info, inspect.UnionType):
        return _example(next(one for one in info.types if not _null(one)), name, count, above)
    if isinstance(info, inspect.StructType):
        return _struct(info, count, above)
    if isinstance(info, inspect.EnumType):
        return list(info.cls)[-1].value
    if isinstance(info, inspect.LiteralType):
        return info.values[-1]
    if isinstance(info, inspect.TupleType):
        return [_example(one, name, count, above) for one in info.item_types]
    if isinstance(info, inspect.DictType):
        key = _example(info.key_type, "key", count, above)
        return {key: _example(info.value_type, name, count, above)}
    if isinstance(info, _LISTS):
        again = isinstance(info.item_type, inspect.StructType) and info.item_type.cls in above
        return [] if again else [_example(info.item_type, name, count, above)]
    return _within_bounds(info, _CONSTRAINED.get((type(info), name)) or _EXAMPLES[type(info)](name, next(count)))


def _within_bounds(info: inspect.Type, value: Any) -> Any:
    if isinstance(info, inspect.BytesType):
        return value.ljust(info.min_length or 0, b".")
    if isinstance(info, inspect.StrType) and info.pattern:
        candidates = (
            value,
            "2m",
            "64M",
            "0644",
            "a" * 16,
            "a" * 64,
            "db/a",
            "/a",
            "A",
            "a" * 12,
            "{server}/",
        )
        return next((one for one in candidates if re.search(info.pattern, one)), value)
    return value


def _null(info: inspect.Type) -> bool:
    return isinstance(info, inspect.NoneType)


def _struct(info: inspect.StructType, count: Iterator[int], above: tuple[type, ...]) -> Any:
    around = (*above, info.cls)
    given = {one.encode_name: _example(one.type, one.name, count, around) for one in info.fields}
    for one in info.fields:  # an encoder may omit a default
        if isinstance(one.type, inspect.LiteralType) and given[one.encode_name] == one.default:
            given[one.encode_name] = one.type.values[0]
    if info.array_like:
        return [*([] if info.tag is None else [info.tag]), *given.values()]
    return given if info.tag is None else {info.tag_field: info.tag, **given}


_CONSTRAINED: dict[tuple[type[inspect.Type], str], Any] = {
    (inspect.BytesType, "own"): bytes(range(16)),
    (inspect.StrType, "stage_time"): "2m",
    (inspect.StrType, "certificate"): "/certificate.pem",
    (inspect.StrType, "certificate_key"): "/key.pem",
}
"""Values for the fields that accept only some values of their type."""
_EXAMPLES: dict[type[inspect.Type], Callable[[str, int], Any]] = {
    inspect.AnyType: lambda name, number: {name: number},
    inspect.CustomType: lambda name, number: {name: number},
    inspect.RawType: lambda name, number: {name: number},
    inspect.BoolType: lambda _name, _number: True,
    inspect.IntType: lambda _name, number: number,
    inspect.FloatType: lambda _name, number: number + 0.5,
    inspect.StrType: lambda name, number: f"{name}-{number}",
    inspect.BytesType: lambda name, number: f"{name}-{number}".encode(),
    inspect.DateType: lambda _name, number: f"2026-01-{number % 28 + 1:02d}",
}
