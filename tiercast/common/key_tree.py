"""Maps between a folder of keys and a document, for files, schemas and models alike.

A nested mapping is a folder, so `{"db": {"port": 5432}}` is the key `db/port`. A list is one JSON value. All names here
are relative to the folder.

Invariant: the coordinator and the clients read a stored text only with `decode_as`, so they agree on its meaning.
"""

import decimal
import itertools
import re
import urllib.parse
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Any, Final, TypeVar

import msgspec

from tiercast import errors
from tiercast.common import key_names

Schema = Any
"""A JSON Schema or a part of one: a mapping, `True` (anything) or `False` (nothing)."""

Accepts = Callable[[Schema, str], bool]
"""Returns whether a name satisfies a schema."""

MAX_DEPTH: Final = 64  # levels of folders; far more than settings have, and far less than Python's recursion limit
SLASH: Final = "{slash}"  # in a part of a key, for a name that no enclosing mapping could hold as JSON
PYDANTIC_DECIMAL: Final = r"^(?!^[-+.]*$)[+-]?0*"  # how the pattern begins that some versions write for `Decimal`

_V = TypeVar("_V")
_TYPE_NAMES: Final = {type(None): "null", bool: "boolean", int: "integer", float: "number", list: "array"}
YAML_WORDS: Final = {
    "~": "null",
    **{spell(word): word for word in ("true", "false", "null") for spell in (str.title, str.upper)},
}
_IMPLIED_TYPES: Final = {
    **dict.fromkeys(("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"), "number"),
    **dict.fromkeys(("items", "prefixItems", "minItems", "maxItems", "uniqueItems", "contains"), "array"),
    **dict.fromkeys(("properties", "additionalProperties", "patternProperties"), "object"),
}


class ShapeError(errors.UsageError):
    """The keys have no document. The message never contains a value."""


def nest(keys: Mapping[str, _V]) -> dict[str, Any]:
    """Return the document of a folder's keys, sorted by name. The values stay as they are."""
    document: dict[str, Any] = {}
    for name in sorted(keys):
        *parents, last = parts = name.split("/")
        if "" in parts:
            raise ShapeError(f"the key name {name!r} has an empty part", hint="rename or delete the key")
        if len(parts) > MAX_DEPTH:
            raise ShapeError(f"the key {name!r} is nested too deeply (limit {MAX_DEPTH} levels)")
        folder = document
        for depth, part in enumerate(parents, 1):
            if (above := "/".join(parts[:depth])) in keys:
                hint = f"delete either the key {above!r} or the keys below it, such as {name!r}"
                raise ShapeError(f"{above!r} is both a key and a folder", hint=hint)
            folder = folder.setdefault(part, {})
        folder[last] = keys[name]
    return document


def list_misplaced(keys: Mapping[str, _V]) -> list[str]:
    """Return the names for which `nest` fails."""
    above = folders(keys)
    return sorted(name for name in keys if name in above or "" in name.split("/") or name.count("/") >= MAX_DEPTH)


def unescape(name: str) -> str:
    return name.replace(SLASH, "/")


