"""Checks keys against the schemas of a document and of owned folders.

Invariants: one value costs at most `MAX_COST`, and a problem names a key and a rule, but never quotes a value.
"""

import functools
import itertools
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from tiercast import errors
from tiercast.api import findings
from tiercast.common import key_names, key_shapes, key_tree, limits, wording
from tiercast_core.document import model, published_keys, upward_keys
from tiercast_core.document.key_schemas import library, owned_rules, preparation

MAX_COST: Final = 2_500_000
"""The limit for the size of a value times `preparation.weight`. The worst schema and value then take about 0.2 s."""
TURN_COST: Final = 50_000  # after this much work, about a millisecond at worst, other requests get a turn
KEY_COST: Final = 500  # of finding a key's rules and decoding its value
DISCRIMINATOR: Final = b'"discriminator"'  # a schema without this text has no union with a tag
_JSON_WEIGHT: Final = 4  # of decoding a list or an object
_OWNED_WEIGHT: Final = 8  # of searching a list or an object for unknown names
_EXPLAINED_COST: Final = 20_000  # items times weight; the library builds an error for each item and alternative
_CACHED: Final = 4096  # kinds of keys for each schema
_ANY_NAME: Final = "/"  # stands for all names that a schema does not mention
_NUMBER: Final = frozenset({"number"})

_Readings = tuple[frozenset[str], ...]
"""The types that each alternative of a union gives a key. Which alternative applies depends on other keys."""


class Problem(NamedTuple):
    key: str
    message: str

    def __str__(self) -> str:
        return f"{self.key}: {self.message}"


class _Rules:
    """The rules for the value of one key."""

    def __init__(self, schema: key_tree.Schema, shape: key_shapes.Shape | None, readings: _Readings) -> None:
        """`shape` is given if a value must be searched for the rules of an owned folder."""
        self.schema, self.weight = schema, preparation.weight(schema)
        self._shape, self._readings = shape, readings
        self.types, self.choices = key_tree.named_types(schema, schema)
        self.weight += _JSON_WEIGHT if self.types & {"array", "object"} else 0
        self.weight += _OWNED_WEIGHT if shape else 0
        self._validator = library.validator(schema)
        self._is_decimal = {"number", "string"} <= self.types

    def problem(self, data: bytes) -> str:
        if self.schema is True:
            return ""
        if len(data) * self.weight > MAX_COST:
            return f"the value is too large for its rules: {len(data)} bytes (limit {MAX_COST // self.weight})"
        try:
            text = data.decode()
        except UnicodeDecodeError:
            return "expected UTF-8 text"
        value = key_tree.decode_as(text, self.types, self.choices)
        if isinstance(value, list | dict) and _is_too_deep(value):
            return f"the value is nested too deeply (limit {key_tree.MAX_DEPTH} levels)"
        if self._is_decimal and value is text and self._validator.is_valid(text):
            value = key_tree.decode_as(text, _NUMBER, self.choices)  # `-1.10` stays text, but a minimum applies to it
        if self._shape and (found := owned_rules.value_problem(self._shape, value)):
            return found
        others = (key_tree.decode_as(text, types, self.choices) for types in self._readings)
        return (
            "" if any(map(self._validator.is_valid, itertools.chain([value], others))) else self._explain(value, text)
        )

    def accepts_text(self, text: str) -> bool:
        return self._validator.is_valid(text)

    def errors(self, document: Mapping[str, Any], items: int) -> list[tuple[findings.Path, str]]:
        """Describe what is wrong with a folder. `items` is the number of values that may each break a rule."""
        if items * self.weight > _EXPLAINED_COST:
            return [] if self._validator.is_valid(document) else [((), "the keys break a rule across keys")]
        return list(map(library.describe, itertools.islice(self._validator.iter_errors(document), limits.FINDINGS)))

    def _explain(self, value: object, text: str) -> str:
        if not isinstance(value, str) and text.count(",") * self.weight > _EXPLAINED_COST:
            return "an item breaks a rule; to learn which one, write the value with fewer items"
        error = library.first_error(self._validator, value)
        assert error is not None
        return owned_rules.at(*library.describe(error))


def _is_too_deep(value: object, levels: int = key_tree.MAX_DEPTH) -> bool:
    """The library is recursive, and an overflow of its stack would end the process."""
    level: list[Any] = [value]
    for _ in range(levels):
        children = itertools.chain.from_iterable(one.values() if type(one) is dict else one for one in level)
        if not (level := [child for child in children if type(child) in {list, dict}]):
            return False
    return True


