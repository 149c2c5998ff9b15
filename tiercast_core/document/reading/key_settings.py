"""Changes one entry of the section `keys` in the files of a valid document. The module is pure.

Only the lines of that entry change. A map in flow style has no such lines, so the whole map is written again.
"""

import textwrap
from collections.abc import Mapping
from typing import Any

import msgspec

from tiercast_core.document.reading import section_index
from tiercast_core.formats import json_comments, positions, yaml_output


def with_entry(files: section_index.Files, path: tuple[str, ...], value: object) -> section_index.Files:
    """Return the files with a value at `path`, or without that entry if the value is None."""
    parts = section_index.parts(files, needs_marks=True)
    number, text, part = max(parts, key=lambda one: (one[2].depth(path), "schema" in one[2].value))
    own = text.text.removesuffix("\n").split("\n")
    data = with_value(section_index.data_with_spelling(part), path, value)
    start, end, new = _edit(own, part.marks(), len(own), data, path) or (0, len(own), _whole(data, files[number][0]))
    lines = section_index.lines(files[number])
    lines[text.lines_before + start : text.lines_before + end] = new.split("\n")[:-1]
    return (*files[:number], (files[number][0], "\n".join(lines)), *files[number + 1 :])


def with_value(data: Mapping[str, Any] | None, path: tuple[str, ...], value: object) -> dict[str, Any]:
    """Return a copy of plain data with a value at `path`. None removes the entry, and each map that becomes empty."""
    name, result = path[0], dict(data or {})
    result[name] = (with_value(result.get(name), path[1:], value) or None) if path[1:] else value
    if result[name] is None:
        del result[name]
    return result


def _edit(
    own: list[str], mark: positions.PositionNode, end: int, data: Mapping[str, Any], path: tuple[str, ...]
) -> tuple[int, int, str] | None:
    """Return a range of lines and its new text, or None unless `mark` is a map in block style."""
    ranges = {name: one for name, one in section_index.entry_ranges(own, mark, end, 0).items() if one is not None}
    if not ranges:
        return None
    name, last = path[0], list(ranges.values())[-1]
    entry = ranges.get(name)
    if entry is not None and path[1:] and name in data:
        below = positions.nearest(mark, (name,))[0]
        if inner := _edit(own, below, entry.end, data[name], path[1:]):
            return inner
    new = textwrap.indent(yaml_output.dump({name: data[name]}), " " * last.margin) if name in data else ""
    return (last.end, last.end, new) if entry is None else (entry.key, entry.end, new)


def _whole(data: Mapping[str, Any], file: str) -> str:
    if not json_comments.is_json_name(file):
        return yaml_output.dump(data)
    return msgspec.json.format(msgspec.json.encode(data), indent=2).decode() + "\n"
