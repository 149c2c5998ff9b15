"""Reads and writes the files of `--sites`, which say how some sites differ from a folder's keys. Does no I/O.

Invariant: a section's values are converted like those of a layer over the base, but a section replaces whole keys.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from tiercast.api import findings, kv, site_values
from tiercast.common import key_tree, limits
from tiercast_cli.console.output import findings as findings_output
from tiercast_cli.keys.settings import kv_file, sections_size, settings_formats, settings_keys
from tiercast_core.formats import document_stream, positions

_OPTIONAL: Final = "$optional"


class Section(NamedTuple):
    selector: str
    is_optional: bool
    texts: dict[str, str]
    removed: tuple[str, ...]
    """The names with `!reset` or `!override`. Each removes its key and all keys below it, before `texts` are set."""
    position: positions.Position | None = None
    key_positions: Mapping[str, positions.Position] = frozendict()
    codes: Mapping[str, str] = frozendict()
    """The types of each key, as in `key_types`."""


class Sections(NamedTuple):
    sections: list[Section]
    warnings: list[str]


def read(files: Sequence[tuple[str, str]]) -> kv_file.Layers:
    """Return the sections of files, each given as its name and its text. The sections of a selector that several
    files have are merged like layers, in the place of the last one. Raises `InvalidError` and `TooLargeError`.
    """
    sections_size.check(files)
    sections, errors = dict[str, settings_keys.Node](), list[findings.Finding]()
    warnings: list[str] = []
    for file, text in files:
        content = settings_formats.read(file, text)
        warnings += content.warnings
        for selector, node in content.root.value.items():
            if settings_keys.is_annotation(selector):
                continue
            section = node if node.text or node.value is not None else node._replace(value={})
            if fault := _find_fault(selector, section) or _find_order_conflict(selector, sections):
                errors.append(fault)
            else:
                sections[selector] = kv_file.override(sections.pop(selector, None), section)
    if errors:
        raise findings_output.InvalidError(errors[: limits.FINDINGS], dict(files))
    blank = [name for name, text in files if document_stream.is_blank(text)]
    return kv_file.Layers(settings_keys.Node(sections, "", positions.PositionNode(1, 1)), dict(files), blank, warnings)


def _find_fault(selector: str, node: settings_keys.Node) -> findings.Finding | None:
    if not kv_file.SELECTOR.fullmatch(selector):
        hint = "begin each section with a line such as `site:NAME:` or `label:KEY=VALUE:`, with no space inside"
        return node.to_error(f"invalid selector {selector[:80]!r}", hint)
    if node.mark.tag:
        return node.to_error(f"a whole section cannot have the tag {node.mark.tag}", "put the tag on its settings")
    if not isinstance(node.value, dict):
        return node.to_error("a section must be a map of names and values", "write each key as `name: value`")
    optional: settings_keys.Node | None = node.value.get(_OPTIONAL)
    if optional and (optional.mark.tag or not isinstance(optional.value, bool)):
        return optional.to_error(f"{_OPTIONAL} must be true or false", "")
    return None


def _find_order_conflict(selector: str, sections: Mapping[str, settings_keys.Node]) -> findings.Finding | None:
    """Return an error if moving a label's section to the end would change which section wins."""
    if selector not in sections or not selector.startswith("label:"):
        return None
    selectors, label = list(sections), selector.partition("=")[0]
    for other in selectors[selectors.index(selector) + 1 :]:
        may_share_site = other.startswith("label:") and other.partition("=")[0] != label
        if may_share_site and _overlap(sections[selector], sections[other]):
            message = f"{selector} appears again in a later file, and {other} in between has some of the same settings"
            return sections[selector].to_error(message, f"join the two sections, before or after {other}")
    return None


def _overlap(one: settings_keys.Node, other: settings_keys.Node) -> bool:
    if any(node.mark.tag or not isinstance(node.value, dict) for node in (one, other)):
        return True
    shared = (one.value.keys() & other.value.keys()) - {_OPTIONAL}
    return any(_overlap(one.value[name], other.value[name]) for name in shared)


