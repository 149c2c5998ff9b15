"""Splits a file into its YAML documents, which are separated by `---`.

`---` at the start of a line always separates documents, even inside quotes, so no parsing is needed to find it.
"""

import re
from collections.abc import Iterator

import msgspec

from tiercast.api import findings

_START = re.compile(r"^---(?=[ \t\n]|\Z)", re.MULTILINE)
_CONTENT = re.compile(r"^(?!%|(?:---|\.\.\.)?[ \t]*(?:#|$))", re.MULTILINE)
"""The start of a line that contains more than a comment, a directive or a document separator."""


class RejectedPaths(msgspec.Struct):
    """The paths at which the parser rejected part of the source text, so that the parsed data is incomplete there."""

    stand_ins: list[findings.Path]
    """The paths of rejected values that were replaced with dummy values."""
    parts: list[findings.Path]
    """The paths of maps in which an entry was rejected."""

    @property
    def paths(self) -> tuple[findings.Path, ...]:
        """Return the paths at which the parsed data is incomplete. At each of these paths, the parser has replaced
        an invalid value or rejected a map entry.
        """
        return (*self.stand_ins, *self.parts)


class Expansion(msgspec.Struct):
    """How much the aliases of a settings file stand for, in all documents that have been read."""

    values: int = 0
    characters: int = 0


class Text:
    """One YAML document of a file, together with the collector for its errors and warnings."""

    def __init__(
        self,
        file: str,
        text: str,
        collector: findings.Findings | None = None,
        lost: RejectedPaths | None = None,
        lines_before: int = 0,
    ) -> None:
        self.file = file
        self.text = text
        self.findings = collector or findings.Findings()
        self.lost = lost or RejectedPaths([], [])
        self.lines_before = lines_before
        self.is_settings = False
        """Whether the text is a file of `kv apply`, whose scalars and keys count only as they are spelled."""
        self.expansion, self.earlier_expansion = Expansion(), (0, 0)
        """Each attempt to parse the text counts on from the values and characters of the file's earlier documents."""
        self.is_schema = False
        """Whether the text is a JSON Schema, to which advice about the configuration document does not apply."""

    def fresh_copy(self) -> Text:
        """Return a copy of this text with no errors or warnings recorded, for parsing it again."""
        copy = Text(self.file, self.text, lines_before=self.lines_before)
        copy.expansion, copy.earlier_expansion = self.expansion, self.earlier_expansion
        copy.is_settings, copy.is_schema = self.is_settings, self.is_schema
        return copy

    def copy_findings(self, other: Text) -> None:
        """Copy the errors and warnings from `other`, which is another attempt to parse the same text."""
        for finding in other.findings.result():
            self.findings.add(finding)
        self.lost.stand_ins += other.lost.stand_ins
        self.lost.parts += other.lost.parts

    def report_error(
        self, position: tuple[int, int], message: str, hint: str = "", *, path: findings.Path = ()
    ) -> None:
        """Report a syntax or shape error (rule S00) at a line and column of the text. Both numbers start at 1."""
        line, column = position
        place = (self.file, line + self.lines_before, column)
        self.findings.add(findings.Finding("S00", "error", path, message, hint, *place))

    def line(self, line: int) -> str:
        """Return the text `line N` for use in a message. `line` counts from the start of this YAML document, and N
        counts from the start of the file.
        """
        return f"line {line + self.lines_before}"


def is_blank(text: str) -> bool:
    """Return whether a text contains only comments and separators."""
    return _CONTENT.search(text) is None


def split_documents(file: str, text: str, collector: findings.Findings, lost: RejectedPaths) -> Iterator[Text]:
    """Yield the YAML documents of a text; there is always at least one. A document that contains only comments is
    joined to the next document.
    """
    if "\n---" not in text:
        yield Text(file, text, collector, lost)
        return
    begin = looked_at = lines = 0
    for end in (*(match.start() for match in _START.finditer(text)), len(text)):
        if _CONTENT.search(text, looked_at, end):
            yield Text(file, text[begin:end], collector, lost, lines)
            lines += text.count("\n", begin, end)
            begin = end
        looked_at = end
    if not begin:
        yield Text(file, text, collector, lost)
