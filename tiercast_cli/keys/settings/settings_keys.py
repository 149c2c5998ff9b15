"""Turns the content of settings files into keys, and finds the values that a program would not get as they are meant.

Invariants: outside an owned folder, the keys do not depend on any schema. Inside, a scalar is respelled only if its own
spelling would be misread. No warning or error quotes a value, except to spell a `.env` entry that is no password.
"""

import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from tiercast.api import findings
from tiercast.common import key_shapes, key_tree, key_types, limits, wording
from tiercast_core.formats import positions

_GROUPED: Final = re.compile(r"[-+]?[1-9][0-9]{0,30}(_[0-9]{1,30}){1,10}(\.[0-9]+)?")
_OCTAL: Final = re.compile(r"[-+]?0+[1-7][0-7]+")
_BOOLEANS: Final = {
    spell(word): value
    for words, value in ((("yes", "on", "1"), True), (("no", "off", "0"), False))
    for word in words
    for spell in (str.lower, str.title, str.upper)
}
_OTHER_TYPES: Final = re.compile(r"[-+]?0[0-9]+|[0-9]{4}-[0-9]{2}-[0-9]{2}([Tt ][0-9].*)?|[1-9][0-9]*(:[0-5]?[0-9])+")
"""A leading zero, a date, or a number in base 60."""
_BARE_EXPONENT: Final = re.compile(r"[-+]?([0-9]+[eE][-+]?|[0-9.]+[eE])[0-9]+")
_MAYBE_SECRET: Final = re.compile(r"pass|pw|secret|token|key|salt|hash|auth|cred|dsn|@", re.IGNORECASE)
"""In a name or a value. It is wide, because a needless match only shortens a hint."""
_NOT_YAML: Final = (".json", ".jsonc", ".toml")
_FIELD_TYPES: Final[Mapping[type, set[str]]] = {bool: {"boolean"}, int: {"integer", "number"}, float: {"number"}}
_RESPELLINGS: Final = (
    ("duration", re.compile(r"(?:(-)|\+?)([0-9]+(?:\.[0-9]+)?)"), r"\1PT\2S"),
    ("duration", re.compile(r"\.[0-9]+"), r"PT0\g<0>S"),
    ("duration", re.compile(r"([0-9]+):([0-5][0-9]):([0-5][0-9](?:\.[0-9]+)?)"), r"PT\1H\2M\3S"),
    ("duration", re.compile(r"([0-9]+) ?(?:d|days?)"), r"P\1D"),
    ("date-time", re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}"), r"\g<0>T00:00:00"),
    ("date-time", re.compile(r"([-0-9]{10}[T ][0-9]{2}:[0-9]{2})(Z|[-+][0-9:]{4,5}|)"), r"\1:00\2"),
)
"""For a format, the spellings that pydantic or msgspec accept, and the standard spelling of each."""
_AMBIGUOUS: Final = (
    "these values may reach a program with another type than in the file, because the schema allows several: {}; "
    "declare one type (for a Decimal, `format: decimal`)"
)
_UNCLEAR: Final = (
    "these values are stored as text, although some YAML readers give them another type: {}; "
    "write true, false or a plain number, or use quotes if a text is meant"
)
_EXPONENT: Final = "these values are numbers, although some YAML readers take them for text: {}; use the form 1.0e+3"
_NAMES: Final = "these names reach a program as text, although they have another type in the file: {}; quote them"
_NULL: Final = "these values are null or blank in the file, but reach a program as text: {}; !reset removes a value"
_DEFAULT: Final = "these settings lose their value from the default of a mapping, which the file replaces: {}"
_DOTTED: Final = "these keys are separate, because a dot does not make a folder: {}; write a nested mapping instead"
_OTHER_ALTERNATIVE: Final = (
    "a program ignores these settings, because they belong to another alternative of their union: {}; "
    "remove them, or replace the whole mapping of an earlier file with !override"
)


class Dispute(NamedTuple):
    """Why an entry of a `.env` file has no certain value. It is a mistake, so only a stored value is accepted."""

    texts: tuple[str, str]
    """The values for python-dotenv and for Compose."""
    message: str
    advise: Callable[[bool], str]
    """Returns the hint, given whether the value must be hidden."""


