"""Changes values in a user's YAML text while preserving comments, order and layout. The module is pure.

Either the result parses to the requested values, or `ValueError` is raised and nothing is changed.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec
import yaml

_Edit = tuple[int, int, str]
"""An edit that replaces the text between two offsets with a new text."""


def edit_to_match(text: str, wanted: Mapping[str, Any]) -> str:
    """Edit the YAML `text` so that it parses to `wanted`, and return the new text. `wanted` is a map of plain JSON
    data.

    If `wanted` lacks a key that has a string value in the text, that value becomes an empty string. Raises
    `ValueError` if the text cannot be edited in place, for example because of a reused anchor or a duplicate key.
    """
    try:
        root = yaml.compose(text, Loader=yaml.SafeLoader)
        if root is None:
            text = _with_final_newline(text) + _format_block_mapping(wanted, 0)
        elif isinstance(root, yaml.MappingNode):
            for start, end, new in sorted(_edits(text, root, wanted), reverse=True):
                text = text[:start] + new + text[end:]
        if _without_empty(yaml.safe_load(text)) == _without_empty(wanted):
            return text
    except yaml.YAMLError:
        pass
    raise ValueError("the YAML text cannot be edited in place")


def _edits(text: str, node: yaml.MappingNode, wanted: Mapping[str, Any]) -> Iterator[_Edit]:
    known = {key.value for key, _value in node.value}
    for key, value in node.value:
        new = wanted.get(key.value, "")
        if isinstance(new, Mapping) and isinstance(value, yaml.MappingNode) and value.value:
            yield from _edits(text, value, new)
        elif isinstance(new, Mapping) and new and not node.flow_style:  # the key had no value
            block = _format_block_mapping(new, key.start_mark.column + 2)
            yield text.index(":", key.end_mark.index) + 1, value.end_mark.index, f"\n{block}".rstrip("\n")
        elif key.value != "<<" and _node_to_python(value) != new:
            yield _replace_value(text, key, value, new)
    merged = _node_to_python(node) if "<<" in known else None
    inherited = merged if isinstance(merged, dict) else {}
    added = {
        name: value
        for name, value in wanted.items()
        if name not in known and (name not in inherited or inherited[name] != value)
    }
    if added:
        yield _append_keys(text, node, added)


def _replace_value(text: str, key: yaml.Node, value: yaml.Node, new: object) -> _Edit:
    """Return the edit that replaces a YAML value with `new`. The new value is written as JSON, which is valid YAML
    in any position. Line breaks at the end of the old value are kept.
    """
    start, end = value.start_mark.index, _content_end_offset(value)
    if isinstance(value, yaml.CollectionNode) and not value.flow_style:  # begins on a line of its own
        start = text.index(":", key.end_mark.index) + 1
    old = text[start:end]
    before = "" if text[start - 1].isspace() else " "
    return start, end, before + _format_inline_value(new) + old[len(old.rstrip()) :]


def _append_keys(text: str, node: yaml.MappingNode, new: Mapping[str, Any]) -> _Edit:
    """Return the edit that appends the keys of `new` to a YAML mapping, after its existing keys."""
    if node.flow_style:
        offset = node.value[-1][1].end_mark.index if node.value else node.start_mark.index + 1
        items = ", ".join(f"{_format_inline_value(name)}: {_format_inline_value(value)}" for name, value in new.items())
        return offset, offset, f", {items}" if node.value else items
    offset = _content_end_offset(node)
    if text[offset - 1] != "\n":
        offset = text.find("\n", offset) + 1 or len(text)
    before = "" if text[offset - 1] == "\n" else "\n"
    return offset, offset, before + _format_block_mapping(new, node.start_mark.column)


def _content_end_offset(node: yaml.Node) -> int:
    """Return the offset at which the last value of a YAML node ends. The end position that the parser reports for a
    block is unsuitable, because it includes the comments that follow the block.
    """
    if isinstance(node, yaml.CollectionNode) and not node.flow_style and node.value:
        last = node.value[-1]
        return _content_end_offset(last[1] if isinstance(last, tuple) else last)
    end: int = node.end_mark.index
    return end


def _format_block_mapping(new: Mapping[str, Any], column: int) -> str:
    lines = []
    for name, value in new.items():
        if isinstance(value, Mapping) and value:
            lines.append(f"{' ' * column}{_format_inline_value(name)}:\n{_format_block_mapping(value, column + 2)}")
        else:
            lines.append(f"{' ' * column}{_format_inline_value(name)}: {_format_inline_value(value)}\n")
    return "".join(lines)


def _format_inline_value(value: object) -> str:
    """Format a value as JSON for insertion into YAML text. A simple word is written without quotes, unless YAML
    would then read it as another type, such as a boolean.
    """
    if isinstance(value, str) and value.isascii() and value.isidentifier() and yaml.safe_load(value) == value:
        return value
    return msgspec.json.encode(value).decode()


def _node_to_python(node: yaml.Node) -> object:
    loader = yaml.SafeLoader("")
    try:
        return loader.construct_document(node)
    finally:
        loader.dispose()


def _without_empty(value: object) -> object:
    """Remove the keys whose value is null or an empty string from parsed YAML, and return the result. An empty key
    then compares equal to a missing key.
    """
    if isinstance(value, Mapping):
        return {key: _without_empty(item) for key, item in value.items() if item not in ("", None)}
    return value


def _with_final_newline(text: str) -> str:
    return text if not text or text.endswith("\n") else text + "\n"
