"""Turns a user's JSON Schema into one without references, and finds the rules that a write cannot enforce.

Invariants: a prepared schema has only keywords whose cost `weight` knows, and every dropped rule has a note.
"""

import functools
import itertools
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from tiercast.api import findings
from tiercast.common import key_tree, limits, wording
from tiercast_core.document.key_schemas import library

MAX_PARTS: Final = 3000  # subschemas, with each use of a reference counted
MAX_DEPTH: Final = 48  # of subschemas; the functions here and in `key_tree` are recursive
MAX_PATTERN_STATES: Final = 20_000  # of all patterns together, which then compile within a fraction of a second

_MAPS: Final = ("properties", "patternProperties", "dependentSchemas")
_LISTS: Final = ("allOf", "anyOf", "oneOf", "prefixItems")
_SINGLE: Final = ("additionalProperties", "propertyNames", "items", "contains", "not", "if", "then", "else")
_COUNTS: Final = ("required", "dependentRequired", "minProperties", "maxProperties")
_CONDITIONS: Final = ("dependentSchemas", "not", "if")
_WEIGHTS: Final = {
    **dict.fromkeys(("type", "const", "enum", "pattern", "minLength", "maxLength", *_COUNTS), 0),
    **dict.fromkeys(("minItems", "maxItems", "minContains", "maxContains"), 0),
    **dict.fromkeys(("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "uniqueItems"), 10),
    "format": 40,
    "multipleOf": 800,
}
"""The rules without subschemas, with their worst cost for each byte of a value, in units of about 20 ns."""
_ANNOTATIONS: Final = re.compile(
    r"x-.*|\$(schema|id|defs|comment|anchor)|definitions|title|description|default|examples?|deprecated|"
    r"(read|write)Only|discriminator"
)
_ANY_TEXT: Final = ("password", "path", "binary")  # formats that every text satisfies
_TOKENS: Final = re.compile(r"\\[pP]\{[^}]*\}|\\.|\[(?:\\.|[^\]\\])*+\]?|\{[0-9,\s]++\}|.", re.DOTALL)


class InvalidSchemaError(ValueError):
    """The schema cannot be used. `path` is the place of the cause within the schema."""

    def __init__(self, path: findings.Path, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.path, self.message, self.hint = path, message, hint


class Prepared(NamedTuple):
    schema: key_tree.Schema
    notes: tuple[str, ...]
    """What a write does not enforce."""
    name_weight: int
    """The cost of the rules for names, for each byte of a key's name."""
    has_conditions: bool
    """Whether the rules for one key depend on other keys."""


def prepare(schema: Mapping[str, Any]) -> Prepared:
    """Raises `InvalidSchemaError` if the schema is malformed, refers to another file or to itself, or is too large."""
    if len(encoded := msgspec.json.encode(schema)) > limits.KV_SCHEMA_BYTES:
        raise InvalidSchemaError((), f"the schema is too large: {len(encoded)} bytes (limit {limits.KV_SCHEMA_BYTES})")
    return _prepare(msgspec.json.encode(schema, order="sorted"))


@functools.lru_cache(maxsize=2 * limits.KV_SCHEMAS)
def _prepare(encoded: bytes) -> Prepared:
    expander = _Expander(msgspec.json.decode(encoded))
    _check_syntax(expander.root, ())
    schema = expander.expand(expander.root, (), ())
    types, choices = key_tree.named_types(schema, schema)
    if (types or choices) and "object" not in types:
        hint = "give the schema the type `object`, with a property for each key"
        raise InvalidSchemaError((), "the schema must describe a folder of keys, not a single value", hint)
    across = set(_rules_across_keys(schema))
    notes = [f"{what} is not enforced ({wording.listing(where)})" for what, where in expander.dropped.items()]
    if across:
        rules = ", ".join(f"`{rule}`" for rule in sorted(across))
        notes.append(f"rules across keys ({rules}) are checked by `kv apply`, but not when a key is written")
    if loose := list(_loose_numbers(schema)):
        notes.append(
            f"any text is accepted for {wording.listing(loose)}, which may be a number or a string; for a Decimal, "
            "add `format: decimal` to the property"
        )
    return Prepared(schema, tuple(notes), expander.name_weight, not across.issubset(_COUNTS))


def _check_syntax(schema: key_tree.Schema, path: findings.Path) -> None:
    if (error := library.first_error(library.meta_validator(), schema)) is not None:
        place, sentence = library.describe(error)
        message = f"not a valid JSON Schema of draft 2020-12: {sentence.rpartition(' (rule ')[0]}"
        raise InvalidSchemaError((*path, *place), message)


class _Expander:
    """Copies the rules of a schema, and replaces each reference with its target."""

    def __init__(self, root: Mapping[str, Any]) -> None:
        self.root = root
        self.dropped: dict[str, dict[str, None]] = {}
        """The places of each rule that is left out."""
        self.name_weight = self._parts = self._size_bytes = self._pattern_states = 0

    def expand(self, schema: key_tree.Schema, path: findings.Path, above: tuple[object, ...]) -> key_tree.Schema:
        self._parts += 1
        if any(one is schema for one in above):
            raise InvalidSchemaError(path, "the schema is recursive", "describe each level separately")
        if self._parts > MAX_PARTS or len(above) > MAX_DEPTH or self._size_bytes > 4 * limits.KV_SCHEMA_BYTES:
            limit = f"{MAX_PARTS} subschemas, {MAX_DEPTH} levels, {4 * limits.KV_SCHEMA_BYTES} bytes"
            raise InvalidSchemaError((), f"the schema is too large with its references expanded (limit {limit})")
        if isinstance(schema, bool):
            return schema
        above, result = (*above, schema), dict[str, Any]()
        for keyword, value in schema.items():
            here = (*path, keyword)
            if keyword in _MAPS:
                result[keyword] = {name: self.expand(part, (*here, name), above) for name, part in value.items()}
                self._size_bytes += sum(map(len, value))
            elif keyword in _LISTS:
                result[keyword] = [self.expand(part, (*here, index), above) for index, part in enumerate(value)]
            elif keyword in _SINGLE:
                result[keyword] = self.expand(value, here, above)
            elif keyword != "$ref" and not _ANNOTATIONS.fullmatch(keyword):
                result |= self._rule(keyword, value, path)
        self._count_name_rules(result, path)
        if "$ref" in schema:
            target = self._follow(schema["$ref"], (*path, "$ref"), above)
            return {**result, "allOf": [target, *result.get("allOf", ())]} if result else target
        return result or True

    def _count_name_rules(self, schema: Mapping[str, Any], path: findings.Path) -> None:
        for pattern in schema.get("patternProperties", ()):
            self.name_weight += self._check_pattern(pattern, (*path, "patternProperties", pattern))
        if "propertyNames" in schema:
            self.name_weight += weight(schema["propertyNames"])

    def _follow(self, reference: str, path: findings.Path, above: tuple[object, ...]) -> key_tree.Schema:
        try:
            target = key_tree.resolve(reference, self.root)
        except key_tree.ShapeError as error:
            hint = "nothing is fetched, so put the target under `$defs`, and refer to it as #/$defs/NAME"
            raise InvalidSchemaError(path, error.message, hint) from None
        place = tuple(reference.split("/")[1:])
        if len(place) != 2 or place[0] != "$defs":  # the check of the whole schema covers the definitions
            self._size_bytes += len(msgspec.json.encode(target))
            _check_syntax(target, place)
        return self.expand(target, place, above)

    def _rule(self, keyword: str, value: Any, path: findings.Path) -> dict[str, Any]:  # noqa: ANN401 a part of a schema
        """Return what remains of a keyword without subschemas."""
        self._size_bytes += len(msgspec.json.encode(value))
        if keyword == "pattern" and value.startswith(key_tree.PYDANTIC_DECIMAL):
            if "{" in value:
                self._drop("the number of digits of a Decimal", path)
            return {"format": "decimal"}
        if keyword == "pattern":
            self._check_pattern(value, (*path, keyword))
        elif keyword == "format" and value not in library.FORMATS:
            if value not in _ANY_TEXT:
                self._drop(f"the format {value[:40]!r}", path)
            return {}
        elif keyword not in _WEIGHTS:
            self._drop(f"the keyword {keyword[:40]!r}", path)
            return {}
        return {keyword: value}

    def _drop(self, what: str, path: findings.Path) -> None:
        self.dropped.setdefault(what, {})[findings.format_path(path) or "at the top"] = None

    def _check_pattern(self, pattern: str, path: findings.Path) -> int:
        self._pattern_states += (states := _states(pattern))
        if self._pattern_states > MAX_PATTERN_STATES:
            hint = "use `maxLength` instead of a large number of repetitions"
            raise InvalidSchemaError(path, "the patterns of the schema are too complex", hint)
        try:
            library.validator({"pattern": pattern})
        except ValueError:
            hint = "a pattern must be a regular expression of ECMA-262 without look-around and backreferences"
            raise InvalidSchemaError(
                path, "the pattern is invalid, or cannot be matched in linear time", hint
            ) from None
        return states


def _states(pattern: str) -> int:
    """Estimate the states of a pattern's automaton, in which counted repetitions are written out."""
    groups, last = [len(pattern)], 0
    for token in _TOKENS.findall(pattern):
        if token == "(":  # noqa: S105 not a password
            groups.append(0)
            continue
        if token[0] == "{" and len(token) > 1:
            count = max(int(number[:9] or 1) for number in re.sub(r"[^0-9,]", "", token).split(","))
            groups[-1] -= last
            last = min(last * max(count, 1), MAX_PATTERN_STATES + 1)
        elif token == ")" and len(groups) > 1:  # noqa: S105 as above
            last = groups.pop()
        else:
            last = 1 + 40 * token.lower().count("\\p")  # a class of Unicode is large
        groups[-1] += last
    return sum(groups)


def weight(schema: key_tree.Schema) -> int:
    """Estimate the worst cost of a prepared schema for each byte of a value, in units of about 20 ns."""
    if isinstance(schema, bool):
        return 1
    total = 1 + sum(_WEIGHTS.get(keyword, 0) for keyword in schema) + _states(schema.get("pattern", ""))
    total += sum(len(str(schema[keyword])) // 32 for keyword in ("enum", "const", *_COUNTS) if keyword in schema)
    total += sum(map(_states, schema.get("patternProperties", ()))) + len(schema.get("properties", ())) // 8
    # A byte belongs to only one property or item, so only the most expensive one counts.
    exclusive = [0]
    for keyword, part in _subschemas(schema):
        if keyword in {"properties", "additionalProperties", "prefixItems", "items"}:
            exclusive.append(weight(part))
        else:
            total += weight(part)
    return total + max(exclusive)


def _subschemas(schema: Mapping[str, Any]) -> Iterator[tuple[str, key_tree.Schema]]:
    for keyword, value in schema.items():
        parts = value.values() if keyword in _MAPS else value if keyword in _LISTS else (value,) * (keyword in _SINGLE)
        yield from zip(itertools.repeat(keyword), parts)


def keys_and_folders(schema: key_tree.Schema, name: str = "") -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield each subschema that can apply to a key or a folder, with a name such as `db/port` or `limits/*`."""
    if isinstance(schema, bool):
        return
    yield name.removeprefix("/"), schema
    for child, part in schema.get("properties", {}).items():
        yield from keys_and_folders(part, f"{name}/{child}")
    for keyword, part in _subschemas(schema):
        if keyword in {"additionalProperties", "patternProperties"}:
            yield from keys_and_folders(part, f"{name}/*")
        elif keyword in {"allOf", "anyOf", "oneOf"}:
            yield from keys_and_folders(part, name)


def _rules_across_keys(schema: key_tree.Schema) -> Iterator[str]:
    for _, part in keys_and_folders(schema):
        if may_be_folder(part):
            yield from (keyword for keyword in (*_COUNTS, *_CONDITIONS) if part.get(keyword, []) != [])
            yield from (one for one in ("anyOf", "oneOf") if sum(map(may_be_folder, part.get(one, ()))) > 1)


def may_be_folder(schema: key_tree.Schema) -> bool:
    types, choices = key_tree.named_types(schema, schema)
    return "object" in types or not (types or choices)


def _loose_numbers(schema: key_tree.Schema) -> Iterator[str]:
    """Yield the keys with the schema that pydantic writes both for `Decimal` and for `float | str`."""
    for name, part in keys_and_folders(schema):
        is_loose = {"type": "string"} in part.get("anyOf", ()) and "format" not in part
        if is_loose and "number" in key_tree.named_types(part, part)[0]:
            yield name
