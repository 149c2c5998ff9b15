"""Cuts a valid schema down to the rules for the keys with a prefix, for a caller who may read only those keys."""

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any

from tiercast.common import key_shapes, key_tree


def excerpt(shape: key_shapes.Shape, prefix: str) -> dict[str, Any]:
    """Return a schema for the same folder that has no other fields and no rules across them. `shape` is that of the
    whole schema, and `prefix` is relative to its folder.
    """
    definitions: dict[str, object] = {}
    numbers: dict[str, str] = {}

    def copy(value: Any) -> Any:  # noqa: ANN401 a part of a schema
        if not isinstance(value, Mapping):
            return list(map(copy, value)) if isinstance(value, list) else value
        result = {name: copy(one) for name, one in value.items()}
        if isinstance(reference := value.get("$ref"), str):
            with contextlib.suppress(key_tree.ShapeError):  # a default may have such a name
                target = key_tree.resolve(reference, shape.schemas[0])
                if reference not in numbers:
                    number = numbers[reference] = str(len(numbers))
                    definitions[number] = copy(target)
                result["$ref"] = f"#/$defs/{numbers[reference]}"
        return result

    return {**copy(_along(shape, prefix.split("/"))), "$defs": definitions}


def _along(shape: key_shapes.Shape, path: Sequence[str]) -> dict[str, Any]:
    """The last part of the path is the start of a name."""
    name, *rest = path
    if rest:
        child = shape.child(name)
        below = _along(child, rest) if child.parts and rest != [""] else _whole(child)
        return {"type": "object", "properties": {name: below} if shape.allows(name) else {}}
    patterns = (rule for part in shape.parts for rule in part.get("patternProperties", ()))
    return {
        "type": "object",
        "properties": {one: _whole(shape.child(one)) for one in shape.names if one.startswith(name)},
        "patternProperties": {rule: _whole(shape.matched_by(rule)) for rule in patterns},
        "additionalProperties": shape.allows("/") and _whole(shape.child(None)),
    }


def _whole(shape: key_shapes.Shape) -> dict[str, Any]:
    schema: dict[str, Any] = {"allOf" if len(shape.schemas) == 1 else "anyOf": shape.schemas} if shape.schemas else {}
    return schema | {"writeOnly": True} if shape.is_secret else schema
