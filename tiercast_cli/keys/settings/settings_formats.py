"""Reads one settings file as YAML, JSON or TOML, and recognises the formats that are not supported. Does no I/O.

Invariant: valid YAML is read as YAML under any name, unless the name's own format explains the text better.
"""

import pathlib
import re
from typing import Any, Final, NamedTuple

from tiercast.api import findings
from tiercast_cli.console.output import findings as findings_output
from tiercast_cli.keys.settings import settings_keys, toml_text
from tiercast_core.document.reading import merge
from tiercast_core.formats import document_stream, positions

_SUPPORTED: Final = frozenset({".yaml", ".yml", ".json", ".jsonc", ".toml"})
_BY_SUFFIX: Final = {".toml": "TOML", ".properties": ".properties", ".ini": ".ini", ".cfg": ".ini"}
_ASSIGNMENT: Final = re.compile(r"(?:export +)?[\w.-]++[ \t]*+=")
_HEADER: Final = re.compile(r"\[\[?[^\W\d][^\[\],\n]*+\]\]?[ \t]*+(?:[#;].*)?$")
_FIRST_LINE: Final = re.compile(r"^[ \t]*+(?=[^\s#;!])", re.MULTILINE)
_FOREIGN_LINE: Final = re.compile(rf"^(?:{_ASSIGNMENT.pattern}|{_HEADER.pattern})", re.MULTILINE)
_LOST_TEXT: Final = re.compile(r"""^[^\s#][^\s"']*+(?:[ \t]++[^\s"'#][^\s"']*+)*+[ \t]++#[^\s#]""", re.MULTILINE)
"""A line such as `color: #ff0000`, of which YAML drops a part that a `.properties` file keeps."""
_ODD_INDENT: Final = re.compile(r"^ *+[\xa0\u2000-\u200a\u202f\u3000][^\S\n]*+(?:-|\S+:)(?!\S)", re.MULTILINE)
CONVERT: Final = "write the settings as YAML (`name: value`), JSON or TOML; the name of a TOML file must end in .toml"


class File(NamedTuple):
    root: settings_keys.Node
    warnings: list[str]


def read(file: str, text: str) -> File:
    """Return the content of a file. Raises `InvalidError` with the position of each mistake."""
    if document_stream.is_blank(text):
        return File(settings_keys.Node({}, file, positions.PositionNode(1, 1)), [])
    named, failure = _format_of_name(file), None
    if named == "TOML":
        try:
            return File(toml_text.parse(file, text), [])
        except toml_text.InvalidError as error:
            failure = findings.Finding("S00", "error", (), error.message, "", file, error.line, error.column)
    try:
        result = _read_yaml_or_json(file, text)
    except findings_output.InvalidError as error:
        found = [failure] if failure else _explain_failure(file, text, named, list(error.findings))
        raise findings_output.InvalidError(found, {file: text}) from None
    if odd := _ODD_INDENT.search(text):
        result.warnings.append(
            f"{file}:{_line_at(text, odd.start())}: the line begins with a no-break space or a similar character, "
            "which YAML reads as text and not as indentation; indent with normal spaces"
        )
    line = _find_foreign_line(result.root, text, named)
    if line and named:
        raise findings_output.InvalidError([failure or _unsupported(file, line, named)], {file: text})
    if line:
        result.warnings.append(
            f"{file}:{line}: the file is read as YAML, so a name contains `=`; "
            "the formats .env, .properties and .ini are not supported, and TOML needs a name that ends in .toml"
        )
    elif named:
        result.warnings.append(f"{file} is read as YAML, not as {named}; give it a name that ends in .yaml")
    return result


def _format_of_name(file: str) -> str:
    """Return the format that a name such as `app.ini` or `.env.local` announces, unless that is YAML or JSON."""
    name = pathlib.PurePath(file.lower())
    if name.suffix not in _SUPPORTED and "env" in name.name.split("."):
        return ".env"
    return _BY_SUFFIX.get(name.suffix, "")


def _read_yaml_or_json(file: str, text: str) -> File:
    collector, lost = findings.Findings(), document_stream.RejectedPaths([], [])
    source, *others = document_stream.split_documents(file, text, collector, lost)
    source.is_settings = True
    if others:
        others[0].report_error((1, 1), "a second document starts here", "give each layer a file of its own")
    part = merge.read(source, needs_marks=True)
    reported = [part.format_finding] if part and part.format_finding else []
    if errors := [*collector.result(), *(one for one in reported if one.severity == "error")]:
        raise findings_output.InvalidError(errors, {file: text})
    assert part is not None
    return File(_to_node(file, part.value, part.marks()), list(map(describe_warning, reported)))


def describe_warning(found: findings.Finding) -> str:
    return f"{found.file}:{found.line}:{found.column}: {found.message}; {found.hint}"


def _to_node(file: str, value: Any, mark: positions.PositionNode) -> settings_keys.Node:  # noqa: ANN401 parsed data
    if isinstance(mark.below, dict):
        value = {name: _to_node(file, value[name], below) for name, below in mark.below.items()}
    elif isinstance(mark.below, list):
        value = [_to_node(file, item, below) for item, below in zip(value, mark.below, strict=True)]
    return settings_keys.Node(value, file, mark)


def _explain_failure(file: str, text: str, named: str, errors: list[findings.Finding]) -> list[findings.Finding]:
    """Return the errors for a text that is not valid YAML or JSON."""
    first = _FIRST_LINE.search(text)
    start = first.end() if first else 0
    if named:
        foreign = _FOREIGN_LINE.search(text)
        unsupported = _unsupported(file, _line_at(text, foreign.start() if foreign else start), named)
        return [unsupported] if foreign else [unsupported, *errors]
    first_line = text[start:].partition("\n")[0]
    if _ASSIGNMENT.match(first_line):
        return [_unsupported(file, _line_at(text, start), ".env, .properties or TOML")]
    if _HEADER.match(first_line) and "=" in text:
        return [_unsupported(file, _line_at(text, start), ".ini or TOML")]
    return errors


def _find_foreign_line(root: settings_keys.Node, text: str, named: str) -> int:
    """Return the first line of valid YAML that is more probably an assignment in another format, or 0."""
    lines = text.split("\n")
    if any(isinstance(one.value, dict | list) and one.mark.line > one.mark.key_line for one in root.value.values()):
        return 0  # only YAML nests by indentation
    for number in sorted(set[int](node.mark.key_line for node in root.value.values())):
        line = lines[number - 1].lstrip()
        is_foreign = _ASSIGNMENT.match(line) or (named and line.startswith(";"))
        if is_foreign or (named in {".properties", ".ini"} and _LOST_TEXT.match(line)):
            return number
    return 0


def _unsupported(file: str, line: int, name: str) -> findings.Finding:
    condition = "under this name" if "TOML" in name else "as settings"
    message = f"syntax: the file has the format of {name}, which cannot be read {condition}"
    return findings.Finding("S00", "error", (), message, CONVERT, file, line, 1)


def _line_at(text: str, offset: int) -> int:
    return text.count("\n", 0, offset) + 1
