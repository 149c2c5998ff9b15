"""Reads `.properties` files, and collects the entries of any file that has one text for each name. Does no I/O.

Invariant: no message quotes a value.
"""

import re
from typing import Final

lazy import javaproperties

from tiercast.api import findings
from tiercast.common import limits
from tiercast_cli.console.output import findings as findings_output
from tiercast_cli.keys.settings import settings_keys
from tiercast_core.formats import positions

_NOT_A_PROPERTY: Final = re.compile(r"```|;|//|\[.*\]$")
_SEPARATORS: Final = frozenset({"#---", "!---"})
"""The comments with which Spring begins another document."""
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

    def add(
        self,
        line: int,
        name: str,
        text: str | None,
        includes: frozenset[str] = frozenset(),
        dispute: settings_keys.Dispute | None = None,
    ) -> None:
        if (first := self.current.get(name)) is None:
            mark = positions.PositionNode(line, 1, line, 1, written="null" if text is None else "")
            self.current[name] = settings_keys.Node(text, self._file, mark, includes, dispute)
        elif first.value == text:
            self.current[name] = first._replace(includes=first.includes | includes, dispute=first.dispute or dispute)
            self.warn(line, f"this entry repeats line {first.mark.line}")
        else:
            message = f"this name appears a second time, with another value than in line {first.mark.line}"
            self.reject(line, message, "remove one of the two entries")

    def check_size(self, line: int, written: str) -> bool:
        """Reject a value that no key can hold, even if half of its characters are escapes."""
        if is_too_large := len(written) > 2 * limits.STORE_VALUE_BYTES + 2:
            message = f"this value is too large (limit {limits.STORE_VALUE_BYTES} bytes)"
            self.reject(line, message, "check that its closing quote is not missing")
        return not is_too_large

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


def read_properties(file: str, text: str) -> Entries:
    """Raises `InvalidError`."""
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
