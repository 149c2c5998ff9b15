"""Converts a folder of keys to a dataclass, a msgspec struct or a pydantic model. This module does no I/O, and uses
pydantic only if the program has imported it.

Invariant: if the settings have secrets, no error or warning quotes a value.
"""

import contextlib
import dataclasses
import functools
import sys
import types
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Any, Final, Generic, NamedTuple, TypeVar

import msgspec

from tiercast import errors
from tiercast.api import readers
from tiercast.common import key_names, key_shapes, key_tree, key_types, redaction, wording
from tiercast.settings import (
    base_settings,
    child_signals,
    env_names,
    mixed_dataclasses,
    model_fields,
    model_schemas,
    reasons,
    used_keys,
)

_M = TypeVar("_M")
_UNKNOWN_HINT: Final = "correct the name, or pass ignore_unknown=True if another version of the program needs it"
_TYPED_DEPTH = 8  # a deeper model is probably recursive
_CACHED_NAMES: Final = 20_000
_TYPING: Final = frozenset({"type", "enum", "const", "$ref", "allOf", "anyOf", "oneOf"})
_NULLS: Final = {"null", "Null", "NULL", "~"}


class InvalidSettingsError(errors.TiercastError):
    """The keys of a folder do not fit the program's model."""

    code = "invalid"

    def __init__(self, message: str, *, hint: str = "", report: str | None = None) -> None:
        super().__init__(message, hint=hint)
        self.report = message if report is None else report
        """The reason for the coordinator. It quotes only keys, and no value at all if the settings have secrets."""


class _Library(NamedTuple):
    """How a model is read. `core_schema` is pydantic's description, or None if msgspec reads the model."""

    schema: dict[str, Any]
    core_schema: Any = None
    validator: Any = None
    warnings: tuple[str, ...] = ()


def describe(model: type) -> dict[str, Any]:
    """Return the JSON Schema for a model's folder. Raises `UsageError` for an unsupported class."""
    return _choose_library(model, has_aliases=False).schema


def find_warnings(model: type) -> list[str]:
    """Return the warnings about a supported class that need no keys."""
    return list(_choose_library(model, has_aliases=False).warnings)


def _choose_library(model: type, *, has_aliases: bool) -> _Library:
    is_pydantic = hasattr(model, "__pydantic_validator__")
    _check_kind(model, is_pydantic=is_pydantic)
    try:
        if is_pydantic:
            validator = sys.modules["pydantic"].TypeAdapter(model)
            validator.rebuild()  # for a model with `defer_build`
            core_schema = validator.core_schema
        elif mixed_dataclasses.has_markers(model):
            try:
                core_schema = mixed_dataclasses.core_schema(model)
            except sys.modules["pydantic"].PydanticUserError as error:
                reason = error.message.partition("\n")[0]
                warning = f"pydantic's aliases and constraints do not apply, because it cannot read the model: {reason}"
                return _Library(model_schemas.from_msgspec(model), warnings=(warning,))
            mixed_dataclasses.reject_unclear_bytes(model)
            validator = mixed_dataclasses.validator(model, core_schema)
        else:
            return _Library(model_schemas.from_msgspec(model))
        return _Library(
            model_schemas.from_pydantic(model, core_schema, has_aliases=has_aliases), core_schema, validator
        )
    except errors.UsageError:
        raise
    except Exception as error:  # a model's own hook may raise anything
        raise model_schemas.explain(model, error) from error


