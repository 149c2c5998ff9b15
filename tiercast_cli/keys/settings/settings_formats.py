"""Reads one settings file as YAML, JSON, TOML, `.env` or `.properties`. Does no I/O.

Invariant: valid YAML is read as YAML under any name, unless the name's own format explains the text better.
"""

import pathlib
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from tiercast.api import findings
from tiercast_cli.console.output import findings as findings_output
from tiercast_cli.keys.settings import env_file, line_formats, settings_keys, settings_size, spring_profiles, toml_text
from tiercast_core.formats import document_stream, merge, positions, yaml_text

ENV: Final = ".env"
_YAML_OR_JSON: Final = frozenset({".yaml", ".yml", ".json", ".jsonc"})
_BY_SUFFIX: Final = {".toml": "TOML", ".properties": ".properties", ".ini": ".ini", ".cfg": ".ini"}
_ASSIGNMENT: Final = re.compile(r"(?:export +)?[\w.-]++[ \t]*+=")
_HEADER: Final = re.compile(r"\[\[?[^\W\d][^\[\],\n]*+\]\]?[ \t]*+(?:[#;].*)?$")
_FIRST_LINE: Final = re.compile(r"^[ \t]*+(?=[^\s#;!])", re.MULTILINE)
_FOREIGN_LINE: Final = re.compile(rf"^(?:{_ASSIGNMENT.pattern}|{_HEADER.pattern})", re.MULTILINE)
_LOST_TEXT: Final = re.compile(r"""^[^\s#][^\s"']*+(?:[ \t]++[^\s"'#][^\s"']*+)*+[ \t]++#[^\s#]""", re.MULTILINE)
"""A line such as `color: #ff0000`, of which YAML drops a part that a `.properties` file keeps."""
_ODD_INDENT: Final = re.compile(r"^ *+[\xa0\u2000-\u200a\u202f\u3000][^\S\n]*+(?:-|\S+:)(?!\S)", re.MULTILINE)
CONVERT: Final = (
    "end the name in .env, .properties or .toml to match the format, give --input-format for a pipe, or write YAML "
    "(`name: value`) or JSON"
)


class File(NamedTuple):
    documents: list[settings_keys.Node]
    """Only a file of Spring has more than one."""
    warnings: list[str]

    @property
    def root(self) -> settings_keys.Node:
        """The only document. Raises `InvalidError` if there are several."""
        if len(self.documents) > 1:
            raise findings_output.InvalidError([_second_document(self.documents[1].position)], {})
        return self.documents[0]


def read(file: str, text: str, earlier: Mapping[str, settings_keys.Node] = frozendict()) -> File:
    """Return the content of a file. A `.env` file can refer to the entries in `earlier`. Raises `TooLargeError`, or
    `InvalidError` with the position of each mistake.
    """
    named, own, failure = format_of_name(file), None, None
    settings_size.check(file, text, named)
    if document_stream.is_blank(text):
        return File([settings_keys.Node({}, file, positions.PositionNode(1, 1))], [])
    try:
        own = _read_as_named(file, text, named, earlier)
    except findings_output.InvalidError as error:
        failure = error
    if own and named != ".properties":  # any text is a .properties file
        return own
    try:
        result = _read_yaml_or_json(file, text)
    except findings_output.InvalidError as error:
        if own:
            return own
        found = _explain_failure(file, text, named, list(error.findings))
        is_foreign = not has_known_suffix(file) and any(one.hint == CONVERT for one in found)  # as from a decryption
        raise failure or findings_output.InvalidError(found, {} if is_foreign else {file: text}) from None
    line = _find_foreign_line(result.documents[0], text, named)
    if own and (line or not _is_other_as_yaml(own, result, text)):
        return own
    if line and named:
        raise failure or findings_output.InvalidError([_unsupported(file, line, named)], {file: text})
    return result._replace(warnings=[*result.warnings, *_warn_about_yaml(file, text, named, line)])


def _read_as_named(file: str, text: str, named: str, earlier: Mapping[str, settings_keys.Node]) -> File | None:
    if named == "TOML":
        try:
            return File([toml_text.parse(file, text)], [])
        except toml_text.InvalidError as error:
            found = findings.Finding("S00", "error", (), error.message, "", file, error.line, error.column)
            raise findings_output.InvalidError([found], {file: text}) from None
    if named not in {ENV, ".properties"}:
        return None
    entries = env_file.read(file, text, earlier) if named == ENV else line_formats.read_properties(file, text)
    return File(entries.documents, entries.warnings)


