"""Keeps the types and the order of a file's values with their keys, and reads the keys with them. Does no I/O.

Each mapping has a *marker*: an empty key such as `db/.types-0-port=n,host=s/`, whose name lists the mapping's entries
in their order. Because a marker is a key, it has the revisions, the history and the copies of the values. Because it
is empty and ends in a slash, a reader that knows nothing of types takes it for the placeholder of a folder.

An entry has a name and *codes*, one for each type that the value may have. The first type that fits a text counts. The
name may have several parts, and an empty part stands for any name. All names are relative to one folder.
"""

import hashlib
import itertools
import re
import urllib.parse
from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from tiercast.common import key_names, key_shapes, key_tree, limits, wording

STRING, NUMBER, BOOLEAN, ARRAY, OBJECT, NULL = "snbaoz"
NAMES: Final = {STRING: "string", NUMBER: "number", BOOLEAN: "boolean", ARRAY: "array", OBJECT: "object", NULL: "null"}
JSON_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_CODES: Final = {**{NAMES[code]: code for code in (NULL, BOOLEAN, NUMBER, ARRAY, OBJECT)}, "integer": NUMBER}
_FROM_SCHEMA: Final = 9000  # the first number of the markers that a reader derives from the current schema
_SCHEMA_ENTRIES: Final = 2000  # references can multiply the places of a schema
_EXACT_INTEGER: Final = 2**53  # JavaScript rounds a larger one
_RESERVED: Final = re.compile(r"[%,=/\x00-\x1f]")
_NO_BRACKETS: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"|[^][{}"]+')
_BLANKS: Final = " \t\r\n"

Entries = dict[str, str]
"""The codes by name, in the order of the mapping."""


def classify(text: str) -> str:
    """Return the code of the JSON value that a text spells. A text that spells none, or a string, is a string. So is
    a value with more than `key_tree.MAX_DEPTH` levels, which the parser of a program may reject.
    """
    text = _to_literal(text)
    if text in {"true", "false", "null"}:
        return NULL if text == "null" else BOOLEAN
    if text[:1] not in {"[", "{"}:
        return NUMBER if JSON_NUMBER.fullmatch(text) else STRING
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except (ValueError, RecursionError):
        return STRING
    if _is_too_deep(text):
        return STRING
    return ARRAY if text[0] == "[" else OBJECT


def _is_too_deep(json_text: str) -> bool:
    if json_text.count("[") + json_text.count("{") <= key_tree.MAX_DEPTH:
        return False
    steps = (1 if bracket in "[{" else -1 for bracket in _NO_BRACKETS.sub("", json_text))
    return max(itertools.accumulate(steps)) > key_tree.MAX_DEPTH


def _to_literal(text: str) -> str:
    return key_tree.YAML_WORDS.get(text) or text.strip(_BLANKS)


def choose(text: str, codes: str) -> str:
    """Return the type of a text, or an empty string if none of the codes fits. Only a string cannot be set to null.

    Without a type, a number must be in its shortest form, because `1.10` or a long ID would not arrive unchanged.
    """
    found = classify(text)
    if codes not in {"", NULL}:
        return next((code for code in codes if code in {found, STRING}), NULL if found == NULL else "")
    value = _decode(text, "string")
    return STRING if value is text or (isinstance(value, int) and abs(value) > _EXACT_INTEGER) else found


def is_misfit(text: str, codes: str) -> bool:
    """Return whether a program would get a text although it is meant as something else, such as null."""
    if codes == STRING:
        return text == "null"
    return not (codes == NUMBER and JSON_NUMBER.fullmatch(text)) and not choose(text, codes)  # the first is quicker


def _decode(text: str, *more_types: str) -> object:
    return key_tree.decode_as(text, {*_CODES, *more_types}, frozenset())


def codes_of(shape: key_shapes.Shape) -> str:
    """Return the codes that a schema allows, which are none if it gives no type."""
    codes = dict.fromkeys(code for name, code in _CODES.items() if name in shape.types)
    return "" if shape.is_untyped else "".join(codes) + STRING * bool("string" in shape.types or shape.choices)


def list_declared(shape: key_shapes.Shape, skipped: Container[str] = (), folder: str = "") -> Entries:
    """Return the entries for the keys that a schema declares, apart from those in the `skipped` subfolders."""

    def walk(shape: key_shapes.Shape, above: str) -> Iterator[tuple[str, str]]:
        patterns = (shape.matched_by(rule) for part in shape.parts for rule in part.get("patternProperties", ()))
        children = [(name, shape.child(name)) for name in shape.names if name and "/" not in name]
        others = [one for one in (shape.child(None), *patterns) if one.parts]
        if len(set(map(codes_of, others))) == 1:  # otherwise, the type depends on the name
            children.append(("", others[0]))
        for name, child in children:
            yield above + name, codes_of(child)
            if folder + above + name not in skipped and above.count("/") < key_tree.MAX_DEPTH:
                yield from walk(child, f"{above}{name}/")

    return dict(itertools.islice(walk(shape, ""), _SCHEMA_ENTRIES))


def name_exception(name: str, text: str) -> str:
    """Return the name of the entry that applies only while a key has this text, as it has at some sites."""
    return f"{name}/#{hashlib.sha256(text.encode()).hexdigest()[:12]}"


def to_markers(folder: str, entries: Entries, first: int = 0) -> list[str]:
    """Return the markers of an absolute folder. An entry is left out if no key could hold it."""
    room, parts = limits.STORE_KEY_BYTES - len(f"{folder}{key_names.TYPE_MARKER}{_FROM_SCHEMA}-/".encode()), list[str]()
    for name, codes in entries.items():
        entry = f"{_RESERVED.sub(lambda match: f'%{ord(match[0]):02X}', name)}={codes}"
        if parts and len(f"{parts[-1]},{entry}".encode()) <= room:
            parts[-1] += f",{entry}"
        elif len(entry.encode()) <= room:
            parts.append(entry)
    return [f"{folder}{key_names.TYPE_MARKER}{number}-{part}/" for number, part in enumerate(parts, first)]


