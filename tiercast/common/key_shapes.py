"""Finds what a JSON Schema says about each place of a document, across references and unions. Validates nothing.

Invariant: the coordinator and the clients read a folder with `readings`, so they agree on the types within a union.
"""

import functools
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from tiercast.common import key_tree

_CACHED: Final = 256  # variants of one place, which differ in the patterns or the alternatives that apply
_ALWAYS, _ALTERNATIVE, _CONDITIONAL = range(3)  # when a subschema applies
_WITHOUT_RULES: Final = frozenset({"type", "title", "description", "default"})

_Source = tuple[key_tree.Schema, int]


class Shape:
    """All subschemas that may apply to one place. It is lazy, so the schema may be recursive."""

    def __init__(
        self,
        root: key_tree.Schema,
        accepts: key_tree.Accepts = key_tree.matches_pattern,
        sources: Iterable[_Source] | None = None,
        excluded: frozenset[int] = frozenset(),
        *,
        is_secret: bool = False,
    ) -> None:
        """Return the shape of a whole document. Only this class passes more than `root` and `accepts`."""
        self._root, self._accepts = root, accepts
        self._sources = [(root, _ALWAYS)] if sources is None else [one for one in sources if one[0] is not False]
        self._parts = list(self._expand(excluded))
        self._cache: dict[object, Shape] = {}
        self.schemas = [schema for schema, _ in self._sources]
        """The subschemas with which the enclosing object or list describes this place."""
        self.parts = [part for part, _ in self._parts]
        """Those subschemas, with all that they refer to or combine, except under `not` and `if`."""
        self.is_secret: bool = is_secret or any(part.get("writeOnly") is True for part in self.parts)
        self.names = dict.fromkeys(name for part in self.parts for name in part.get("properties", ())).keys()
        self.required = {name for part, when in self._parts if when == _ALWAYS for name in part.get("required", ())}
        named = [key_tree.named_types(schema, root) for schema in self.schemas]
        self.types = {name for types, _ in named for name in types}
        self.choices = {choice for _, choices in named for choice in choices}
        self.is_untyped = self.types <= {"null"} and not self.choices
        self._patterns = [rule for part in self.parts for rule in part.get("patternProperties", ())]
        self._prefix_items = max((len(part.get("prefixItems", ())) for part in self.parts), default=0)
        self._is_closed = any("properties" in part and when != _CONDITIONAL for part, when in self._parts) and all(
            schema is False for schema, _ in self._sources_of(None, ())
        )

    def _expand(self, excluded: frozenset[int]) -> Iterator[tuple[Mapping[str, Any], int]]:
        pending, seen = self._sources[::-1], set[tuple[int, int]]()
        while pending:
            part, when = pending.pop()
            if not isinstance(part, Mapping) or (id(part), when) in seen or id(part) in excluded:
                continue
            seen.add((id(part), when))
            yield part, when
            more = [(key_tree.resolve(part["$ref"], self._root), when)] if "$ref" in part else []
            more += [(one, when) for one in part.get("allOf", ())]
            more += [(one, max(when, _ALTERNATIVE)) for one in (*part.get("anyOf", ()), *part.get("oneOf", ()))]
            conditional = (part.get("then"), part.get("else"), *part.get("dependentSchemas", {}).values())
            pending += [(one, _CONDITIONAL) for one in conditional] + more[::-1]

    def _derive(self, kind: object, sources: Iterable[_Source], excluded: frozenset[int] = frozenset()) -> "Shape":
        if (shape := self._cache.get(kind)) is None:
            shape = Shape(self._root, self._accepts, sources, excluded, is_secret=self.is_secret)
            if len(self._cache) < len(self.names) + self._prefix_items + _CACHED:
                self._cache[kind] = shape
        return shape

    def _sources_of(self, name: str | None, patterns: tuple[str, ...]) -> Iterator[_Source]:
        for part, when in self._parts:
            own = [one for rule, one in part.get("patternProperties", {}).items() if rule in patterns]
            own += [part["properties"][name]] if name in part.get("properties", ()) else []
            is_bare = part.keys() <= _WITHOUT_RULES and "object" in part.get("type", "object")
            is_open = part.get("unevaluatedProperties", False) is not False or (is_bare and when == _ALTERNATIVE)
            own = own or [part.get("additionalProperties", is_open)]
            yield from ((one, min(when, _ALTERNATIVE)) for one in own)

    def _matching(self, name: str) -> tuple[str, ...]:
        return tuple(rule for rule in self._patterns if self._accepts({"pattern": rule}, name))

    def child(self, name: str | None) -> "Shape":
        """Return the shape of a name in this object. None stands for the names that the schema does not mention."""
        kind = (name if name in self.names else None, self._matching(name) if self._patterns and name else ())
        return self._cache.get(kind) or self._derive(kind, self._sources_of(*kind))

    def matched_by(self, pattern: str) -> "Shape":
        """Return the shape of the names that match one of `patternProperties`."""
        return self._derive((None, (pattern,)), self._sources_of(None, (pattern,)))

    def item(self, index: int) -> "Shape":
        """Return the shape of an item in this list."""
        index = min(index, self._prefix_items)
        return self._cache.get(index) or self._derive(
            index,
            (
                (part["prefixItems"][index] if index < len(part.get("prefixItems", ())) else part["items"], when)
                for part, when in self._parts
                if "items" in part or index < len(part.get("prefixItems", ()))
            ),
        )

    def at(self, path: Iterable[str]) -> "Shape":
        return functools.reduce(Shape.child, path, self)

    def allows(self, name: str) -> bool:
        """Return whether a name is known. An object that lists `properties` knows other names only if it says so."""
        return not self._is_closed or name in self.names or bool(self._matching(name))

    @functools.cached_property
    def is_free_form(self) -> bool:
        """Whether this is a mapping within which the schema names no types, such as `dict[str, Any]`."""
        inner = Shape(self._root, self._accepts, self._sources_of(None, tuple(self._patterns)))
        is_plain = not (self.names or self._is_closed or inner.is_secret)
        return "object" in self.types and is_plain and inner.is_untyped

    @functools.cached_property
    def holds_secret(self) -> bool:
        """Whether this place, or anything that it may contain, is `writeOnly`."""
        pending, seen = [self], set[int]()
        while pending:
            if (shape := pending.pop()).is_secret:
                return True
            for part in shape.parts:
                if id(part) not in seen:
                    seen.add(id(part))
                    inner = [*part.get("properties", {}).values(), *part.get("patternProperties", {}).values()]
                    inner += [*part.get("prefixItems", ()), part.get("items"), part.get("additionalProperties")]
                    pending.append(Shape(self._root, self._accepts, ((one, _ALWAYS) for one in inner)))
        return False

    @functools.cached_property
    def _unions(self) -> list[dict[int, "Shape"]]:
        """The alternatives of each union that has several for an object, by their identity."""
        unions = (
            {id(one): Shape(self._root, self._accepts, [(one, _ALWAYS)]) for one in part.get(keyword, ())}
            for part in self.parts
            for keyword in ("anyOf", "oneOf")
        )
        objects = ({number: one for number, one in union.items() if "object" in one.types} for union in unions)
        return [union for union in objects if len(union) > 1]

    def narrow(self, values: Mapping[str, object]) -> "Shape":
        """Return the shape without those alternatives that an object with these values or texts clearly is not."""
        excluded: set[int] = set()
        for union in self._unions:
            faults = {number: found for number, one in union.items() if (found := _count_faults(one, values))}
            fewest = [min(counts) for counts in zip(*faults.values(), strict=True)]
            best = {number for number, counts in faults.items() if any(map(int.__eq__, counts, fewest))}
            excluded |= union.keys() - best if best else set()
        return self._derive(frozenset(excluded), self._sources, frozenset(excluded)) if excluded else self

    def missing_tag(self, values: Mapping[str, object]) -> str:
        """Return the name of a `discriminator` that an object lacks, unless another alternative may take it."""
        possible = {id(part) for part in self.parts}

        def of_any(schemas: Iterable[key_tree.Schema], above: tuple[int, ...]) -> str:
            shapes = (
                (one, Shape(self._root, self._accepts, [(one, _ALWAYS)]))
                for one in schemas
                if one is True or id(one) in possible
            )
            tags = [
                of_one(one, above)
                for one, shape in shapes
                if "object" in shape.types or not (shape.types or shape.choices)
            ]
            return tags[0] if tags and all(tags) else ""

        def of_one(schema: key_tree.Schema, above: tuple[int, ...]) -> str:
            if not isinstance(schema, Mapping) or id(schema) in above:
                return ""
            above, rule = (*above, id(schema)), schema.get("discriminator")
            if isinstance(rule, Mapping) and isinstance(tag := rule.get("propertyName"), str) and tag not in values:
                return tag
            parts = [
                *schema.get("allOf", ()),
                *([key_tree.resolve(schema["$ref"], self._root)] if "$ref" in schema else []),
            ]
            tags = [of_one(one, above) for one in parts] + [
                of_any(schema.get(one, ()), above) for one in ("anyOf", "oneOf")
            ]
            return next(filter(None, tags), "")

        return of_any(self.schemas, ()) if any("discriminator" in part for part in self.parts) else ""

    def rules_out(self, value: object) -> bool:
        """Return whether a value or its text differs from the constants that this place must have."""
        for part, when in self._parts:
            if when == _ALWAYS and (constants := [part["const"]] if "const" in part else part.get("enum")):
                return (self.decode(value) if isinstance(value, str) else value) not in constants
        return False

    def decode(self, text: str) -> object:
        """Return the value that a key's text stands for at this place."""
        return key_tree.decode_as(text, self.types, self.choices)