class Node(NamedTuple):
    """A value of a file. A mapping or a list consists of further nodes."""

    value: Any
    file: str
    mark: positions.PositionNode
    includes: frozenset[str] = frozenset()
    """The entries of a `.env` file whose values have become part of this one. Each can include further entries."""
    dispute: Dispute | None = None

    @property
    def text(self) -> str:
        return self.value if isinstance(self.value, str) else self.mark.written

    @property
    def is_empty(self) -> bool:
        """Whether the value is blank or an empty text, and has no tag."""
        return not (self.mark.tag or self.text or isinstance(self.value, dict | list))

    @property
    def position(self) -> positions.Position:
        return positions.at_key(self.file, self.mark)

    def to_error(self, message: str, hint: str) -> findings.Finding:
        place = self.position
        return findings.Finding("S00", "error", (), message, hint, place.file, place.line, place.column)

    def with_tag(self, tag: str) -> Node:
        return self._replace(mark=msgspec.structs.replace(self.mark, tag=tag))

    def without_tags(self) -> Node:
        """Return the value as it is if nothing precedes it. The names with `!reset` are left out."""
        node = self.with_tag("") if self.mark.tag else self
        if not isinstance(self.value, dict):
            return node
        kept = {name: one.without_tags() for name, one in self.value.items() if one.mark.tag != positions.RESET}
        return node._replace(value=kept)

    def find_overrides(self, name: str) -> Iterator[str]:
        """Yield the names at and below this one that have `!override`."""
        if self.mark.tag == positions.OVERRIDE:
            yield name
        elif isinstance(self.value, dict):
            for own, below in self.value.items():
                yield from below.find_overrides(f"{name}/{own}")

    def find_resets(self) -> Iterator[Node]:
        if self.mark.tag == positions.RESET:
            yield self
        elif isinstance(self.value, dict):
            for below in self.value.values():
                yield from below.find_resets()


class Schema(NamedTuple):
    shape: key_shapes.Shape
    is_owned: bool = False


NO_SCHEMA: Final = Schema(key_shapes.Shape(False))


class Place(NamedTuple):
    """A key, a folder or a part of a key's value."""

    name: str
    schema: Schema
    secret: str | None = None
    """The enclosing `writeOnly` field. The names within it are part of its value."""
    base: Mapping[str, Any] | str | None = None
    """For a section, the nested keys or the text that the base has here."""

    @property
    def shown(self) -> str:
        return self.name if self.secret is None else self.secret

    @property
    def is_secret(self) -> bool:
        return self.secret is not None or self.schema.shape.is_secret

    def child(self, name: str, siblings: key_shapes.Shape) -> Place:
        """`siblings` is the shape of this place, narrowed by all names that it has."""
        shape = siblings if siblings.allows(name) else self.schema.shape
        is_known = self.schema is not NO_SCHEMA and shape.allows(name)
        schema = Schema(shape.child(name), self.schema.is_owned) if is_known else NO_SCHEMA
        base = self.base.get(name) if isinstance(self.base, dict) else None
        return Place(f"{self.name}/{name}" if self.name else name, schema, self.shown if self.is_secret else None, base)


