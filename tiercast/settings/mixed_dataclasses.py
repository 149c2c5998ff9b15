"""Reads a plain dataclass that has some of pydantic's aliases or constraints, field by field.

Pydantic builds the class. A field with one of its markers tries pydantic first, and any other field tries msgspec
first. If msgspec cannot describe the class, every field tries pydantic first.

Invariant: whichever library has converted a value, the constraints of both apply to it.
"""

import dataclasses
import functools
import sys
import typing
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from tiercast import errors
from tiercast.settings import model_fields

_STRICT_ERRORS: Final = frozenset({"int_type", "float_type", "bool_type", "string_type"})
_BYTES_ADVICE: Final = (
    "to decode base64, annotate it as `pydantic.Base64Bytes`, and to keep the text, as "
    "`Annotated[bytes, pydantic.Field()]`"
)


def has_markers(kind: object) -> bool:
    """Return whether a plain dataclass has aliases or constraints, at any depth, that only pydantic would apply."""
    try:
        return "pydantic" in sys.modules and any(map(_is_marker, _parts(kind)))
    except NameError:  # msgspec fails too, and that error names the field
        return False


def _is_marker(part: object) -> bool:
    is_theirs = type(part).__module__.partition(".")[0] in {"pydantic", "annotated_types"}
    return is_theirs and not hasattr(part, "get_secret_value")


def _needs_pydantic(part: object) -> bool:
    hooks = ("__get_pydantic_core_schema__", "__pydantic_validator__", "__pydantic_config__")
    if isinstance(part, type):
        members = (member for base in part.__mro__ for member in vars(base).values())
        has_validators = any(type(member).__name__ == "PydanticDescriptorProxy" for member in members)
        if has_validators or any(hasattr(part, one) for one in hooks):
            return True
    return _is_marker(part) or isinstance(part, typing.TypeVar) or hasattr(type(part), hooks[0])


def _parts(kind: object, above: tuple[object, ...] = ()) -> Iterator[object]:
    """Yield an annotation and everything within it, including the annotations and defaults of fields."""
    yield kind
    parts = [*typing.get_args(kind), *filter(dataclasses.is_dataclass, [typing.get_origin(kind)])]
    if any(kind is one for one in above):
        return
    if isinstance(kind, type) and dataclasses.is_dataclass(kind):
        hints = typing.get_type_hints(kind, include_extras=True)
        parts = [one for field in dataclasses.fields(kind) for one in (hints[field.name], field.default)]
    elif isinstance(kind, type) and issubclass(kind, dict | tuple):  # a `TypedDict` or a `NamedTuple`
        parts = list(typing.get_type_hints(kind, include_extras=True).values())
    elif type(kind).__name__ in {"TypeAliasType", "NewType"}:
        parts = [getattr(kind, "__value__", None), getattr(kind, "__supertype__", None)]
    for part in parts:
        yield from _parts(part, (*above, kind))


def reject_unclear_bytes(model: type) -> None:
    """Raise `UsageError` for a field with `bytes` whose annotation does not say whether its value is base64."""
    classes = tuple(dict.fromkeys(filter(_is_dataclass, _parts(model))))
    for owner in classes:
        hints = typing.get_type_hints(owner, include_extras=True)
        for field in dataclasses.fields(owner):
            if _has_unclear_bytes([*_parts(hints[field.name], classes), field.default]):
                raise errors.UsageError(
                    f"{owner.__name__}.{field.name} has `bytes` beside pydantic's aliases or constraints, so its value "
                    "could be base64 or plain text",
                    hint=_BYTES_ADVICE,
                )


def _is_dataclass(part: object) -> typing.TypeGuard[type]:
    return isinstance(part, type) and dataclasses.is_dataclass(part)


def _has_unclear_bytes(parts: list[object]) -> bool:
    pydantic = sys.modules["pydantic"]
    is_encoded = any(isinstance(one, pydantic.EncodedBytes) for one in parts)
    return any(one is bytes for one in parts) and not is_encoded and repr(pydantic.Field()) not in map(repr, parts)