class Model(Generic[_M]):
    """The `live.Converter` for a class of the program. The names of keys are relative to the folder."""

    def __init__(self, model: type[_M], *, ignore_unknown: bool = False, has_secrets: bool = False) -> None:
        """`has_secrets` says that some of the texts are secrets. Raises `UsageError` for an unsupported class."""
        self._model, self._ignores_unknown = model, ignore_unknown
        self._library = _choose_library(model, has_aliases=True)
        self._schema, self._notes = self._library.schema, list[str]()
        parts = list(model_fields.core_parts(self._library.core_schema))
        for part in (part for part in parts if part.get("type") == "model"):
            base_settings.admit_keys(part["cls"])
        codes = (getattr(part.get("function"), "__code__", None) for part in parts)
        self._validators = [code for code in codes if isinstance(code, types.CodeType)]
        self._shape, self._gets_secrets = key_shapes.Shape(self._schema), has_secrets
        self._has_sources = any(model_schemas.BASE_SETTINGS in part for part in model_fields.core_parts(self._schema))
        self.has_secrets = has_secrets or self._shape.holds_secret or self._has_sources
        has_code = self._has_sources or child_signals.has_own_code(model, self._library.core_schema)
        self._allow_children = child_signals.unblocked if has_code else contextlib.nullcontext
        self._env_names = env_names.EnvNames(model, self._shape)
        self._used: dict[str, bool] = {}
        self._secret_names: Container[str] = ()
        self._null_names: Container[str] = ()
        """The keys that a file or a schema has typed, and that are null."""
        self._last_reading: tuple[Mapping[str, str], dict[str, Any]] | None = None
        """The texts of the last conversion with their first reading, which `warnings` needs too."""

    @functools.cached_property
    def ignores_types(self) -> bool:
        """Whether the model gives every key a type and a place of its own."""
        return _is_fully_typed(self._shape)

    def declares(self, name: str) -> bool:
        """Return whether a field takes a key or a secret."""
        shape = self._shape
        for part in self._env_names.translate(name).split("/"):
            if self._gets_secrets and part.isdecimal() and "array" in shape.types:
                shape = shape.item(int(part))
            elif shape.allows(part) and _may_be_folder(shape):
                shape = shape.child(part)
            else:
                return False
        return True

    def uses(self, name: str) -> bool:
        if key_names.is_type_marker(name):
            return False
        if (is_used := self._used.get(name)) is None:
            is_used = self.declares(name) or (  # an unknown name is used in order to be rejected
                not self._ignores_unknown
                and key_tree.subschema(self._schema, self._env_names.translate(name).split("/")) is False
            )
            if len(self._used) >= _CACHED_NAMES:
                self._used.clear()
            self._used[name] = is_used
        return is_used

    def list_used(self) -> readers.UsedKeys | None:
        return used_keys.describe(self._shape, self.uses, self._env_names.list_variables())

    def convert(self, texts: Mapping[str, str], secret_names: Container[str] = ()) -> _M:
        """Raises `InvalidSettingsError`, which does not refer to the model's own exception and its values."""
        faults: list[reasons.Fault] = []
        self.has_secrets = self.has_secrets or bool(secret_names)
        given, texts = texts, self._translate(texts, secret_names)
        try:
            for document in self._readings(texts):
                if self._ignores_unknown:
                    _find_unknown(document, self._shape, remove=True)
                try:
                    with model_fields.converting() as self._notes, self._allow_children():
                        settings = self._validate(document)
                except Exception as error:  # noqa: BLE001 a model's own validator may raise anything
                    faults = faults or list(reasons.explain(error, self._validators, has_secrets=self.has_secrets))
                else:
                    is_intact = not (faults or self._ignores_unknown or self._library.validator)
                    self._last_reading = (given, document) if is_intact and _is_flat(document) else None
                    return settings
        except key_tree.ShapeError as error:
            raise InvalidSettingsError(error.message, hint=error.hint) from None
        message = self._list(faults, lambda one: one.message)
        report = self._list(faults, lambda one: one.report if self.has_secrets else one.for_readers(texts))
        hint = "; ".join(self._notes)
        if any(one.is_unknown_name for one in faults) and not self._ignores_unknown:
            message, hint = f"{message} (see ignore_unknown=True)", _UNKNOWN_HINT  # a traceback shows no hint
        raise InvalidSettingsError(message, hint=hint, report=report)

    def _translate(self, texts: Mapping[str, str], secret_names: Container[str]) -> Mapping[str, str]:
        """Return the texts under the names of their fields, and note which of them are secrets and which are null."""
        recorded, translate = key_types.Types(texts), self._env_names.translate
        self._secret_names = {translate(name) for name in texts if name in secret_names}
        spelled = (name for name, text in texts.items() if text in _NULLS and name not in secret_names)
        self._null_names = {
            translate(name)
            for name in spelled
            if recorded.codes(name, texts[name]) and recorded.type_of(name, texts[name]) == key_types.NULL
        }
        return self._env_names.apply(texts)[0]

    def _list(self, faults: Sequence[reasons.Fault], word: Callable[[reasons.Fault], str]) -> str:
        lines = (f"{_without_tags(one, self._shape)}: {word(one)}".removeprefix(": ") for one in faults)
        return redaction.mask_urls(wording.listing(lines, separator="; "))

    def _readings(self, texts: Mapping[str, str]) -> Iterator[dict[str, Any]]:
        """Yield the readings of the keys, with the secrets that belong within a JSON value."""
        recorded, texts = key_types.Types(texts), key_tree.drop_placeholders(texts)
        inner = {name: texts[name] for name in texts if self._gets_secrets and key_tree.folders([name]) & texts.keys()}
        outer = {name: text for name, text in texts.items() if name not in inner}
        for reading in key_shapes.readings(outer, self._shape, self._schema):
            document = recorded.arrange(reading)
            for name, text, shape in list(_find_texts(document, self._shape)) if recorded else ():
                is_key = outer.get(name) == text and name not in self._secret_names
                is_null = name in self._null_names and text in _NULLS and text not in shape.choices
                if is_key and (is_null or (shape.is_untyped and recorded.codes(name, text))):
                    *parents, last = name.split("/")
                    value = None if is_null else recorded.decode(name, text)
                    functools.reduce(dict.__getitem__, parents, document)[last] = value
            for name, text in inner.items():
                _insert(document, self._shape, name, text)
            yield key_tree.unescape_names(document) if any(key_tree.SLASH in name for name in texts) else document
            if inner:  # the second reading may have left that value as text
                return

    def _validate(self, document: dict[str, Any]) -> _M:
        settings: _M
        if self._library.validator is None:
            settings = model_fields.convert_with_msgspec(document, self._model)
        else:
            if "pydantic_settings" in sys.modules:
                base_settings.prepare(document, self._shape)
            if self._has_sources:
                settings = base_settings.validate(self._library.validator, self._model, document)
            else:
                settings = self._library.validator.validate_json(msgspec.json.encode(document))
        return settings

    def warnings(self, texts: Mapping[str, str], settings: object) -> Sequence[str]:
        """Return the ways in which the last result of `convert` may differ from what its texts were meant to say."""
        last, self._last_reading = self._last_reading, None
        given, (texts, ignored) = texts, self._env_names.apply(texts)
        document = last[1] if last is not None and last[0] is given else next(self._readings(texts))
        stored = [one for one in _find_texts(document, self._shape) if one[0] in texts and not one[2].is_secret]
        loose, recorded = {name: text for name, text, shape in stored if shape.is_untyped}, key_types.Types(texts)
        unrecorded = (name for name, text in loose.items() if not recorded.codes(name, text))
        untyped = [name for name in unrecorded if key_types.classify(loose[name]) != key_types.STRING]
        null = [name for name, text, shape in stored if shape.types == {"string"} and text.strip() in _NULLS]
        lost = list(model_fields.lost_defaults(settings, document)) if dict in map(type, document.values()) else []
        found = {
            "these keys arrive as text, because the model gives them no type": untyped,
            "these keys spell null, but arrive as text": null,
            "the model has no field for these names": _find_unknown(document, self._shape, remove=False),
            "these settings lose their value from the default of a mapping, which the keys replace": lost,
        }
        listed = [f"{what}: {wording.listing(names)}" for what, names in found.items() if names]
        return [*self._library.warnings, *self._notes, *ignored, *listed, *recorded.describe_misfits(loose)]