class Conversion:
    """Collects the keys, the warnings and the errors of one folder."""

    def __init__(self, schemas: Mapping[str, Schema]) -> None:
        """`schemas` has the schema of each folder at which one begins, by its relative name without a final slash."""
        self.texts: dict[str, str] = {}
        self.codes: key_types.Entries = {}
        """The types of each key, in the order of the file."""
        self.removed: list[str] = []
        """The names that have a tag. Only a section still has tags when it is converted."""
        self.nodes: dict[str, Node] = {}
        """The source of each key and each removed name."""
        self.errors: list[findings.Finding] = []
        self.mistakes: dict[str, findings.Finding] = {}
        """The errors that are only warnings if they are already stored, by the name that they affect."""
        self.root = Place("", schemas.get("", NO_SCHEMA))
        self._schemas, self._name_bytes = schemas, 0
        self._secret_names: set[str] = set()
        self._warned: dict[str, dict[str, None]] = {}

    @property
    def warnings(self) -> list[str]:
        listed = ((form, wording.listing(names, 20)) for form, names in self._warned.items())
        return [wording.escape_line_breaks(form.format(names)) for form, names in listed]

    def children(self, place: Place, names: Iterable[str], texts: Mapping[str, object]) -> Iterator[tuple[str, Place]]:
        """Yield the place of each name in a mapping. `texts` has the whole mapping, which selects within a union."""
        shape = place.schema.shape.narrow(texts)
        for name in names:
            child = place.child(name, shape)
            own = self._schemas.get(child.name)
            yield name, child._replace(schema=own) if own and not child.schema.is_owned else child

    def add_folder(self, node: Node, place: Place) -> None:
        for name, child in self._entries(node, place):
            below = node.value[name]
            self._name_bytes += len(child.name)
            if self._name_bytes > limits.DOCUMENT_BYTES:
                self._reject(node, f"the names of the keys are too long (limit {limits.DOCUMENT_BYTES} bytes in all)")
                return
            if not child.is_secret and any(place.schema.shape.child(one).is_secret for one in below.includes):
                hint = "make this field `writeOnly` too, or let the program put the value together"
                self._reject(below, f"{child.shown} would contain the value of a `writeOnly` field", hint)
            elif _is_key_name(name):
                self.add(below, child)
            else:
                hint = "a name that is empty or has a slash needs an enclosing mapping, which becomes one key"
                where = f" in {place.shown + '/'!r}" if place.shown else ""
                self._reject(below, f"invalid name{'' if place.is_secret else f' {name!r}'}{where}", hint, at_key=True)

    def _entries(self, node: Node, place: Place) -> Iterator[tuple[str, Place]]:
        texts = dict(place.base) if isinstance(place.base, dict) else {}
        for name, one in node.value.items():
            texts[name] = one.text
            if one.mark.tag == positions.RESET:
                del texts[name]
        if not isinstance(place.base, dict):  # otherwise the base has had this warning
            self._check_default(place, texts)
        chosen = place.schema.shape.narrow(texts)
        for name in texts:
            if place.schema.shape.allows(name) and not chosen.allows(name):
                self._warn(_OTHER_ALTERNATIVE, place.child(name, chosen))
        return self.children(place, node.value, texts)

    def add(self, node: Node, place: Place) -> None:
        shape, is_owned = place.schema
        self.nodes[place.name] = node
        if place.is_secret:
            self._secret_names.add(place.name)
        if node.mark.tag:
            self.removed.append(place.name)
            if node.mark.tag == positions.RESET:
                return
            node, place = node.without_tags(), place._replace(base=None)
        if not isinstance(node.value, dict | list):
            self.texts[place.name] = node.text if place.schema is NO_SCHEMA else self._to_key_text(node, place)
            self.codes[place.name] = _choose_codes(node, shape, self.texts[place.name])
        elif is_owned and self._schemas.get(place.name) is place.schema and node.value == {}:
            pass  # the owned folder itself, which cannot be a key
        elif node.value == {} and isinstance(place.base, dict):
            pass  # merged into the base's mapping
        elif isinstance(node.value, dict) and node.value and not self._is_one_value(node, place):
            self.add_folder(node, place)
        else:
            self._check_json_type(node, place)
            self._check_whole_value(node, place)
            value = self._to_json_value(node, place) if is_owned and not shape.is_untyped else _as_written(node)
            self.texts[place.name] = msgspec.json.encode(value).decode()
            self.codes[place.name] = _choose_codes(node, shape, self.texts[place.name])

    def check_dotted_names(self, others: Iterable[str] = ()) -> None:
        """Warn if `server.port` stands beside `server/port`. `others` has further keys of the folder."""
        spellings: dict[str, dict[str, None]] = {}
        for name in (*self.texts, *others):
            spellings.setdefault(name.replace(".", "/"), {})[name] = None
        for names in spellings.values():
            if len(names) > 1 and any(name in self.texts and name not in self._secret_names for name in names):
                self._warned.setdefault(_DOTTED, {})[" and ".join(names)] = None

    def settle_mistakes(self, stored: Mapping[str, str]) -> list[str]:
        """Add the mistakes to the errors if they would change the keys in `stored`. Return the others as warnings."""
        self._settle_disputes(stored)
        changed = {name for name, text in self.texts.items() if stored.get(name) != text}
        affected = (
            changed
            | key_tree.folders(changed)
            | (key_tree.folders(key_tree.drop_placeholders(stored).keys() - self.texts) - self.texts.keys())
        )
        warnings = []
        for name, one in self.mistakes.items():
            if name in affected or not changed.isdisjoint(key_tree.folders([name])):
                self.errors.append(one)
            else:
                warnings.append(wording.escape_line_breaks(f"{one.file}:{one.line}: {one.message}; {one.hint}"))
        del self.errors[limits.FINDINGS :]
        return warnings[: limits.FINDINGS]

    def _settle_disputes(self, stored: Mapping[str, str]) -> None:
        """Keep the meaning that is stored. New entries come first, because only so many mistakes are reported."""
        disputes = {name: node.dispute for name, node in self.nodes.items() if node.dispute}
        self.texts |= {name: stored[name] for name, dispute in disputes.items() if stored.get(name) in dispute.texts}
        for name in sorted(disputes, key=lambda name: stored.get(name) == self.texts[name])[: limits.FINDINGS]:
            dispute = disputes[name]
            is_secret = name in self._secret_names or any(map(_MAYBE_SECRET.search, (name, *dispute.texts)))
            self.mistakes[name] = self.nodes[name].to_error(dispute.message, dispute.advise(is_secret))

    def _is_one_value(self, node: Node, place: Place) -> bool:
        shape, is_owned = place.schema
        if is_owned and self._schemas.get(place.name) is place.schema:
            return False
        return (is_owned and shape.is_free_form) or not all(map(_is_key_name, (*node.value, *_base_mapping(place))))

    def _check_json_type(self, node: Node, place: Place) -> None:
        """Warn if a program would get a list or a mapping as its JSON text."""
        shape = place.schema.shape
        if "string" in shape.types and ("array" if isinstance(node.value, list) else "object") not in shape.types:
            kind = "list" if isinstance(node.value, list) else "mapping"
            self.mistakes[place.name] = node.to_error(
                f"{place.shown} is a {kind}, but the schema expects a text",
                "put the value in quotes if the program should get it as a text, or change the field's type",
            )

    def _check_whole_value(self, node: Node, place: Place) -> None:
        """Check a section's mapping that is one key, and therefore cannot be merged with the base."""
        for reset in node.find_resets():
            hint = "give the mapping the tag !override, and write all names that it should have"
            self._reject(reset, f"{place.shown} is one key, so a section cannot remove a part of it", hint)

    def _to_json_value(self, node: Node, place: Place) -> object:
        """Return a part of a JSON value in an owned folder."""
        if isinstance(node.value, dict):
            entries = dict(self._entries(node, place))
            for name, child in entries.items():
                if place.schema.shape.is_untyped and not node.value[name].mark.has_text_key:
                    self._warn(_NAMES, child)
            return {name: self._to_json_value(node.value[name], child) for name, child in entries.items()}
        if isinstance(node.value, list):
            shapes = map(place.schema.shape.item, range(len(node.value)))
            places = (place._replace(schema=Schema(shape, is_owned=True)) for shape in shapes)
            return list(map(self._to_json_value, node.value, places, strict=False))
        value = self._parse_scalar(node, place)
        return msgspec.Raw(node.text) if _is_number(value) and key_types.JSON_NUMBER.fullmatch(node.text) else value

    def _to_key_text(self, node: Node, place: Place) -> str:
        shape, is_owned = place.schema
        text = node.text
        if is_owned and node.value is None and "null" in shape.types:
            return "null"
        if shape.is_untyped:
            if _differs_between_yaml_versions(node) or (
                _is_number(node.value) and not key_types.JSON_NUMBER.fullmatch(text)
            ):
                self._warn(_UNCLEAR, place)
            return text
        if not is_owned and "string" not in shape.types:
            return text  # the coordinator rejects what it cannot decode
        value = self._parse_scalar(node, place)
        is_json_number = _is_number(value) and key_types.JSON_NUMBER.fullmatch(
            text
        )  # a Decimal needs all of its digits
        if is_owned and not is_json_number and not _is_same(shape.decode(text), value):
            text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
        arriving = shape.decode(text)
        if is_owned and arriving is None and value is not None and "string" in shape.types:
            hint = "for null, remove the quotes"
            self._reject(node, f"{place.shown} is optional, so a program would read this text as null", hint)
        elif value is None and arriving is not None:
            self._warn(_NULL, place)
        elif not _is_same(arriving, value) and shape.types > {"string"} and _formats(shape) != {"decimal"}:
            self._warn(_AMBIGUOUS, place)
        return text

    def _parse_scalar(self, node: Node, place: Place) -> object:
        """Return the value that a scalar stands for in a field of this type."""
        shape, value, text = place.schema.shape, node.value, node.text
        if shape.is_secret or (text and text in shape.choices and (value is not None or "null" not in shape.types)):
            return text  # the coordinator rejects a secret, without showing its line
        if value is None:
            if place.schema.is_owned and not shape.is_untyped and "null" not in shape.types:
                hint = (
                    'give a value or remove the line; for a text, use quotes, as in ""; '
                    "in a later file or a section, !reset removes the earlier value"
                )
                self._reject(node, f"{place.name} is {'null' if text else 'blank'}, but it is not optional", hint)
            return None
        if shape.is_untyped:
            if _differs_between_yaml_versions(node):
                self._warn(_UNCLEAR, place)
            elif _is_number(value) and _BARE_EXPONENT.fullmatch(text) and not node.file.lower().endswith(_NOT_YAML):
                self._warn(_EXPONENT, place)
            return text if _differs_between_yaml_versions(node) else value
        return self._text_or_other(node, place) if "string" in shape.types else self._number_or_boolean(node, place)

    def _number_or_boolean(self, node: Node, place: Place) -> object:
        """Return the value of a scalar for a field that accepts no text."""
        shape, value, text = place.schema.shape, node.value, node.text
        takes_numbers = shape.types & {"integer", "number"}
        if "boolean" in shape.types and text in _BOOLEANS and not (text.isdigit() and takes_numbers):
            return _BOOLEANS[text]
        if _OCTAL.fullmatch(text) and takes_numbers:
            hint = "remove the leading zero, or begin an octal number with 0o"
            self._reject(node, f"{place.name} has a leading zero, so it could be decimal or octal", hint)
        if isinstance(value, str) or _is_out_of_range(node):
            return shape.decode(text.replace("_", "").removeprefix("+") if _GROUPED.fullmatch(text) else text)
        return value

    def _text_or_other(self, node: Node, place: Place) -> object:
        """Return the value of a scalar for a field that accepts a text."""
        shape, text = place.schema.shape, node.text
        others = shape.types & {"integer", "number", "boolean"}
        if others & _FIELD_TYPES.get(type(node.value), set()) and not _differs_between_yaml_versions(node):
            return node.value
        formats = _formats(shape)
        if (
            others
            and formats != {"decimal"}
            and (_differs_between_yaml_versions(node) or not isinstance(node.value, str))
        ):
            self._warn(_AMBIGUOUS, place)
        for name, pattern, standard in _RESPELLINGS:
            is_meant = formats == {name} or (name in formats and not isinstance(node.value, str))
            if is_meant and (match := pattern.fullmatch(text.replace("_", ""))):
                return match.expand(standard)
        return text

    def _check_default(self, place: Place, texts: Mapping[str, str]) -> None:
        """Warn if a mapping lacks a name for which its default has another value than the name's own default."""
        shape = place.schema.shape.narrow(texts)
        defaults = (part["default"] for part in shape.parts if isinstance(part.get("default"), dict))
        for name, value in next(defaults, {}).items():
            child = shape.child(name)
            is_kept = name in texts or any(part.get("default", math.nan) == value for part in child.parts)
            if not (is_kept or child.is_secret) and shape.allows(name):
                self._warn(_DEFAULT, place.child(name, shape))

    def _warn(self, form: str, place: Place) -> None:
        self._warned.setdefault(form, {})[place.shown] = None

    def _reject(self, node: Node, message: str, hint: str = "", *, at_key: bool = False) -> None:
        mark = node.mark
        line, column = (mark.key_line, mark.key_column) if at_key else (mark.line, mark.column)
        if len(self.errors) < limits.FINDINGS:
            self.errors.append(findings.Finding("S00", "error", (), message, hint, node.file, line, column))


