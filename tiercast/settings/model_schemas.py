"""Builds the JSON Schema of a program's model, also if a field has none. Uses pydantic only if the program has imported
it.
"""

import dataclasses
import functools
import operator
import pathlib
import re
import sys
import types
import typing
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from tiercast import errors
from tiercast.settings import model_fields, reasons

_Path = Sequence[str | int]
_Schema = dict[str, Any]
ALIASES: Final = "x-aliases"  # for each field with several names, those that no other field reads, the preferred first
BASE_SETTINGS: Final = "x-base-settings"  # marks such a class
_CHANGES: Final = "x-tiercast-changes"  # to an object's names; they wait until the class's hooks have seen the schema
_CLASS: Final = "x-tiercast-class"  # stands for the schema of a class that pydantic does not know


class _FieldError(Exception):
    """Its cause has arisen within the field that its argument names."""


def explain(model: type, error: BaseException) -> errors.UsageError:
    """Return the error for a model that cannot be described."""
    path = []
    while isinstance(error, _FieldError) and error.__cause__:
        path.append(error.args[0])
        error = error.__cause__
    if isinstance(error, NameError) and not path:
        path = [_find_field(model, error)]
    what = f"the field {'/'.join(path)} of the model" if any(path) else "the model"
    reason = f"{type(error).__name__}: {error}".partition("\n")[0] + reasons.locate(error)
    return errors.UsageError(f"{what} {model.__name__} has no JSON Schema: {reason}")


def _find_field(kind: type, error: NameError) -> str:
    """Return the field whose annotation has an undefined name."""
    written = (one for base in kind.__mro__ for one in getattr(base, "__annotations__", {}).items())
    return next((name for name, hint in written if re.search(rf"\b{error.name}\b", str(hint))), "")


def from_msgspec(model: type) -> _Schema:
    return msgspec.json.schema(_without_obstacles(model, {}), schema_hook=_describe)


def _describe(kind: type) -> _Schema:
    """Return the schema of a type that msgspec does not know, such as pydantic's `SecretStr`."""
    return {"type": "string"} | ({"writeOnly": True} if hasattr(kind, "get_secret_value") else {})


def _without_obstacles(kind: Any, replaced: dict[type, Any]) -> Any:  # noqa: ANN401 an annotation
    """Return a type with the same schema, apart from defaults that msgspec cannot encode. Raises if msgspec cannot read
    the type at all.
    """
    try:
        msgspec.json.schema(kind, schema_hook=_describe)
    except (TypeError, NameError):
        origin, arguments = typing.get_origin(kind), typing.get_args(kind)
        if isinstance(kind, type) and (dataclasses.is_dataclass(kind) or issubclass(kind, msgspec.Struct)):
            if kind not in replaced:
                replaced[kind] = Any  # where the class contains itself
                replaced[kind] = _copy_class(kind, replaced)
            return replaced[kind]
        if origin is None or origin is typing.Literal:
            raise
        if origin is typing.Annotated:
            return typing.Annotated[_without_obstacles(arguments[0], replaced), *arguments[1:]]
        parts = tuple(one if one is ... else _without_obstacles(one, replaced) for one in arguments)
        msgspec.inspect.type_info(kind)
        return functools.reduce(operator.or_, parts) if origin in {typing.Union, types.UnionType} else origin[parts]
    return kind


def _copy_class(kind: type, replaced: dict[type, Any]) -> type:
    try:
        hints = typing.get_type_hints(kind, include_extras=True)
    except NameError as error:
        raise _FieldError(_find_field(kind, error)) from error
    fields = []
    for attribute, (name,), field in model_fields.fields(kind):
        try:
            hint = _without_obstacles(hints[attribute], replaced)
        except (TypeError, NameError, _FieldError) as error:
            raise _FieldError(name) from error
        fields.append((attribute, hint, msgspec.field(name=name, **_copy_default(field))))
    config = getattr(kind, "__struct_config__", None)
    options = {name: getattr(config, name) for name in ("tag", "tag_field", "forbid_unknown_fields") if config}
    return msgspec.defstruct(kind.__name__, fields, kw_only=True, module=kind.__module__, **options)


def _copy_default(field: Any) -> dict[str, Any]:  # noqa: ANN401 a field of a dataclass or a struct
    if field.default is dataclasses.MISSING or field.default is msgspec.NODEFAULT:
        return {"default_factory": field.default_factory} if callable(field.default_factory) else {}
    try:
        msgspec.to_builtins(field.default, str_keys=True)
    except TypeError:
        is_path = isinstance(field.default, pathlib.PurePath)
        return {"default": str(field.default)} if is_path else {"default_factory": object}
    return {"default": field.default}