class Checker:
    """Checks keys against the schema of one prefix. Several threads may use it."""

    def __init__(self, prefix: bytes, schema: Mapping[str, Any], *, owned: bool = False) -> None:
        self.prefix, self.owned, self._prepared = prefix, owned, preparation.prepare(schema)
        self.has_conditions = self._prepared.has_conditions
        self.has_tags = owned and DISCRIMINATOR in msgspec.json.encode(schema)
        self._compiled: dict[object, _Rules] = {}
        self.shape = key_shapes.Shape(schema, self._accepts_name)
        """The schema as its author wrote it, with annotations such as `writeOnly` and `default`."""
        if owned:
            self._prepared = self._prepared._replace(schema=owned_rules.adapt(self._prepared.schema, self.shape))
        self._prepared_shape = key_shapes.Shape(self._prepared.schema, self._accepts_name)
        self._names = frozenset(_declared_names(self._prepared.schema))
        self._rules_for_kind = functools.lru_cache(_CACHED)(self._find_rules)
        self._rules_for_key = functools.lru_cache(_CACHED)(self._find_rules_for_key)

    def _compile(
        self, schema: key_tree.Schema, shape: key_shapes.Shape | None = None, readings: _Readings = ()
    ) -> _Rules:
        if (rules := self._compiled.get(kind := (repr(schema), shape, readings))) is None:
            if len(self._compiled) >= _CACHED:
                self._compiled.clear()
            rules = self._compiled[kind] = _Rules(schema, shape, readings)
        return rules

    def _subschema(self, path: tuple[str, ...]) -> key_tree.Schema:
        return key_tree.subschema(self._prepared.schema, path, self._accepts_name)

    def _accepts_name(self, schema: key_tree.Schema, name: str) -> bool:
        return self._compile(schema).accepts_text(name)

    def _find_rules(self, path: tuple[str, ...]) -> _Rules:
        schema, declared = self._subschema(path), self._prepared_shape.at(path).schemas
        if self.owned and schema is True and declared and True not in declared:
            schema = {"anyOf": declared}  # in a closed union, only the alternatives that declare the name allow it
        named = {frozenset(key_tree.named_types(one, one)[0] - {"array", "object"}) for one in declared}
        readings = tuple(filter(None, named)) if len(named) > 1 else ()
        shape = self.shape.at(path)
        is_searched = self.owned and shape.types & {"array", "object"} and not shape.is_free_form
        return self._compile(schema, shape if is_searched else None, readings)

    def _find_rules_for_key(self, key: bytes) -> _Rules | str:
        """Return the rules for a key's value, or the problem of its name."""
        try:
            path = key[len(self.prefix) :].decode().split("/")
        except UnicodeDecodeError:
            return "expected a name in UTF-8"
        if "" in path or len(path) > key_tree.MAX_DEPTH:
            return f"expected a name with at most {key_tree.MAX_DEPTH} parts, none of which is empty"
        if len(key) * self._prepared.name_weight > MAX_COST:
            return f"the name is too long for its rules (limit {MAX_COST // self._prepared.name_weight} bytes)"
        if self.owned and (found := owned_rules.name_problem(self.shape, path)):
            return found
        if not self._prepared.name_weight:
            shapes = itertools.accumulate(path, key_shapes.Shape.child, initial=self.shape)
            known = (part in self._names or part in shape.names for part, shape in zip(path, shapes, strict=False))
            path = [part if is_known else _ANY_NAME for part, is_known in zip(path, known, strict=True)]
        return self._rules_for_kind(tuple(path))

    def holds_secret(self, key: bytes, value: bytes | None = None) -> bool:
        """Return whether a key under the prefix is a `writeOnly` field or contains one. Without `value`, return whether
        any value could contain one.
        """
        shape = self.shape.at(key[len(self.prefix) :].decode(errors="replace").split("/"))
        if value is None or not shape.holds_secret:
            return shape.holds_secret
        decoded = shape.decode(value.decode(errors="replace"))
        return _is_too_deep([decoded]) or owned_rules.contains_secret(shape, decoded)

    def cost(self, key: bytes, value: bytes) -> int:
        """Return an upper estimate of the work of `problem`."""
        cost = KEY_COST + len(key) * self._prepared.name_weight
        rules = self._rules_for_key(key)
        return cost if isinstance(rules, str) or rules.schema is True else cost + len(value) * rules.weight

    def problem(self, key: bytes, value: bytes, lease: int = 0) -> Problem | None:
        """Return why a key under the prefix must not have this value, if there is a reason."""
        if lease and key_names.is_named_after_lease(key.decode(errors="replace"), lease):
            return None
        rules = self._rules_for_key(key)
        if isinstance(rules, str):
            message = "" if key.endswith(b"/") and not value else rules  # Consul writes such a key for a folder
        else:
            message = self._explain_name(key) if rules.schema is False else rules.problem(value)
        return self._without_secret(key, message) if message else None

    def _without_secret(self, key: bytes, message: str) -> Problem:
        """Within a `writeOnly` field, a name that the schema does not list is a part of the field's value."""
        shape, parts = self.shape, key[len(self.prefix) :].split(b"/")[: key_tree.MAX_DEPTH + 1]
        for depth, name in enumerate(part.decode(errors="replace") for part in parts):
            if shape.is_secret and name and name not in shape.names:
                key = self.prefix + b"/".join(parts[:depth])
                message = owned_rules.WRITE_ONLY if self.owned else "a key within this writeOnly field breaks a rule"
                break
            shape = shape.child(name)
        return Problem(upward_keys.format_key(key), message)

    def _explain_name(self, key: bytes) -> str:
        path = tuple(key[len(self.prefix) :].decode().split("/"))
        depth = next(depth for depth in range(len(path)) if self._subschema(path[: depth + 1]) is False)
        folder = self._subschema(path[:depth])
        if not preparation.may_be_folder(folder):
            return f"expected a value at {path[depth - 1]!r}, not a folder (rule `type`)"
        if not (known := sorted(set(_declared_names(folder, below=False)) - {path[depth]})):
            return (
                f"the schema does not allow the name {path[depth]!r} (rule `propertyNames` or `additionalProperties`)"
            )
        advice = findings.suggest(path[depth], known, f"expected one of {wording.listing(known, 20)}")
        return f"unknown name {path[depth]!r} (rule `additionalProperties`); {advice} {owned_rules.HOW_TO_ALLOW}"

    def problems_across_keys(self, prefix: bytes, values: Mapping[bytes, bytes]) -> Iterator[Problem]:
        """Yield the problems of a whole folder, which is this one or lies within it. `values` has all keys of that
        folder, each of which must be valid by itself.
        """
        shown = upward_keys.format_key(prefix)
        path = tuple(prefix[len(self.prefix) :].decode().split("/")[:-1])
        rules = self._compile(self._subschema(path))
        texts = {key[len(prefix) :].decode(): value.decode(errors="replace") for key, value in values.items()}
        size_bytes = sum(len(name) + len(text) for name, text in texts.items())
        cost = size_bytes * rules.weight if self._prepared.has_conditions else 0
        if max(cost, sum(itertools.starmap(self.cost, values.items()))) > 4 * MAX_COST:
            yield Problem(shown, "the keys are too large to be checked together; apply each subfolder separately")
            return
        texts = key_tree.drop_placeholders(texts)
        readings = key_shapes.readings(texts, self.shape.at(path), rules.schema, self._accepts_name)
        try:
            document = next(readings)
        except key_tree.ShapeError as error:
            yield Problem(shown, error.message)
            return
        items = sum(text.count(",") + 1 for text in texts.values()) if self._prepared.has_conditions else 0
        if _is_too_deep(document, 2 * key_tree.MAX_DEPTH + 1):  # the check of one key may have seen only a text
            yield Problem(shown, f"a value is nested too deeply (limit {key_tree.MAX_DEPTH} levels)")
            return
        found = rules.errors(document, items) if rules.schema is not False else []
        if found and any(not rules.errors(other, items) for other in readings):
            return
        for place, sentence in found:
            yield self._without_secret(prefix + "".join(f"{part}/" for part in place).encode(), sentence)