def _is_fully_typed(shape: key_shapes.Shape, depth: int = 0) -> bool:
    """A mapping keeps the order of its keys, and a field without a type takes the one that the file gave its key."""
    if not _may_be_folder(shape):
        return True
    is_open = shape.is_untyped or shape.allows("") or any("patternProperties" in part for part in shape.parts)
    if is_open or depth == _TYPED_DEPTH or True in shape.schemas:
        return False
    return all(_is_fully_typed(shape.child(name), depth + 1) for name in shape.names)


def _is_flat(document: Mapping[str, Any]) -> bool:
    """Return whether a document has no container, which a model's own code could have changed."""
    return {dict, list}.isdisjoint(map(type, document.values()))


def _without_tags(fault: reasons.Fault, shape: key_shapes.Shape) -> str:
    """Return the place of a fault as the name of a key. Within a union, pydantic inserts the tag of the alternative."""
    names, kept = fault.place.split("/"), []
    for depth, name in enumerate(names, 1):
        is_union = any("oneOf" in part for part in shape.parts)
        if not is_union or shape.allows(name) or (fault.is_unknown_name and depth == len(names)):
            kept.append(name)
            shape = shape.item(int(name)) if name.isdecimal() and "array" in shape.types else shape.child(name)
    return "/".join(kept)


