"""Validates role parameters with a pydantic model, and derives their JSON Schema.

This module never imports pydantic itself, so only a process that hosts such a role type loads it. Errors give the
path of each invalid parameter but never its value, which may be a secret.
"""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import msgspec

from tiercast.common import redaction

Path = tuple[str | int, ...]


class Fault(NamedTuple):
    path: Path
    message: str


class ParamsError(msgspec.ValidationError):
    """The parameters of a role do not match the pydantic model of its role type."""

    def __init__(self, faults: tuple[Fault, ...]) -> None:
        super().__init__("; ".join(f"{fault.message} - at `{_dotted(fault.path)}`" for fault in faults))
        self.faults = faults


def is_model(params: object) -> bool:
    """Return whether `params` is a pydantic 2 model."""
    return isinstance(params, type) and hasattr(params, "model_validate_json")


def convert_to_model(model: Any, plain: Mapping[str, Any]) -> Any:  # noqa: ANN401 a class of pydantic, and a value of it
    """Convert plain data to an instance of the model. Raises `ParamsError` if the data does not match the model.
    Unknown keys are errors unless the model allows them.
    """
    options = {} if "extra" in model.model_config else {"extra": "forbid"}
    try:
        return model.model_validate_json(msgspec.json.encode(plain), **options)
    except Exception as error:  # noqa: BLE001 a validator may raise anything
        faults = tuple(_faults(error, plain))
    raise ParamsError(faults)  # outside of the handler: pydantic's exception contains the values


def schema(model: Any, prefix: str) -> tuple[dict[str, Any], dict[str, Any]]:  # noqa: ANN401 as above
    """Return the model's JSON Schema, and the definitions that the schema refers to. The name of each definition
    starts with `prefix`.
    """
    model_schema = model.model_json_schema(ref_template=f"#/$defs/{prefix}.{{model}}")
    definitions = {f"{prefix}.{name}": entry for name, entry in model_schema.pop("$defs", {}).items()}
    if "extra" not in model.model_config:
        for item in (model_schema, *definitions.values()):
            if "properties" in item:
                item.setdefault("additionalProperties", False)
    return model_schema, definitions


def _faults(exception: Exception, plain: Mapping[str, Any]) -> Iterator[Fault]:
    if not hasattr(exception, "errors"):
        yield Fault((), f"the role type failed while validating this value ({redaction.summary(exception)})")
        return
    for error in exception.errors(include_url=False, include_context=False, include_input=False):
        path: Path = error["loc"]
        if error["type"] == "missing":
            yield Fault(_existing_path_components(plain, path[:-1]), f"the key {path[-1]!r} is missing")
        elif error["type"] == "extra_forbidden":
            yield Fault(path, f"unknown key {path[-1]!r}")
        else:
            yield Fault(_existing_path_components(plain, path), error["msg"])


def _existing_path_components(value: Any, path: Path) -> Path:  # noqa: ANN401 any data
    """Remove the components of a pydantic error path that do not exist in the validated data `value`. For example,
    pydantic adds a component that names the member of a union.
    """
    result: list[str | int] = []
    for part in path:
        inside = isinstance(value, Mapping) and part in value
        if inside or (isinstance(value, list | tuple) and isinstance(part, int) and part < len(value)):
            value = value[part]
            result.append(part)
    return tuple(result)


def _dotted(path: Path) -> str:
    return "$" + "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path)