def core_schema(model: type) -> Any:  # noqa: ANN401 pydantic is optional
    """Return pydantic's description of the class, in which a field may have any type."""
    wrapped = model | None  # only this way does a dataclass take a configuration
    adapter = sys.modules["pydantic"].TypeAdapter(wrapped, config={"arbitrary_types_allowed": True})
    schema = adapter.core_schema
    return {**schema, "schema": schema["schema"]["schema"]} if schema["type"] == "definitions" else schema["schema"]


def validator(model: type, schema: Any) -> Any:  # noqa: ANN401 as above
    """Return the validator for the result of `core_schema`."""
    try:
        msgspec.json.schema(model, schema_hook=lambda _kind: {"type": "string"})
    except TypeError:
        return sys.modules["pydantic_core"].SchemaValidator(_rewrite(schema, None, prefers_pydantic=True))
    return sys.modules["pydantic_core"].SchemaValidator(_rewrite(schema, None, prefers_pydantic=False))


def _rewrite(schema: Any, owner: type | None, *, prefers_pydantic: bool) -> Any:  # noqa: ANN401 a part of pydantic's description
    if type(schema) in {list, tuple}:
        return type(schema)(_rewrite(one, owner, prefers_pydantic=prefers_pydantic) for one in schema)
    if type(schema) is not dict or (schema.get("type") in ("model", "dataclass") and _is_compiled(schema)):
        return schema
    owner = schema["cls"] if schema.get("type") == "dataclass" else owner
    result = {
        name: one if name in {"default", "metadata"} else _rewrite(one, owner, prefers_pydantic=prefers_pydantic)
        for name, one in schema.items()
    }
    if schema.get("type") == "dataclass-field" and owner and not schema.get("init_only"):
        holder = result["schema"] if result["schema"]["type"] == "default" else result
        wrap = sys.modules["pydantic_core"].core_schema.no_info_wrap_validator_function
        holder["schema"] = wrap(
            _Field(owner, schema["name"], prefers_pydantic=prefers_pydantic).convert, holder["schema"]
        )
        result["init"] = True  # otherwise pydantic ignores the key of a `field(init=False)`, which msgspec sets
    return result


def _is_compiled(schema: dict[str, Any]) -> bool:
    return "__pydantic_validator__" in vars(schema["cls"])


class _Field:
    def __init__(self, owner: Any, name: str, *, prefers_pydantic: bool) -> None:  # noqa: ANN401 a dataclass
        hint = typing.get_type_hints(owner, include_extras=True)[name]
        parts = [*_parts(hint), owner.__dataclass_fields__[name].default]
        self._by_msgspec = functools.partial(model_fields.convert_with_msgspec, kind=hint)
        self._is_marked = prefers_pydantic or any(map(_needs_pydantic, [owner, *parts]))
        classes = filter(_is_dataclass, parts)
        self._has_marked_class = any(_needs_pydantic(part) for one in classes for part in _parts(one))
        """Pydantic would accept an instance that msgspec has built, without a look at its fields."""
        self._has_meta = any(isinstance(one, msgspec.Meta) for one in parts) and not self._has_marked_class

    def convert(self, value: object, by_pydantic: Callable[[object], object]) -> object:
        if self._is_marked:
            return self._check(self._try_pydantic_first(value, by_pydantic))
        try:
            return self._by_msgspec(value)
        except Exception:
            try:
                return self._check(by_pydantic(value))
            except sys.modules["pydantic"].ValidationError as other:
                if _error_types(other) != {"is_instance_of"}:
                    raise
            raise  # pydantic does not know the type

    def _try_pydantic_first(self, value: object, by_pydantic: Callable[[object], object]) -> object:
        try:
            return by_pydantic(value)
        except sys.modules["pydantic"].ValidationError as error:
            if self._has_marked_class or _error_types(error) & _STRICT_ERRORS:
                raise
            try:
                converted = self._by_msgspec(value)
            except Exception:
                if _error_types(error) == {"is_instance_of"}:
                    raise
                raise error from None
        return by_pydantic(converted)

    def _check(self, result: object) -> object:
        if self._has_meta:
            self._by_msgspec(result)
        return result


def _error_types(error: Any) -> set[str]:  # noqa: ANN401 pydantic's `ValidationError`
    return {one["type"] for one in error.errors()}
