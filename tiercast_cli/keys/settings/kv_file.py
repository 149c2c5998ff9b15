"""Reads and writes the files of `tiercast kv apply`. Does no I/O. Key names are relative to the folder.

Invariant: a file that this module has written reads back as exactly the same keys, except for the spaces within
a JSON value, and YAML's other spellings of `true`, `false` and `null`.
"""

import itertools
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from tiercast import errors
from tiercast.api import findings, kv
from tiercast.common import key_names, key_shapes, key_tree, key_types, wording
from tiercast_cli.console.output import findings as findings_output
from tiercast_cli.keys.settings import settings_formats, settings_keys, settings_size, spring_layers, spring_profiles
from tiercast_core.document.key_schemas import checking
from tiercast_core.formats import document_stream, positions
from tiercast_core.settings import spring_lists

_WORD: Final = re.compile(r"\w[\w./@+-]*")
_NAME: Final = re.compile(rf"{_WORD.pattern}|\$optional|(site|label):[\w./@+=-]+")
_INDENT: Final = "  "
SELECTOR: Final = re.compile(r"site:[^\s,]+|label:[^\s,=]+=[^,\n]*")
_SPRING_LISTS: Final = (
    "Spring cannot read these files' lists from separate variables; run a Spring program with `kv exec --env-json "
    "SPRING_APPLICATION_JSON`, or set spring.application.name, so that each entry gets a variable"
)
_NOTHING: Final[Mapping[str, Any]] = frozendict()


class Layers(NamedTuple):
    """The merged content of several files, which still has its types and positions."""

    root: settings_keys.Node
    files: Mapping[str, str]
    """The texts that an error may quote."""
    blank: Sequence[str]
    """The names of the files that have only comments."""
    warnings: Sequence[str] = ()
    mistakes: Mapping[str, findings.Finding] = _NOTHING
    """See `Conversion.mistakes`."""
    notes: Sequence[str] = ()
    exec_option: str = ""
    """The option with which `kv exec` gives a program the names of the files, if its default would not."""


class Keys(NamedTuple):
    texts: dict[str, str]
    warnings: list[str]
    codes: key_types.Entries
    """The types of each key, in the order of the files."""


class Tagged(NamedTuple):
    """An entry for `format_document` that has a tag. The value of `!reset` is None."""

    tag: str
    value: Any


def read(files: Sequence[tuple[str, str]], profiles: Sequence[str] = ()) -> Layers:
    """Merge files, each given as its name and its text, for some profiles of Spring. Raises `UsageError`,
    `TooLargeError`, or `InvalidError` with the position of each mistake.
    """
    contents, scalars = list[settings_formats.File](), dict[str, settings_keys.Node]()
    for name, text in files:
        contents.append(content := settings_formats.read(name, text, scalars))
        scalars |= {
            own: one for own, one in content.documents[0].value.items() if not isinstance(one.value, dict | list)
        }
    selection = spring_profiles.select([one.documents for one in contents], profiles)
    warnings, mistakes = [text for one in contents for text in one.warnings], dict[str, findings.Finding]()
    root = settings_keys.Node({}, "", positions.PositionNode(1, 1))
    is_spring = any(map(spring_profiles.is_spring, (one for content in contents for one in content.documents)))
    for layer in spring_layers.drop_overridden(selection.documents) if is_spring else selection.documents:
        resets = list[positions.Position]()
        _find_surprises(root, layer, "", resets, mistakes)
        if listed := wording.listing(map(str, sorted(resets)), 20):
            warnings.append(f"!reset removes nothing at {listed}, because no earlier file has that name")
        root = _apply_layer(root, layer)
    for name, node in root.value.items():
        if SELECTOR.fullmatch(name) and isinstance(node.value, dict):
            message = f"{name[:80]!r} begins a section, but this file is a layer of the base"
            mistakes[name] = node.to_error(message, "pass a file of sections with --sites")
    blank = [name for name, text in files if document_stream.is_blank(text)]
    quotable = {name: text for name, text in files if settings_formats.format_of_name(name) != settings_formats.ENV}
    notes = [*selection.notes, *([_SPRING_LISTS] if is_spring and _has_unmarked_lists(root) else [])]
    option = "--keep-names" if not quotable else "--env-json SPRING_APPLICATION_JSON" * is_spring
    return Layers(root, quotable, blank, warnings, mistakes, notes, option)


