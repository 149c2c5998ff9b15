"""The rules that apply only in an owned folder: objects are closed, and a `writeOnly` field is never stored.

Invariant: a message names a place, but never quotes a value.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from tiercast.api import findings
from tiercast.common import key_shapes, key_tree, wording

WRITE_ONLY: Final = (
    "a writeOnly field cannot be stored in a key; store it with `tiercast secret put`, or pass it in the program's "
    "environment"
)
HOW_TO_ALLOW: Final = "(to allow the name, add it to the schema's `properties`, or set `additionalProperties: true`)"


def name_problem(shape: key_shapes.Shape, path: Sequence[str]) -> str:
    """Return why no key may have a name with these parts, or an empty text."""
    for depth, name in enumerate(path):
        if depth and shape.is_free_form:
            return (
                f"{'/'.join(path[:depth])!r} is a free-form mapping, which is one key with a JSON object; write that "
                "key instead, as `tiercast kv apply --prune` does"
            )
        if not shape.allows(name):
            return _unknown(shape, name)
        shape = shape.child(name)
    return WRITE_ONLY if shape.is_secret else ""


def value_problem(shape: key_shapes.Shape, value: object, place: findings.Path = ()) -> str:
    """Return the first unknown name or `writeOnly` field within a JSON value, or an empty text."""
    if shape.is_secret:
        return at(place, WRITE_ONLY)
    if shape.parts and isinstance(value, dict | list):
        for name, item in value.items() if isinstance(value, dict) else enumerate(value):
            if isinstance(name, str) and not shape.allows(name):
                return at(place, _unknown(shape, name))
            below = shape.child(name) if isinstance(name, str) else shape.item(name)
            if (below.is_secret or type(item) in {dict, list}) and (
                found := value_problem(below, item, (*place, name))
            ):
                return found
    return ""


def contains_secret(shape: key_shapes.Shape, value: object) -> bool:
    """Return whether a value has a `writeOnly` field. A text that should be a list or an object may have one."""
    if shape.is_secret or not shape.holds_secret:
        return shape.is_secret
    if isinstance(value, dict):
        return any(contains_secret(shape.child(name), item) for name, item in value.items())
    if isinstance(value, list):
        return any(contains_secret(shape.item(index), item) for index, item in enumerate(value))
    return isinstance(value, str) and "string" not in shape.types and value not in shape.choices


def at(place: findings.Path, sentence: str) -> str:
    return f"at {wording.escape_line_breaks(findings.format_path(place)[:200])}, {sentence}" if place else sentence


def _unknown(shape: key_shapes.Shape, name: str) -> str:
    known, name = sorted(shape.names), wording.shorten(name, 200)
    advice = findings.suggest(name, known, f"expected one of {wording.listing(known, 20)}")
    advice = advice if known else "the schema lists no names here"
    return f"unknown name {name!r} (rule `properties`); {advice} {HOW_TO_ALLOW}"


def adapt(schema: key_tree.Schema, shape: key_shapes.Shape) -> key_tree.Schema:
    """Return a prepared schema that requires no `writeOnly` field, and accepts the URLs that programs accept."""
    if isinstance(schema, bool):
        return schema
    result = {keyword: _adapt_rule(schema, keyword, shape) for keyword in schema}
    if "oneOf" in schema and shape.holds_secret and result["oneOf"] != schema["oneOf"]:
        either = {"anyOf": result.pop("oneOf")}  # without their secrets, several alternatives may fit
        result["allOf"] = [*result.get("allOf", ()), either]
    return result


def _adapt_rule(schema: Mapping[str, Any], keyword: str, shape: key_shapes.Shape) -> Any:  # noqa: ANN401, C901 one case for each keyword
    rule = schema[keyword]
    match keyword:
        case "required":
            return [name for name in rule if not _needs_no_key(shape.child(name))]
        case "dependentRequired":
            return {name: adapt({"required": one}, shape)["required"] for name, one in rule.items()}
        case "properties":
            return {name: adapt(one, shape.child(name)) for name, one in rule.items()}
        case "patternProperties":
            return {name: adapt(one, shape.matched_by(name)) for name, one in rule.items()}
        case "dependentSchemas":
            return {name: adapt(one, shape) for name, one in rule.items()}
        case "additionalProperties":
            return adapt(rule, shape.child(None))
        case "prefixItems":
            return [adapt(one, shape.item(index)) for index, one in enumerate(rule)]
        case "items":
            return adapt(rule, shape.item(len(schema.get("prefixItems", ()))))
        case "allOf" | "anyOf" | "oneOf":
            return [adapt(one, shape) for one in rule]
        case "then" | "else":
            return adapt(rule, shape)
        case _:
            return "url" if (keyword, rule) == ("format", "uri") else rule


def _needs_no_key(shape: key_shapes.Shape) -> bool:
    """Return whether secrets alone can give a field its value."""
    if shape.is_secret or not shape.holds_secret:
        return shape.is_secret
    if shape.required:
        return all(_needs_no_key(shape.child(name)) for name in shape.required)
    return shape.item(0).is_secret or (not shape.names and shape.child(None).is_secret)


def field_names(shape: key_shapes.Shape, folder: str = "") -> Iterator[str]:
    """Yield the name of each field below a place, such as `db/port`, `tenants/*/quota` or `mirrors/*/host`."""
    for name in shape.names:
        yield folder + name
        yield from field_names(shape.child(name), f"{folder}{name}/")
    for below in (shape.child(None), shape.item(0)):
        if below.names or below.types & {"object", "array"}:
            yield from field_names(below, f"{folder}*/")
