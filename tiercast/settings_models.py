"""Converts a folder of keys to a dataclass, a msgspec struct or a pydantic model. This module does no I/O, and uses
pydantic only if the program has imported it.
"""

import dataclasses
import sys
from collections.abc import Mapping
from typing import Any, Generic, Protocol, TypeVar

import msgspec

from tiercast import errors
from tiercast.common import key_tree, redaction, wording

_M = TypeVar("_M")
_M_co = TypeVar("_M_co", covariant=True)


class InvalidSettingsError(errors.TiercastError):
    """The keys of a folder do not fit the program's model."""

    code = "invalid"


class Converter(Protocol[_M_co]):
    """Gives a folder's keys their meaning. The names are relative to the folder."""

    def uses(self, name: str) -> bool:
        """Return whether a key has any effect."""

    def convert(self, texts: Mapping[str, str]) -> _M_co:
        """Return the settings, or raise an exception that says why the keys are invalid."""


class Model(Generic[_M]):
    """The `Converter` for a class of the program."""

    def __init__(self, model: type[_M]) -> None:
        """Raises `UsageError` if the class is not a supported model."""
        self._model, self._adapter = model, None
        is_pydantic = hasattr(model, "__pydantic_validator__")
        _check_kind(model, is_pydantic=is_pydantic)
        try:
            if is_pydantic:
                self._adapter = sys.modules["pydantic"].TypeAdapter(model)
                self._schema = self._adapter.json_schema()
            else:
                self._schema = msgspec.json.schema(model, schema_hook=lambda _kind: {"type": "string"})
        except (TypeError, NameError, RuntimeError) as error:
            raise errors.UsageError(
                f"the model {model.__name__} has no JSON Schema: {redaction.reason(error)}"
            ) from error
        self._closed_schema = _close(self._schema) | {
            "$defs": {name: _close(part) for name, part in self._schema.get("$defs", {}).items()}
        }

    def uses(self, name: str) -> bool:
        path = name.split("/")
        is_forbidden = key_tree.subschema(self._schema, path) is False  # the model must get such a key to reject it
        return is_forbidden or key_tree.subschema(self._closed_schema, path) is not False

    def convert(self, texts: Mapping[str, str]) -> _M:
        document = key_tree.decode_folder(texts, self._schema)
        if self._adapter is None:
            return msgspec.convert(document, self._model, strict=False, str_keys=True, dec_hook=_construct)
        try:
            settings: _M = self._adapter.validate_json(msgspec.json.encode(document))
        except sys.modules["pydantic"].ValidationError as error:  # its own text would quote the values
            faults = [f"{'/'.join(map(str, one['loc']))}: {one['msg']}".removeprefix(": ") for one in error.errors()]
            raise InvalidSettingsError(wording.listing(faults, separator="; ")) from None
        return settings


def _check_kind(model: object, *, is_pydantic: bool) -> None:
    if isinstance(model, type) and (
        is_pydantic or dataclasses.is_dataclass(model) or issubclass(model, msgspec.Struct)
    ):
        return
    kind = model.__name__ if isinstance(model, type) else f"an instance of {type(model).__name__}"
    raise errors.UsageError(f"the model must be a dataclass, a msgspec struct or a pydantic model, not {kind}")


def _close(schema: dict[str, Any]) -> dict[str, Any]:
    """Return a class's schema, changed so that it forbids the names that the class ignores."""
    return {"additionalProperties": False, **schema} if "properties" in schema else schema


def _construct(kind: type, value: object) -> object:
    """Create a type that msgspec does not know, such as `pathlib.Path`, from its text."""
    return kind(value)