def _may_be_folder(shape: key_shapes.Shape) -> bool:
    has_untyped_alternative = True in shape.schemas or any(map(_TYPING.isdisjoint, shape.parts))
    return shape.is_untyped or has_untyped_alternative or "object" in shape.types


def _find_texts(
    folder: Mapping[str, Any], shape: key_shapes.Shape, above: str = ""
) -> Iterator[tuple[str, str, key_shapes.Shape]]:
    shape = shape.narrow(folder)
    for name, value in folder.items():
        if isinstance(value, dict):
            yield from _find_texts(value, shape.child(name), f"{above}{name}/")
        elif isinstance(value, str) and shape.allows(name):
            yield above + name, value, shape.child(name)


def _find_unknown(value: object, shape: key_shapes.Shape, above: str = "", *, remove: bool) -> list[str]:
    """Return the names for which the model has no field, also within JSON values and in the chosen alternative."""
    found: list[str] = []
    if shape.parts and isinstance(value, list):
        for index, item in enumerate(value):
            found += _find_unknown(item, shape.item(index), f"{above}{index}/", remove=remove)
    elif shape.parts and isinstance(value, dict):
        shape = shape.narrow(value)
        for spare in model_schemas.spare_aliases(shape.parts, value) if remove else ():
            del value[spare]  # a strict model would take it for an unknown name
        for name in list(value):
            if shape.allows(name):
                found += _find_unknown(value[name], shape.child(name), f"{above}{name}/", remove=remove)
            else:
                found += [] if shape.is_secret else [above + name]
                if remove:
                    del value[name]
    return found


def _insert(document: dict[str, Any], shape: key_shapes.Shape, name: str, text: str) -> None:
    """Put a secret into the JSON value of a key. If that value is null, nothing needs the secret."""
    *parents, last = name.split("/")
    value: Any = document
    for part in parents:
        if isinstance(value, list) and part.isdecimal() and int(part) < len(value):
            value, shape = value[int(part)], shape.item(int(part))
        elif isinstance(value, dict):
            value, shape = value.setdefault(part, {}), shape.child(part)
    if isinstance(value, dict):
        value[last] = shape.child(last).decode(text)
    elif value is not None:
        raise key_tree.ShapeError(f"{name!r} lies below a key whose value has no place for it")


def _check_kind(model: object, *, is_pydantic: bool) -> None:
    if isinstance(model, type) and (
        is_pydantic or dataclasses.is_dataclass(model) or issubclass(model, msgspec.Struct)
    ):
        return
    kind = model.__name__ if isinstance(model, type) else f"an instance of {type(model).__name__}"
    raise errors.UsageError(f"the model must be a dataclass, a msgspec struct or a pydantic model, not {kind}")