def imply_markers(folder: str, schemas: Iterable[tuple[str, key_shapes.Shape]]) -> list[str]:
    """Return markers with the types of the current schemas, each of which is given with its absolute prefix."""
    entries: Entries = {}
    for prefix, shape in schemas:
        if folder.startswith(prefix):
            entries |= list_declared(shape.at(folder[len(prefix) :].split("/")[:-1]))
        elif prefix.startswith(folder):
            entries |= {prefix[len(folder) :] + name: codes for name, codes in list_declared(shape).items()}
    return to_markers("", entries, _FROM_SCHEMA)


def count_keys(names: Collection[str], *, with_markers: bool) -> int:
    """Count the keys that a program has read. An implied marker is no key."""
    markers = [number for number, _, _ in _parse(names)]
    return len(names) - sum(not with_markers or number >= _FROM_SCHEMA for number in markers)


def folder_of(marker: str) -> str:
    """Return the folder that a marker describes, with its final slash."""
    return marker[: marker.rfind("/", 0, -1) + 1]


def _parse(markers: Iterable[str]) -> list[tuple[int, str, Entries]]:
    found = []
    for marker in filter(key_names.is_type_marker, markers):
        number, _, text = marker[len(folder := folder_of(marker)) + len(key_names.TYPE_MARKER) : -1].partition("-")
        pairs = (entry.partition("=") for entry in text.split(","))
        entries = {urllib.parse.unquote(name): "".join(filter(NAMES.__contains__, codes)) for name, _, codes in pairs}
        found.append((int(number), folder, entries))
    return sorted(found, key=lambda one: (-len(one[1]), one[0], list(one[2].items())))


def by_folder(markers: Iterable[str]) -> dict[str, Entries]:
    found: dict[str, Entries] = {}
    for _, folder, entries in _parse(markers):
        found.setdefault(folder, {}).update(entries)
    return found


class _Tree:
    def __init__(self) -> None:
        self.codes: str | None = None
        self.below: dict[str, _Tree] = {}

    def add(self, name: str, codes: str) -> None:
        node = self
        for part in name.split("/"):
            node = node.below.get(part) or node.below.setdefault(part, _Tree())
        node.codes = codes if node.codes is None else node.codes

    def find(self, path: Sequence[str], *, is_exact: bool = False) -> str | None:
        if not path or len(path) > 2 * key_tree.MAX_DEPTH:
            return None if path else self.codes
        nodes = (self.below[name] for name in (path[0], *[""] * (not is_exact)) if name in self.below)
        return next((codes for node in nodes if (codes := node.find(path[1:], is_exact=is_exact)) is not None), None)


class Types:
    """What the markers among a folder's keys say. The marker nearest to a key wins."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        self._stored, self._implied = _Tree(), _Tree()
        self._order: dict[str, dict[str, None]] = {}
        for number, folder, entries in _parse(names):
            for name, codes in entries.items():
                (self._implied if number >= _FROM_SCHEMA else self._stored).add(folder + name, codes)
                above = folder
                for part in name.split("/") if number < _FROM_SCHEMA else ():
                    self._order.setdefault(above, {})[part] = None
                    above += f"{part}/"

    def __bool__(self) -> bool:
        return bool(self._stored.below or self._implied.below)

    def codes(self, name: str, text: str) -> str:
        """Return the codes of a key, which are none if neither a file nor a schema has typed it."""
        path, stored = name.split("/"), ""
        if self._stored.below:
            stored = self._stored.find(name_exception(name, text).split("/"), is_exact=True) or ""
            stored = stored or self._stored.find(path) or ""
        current = self._implied.find(path)
        return current if current and (stored in {"", NULL} or not set(stored) <= set(current)) else stored

    def type_of(self, name: str, text: str) -> str:
        """Return the type with which a program gets a key."""
        return choose(text, self.codes(name, text)) or STRING

    def to_json(self, name: str, text: str) -> str | msgspec.Raw:
        """A number keeps its spelling, in which it may have more digits than a float."""
        return text if self.type_of(name, text) == STRING else msgspec.Raw(_to_literal(text))

    def decode(self, name: str, text: str) -> object:
        """Return the value of a key. A number beyond the range of a float stays text."""
        return text if self.type_of(name, text) == STRING else _decode(text)

    def describe_misfits(self, texts: Mapping[str, str]) -> list[str]:
        """Return a warning if any text does not fit the type of its key."""
        typed = ((name, self.codes(name, text), text) for name, text in sorted(texts.items()))
        names = wording.listing(f"{name} ({NAMES[codes[0]]})" for name, codes, text in typed if not choose(text, codes))
        return [f"these values do not fit the type of their key, and arrive as text: {names}"] * bool(names)

    def has_place(self, name: str) -> bool:
        """Return whether the markers give a key a place in the order of its folder."""
        folder, slash, own = name.rpartition("/")
        return own in self._order.get(folder + slash, ())

    def arrange(self, document: Mapping[str, Any], folder: str = "") -> dict[str, Any]:
        """Return a nested folder in the order of its file. The names that no file has had come last."""
        if not self._order:
            return dict(document)
        order = self._order.get(folder, {})
        names = (*filter(document.__contains__, order), *(name for name in document if name not in order))
        return {
            name: self.arrange(value, f"{folder}{name}/") if isinstance(value, dict) else value
            for name, value in zip(names, map(document.__getitem__, names), strict=True)
        }
