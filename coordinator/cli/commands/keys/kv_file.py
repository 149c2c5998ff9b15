"""Reads and writes the YAML or JSON file of `tiercast kv apply`. Does no I/O, and key names are relative to the folder.

Invariant: a file that this module has written reads back as exactly the same keys.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from coordinator.cli.output import findings as findings_output
from coordinator.config.reading import document_stream, merge, positions
from tiercast.api import findings
from tiercast.common import key_tree

_JSON_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_WORD: Final = re.compile(r"\w[\w./@+-]*")
_INDENT: Final = "  "


def parse(file: str, text: str) -> dict[str, str]:
    """Return the keys of a file with their values. Raises `InvalidError` with the position of each mistake."""
    if document_stream.is_blank(text):
        return {}
    collector, lost = findings.Findings(), document_stream.RejectedPaths([], [])
    source, *others = document_stream.split_documents(file, text, collector, lost)
    source.is_settings = True
    if others:
        others[0].report_error((1, 1), "a second document starts here", "apply one document at a time")
    part = merge.read(source, needs_marks=True)
    if part is not None and not collector.result():
        try:
            return key_tree.flatten(_as_written(part.value, part.marks()))
        except key_tree.ShapeError as error:
            source.report_error(_find_invalid_name(part.marks()) or (1, 1), error.message, error.hint)
    raise findings_output.InvalidError(collector.result(), {file: text})


def _as_written(value: Any, mark: positions.PositionNode, *, in_list: bool = False) -> Any:  # noqa: ANN401 parsed data
    """Replace each scalar with its spelling. In a list, a number that JSON cannot spell, such as 010, becomes text."""
    if isinstance(mark.below, dict):
        return {name: _as_written(value[name], below, in_list=in_list) for name, below in mark.below.items()}
    if isinstance(mark.below, list):
        return [_as_written(item, below, in_list=True) for item, below in zip(value, mark.below, strict=True)]
    if isinstance(value, str) or (in_list and (value is None or isinstance(value, bool))):
        return value
    return msgspec.Raw(mark.written) if in_list and _JSON_NUMBER.fullmatch(mark.written) else mark.written


def _find_invalid_name(mark: positions.PositionNode) -> tuple[int, int] | None:
    for name, below in mark.below.items() if isinstance(mark.below, dict) else ():
        if found := (below.key_line, below.key_column) if not name or "/" in name else _find_invalid_name(below):
            return found
    return None


def format_file(keys: Mapping[str, str], form: str) -> str:
    """Return the text of a `yaml` or `json` file. Raises `ShapeError` if no file can hold the keys."""
    if form == "json":
        document = key_tree.nest({name: _json_value(text) for name, text in keys.items()})
        text = msgspec.json.format(msgspec.json.encode(document)).decode() + "\n"
    else:
        text = "".join(_yaml_entries(key_tree.nest(keys), "")) or "{}\n"
    if _try_parse(text) != keys:
        raise key_tree.ShapeError("the keys are nested too deeply for a file, or their names are too long")
    return text


def _try_parse(text: str) -> dict[str, str] | None:
    try:
        return parse("", text)
    except findings_output.InvalidError:
        return None


def _json_value(text: str) -> object:
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError):
        return text
    return msgspec.Raw(text) if _try_parse(f'{{"key": {text}}}') == {"key": text} else text


def _yaml_entries(folder: Mapping[str, Any], indent: str) -> Iterator[str]:
    for name, value in folder.items():
        head = f"{indent}{name if _WORD.fullmatch(name) else _quote(name)}:"
        if isinstance(value, str):
            yield head + " " + re.sub(r"\n(?=.)", "\n" + indent, _yaml_value(value)) + "\n"
        else:
            yield head + "\n"
            yield from _yaml_entries(value, indent + _INDENT)


def _yaml_value(text: str) -> str:
    """Return the most readable spelling of a value that reads back unchanged."""
    if _WORD.fullmatch(text):
        return text
    if not text or not text.replace("\n", "").isprintable():
        return _quote(text)
    spelling = text
    if "\n" in text:
        lines = (line and _INDENT + line for line in text.removesuffix("\n").split("\n"))
        spelling = "\n".join(("|" if text.endswith("\n") else "|-", *lines))
    elif _try_parse(f"key: {text}\n") != {"key": text}:
        spelling = "'" + text.replace("'", "''") + "'"
    return spelling if _try_parse(f"key: {spelling}\n") == {"key": text} else _quote(text)


def _quote(text: str) -> str:
    quoted = msgspec.json.encode(text).decode()
    return "".join(char if char.isprintable() else f"\\U{ord(char):08x}" for char in quoted)