def from_pydantic(model: type, core_schema: Mapping[str, Any], *, has_aliases: bool) -> _Schema:
    """Return a model's schema, in which a field that has none is untyped. With `has_aliases`, it has a property for
    every name that a field accepts, and otherwise only for the first one and the one that pydantic lists.
    """
    library, classes = sys.modules["pydantic.json_schema"], list[type]()

    class Generator(library.GenerateJsonSchema):  # type: ignore[misc,name-defined]
        ignored_warning_kinds = frozenset({"skipped-choice", "non-serializable-default"})

        def handle_invalid_for_json_schema(self, schema: Mapping[str, Any], _reason: str) -> _Schema:
            is_read_by_msgspec = schema["type"] == "is-instance" and not hasattr(model, "__pydantic_validator__")
            classes.append(schema["cls"] if is_read_by_msgspec else object)
            return {_CLASS: len(classes) - 1}

        def json_or_python_schema(self, schema: Mapping[str, Any]) -> _Schema:
            found: _Schema = super().json_or_python_schema(schema)
            is_secret = getattr(schema.get("serialization", {}).get("function"), "__name__", "") == "_serialize_secret"
            return (
                found | {"writeOnly": True} if is_secret else found
            )  # pydantic marks `SecretStr`, but not `Secret[T]`

        def union_schema(self, schema: Mapping[str, Any]) -> _Schema:
            found: _Schema = super().union_schema(schema)
            typed = [one for one in found.get("anyOf", ()) if _CLASS not in one or classes[one[_CLASS]] is not object]
            return found if not typed else typed[0] if len(typed) == 1 else {"anyOf": typed}

        def _named_required_fields_schema(self, fields: Sequence[tuple[str, bool, Any]]) -> _Schema:
            described = []
            for name, is_required, field in fields:
                try:
                    found = super()._named_required_fields_schema([(name, False, field)])["properties"]
                except library.PydanticInvalidForJsonSchema:
                    found = {self._get_alias_name(field, name): {}}
                except Exception as error:
                    raise _FieldError(name) from error
                paths = _accepted_paths(name, field.get("validation_alias"), self._config.config_dict)
                for listed, schema in found.items():  # none for `SkipJsonSchema`
                    shown = [path for path in paths if has_aliases or path in (paths[0], [listed])]
                    described.append(_Field(listed, shown, is_required, schema))
            is_settings = has_aliases and any(field["type"] == "model-field" for _, _, field in fields)
            return _describe_object(described, self._config.config_dict if is_settings else {}, has_aliases=has_aliases)

    schema: _Schema = Generator().generate(core_schema)
    definitions: _Schema = {}
    schema = _complete(schema, classes, definitions)
    return {**schema, "$defs": schema.get("$defs", {}) | definitions} if definitions else schema


class _Field(typing.NamedTuple):
    listed: str
    """The name in pydantic's own schema."""
    paths: list[_Path]
    is_required: bool
    schema: _Schema


def _describe_object(fields: Sequence[_Field], config: Mapping[str, Any], *, has_aliases: bool) -> _Schema:
    """Return the schema that pydantic would give to a class's hooks, with the changes that `_complete` makes."""
    listed, properties = {field.listed: field.schema for field in fields}, dict[str, list[Any]]()
    for field in fields:
        for first, *rest in field.paths:
            properties.setdefault(str(first), []).append(_enclose(rest, field.schema))
    merged = {name: parts[0] if len(parts) == 1 else {"allOf": parts} for name, parts in properties.items()}
    changes: _Schema = {
        "added": {name: part for name, part in merged.items() if listed.get(name) is not part},
        "removed": [name for name in listed if name not in merged],
        "optional": [field.listed for field in fields if field.paths != [[field.listed]]],
        "keywords": {},
    }
    if has_aliases:
        names = ([str(path[0]) for path in field.paths if len(path) == 1] for field in fields)
        changes["keywords"][ALIASES] = [
            [one for one in all_ if len(properties[one]) == 1] for all_ in names if all_[1:]
        ]
    if "env_prefix" in config:
        changes["keywords"][BASE_SETTINGS] = True
    if config.get("case_sensitive") is False:  # the default of `BaseSettings`
        changes["keywords"]["patternProperties"] = {f"(?i)^{re.escape(name)}$": part for name, part in merged.items()}
    required = [field.listed for field in fields if field.is_required]
    schema = {"type": "object", "properties": listed} | ({"required": required} if required else {})
    return schema | {_CHANGES: changes} if any(changes.values()) else schema


def _complete(schema: Any, classes: Sequence[type], definitions: _Schema) -> Any:  # noqa: ANN401 a part of a schema
    """Replace the two keywords that stand for something else while pydantic works."""
    if isinstance(schema, list):
        return [_complete(one, classes, definitions) for one in schema]
    if not isinstance(schema, dict):
        return schema
    result = {name: _complete(one, classes, definitions) for name, one in schema.items()}
    if (number := result.pop(_CLASS, None)) is not None and classes[number] is not object:
        (described,), more = msgspec.json.schema_components(
            [_without_obstacles(classes[number], {})], schema_hook=_describe, ref_template=f"#/$defs/{number}.{{name}}"
        )
        definitions |= {f"{number}.{name}": one for name, one in more.items()}
        return described | result
    if (changes := result.pop(_CHANGES, None)) is not None:
        kept = {name: one for name, one in result.get("properties", {}).items() if name not in changes["removed"]}
        result |= {"properties": kept | changes["added"], **changes["keywords"]}
        if "required" in result:
            result["required"] = [name for name in result["required"] if name not in changes["optional"]]
    return result


def _accepted_paths(name: str, alias: Any, config: Mapping[str, Any]) -> list[_Path]:  # noqa: ANN401 a name, a path or several paths
    if alias is None or config.get("validate_by_alias") is False:
        return [[name]]
    paths = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
    is_named = config.get("validate_by_name") or config.get("populate_by_name")
    return [*paths, [name]] if is_named and [name] not in paths else paths


def _enclose(path: _Path, schema: object) -> object:
    """Return the schema of a value that has `schema` at the end of an `AliasPath`."""
    for step in reversed(path):
        if isinstance(step, str):
            schema = {"type": "object", "properties": {step: schema}}
        else:
            schema = {"type": "array", "items": schema}
    return schema


def spare_aliases(parts: Sequence[Mapping[str, Any]], values: Mapping[str, object]) -> list[str]:
    """Return the names that a model does not read, because the values have a preferred name for the same field."""
    models = [part for part in parts if ALIASES in part]
    groups = models[0][ALIASES] if len(models) == 1 else ()
    return [spare for names in groups for spare in [name for name in names if name in values][1:]]