def _apply_layer(earlier: settings_keys.Node | None, later: settings_keys.Node) -> settings_keys.Node:
    """Like `override`, but the result has no tags, as `earlier` has none. It visits only the names of the layer."""
    if earlier is None or later.mark.tag or not (isinstance(earlier.value, dict) and isinstance(later.value, dict)):
        return later.without_tags()
    merged = earlier.value.copy()
    for name, below in later.value.items():
        if below.mark.tag == positions.RESET:
            merged.pop(name, None)
        else:
            merged[name] = _apply_layer(merged.get(name), below)
    return later._replace(value=merged)


def _has_unmarked_lists(root: settings_keys.Node) -> bool:
    """Return whether the keys will have lists, but none of the properties by which a reader recognizes Spring."""

    def walk(node: settings_keys.Node, above: str) -> Iterator[tuple[str, object]]:
        for name, below in node.value.items():
            yield from (
                walk(below, f"{above}{name}/") if isinstance(below.value, dict) else [(above + name, below.value)]
            )

    values = dict(walk(root, ""))
    return list in map(type, values.values()) and not spring_lists.is_for_spring(values)


def _find_surprises(
    earlier: settings_keys.Node | None,
    later: settings_keys.Node,
    name: str,
    resets: list[positions.Position],
    mistakes: dict[str, findings.Finding],
) -> None:
    """Collect each `!reset` of a layer that removes nothing, and each blank value that would remove a mapping."""
    below = earlier.value if earlier and isinstance(earlier.value, dict) else {}
    if later.mark.tag == positions.RESET and earlier is None:
        resets.append(later.position)
    elif below and later.is_empty:
        mistakes[name] = later.to_error(
            "this empty value replaces a whole mapping of an earlier layer",
            "write {} to keep the mapping, !reset to remove it, or null to make it null",
        )
    elif isinstance(later.value, dict) and not later.mark.tag:
        for own, node in later.value.items():
            _find_surprises(below.get(own), node, f"{name}/{own}" if name else own, resets, mistakes)


def without_quotations(found: findings.Finding) -> findings.Finding:
    """Return an error of `read` without any part of the file. Only the messages about syntax are fixed texts."""
    is_fixed = found.message.startswith("syntax: ") and "*" not in found.message
    message = found.message if is_fixed else "this entry is invalid, such as a repeated name, a tag or an unknown alias"
    hint = "details are hidden, because the file may contain a password; put a text with special characters in quotes"
    hint = found.hint if found.hint == settings_formats.CONVERT else hint
    return findings.Finding(found.rule, found.severity, (), message, hint, found.file, found.line, found.column)


def override(earlier: settings_keys.Node | None, later: settings_keys.Node) -> settings_keys.Node:
    """Merge two mappings name by name. Any other value, or one with a tag, replaces the earlier one. The result has
    the tags with which it does to a further value what the two would do in turn.
    """
    if earlier is None or later.mark.tag or not isinstance(later.value, dict):
        return later
    if earlier.mark.tag == positions.RESET or not isinstance(earlier.value, dict):
        return later.with_tag(positions.OVERRIDE)
    changed = {name: override(earlier.value.get(name), below) for name, below in later.value.items()}
    return later._replace(value=earlier.value | changed).with_tag(earlier.mark.tag)


def to_keys(
    layers: Layers, folder: str = "", schemas: Iterable[kv.FolderSchema] = (), stored: Mapping[str, str] = _NOTHING
) -> Keys:
    """Return the keys for a folder, given the schemas at, above and below it. The folder's name is absolute and ends in
    a slash. Raises `InvalidError` with the position of each value that cannot be stored, and of each mistake that the
    folder's keys, `stored`, do not have yet.
    """
    schemas = list(schemas)
    kept, warnings = dict(layers.root.value), list(layers.warnings)
    index = index_schemas(folder, schemas)
    governing = max((one for one in schemas if folder.startswith(one.prefix)), key=lambda one: one.owned, default=None)
    if governing and (names := list(filter(settings_keys.is_annotation, kept))):
        checker = checking.Checker(
            governing.prefix.encode(), msgspec.json.decode(governing.text), owned=governing.owned
        )
        for name in names:
            if name not in index[""].shape.names and _is_rejected(name, kept[name], folder, checker, index):
                node = kept.pop(name)
                if name != "$schema" and index[""].shape.allows(name):
                    warnings.append(f"{node.position}: skipped this entry with `x-`, whose value breaks the schema")
    keys = _convert(layers._replace(root=layers.root._replace(value=kept)), index, stored)
    return Keys(keys.texts, [*map(wording.escape_line_breaks, warnings), *keys.warnings], keys.codes)