def _count_faults(shape: Shape, values: Mapping[str, object]) -> tuple[int, int] | None:
    """Return the numbers of missing and of unknown names, or None if the object has another alternative's tag."""
    if any(name in values and shape.child(name).rules_out(values[name]) for name in shape.names):
        return None
    missing = sum(name not in values and not shape.child(name).is_secret for name in shape.required)
    return missing, sum(not shape.allows(name) for name in values)


def readings(
    texts: Mapping[str, str],
    shape: Shape,
    schema: key_tree.Schema,
    accepts: key_tree.Accepts = key_tree.matches_pattern,
) -> Iterator[dict[str, Any]]:
    """Yield the documents that a folder's keys may stand for. The first valid one counts, and if none is valid, the
    errors of the first one do. `shape` and `schema` both describe the folder. Raises `ShapeError`.

    There is a second reading only within a union. Suppose that `store` is a disk with an integer `size`, or a bucket
    whose schema does not mention `size`. The first reading chooses the alternatives that fit the names and tags of the
    keys, so for a disk, `store/size=10` is the number 10. The second reading decodes each key by itself, and leaves
    "10" as text, because a bucket would accept any value. Stored folders depend on that reading.
    """
    texts = key_tree.drop_placeholders(texts)
    yield (first := _decode(key_tree.nest(texts), shape))
    if (second := key_tree.decode_folder(texts, schema, accepts)) != first:
        yield second


def _decode(texts: Mapping[str, Any], shape: Shape) -> dict[str, Any]:
    """Decode the result of `key_tree.nest`. Within a union, only the alternatives that fit give a name its types."""
    shape = shape.narrow(texts)
    return {
        name: shape.child(name).decode(one) if isinstance(one, str) else _decode(one, shape.child(name))
        for name, one in texts.items()
    }
