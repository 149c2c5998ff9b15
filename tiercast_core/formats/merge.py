"""Parses each file with the matching reader and merges the files into one document.

Files are merged by their top-level keys, and a name that two files define is an error. The order of the files
affects only which of two positions an error mentions first.
"""

import contextlib
import json
import re
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core.formats import (
    document_stream,
    format_checks,
    json_comments,
    json_text,
    positions,
    yaml_text,
    yaml_values,
)

_COMMENT_FIRST = re.compile(r"(?:\s|#.*+|---)*+/[/*]")
_WHOLE = frozenset(("schema", "general", "roles", "structure"))
"""A file with all of these sections is a complete document rather than a part of one."""


class ParsedPart:
    """The parsed content of one YAML or JSON text. Source positions are computed only when the first error or
    warning needs them.
    """

    def __init__(
        self, text: document_stream.Text, value: dict[str, Any], mark: Callable[[], positions.PositionNode]
    ) -> None:
        self.value = value
        self.format_finding: findings.Finding | None = None
        """An error or a warning from `format_checks`, which has not been reported."""
        self._text = text
        self._make = mark
        self._cached_marks: positions.PositionNode | None = None

    def marks(self) -> positions.PositionNode:
        """Return the positions of all values, with lines that count from the start of this text."""
        self._cached_marks = self._cached_marks or self._make()
        return self._cached_marks

    def spelling(self, path: findings.Path) -> str:
        """Return the number or boolean at a path as it is spelled in the text, or an empty string if there is
        none.
        """
        if self.depth(path) < len(path) or not path:
            return ""
        return positions.nearest(self.marks(), path)[0].written

    def is_empty_key(self, path: findings.Path) -> bool:
        """Return whether the null at a path is a key without a value, as opposed to a written `null`."""
        return self.depth(path) == len(path) and not self.spelling(path)

    def position(self, path: findings.Path, *, key: bool = False) -> positions.Position:
        """Return the file, line and column of the value at a path. If `key` is set, return the position of the
        value's key.
        """
        if not path:
            return positions.Position(self._text.file, 1 + self._text.lines_before)
        place = positions.locate(self._text.file, self.marks(), path, key=key)
        return msgspec.structs.replace(place, line=place.line + self._text.lines_before)

    def word_position(self, path: findings.Path, word: str) -> positions.Position:
        """Return the position of a word in the value at a path. If the word is not there, return the value's
        position.
        """
        start = self.position(path)
        assert self._cached_marks is not None or not path
        if not word or self._cached_marks is None:
            return start
        lines = self._text.text.split("\n")
        end = positions.next_position(self._cached_marks, path) or (len(lines) + 1, 1)
        first = start.line - self._text.lines_before
        for number in range(first, min(end[0], len(lines)) + 1):
            line = lines[number - 1][: end[1] - 1 if number == end[0] else None]
            column = line.find(word, start.column - 1 if number == first else 0)
            if column >= 0:
                return positions.Position(start.file, number + self._text.lines_before, column + 1)
        return start

    def depth(self, path: findings.Path) -> int:
        """Return how many leading components of `path` exist in this text."""
        value: Any = self.value
        for depth, part in enumerate(path):
            inside = part in value if isinstance(value, dict) else isinstance(value, list) and part in range(len(value))
            if not inside:
                return depth
            value = value[part]
        return len(path)


def read(text: document_stream.Text, *, needs_marks: bool = False) -> ParsedPart | None:
    """Parse one YAML or JSON text. If the text has a syntax error, report the error and return None. `needs_marks`
    saves time if the caller will ask for positions.
    """
    if (begin := json_text.start(text.text)) >= 0:
        with contextlib.suppress(ValueError):
            value = json_text.parse(text.text[begin:] if begin else text.text)
            return ParsedPart(text, value, lambda: json_text.parse_with_marks(text.fresh_copy(), begin)[1])
    if begin >= 0 or _COMMENT_FIRST.match(text.text):
        plain = text.fresh_copy()
        plain.text = json_comments.remove(text.text)
        if (begin := json_text.start(plain.text)) >= 0:
            return _json_or_yaml(text, plain, begin)
    part = _yaml(text, needs_marks=needs_marks)
    if part and json_comments.is_json_name(text.file):
        part.format_finding = format_checks.not_json(text)
    return part


def _yaml(text: document_stream.Text, *, needs_marks: bool = False) -> ParsedPart | None:
    plain = None if needs_marks else yaml_values.parse(text.text)
    if plain is not None:
        return ParsedPart(text, plain, lambda: _read_marks(text))
    parsed = yaml_text.parse(text)
    if parsed is None:
        return None
    value, mark = parsed
    if isinstance(value, dict):
        return ParsedPart(text, value, lambda: mark)
    if text.is_schema:
        text.report_error((1, 1), "a schema must be an object, but it is a list or a single value", "")
        return None
    what, hint = "sections", "start the document with the line `schema: tiercast/2`"
    if text.is_settings:
        what, hint = "names and values", "write each key as `name: value`"
        hint += "; for an export of Consul, use `tiercast kv import`" if text.text.lstrip().startswith("[") else ""
    text.report_error((1, 1), f"the document must be a map of {what}, but it is a list or a single value", hint)
    return None