def _is_rejected(
    name: str,
    node: settings_keys.Node,
    folder: str,
    checker: checking.Checker,
    schemas: Mapping[str, settings_keys.Schema],
) -> bool:
    """Return whether the folder's schema would reject a top-level entry."""
    conversion = settings_keys.Conversion(schemas)
    conversion.add_folder(node._replace(value={name: node}), conversion.root)
    values = {(folder + key).encode(): text.encode() for key, text in conversion.texts.items()}
    if conversion.errors or conversion.mistakes or any(itertools.starmap(checker.problem, values.items())):
        return True
    return name not in conversion.texts and any(checker.problems_across_keys(f"{folder}{name}/".encode(), values))


def parse(file: str, text: str) -> dict[str, str]:
    """Return the keys of one file for a folder without a schema. Raises `InvalidError`."""
    return to_keys(read([(file, text)])).texts


def index_schemas(folder: str, schemas: Iterable[kv.FolderSchema]) -> dict[str, settings_keys.Schema]:
    """Return the schemas by the relative name at which each begins to apply. An owned folder's schema wins."""
    found = {}
    for one in sorted(schemas, key=lambda one: one.owned):
        shape = checking.Checker(b"", msgspec.json.decode(one.text)).shape
        if folder.startswith(one.prefix):
            found[""] = settings_keys.Schema(shape.at(folder[len(one.prefix) :].split("/")[:-1]), one.owned)
        elif one.prefix.startswith(folder):
            found[one.prefix[len(folder) : -1]] = settings_keys.Schema(shape, one.owned)
    return found


def raise_for(found: Sequence[findings.Finding], layers: Layers, schemas: Mapping[str, settings_keys.Schema]) -> None:
    """Raise `InvalidError` if there are errors. The files are quoted only if they cannot contain a password."""
    if found:
        may_show_secret = any(schema.shape.holds_secret for schema in schemas.values())
        raise findings_output.InvalidError(found, {} if may_show_secret else layers.files)


def _convert(layers: Layers, schemas: Mapping[str, settings_keys.Schema], stored: Mapping[str, str]) -> Keys:
    conversion = settings_keys.Conversion(schemas)
    root = layers.root
    if conversion.root.schema is settings_keys.NO_SCHEMA:  # a schema would not recognise an escaped name
        root = root._replace(value={name.replace("/", key_tree.SLASH): one for name, one in root.value.items()})
    conversion.add_folder(root, conversion.root)
    conversion.check_dotted_names()
    conversion.mistakes |= layers.mistakes
    known = conversion.settle_mistakes(stored)
    raise_for(conversion.errors, layers, schemas)
    return Keys(conversion.texts, [*known, *conversion.warnings], conversion.codes)


def format_file(keys: Mapping[str, str], form: str, folder: str = "", schemas: Iterable[kv.FolderSchema] = ()) -> str:
    """Return the text of a `yaml` or `json` file for `to_keys`. The keys include their markers of types. Raises
    `ShapeError` if no file can hold the keys.
    """
    types = read_types(keys, folder, schemas := list(schemas))
    keys = {name: text for name, text in keys.items() if not key_names.is_type_marker(name)}
    owned = index_schemas(folder, (one for one in schemas if one.owned))
    conversion = settings_keys.Conversion(owned)
    document = spell(types.arrange(key_tree.nest(keys)), conversion.root, conversion, form, types)
    if "" not in index_schemas(folder, schemas):
        document = {key_tree.unescape(name): one for name, one in document.items()}
    text = format_document(document, form)
    try:
        found = _convert(read([("", text)]), owned, keys).texts
    except errors.TooLargeError:
        raise key_tree.ShapeError(f"no file can hold these keys (limit {settings_size.VALUES} values)") from None
    except findings_output.InvalidError as error:
        raise key_tree.ShapeError(f"no file can hold these keys: {error.findings[0].message}") from None
    check_unchanged(keys, found)
    return text


def read_types(names: Iterable[str], folder: str, schemas: Iterable[kv.FolderSchema]) -> key_types.Types:
    """Return the types that a folder's markers and its schemas give."""
    shapes = ((one.prefix, key_shapes.Shape(msgspec.json.decode(one.text))) for one in schemas)
    return key_types.Types((*names, *key_types.imply_markers(folder, shapes)))


def is_same_json(stored: str, found: str | None) -> bool:
    """A file keeps the spelling of the items in a list or a mapping, but not the spaces between them."""
    is_nested = key_types.classify(stored) in {key_types.ARRAY, key_types.OBJECT}
    return is_nested and found == msgspec.json.format(stored, indent=-1)