def to_sections(
    layers: kv_file.Layers,
    folder: str,
    schemas: Iterable[kv.FolderSchema],
    base: Mapping[str, str],
    stored: Mapping[str, Mapping[str, str]] = frozendict(),
) -> Sections:
    """Convert the result of `read` as `kv_file.to_keys` does. The folder's keys, `base`, select the alternative of a
    union, and `stored` has the values of each stored section. Raises `InvalidError` with
    the position of each value that cannot be stored.
    """
    index, nested = kv_file.index_schemas(folder, schemas), key_tree.nest(key_tree.drop_placeholders(base))
    result, errors = Sections([], list(layers.warnings)), list[findings.Finding]()
    for selector, node in layers.root.value.items():
        settings = {name: one for name, one in node.value.items() if name != _OPTIONAL}
        conversion = settings_keys.Conversion(index)
        conversion.add_folder(node._replace(value=settings), conversion.root._replace(base=nested))
        conversion.check_dotted_names(base)
        texts, removed = conversion.texts, tuple(sorted(conversion.removed))
        is_optional = _OPTIONAL in node.value and node.value[_OPTIONAL].value
        places = {name: conversion.nodes[name].position for name in (*texts, *removed)}
        result.sections.append(Section(selector, is_optional, texts, removed, node.position, places, conversion.codes))
        result.warnings.extend(f"in the section at {node.position}, {one}" for one in conversion.warnings)
        result.warnings.extend(conversion.settle_mistakes(stored.get(selector, {})))
        errors += conversion.errors
    kv_file.raise_for(errors[: limits.FINDINGS], layers, index)
    return result


def is_overridden(layers: kv_file.Layers, folder: str, loss: site_values.Loss) -> bool:
    """Return whether tags within the value of a key explain a loss. The coordinator does not see those tags."""
    section = layers.root.value.get(loss.section)
    tagged = tuple(f"{name}/" for name in section.find_overrides(folder.removesuffix("/"))) if section else ()
    return loss.count == sum(f"{loss.key}/{entry}".startswith(tagged) for entry in loss.entries)


def format_file(
    sections: Iterable[Section], form: str, folder: str, schemas: Iterable[kv.FolderSchema], base: Mapping[str, str]
) -> str:
    """Return the text of a `yaml` or `json` file for `read`. `base` includes its markers of types. Raises `ShapeError`
    if no file can hold the sections.
    """
    sections, schemas = list(sections), list(schemas)
    if form == "json" and any(one.removed for one in sections):
        raise key_tree.ShapeError("JSON cannot hold the tags !reset and !override", hint="use `-o yaml`")
    conversion = settings_keys.Conversion(kv_file.index_schemas(folder, schemas))
    nested, document = key_tree.nest(key_tree.drop_placeholders(base)), dict[str, Any]()
    recorded = kv_file.read_types(base, folder, schemas)
    for section in sections:
        place = conversion.root._replace(base=_without(nested, [name.split("/") for name in section.removed]))
        entries = kv_file.spell(recorded.arrange(key_tree.nest(section.texts)), place, conversion, form, recorded)
        for name in sorted(section.removed, reverse=True):  # a name within a tagged mapping comes first
            _add_tag(entries, name.split("/"))
        optional = {_OPTIONAL: True if form == "json" else "true"} if section.is_optional else {}
        document[section.selector] = optional | entries
    text = kv_file.format_document(document, form)
    try:
        found = to_sections(read([("", text)]), folder, schemas, base, {one.selector: one.texts for one in sections})
    except findings_output.InvalidError as error:
        raise key_tree.ShapeError(f"no file can hold these sections: {error.findings[0].message}") from None
    for section, again in zip(sections, found.sections, strict=True):
        kv_file.check_unchanged(section.texts, again.texts)
    return text


def _without(folder: Mapping[str, Any], paths: Sequence[Sequence[str]]) -> dict[str, Any]:
    kept = dict(folder)
    for first, *rest in paths:
        if not rest:
            kept.pop(first, None)
        elif isinstance(kept.get(first), dict):
            kept[first] = _without(kept[first], [rest])
    return kept


def _add_tag(entries: dict[str, Any], path: Sequence[str]) -> None:
    *parents, name = path
    for parent in parents:
        entries = entries.setdefault(parent, {})
    tag = positions.OVERRIDE if name in entries else positions.RESET
    entries[name] = kv_file.Tagged(tag, entries.get(name))