def unescape_names(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return a nested folder with the names that its files had."""
    return {unescape(name): unescape_names(one) if isinstance(one, dict) else one for name, one in document.items()}


def matches_pattern(schema: Schema, name: str) -> bool:
    try:
        return not isinstance(schema, Mapping) or re.search(schema.get("pattern", ""), name) is not None
    except re.error:  # a syntax that only the model's own library knows; that library checks the name
        return True


def decode_folder(keys: Mapping[str, str], root: Schema, accepts: Accepts = matches_pattern) -> dict[str, Any]:
    """Return the document of a folder's keys, with each text decoded by itself. See `key_shapes.readings`."""
    texts = drop_placeholders(keys).items()
    return nest({name: decode(text, subschema(root, name.split("/"), accepts), root) for name, text in texts})


def drop_placeholders(keys: Mapping[str, str]) -> dict[str, str]:
    """Return the keys without those that only stand for a folder: an empty key whose name ends in a slash, as Consul
    writes it and as a marker of types is, and the `{}` of a folder that now has keys.
    """
    filled = folders(itertools.filterfalse(key_names.is_type_marker, keys)) if "{}" in keys.values() else ()
    return {
        name: text
        for name, text in keys.items()
        if not (text == "" and name[-1:] in {"", "/"}) and not (text == "{}" and name in filled)
    }


def folders(names: Iterable[str]) -> set[str]:
    """Return the names of all folders that contain any of these keys, without a final slash."""
    found: set[str] = set()
    for name in names:
        end = len(name)
        while (end := name.rfind("/", 0, end)) >= 0 and name[:end] not in found:
            found.add(name[:end])
    return found


def decode(text: str, schema: Schema, root: Schema) -> object:
    """Return the value that a stored text stands for. `schema` is the key's part of the schema `root`.

    The text is read as JSON if the result has a type that the schema names, and otherwise it stays text. A text that
    the schema lists as a choice always stays text. If any string is allowed too, a number must be in its shortest form,
    so that `1.10` reaches a `Decimal` unchanged. An invalid text is returned as it is, for the validation to reject.
    YAML's other spellings of `true`, `false` and `null`, such as `False` and `~`, count as JSON.
    """
    return decode_as(text, *named_types(schema, root))


def decode_as(text: str, types: AbstractSet[str], choices: AbstractSet[str]) -> object:
    """Like `decode`, with the result of `named_types`."""
    if types <= {"string"} or text in choices:
        return text
    try:
        value = msgspec.json.decode(YAML_WORDS.get(text, text))
    except (ValueError, RecursionError):
        return text
    if isinstance(value, float) and value.is_integer() and not types & {"number", "string"}:
        value = int(value if abs(value) < 2**53 else decimal.Decimal(text))  # a larger float has lost digits
    found = _type_name(value)
    if found == "string" or not (found in types or (found == "integer" and "number" in types)):
        return text
    return text if found in {"integer", "number"} and "string" in types and repr(value) != text else value


def named_types(schema: Schema, root: Schema, seen: tuple[str, ...] = ()) -> tuple[set[str], set[str]]:
    """Return the JSON types that a schema names, and the strings that it lists as choices. Such a choice does not add
    the type `string`.
    """
    if not isinstance(schema, Mapping):
        return set(), set()
    if "const" in schema or "enum" in schema:
        values = [schema["const"]] if "const" in schema else schema["enum"]
        return {_type_name(value) for value in values} - {"string"}, {item for item in values if isinstance(item, str)}
    declared = schema.get("type", ())
    types, choices = {declared} if isinstance(declared, str) else set(declared), set[str]()
    parts = [part for keyword in ("allOf", "anyOf", "oneOf") for part in schema.get(keyword, ())]
    if (reference := schema.get("$ref")) is not None and reference not in seen:
        parts, seen = [*parts, resolve(reference, root)], (*seen, reference)
    for part in parts:
        more_types, more_choices = named_types(part, root, seen)
        choices |= more_choices
        if not declared:
            types |= more_types
    return types or {implied for keyword, implied in _IMPLIED_TYPES.items() if keyword in schema}, choices


def subschema(root: Schema, path: Iterable[str], accepts: Accepts = matches_pattern) -> Schema:
    """Return the schema for the key with these parts of a name, or False if `root` forbids such a key. References in
    the result are relative to `root`. If a folder has alternatives, the key may satisfy any of them.
    """
    schema = root
    for name in path:
        if isinstance(schema, bool):
            break
        schema = _descend(schema, name, root, accepts, ())
    return schema


def _descend(schema: Schema, name: str, root: Schema, accepts: Accepts, seen: tuple[str, ...]) -> Schema:
    if not isinstance(schema, Mapping):
        return schema
    if "object" not in schema.get("type", "object") or "enum" in schema or "const" in schema:
        return False
    if "propertyNames" in schema and not accepts(schema["propertyNames"], name):
        return False
    parts = [part for rule, part in schema.get("patternProperties", {}).items() if accepts({"pattern": rule}, name)]
    if name in schema.get("properties", ()):
        parts.append(schema["properties"][name])
    parts = parts or [schema.get("additionalProperties", True)]
    if (reference := schema.get("$ref")) is not None and reference not in seen:
        parts.append(_descend(resolve(reference, root), name, root, accepts, (*seen, reference)))
    parts += [_descend(part, name, root, accepts, seen) for part in schema.get("allOf", ())]
    for keyword in ("anyOf", "oneOf"):
        if keyword in schema:
            parts.append(_combine("anyOf", [_descend(part, name, root, accepts, seen) for part in schema[keyword]]))
    return _combine("allOf", parts)


def _combine(keyword: str, parts: list[Schema]) -> Schema:
    """Return the simplest schema that means `allOf` or `anyOf` these parts."""
    neutral = keyword == "allOf"
    parts = list({id(part): part for part in parts if part is not neutral}.values())
    if any(isinstance(part, bool) for part in parts):
        return not neutral
    return neutral if not parts else parts[0] if len(parts) == 1 else {keyword: parts}


def resolve(reference: str, root: Schema) -> Schema:
    """Return the part of `root` that a reference such as `#/$defs/Database` names. Raise `ShapeError` for any other
    reference; nothing is ever fetched.
    """
    start, *steps = urllib.parse.unquote(reference).split("/")
    schema = root if start == "#" else None
    for step in steps:
        schema = schema.get(step.replace("~1", "/").replace("~0", "~")) if isinstance(schema, Mapping) else None
    if not isinstance(schema, Mapping | bool):
        raise ShapeError(f"the reference {reference!r} does not name a part of this schema")
    return schema


def _type_name(value: object) -> str:
    return "string" if isinstance(value, str) else _TYPE_NAMES.get(type(value), "object")