def _is_same(stored: str, found: str | None) -> bool:
    return found in {stored, key_tree.YAML_WORDS.get(stored, stored)} or is_same_json(stored, found)


def check_unchanged(keys: Mapping[str, str], found: Mapping[str, str]) -> None:
    """Raise `ShapeError` unless the keys that were written have been read back."""
    for name, value in keys.items():
        if not _is_same(value, found.get(name)):
            raise key_tree.ShapeError(f"no file can hold the key {name!r} unchanged")


def format_document(document: Mapping[str, Any], form: str) -> str:
    """Return the text of a file, given the result of `spell`."""
    if form == "json":
        return msgspec.json.format(msgspec.json.encode(document)).decode() + "\n"
    return "".join(_yaml_entries(document, "")) or "{}\n"


def spell(
    folder: Mapping[str, Any],
    place: settings_keys.Place,
    conversion: settings_keys.Conversion,
    form: str,
    types: key_types.Types,
) -> dict[str, Any]:
    """Replace each text of a nested folder with its spelling in the file."""
    scalar = _json_value if form == "json" else _yaml_value
    siblings = {**place.base, **folder} if isinstance(place.base, dict) else folder
    return {
        name: scalar(value, child, types)
        if isinstance(value := folder[name], str)
        else spell(value, child, conversion, form, types)
        for name, child in conversion.children(place, folder, siblings)
    }


def _reads_back(file: str, text: str, place: settings_keys.Place, *, is_text: bool) -> bool:
    """Return whether a file with the single name `key` gives this text at a place, and as a text if it is one."""
    conversion = settings_keys.Conversion({})
    try:
        root = settings_formats.read("", file).root
    except findings_output.InvalidError, errors.TooLargeError:
        return False
    if root.value.keys() != {"key"} or settings_keys.is_plain_text(root.value["key"]) != is_text:
        return False
    conversion.add(root.value["key"], place._replace(base=None))
    is_one_key = conversion.texts.keys() == {place.name} and not (
        conversion.errors or conversion.mistakes or conversion.removed
    )
    return is_one_key and (
        conversion.texts[place.name] == text if is_text else _is_same(text, conversion.texts[place.name])
    )


def _is_null(text: str, place: settings_keys.Place) -> bool:
    return place.schema.is_owned and key_tree.YAML_WORDS.get(text) == "null" and place.schema.shape.decode(text) is None


def _json_value(text: str, place: settings_keys.Place, types: key_types.Types) -> object:
    """A mapping that a file would turn into a folder stays a text."""
    value = None if _is_null(text, place) else types.to_json(place.name, text)
    is_mapping = types.type_of(place.name, text) == key_types.OBJECT
    return text if is_mapping and not _reads_back(f'{{"key": {text}}}', text, place, is_text=False) else value


def _yaml_entries(folder: Mapping[str, Any], indent: str) -> Iterator[str]:
    for name, entry in folder.items():
        head = f"{indent}{name if _NAME.fullmatch(name) else _quote(name)}:"
        head, value = (f"{head} {entry.tag}", entry.value) if isinstance(entry, Tagged) else (head, entry)
        if value is None or value == {}:
            yield head + ("\n" if value is None else " {}\n")
        elif isinstance(value, str):
            yield head + " " + re.sub(r"\n(?=.)", "\n" + indent, value) + "\n"
        else:
            yield head + "\n"
            yield from _yaml_entries(value, indent + _INDENT)


def _yaml_value(text: str, place: settings_keys.Place, types: key_types.Types) -> str:
    """Return the most readable spelling of a value that reads back unchanged."""
    if _is_null(text, place):
        return text
    if not isinstance(value := _json_value(text, place, types), str):
        line = (
            msgspec.json.format(bytes(value), indent=-1).decode()
            if "\n" in text and isinstance(value, msgspec.Raw)
            else text
        )
        if _reads_back(f"key: {line}\n", text, place, is_text=False):
            return line
    if not text or not text.replace("\n", "").isprintable():
        return _quote(text)
    if "\n" in text:
        lines = (line and _INDENT + line for line in text.removesuffix("\n").split("\n"))
        spelling = "\n".join(("|" if text.endswith("\n") else "|-", *lines))
    elif _reads_back(f"key: {text}\n", text, place, is_text=True):
        return text
    else:
        spelling = "'" + text.replace("'", "''") + "'"
    return spelling if _reads_back(f"key: {spelling}\n", text, place, is_text=True) else _quote(text)


def _quote(text: str) -> str:
    quoted = msgspec.json.encode(text).decode()
    return "".join(char if char.isprintable() else f"\\U{ord(char):08x}" for char in quoted)