def is_annotation(name: str) -> bool:
    """Return whether a top-level name is one that files use for anchors or for an editor."""
    return name.startswith("x-") or name == "$schema"


def _choose_codes(node: Node, shape: key_shapes.Shape, text: str) -> str:
    """Return the types of a key. Where the schema allows several, a text in the file stays a text."""
    is_text, allowed = isinstance(node.value, str), key_types.codes_of(shape)
    if not allowed:
        return key_types.STRING if is_text else key_types.classify(text)
    is_string = text in shape.choices or (is_text and "string" in shape.types)
    if is_string and key_types.choose(text, allowed) != key_types.STRING:
        return key_types.STRING + allowed.removesuffix(key_types.STRING)
    return allowed


def is_plain_text(node: Node) -> bool:
    """Return whether every YAML reader takes a scalar for a text."""
    return isinstance(node.value, str) and not _differs_between_yaml_versions(node)


def _base_mapping(place: Place) -> Mapping[str, object]:
    """Return the mapping that the base has in a single key."""
    value = place.schema.shape.decode(place.base) if isinstance(place.base, str) else None
    return value if isinstance(value, dict) else {}


def _is_key_name(name: str) -> bool:
    """Return whether a name can be a part of a key. A mapping with any other name is stored as one JSON value."""
    return bool(name) and "/" not in name


