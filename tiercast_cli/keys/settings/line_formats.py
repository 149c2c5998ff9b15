"""Reads `.env` and `.properties` files. Every value is a text. Does no I/O.

Invariants: nothing depends on the environment of the command, and no message quotes a value.
"""

import io
import re
from collections.abc import Iterator, Mapping
from typing import Final

from tiercast.api import findings
from tiercast.common import limits
from tiercast_cli.console.output import findings as findings_output
from tiercast_cli.keys.settings import settings_keys
from tiercast_core.formats import positions, yaml_text

_VARIABLE: Final = re.compile(r"\w[\w.:-]*")
_BARE_VARIABLE: Final = re.compile(r"[A-Z][A-Z0-9_]*")
"""A name that can stand without a value. Any other word is more probably a stray part of a value."""
_REFERENCE: Final = re.compile(r"(\\?)\$\{(\w+)(?:(:?)-([^{}]*))?\}")
_NOT_A_PROPERTY: Final = re.compile(r"```|;|//|\[.*\]$")
_SEPARATORS: Final = frozenset({"#---", "!---"})
"""The comments with which Spring begins another document."""
_FALSE_QUOTES: Final = re.compile("[`\u2018\u201a\u201c\u201e].*[`\u2018\u2019\u201c\u201d]", re.DOTALL)
_QUOTED: Final = re.compile(r""""[^"]*"|'[^']*'""")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


class Entries:
    """Collects the documents of one file."""

    def __init__(self, file: str) -> None:
        self.documents: list[settings_keys.Node] = []
        self.warnings: list[str] = []
        self._file, self._errors = file, list[findings.Finding]()
        self.begin_document(1)

    @property
    def current(self) -> dict[str, settings_keys.Node]:
        entries: dict[str, settings_keys.Node] = self.documents[-1].value
        return entries

    def begin_document(self, line: int) -> None:
        self.documents.append(settings_keys.Node({}, self._file, positions.PositionNode(line, 1)))

    def add(self, line: int, name: str, text: str | None, includes: frozenset[str] = frozenset()) -> None:
        if (first := self.current.get(name)) is None:
            mark = positions.PositionNode(line, 1, line, 1, written="null" if text is None else "")
            self.current[name] = settings_keys.Node(text, self._file, mark, includes)
        elif first.value == text:
            self.warn(line, f"this entry repeats line {first.mark.line}")
        else:
            message = f"this name appears a second time, with another value than in line {first.mark.line}"
            self.reject(line, message, "remove one of the two entries")

    def warn(self, line: int, message: str) -> None:
        if len(self.warnings) < limits.FINDINGS:
            self.warnings.append(f"{self._file}:{line}: {message}")

    def reject(self, line: int, message: str, hint: str) -> None:
        self._errors.append(findings.Finding("S00", "error", (), f"syntax: {message}", hint, self._file, line, 1))
        if len(self._errors) == limits.FINDINGS:
            self.check()

    def check(self) -> Entries:
        if self._errors:
            raise findings_output.InvalidError(self._errors, {})
        return self


def read_env(file: str, text: str, earlier: Mapping[str, settings_keys.Node]) -> Entries:
    """`${NAME}` stands for an entry above it, or for one in `earlier`. Raises `InvalidError`."""
    from dotenv import parser  # noqa: PLC0415 only this format needs it

    entries, left = Entries(file), yaml_text.ALIAS_CHARACTERS
    for name, value, (source, start), is_invalid in parser.parse_stream(io.StringIO(text)):
        line = start + source[: len(source) - len(source.lstrip())].count("\n")
        if is_invalid or (name is not None and not (_BARE_VARIABLE if value is None else _VARIABLE).fullmatch(name)):
            hint = "write NAME=VALUE, close each quote with nothing but a comment after it, and begin a comment with #"
            entries.reject(line, "this line is not an entry of a .env file", hint)
        elif name is not None and value is None:
            entries.warn(line, "this name has no `=`, so it is null and sets no variable")
            entries.add(line, name, None)
        elif name is not None and value is not None:
            written = source.partition("=")[2].lstrip()
            if _FALSE_QUOTES.fullmatch(value) and not written.startswith(("'", '"')):
                entries.warn(line, "the value keeps its typographic quotes or backticks; only ' and \" are removed")
            parts = [(value, "")] if written.startswith("'") else list(_expand(value, line, entries, earlier))
            if (left := left - sum(len(part) for part, origin in parts if origin)) < 0:
                message = f"the references expand to too much (limit {yaml_text.ALIAS_CHARACTERS} characters)"
                entries.reject(line, message, "repeat fewer values")
                break
            includes = frozenset(origin for _, origin in parts if origin)
            entries.add(line, name, "".join(part for part, _ in parts), includes)
    return entries.check()


def _expand(
    text: str, line: int, entries: Entries, earlier: Mapping[str, settings_keys.Node]
) -> Iterator[tuple[str, str]]:
    """Yield the parts of a value, each with the name of the entry from which it comes, if any."""
    end = 0
    for match in _REFERENCE.finditer(text):
        yield text[end : match.start()], ""
        end, (escape, name, colon, default) = match.end(), match.groups()
        node = entries.current.get(name) or earlier.get(name)
        if escape:
            yield match[0][1:], ""
        elif node and node.value is not None and (node.text or not colon):
            yield node.text, name
        elif default is not None:
            yield default, ""
        else:
            entries.warn(
                line,
                "a reference with `${` is stored as it is written, because no earlier entry has that name, and the "
                "environment is never read; define the name, or put the value in single quotes",
            )
            yield match[0], ""
    yield text[end:], ""


def read_properties(file: str, text: str) -> Entries:
    """Raises `InvalidError`."""
    import javaproperties  # noqa: PLC0415 only this format needs it

    entries, line, follows_comment = Entries(file), 1, False
    try:
        for element in javaproperties.parse(text):
            if isinstance(element, javaproperties.KeyValue):
                _add_property(entries, line, element.key, element.value, element.source.removesuffix("\n"))
            elif element.source.rstrip() in _SEPARATORS and not follows_comment:
                entries.begin_document(line)
            line, follows_comment = line + element.source.count("\n"), isinstance(element, javaproperties.Comment)
    except javaproperties.InvalidUEscapeError:
        entries.reject(line, "\\u needs four hexadecimal digits", "write \\\\ for the backslash itself")
    return entries.check()


def _add_property(entries: Entries, line: int, name: str, text: str, source: str) -> None:
    """Java reads any line as an entry, so a stray line or character would become part of the settings."""
    has_separator = "=" in source or ":" in source
    if not name or (_NOT_A_PROPERTY.match(name) and not (has_separator and name.startswith("["))):
        hint = "write name=value, and begin a comment with #"
        entries.reject(line, "this line is not an entry of a .properties file", hint)
    elif not name.isprintable():
        entries.reject(line, "the name contains a no-break space or an invisible character", "type the name again")
    elif _SURROGATE.search(text):
        entries.reject(line, "the text contains an incomplete Unicode character", "write the character itself")
    else:
        if not has_separator:
            entries.warn(line, "this line has no `=`, so its first word becomes a name; begin a comment with #")
        elif text != text.strip() and "\\" not in source:
            entries.warn(line, "the value keeps the white space at its start or end, as in Java")
        elif _QUOTED.fullmatch(text):
            entries.warn(line, "the value keeps its quotes, as in Java")
        entries.add(line, name, text)
