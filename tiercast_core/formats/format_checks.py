"""Finds where the name of a file and its content disagree, so that reading it as YAML may not give what was meant.

A finding never stops the parser, because a document that an earlier release has stored must stay readable. The code
that accepts a user's file reports it.
"""

import contextlib
import re
from collections.abc import Iterable
from typing import Final

import msgspec
import yaml

from tiercast.api import findings
from tiercast_core.formats import document_stream

_COMMENT: Final = re.compile(r"(?:^|\s|^(?:true|false|null|[-+.0-9eE]++))/[/*]")
_PATH: Final = re.compile(r"//[\w-]+[./][^\s\"]*|/\*[^\s\"]*")
"""A value that only begins like a comment, such as `//host/share` or `/*.log`."""
_NO_COMMA: Final = re.compile(r"(?:true|false|null|-?[0-9][-+.0-9eE]*+)\s")
_MISSING: Final = "syntax: a value is missing here"
_UNDEFINED: Final = "syntax: `undefined` is not a JSON value"
_MIXED: Final = "syntax: this comment is in a file that is not otherwise valid JSON, so it would become a value"
_JOINED: Final = "syntax: a comma is missing after this value"
_HINTS: Final = {
    _MISSING: "write a value or null, or remove the entry",
    _UNDEFINED: "write null, or remove the entry",
    _MIXED: "put every name and every text in double quotes, and begin each comment with //",
    _JOINED: "add the comma, or put a text in double quotes",
}
_NOT_JSON: Final = "the file is read as YAML, because it is not valid JSON"
_NOT_YAML: Final = "the file is read as JSON with comments, because it is not valid YAML"
_NOT_COMMENT: Final = "the file is read as YAML, in which this text is part of a name or a value, and not a comment"


def finding(text: document_stream.Text, offset: int, message: str, hint: str) -> findings.Finding:
    """Return an error or a warning at an offset in a text."""
    line = text.lines_before + text.text.count("\n", 0, offset) + 1
    column = offset - text.text.rfind("\n", 0, offset)
    severity: findings.Severity = "error" if message in _HINTS else "warning"
    return findings.Finding("S00", severity, (), message, hint, text.file, line, column)


def not_json(text: document_stream.Text, offset: int = 0) -> findings.Finding:
    return finding(text, offset, _NOT_JSON, "correct the JSON, or give the file a name that ends in .yaml")


def not_yaml(text: document_stream.Text) -> findings.Finding:
    return finding(text, 0, _NOT_YAML, "give the file a name that ends in .json or .jsonc")


def not_comment(text: document_stream.Text, without_comments: str) -> findings.Finding:
    offset = next(index for index, char in enumerate(without_comments) if char != text.text[index])
    hint = "for JSON with comments, use a file whose name ends in .json or .jsonc; otherwise put the text in quotes"
    return finding(text, offset, _NOT_COMMENT, hint)


def find_json_fault(text: document_stream.Text) -> findings.Finding | None:
    """Return an error for the first mistake in a JSON file that YAML would take for a value."""
    with contextlib.suppress(yaml.YAMLError):  # libyaml rejects a few valid texts, for which the warning remains
        for event in yaml.parse(text.text, Loader=yaml.CSafeLoader):
            if isinstance(event, yaml.ScalarEvent) and (message := _describe_fault(event)) and event.start_mark:
                return finding(text, event.start_mark.index, message, _HINTS[message])
    return None


def _describe_fault(event: yaml.ScalarEvent) -> str:
    assert event.start_mark is not None
    assert event.end_mark is not None
    if event.style or event.tag:
        return ""
    if _COMMENT.search(event.value) and ("*/" in event.value or not _PATH.fullmatch(event.value)):
        return _MIXED
    if event.start_mark.line < event.end_mark.line and _NO_COMMA.match(event.value):
        return _JOINED
    return {"": _MISSING, "undefined": _UNDEFINED}.get(event.value, "")


def is_json_fault(found: findings.Finding) -> bool:
    return found.message in _HINTS


def is_about_name(found: findings.Finding) -> bool:
    """Return whether a warning says that a `.json` file contains YAML, as it does after a section has been replaced."""
    return found.message == _NOT_JSON


def tolerate(reported: Iterable[findings.Finding], files: set[str]) -> tuple[findings.Finding, ...]:
    """Turn the errors of `find_json_fault` into warnings, for files that are already stored."""
    return tuple(
        msgspec.structs.replace(one, severity="warning") if is_json_fault(one) and one.file in files else one
        for one in reported
    )