def _as_written(node: Node) -> object:
    """Return a JSON value in which each number keeps its spelling. One that JSON cannot spell, such as 010, is text."""
    if isinstance(node.value, dict):
        return {name: _as_written(below) for name, below in node.value.items()}
    if isinstance(node.value, list):
        return list(map(_as_written, node.value))
    if not _is_number(node.value):
        return node.value
    return msgspec.Raw(node.text) if key_types.JSON_NUMBER.fullmatch(node.text) else node.text


def _formats(shape: key_shapes.Shape) -> set[str]:
    """Return the format of each string that a field allows. An empty text stands for any string."""
    outer = next((one["format"] for one in shape.schemas if isinstance(one, dict) and "format" in one), "")
    formats = {part.get("format", outer) for part in shape.parts if "string" in part.get("type", ())}
    is_decimal = any(part.get("pattern", "").startswith(key_tree.PYDANTIC_DECIMAL) for part in shape.parts)
    return {"decimal"} if is_decimal else formats


def _differs_between_yaml_versions(node: Node) -> bool:
    """Return whether the versions 1.1 and 1.2 of YAML disagree on a scalar."""
    text = node.mark.written
    is_word = text in _BOOLEANS and not text.isdigit()
    return is_word or _is_out_of_range(node) or any(pattern.fullmatch(text) for pattern in (_GROUPED, _OTHER_TYPES))


def _is_out_of_range(node: Node) -> bool:
    """Return whether a number has no JSON spelling and no value, such as `.inf`. The reader then gives it as 0.0."""
    is_zero = isinstance(node.value, float) and not node.value
    return is_zero and not key_types.JSON_NUMBER.fullmatch(node.text) and bool(node.text.strip("+-.0"))


def _is_number(value: object) -> bool:
    return type(value) in {int, float}


def _is_same(one: object, other: object) -> bool:
    return (_is_number(one) and _is_number(other)) or (type(one) is type(other) and one == other)