def _read_marks(text: document_stream.Text) -> positions.PositionNode:
    parsed = yaml_text.parse(text.fresh_copy())
    assert parsed is not None, "the same text has already been parsed without errors"
    return parsed[1]


def _json_or_yaml(text: document_stream.Text, plain: document_stream.Text, begin: int) -> ParsedPart | None:
    """Parse a text that starts with `{` but is not strict JSON. `plain` is the text without JSON's comments.

    If both JSON and YAML can read the comments, the name of the file decides, and a text without a name is JSON.
    """
    try:
        value, mark = json_text.parse_with_marks(plain, begin)
    except json_text.NotStrictError:
        text.copy_findings(plain)
        return None
    except json.JSONDecodeError as error:
        return _yaml_instead_of_json(text, error, is_meant_as_json=json_text.has_quoted_keys(plain.text, begin))
    part = ParsedPart(text, value, lambda: mark)
    if plain.text != text.text and text.file and not json_comments.is_json_name(text.file):
        of_yaml = text.fresh_copy()
        if (other := _yaml(of_yaml)) and not of_yaml.findings.result():
            other.format_finding = format_checks.not_comment(text, plain.text)
            return other
        part.format_finding = format_checks.not_yaml(text) if text.file.lower().endswith((".yaml", ".yml")) else None
    text.copy_findings(plain)
    return part


def _yaml_instead_of_json(
    text: document_stream.Text, error: json.JSONDecodeError, *, is_meant_as_json: bool
) -> ParsedPart | None:
    """Parse a text as YAML in flow style. If that fails too, report the error of the format that was meant."""
    of_yaml = text.fresh_copy()
    part = _yaml(of_yaml)
    if of_yaml.findings.result() and is_meant_as_json:
        text.report_error((error.lineno, error.colno), f"syntax: {json_text.problem(error)}", json_text.hint(error))
        return None
    text.copy_findings(of_yaml)
    if part and json_comments.is_json_name(text.file):
        fault = format_checks.find_json_fault(text) if is_meant_as_json else None
        part.format_finding = fault or format_checks.not_json(text, error.pos)
    return part


def join(
    parts: Sequence[ParsedPart], collector: findings.Findings, lost: document_stream.RejectedPaths
) -> dict[str, Any]:
    """Merge the top-level sections of all parsed files into one map. A name that several files define is reported
    as an error.
    """
    if len(parts) == 1:
        return parts[0].value
    value: dict[str, Any] = {}
    complete_documents = [part for part in parts if part.value.keys() >= _WHOLE]
    for part in complete_documents[1:]:
        _report_second_document(complete_documents[0], part, collector)
        lost.parts.append(())
    for part in parts:
        if part in complete_documents[1:]:
            continue
        for key, item in part.value.items():
            existing = value.get(key)
            if key not in value:
                value[key] = dict(item) if isinstance(item, dict) else item
            elif isinstance(item, dict) and isinstance(existing, dict):
                twice = [(key, name) for name in item if name in existing]
                value[key].update((name, entry) for name, entry in item.items() if name not in existing)
                _report_duplicates(twice, parts, part, collector, lost)
            elif key != "schema" or item != existing:
                _report_duplicates([(key,)], parts, part, collector, lost)
    return value


def _report_second_document(first: ParsedPart, part: ParsedPart, collector: findings.Findings) -> None:
    """Report that two files each contain a complete document, as a file and its copy do. This gives one error
    instead of one error per duplicate name.
    """
    position, first_position = part.position(()), first.position(())
    message = f"this file is a second complete document in addition to {first_position.file}"
    hint = "pass only one of the two files, or move the other out of the folder"
    collector.add(
        findings.Finding("S00", "error", ("schema",), message, hint, position.file, position.line, position.column)
    )


def _report_duplicates(
    twice: Sequence[findings.Path],
    parts: Sequence[ParsedPart],
    part: ParsedPart,
    collector: findings.Findings,
    lost: document_stream.RejectedPaths,
) -> None:
    """Report an error for each path in `twice`. These are the paths that both the file `part` and an earlier file
    define. Reporting stops at the maximum number of errors.
    """
    for path in twice[: max(0, limits.FINDINGS - len(lost.parts))]:
        first = next(item for item in parts if item.depth(path) == len(path)).position(path, key=True)
        position = part.position(path, key=True)
        message = f"{findings.format_path(path)} is defined both here and in {first}"
        place = (position.file, position.line, position.column)
        collector.add(findings.Finding("S00", "error", path, message, "remove one of the definitions", *place))
        lost.parts.append(path)