def _is_other_as_yaml(properties: File, as_yaml: File, text: str) -> bool:
    """Return whether a text without `=` uses what only YAML has, such as nesting or quotes, and no escape of Java."""
    own, other = ({name: node.text for name, node in one.documents[0].value.items()} for one in (properties, as_yaml))
    return own.keys() != other.keys() or (own != other and "\\" not in text)


def _warn_about_yaml(file: str, text: str, named: str, foreign_line: int) -> Iterator[str]:
    if odd := _ODD_INDENT.search(text):
        yield (
            f"{file}:{_line_at(text, odd.start())}: the line begins with a no-break space or a similar character, "
            "which YAML reads as text and not as indentation; indent with normal spaces"
        )
    if foreign_line:
        yield f"{file}:{foreign_line}: the file is read as YAML, so a name contains `=`; {CONVERT}"
    elif named:
        yield f"{file} is read as YAML, not as {named}; give it a name that ends in .yaml"


def format_of_name(file: str) -> str:
    """Return the format that a name such as `app.ini` or `.env.local` announces, unless that is YAML or JSON."""
    name = pathlib.PurePath(file.lower())
    is_env = name.suffix not in _YAML_OR_JSON and "env" in name.name.split(".")
    return _BY_SUFFIX.get(name.suffix, ENV if is_env else "")


def name_pipe(pipe: str, text: str, form: str | None) -> str:
    """Return the name of a pipe with the suffix of its format, which is `form` or else recognized from the text."""
    if not form and (format_of_name(pipe) or has_known_suffix(pipe) or not env_file.is_recognized(text)):
        return pipe
    return f"{pipe}.{form or 'env'}"


def has_known_suffix(file: str) -> bool:
    return pathlib.PurePath(file.lower()).suffix in {*_YAML_OR_JSON, *_BY_SUFFIX, ENV}


def _read_yaml_or_json(file: str, text: str) -> File:
    collector, lost = findings.Findings(), document_stream.RejectedPaths([], [])
    documents, reported, starts = list[settings_keys.Node](), list[findings.Finding](), list[positions.Position]()
    expansion = document_stream.Expansion()
    for source in document_stream.split_documents(file, text, collector, lost):
        source.is_settings, source.expansion = True, expansion
        source.earlier_expansion = expansion.values, expansion.characters
        starts.append(positions.Position(file, source.lines_before + 1))
        if part := merge.read(source, needs_marks=True):
            reported += [part.format_finding] if part.format_finding else []
            documents.append(_to_node(file, part.value, part.marks(), source.lines_before))
        if expansion.values > yaml_text.ALIAS_VALUES or expansion.characters > yaml_text.ALIAS_CHARACTERS:
            break
    errors = [*collector.result(), *(one for one in reported if one.severity == "error")]
    if errors or (len(starts) > 1 and not any(map(spring_profiles.is_spring, documents))):
        raise findings_output.InvalidError(errors or [_second_document(starts[1])], {file: text})
    return File(documents, list(map(describe_warning, reported)))


def _second_document(place: positions.Position) -> findings.Finding:
    hint = "give each layer a file of its own; only the documents of Spring's profiles can share a file"
    return findings.Finding("S00", "error", (), "a second document starts here", hint, place.file, place.line, 1)


def describe_warning(found: findings.Finding) -> str:
    return f"{found.file}:{found.line}:{found.column}: {found.message}; {found.hint}"


def _to_node(file: str, value: Any, mark: positions.PositionNode, offset: int) -> settings_keys.Node:  # noqa: ANN401 parsed data
    """`offset` is the number of lines before the value's document."""
    if isinstance(mark.below, dict):
        value = {name: _to_node(file, value[name], below, offset) for name, below in mark.below.items()}
    elif isinstance(mark.below, list):
        value = [_to_node(file, item, below, offset) for item, below in zip(value, mark.below, strict=True)]
    if offset:
        mark = msgspec.structs.replace(mark, line=mark.line + offset, key_line=mark.key_line and mark.key_line + offset)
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
    condition = "as settings" if name == ".ini" else "under this name"
    message = f"syntax: the file has the format of {name}, which cannot be read {condition}"
    return findings.Finding("S00", "error", (), message, CONVERT, file, line, 1)


def _line_at(text: str, offset: int) -> int:
    return text.count("\n", 0, offset) + 1