def parse_schema(text: str) -> Mapping[str, Any]:
    """Return the JSON Schema in a submitted text. Raises `UsageError` if a folder cannot have this schema."""
    if (size_bytes := len(text.encode(errors="replace"))) > 16 * limits.KV_SCHEMA_BYTES:  # leaves room for indentation
        raise errors.UsageError(f"the schema is too large: {size_bytes} bytes (limit {limits.KV_SCHEMA_BYTES})")
    try:
        schema = msgspec.json.decode(text, type=dict[str, Any])
    except ValueError, RecursionError:
        raise errors.UsageError("the schema must be a JSON object") from None
    if _is_too_deep(schema, 2 * preparation.MAX_DEPTH):
        raise errors.UsageError(f"the schema is nested too deeply (limit {preparation.MAX_DEPTH} levels)")
    try:
        Checker(b"", schema, owned=True)
    except preparation.InvalidSchemaError as error:
        raise errors.UsageError(
            f"invalid schema: {owned_rules.at(error.path, error.message)}", hint=error.hint
        ) from None
    return schema


def changed_fields(old: Mapping[str, Any] | None, new: Mapping[str, Any] | None) -> tuple[list[str], list[str]]:
    """Return the fields that only the new schema has, and those that only the old one has. Both must be valid."""
    before, after = (set(owned_rules.field_names(Checker(b"", schema or {}).shape)) for schema in (old, new))
    return sorted(after - before), sorted(before - after)


def _declared_names(schema: key_tree.Schema, *, below: bool = True) -> Iterator[str]:
    """Yield the names of the properties of a folder, and also those of the folders `below` it."""
    for name, part in preparation.keys_and_folders(schema):
        if below or not name:
            yield from part.get("properties", ())


class Schemas:
    """The schemas of a valid document, whose prefixes do not overlap. A schema is prepared when it is first needed."""

    def __init__(self, document: model.Document | None = None) -> None:
        self._written = published_keys.schemas(document) if document else {}
        self.prefixes = tuple(self._written)
        self._folders: dict[bytes, Checker] = {}

    def written(self, prefix: bytes) -> Mapping[str, Any]:
        """Return the schema of one of `prefixes` as its author wrote it."""
        return self._written[prefix]

    def folder(self, key: bytes) -> Checker:
        """Return the schema for a key that starts with one of `prefixes`."""
        prefix = next(filter(key.startswith, self.prefixes))
        if prefix not in self._folders:
            self._folders[prefix] = Checker(prefix, self._written[prefix])
        return self._folders[prefix]
