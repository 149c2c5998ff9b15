"""Represents validation errors and warnings (findings) as data.

A finding has a rule and a path. If the source text is known, the finding also has a file, line and column. A
mistake in a template is one finding, however many roles it affects. The list is limited to `limits.FINDINGS` and
starts with the errors. Its order depends only on the document.
"""

import difflib
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Annotated

import msgspec

from tiercast.common import decoding, limits, redaction, wording

Path = tuple[str | int, ...]
Severity = Annotated[str, decoding.open_enum("error", "warning")]

IF_CHANGED = "error if changed"
"""The severity with which a rule reports an error that applies only to what a change adds or alters."""

_WORD = re.compile(r"[\w-]+")
_CANDIDATES = 300  # names compared for a suggestion; comparing all of 100,000 would take minutes


class Finding(msgspec.Struct, frozen=True):
    """One error or warning about a document."""

    rule: str
    severity: Severity
    path: Path
    message: str
    hint: str = ""
    file: str = ""
    line: int = 1
    column: int = 1


class WordFinding(Finding, frozen=True):
    """A validation error or warning about one word within a longer string value. The reported line and column are
    those of the word, not those of the value.
    """

    word: str = ""


class ErrorIfChanged(WordFinding, frozen=True):
    """What `Findings` makes of the severity `IF_CHANGED`. It is a warning until it is compared with a change."""

    concerns: frozenset[Path] = frozenset()
    """The affected roles, as paths such as `roles.web1`, or else the part of the document that has the mistake."""


class Subject(msgspec.Struct, frozen=True):
    """The site, server or role that a validation error or warning is about."""

    site: str = ""
    server: str = ""
    role: str = ""


class InheritedTemplatePath(tuple[str | int, ...]):  # noqa: SLOT001 a tuple cannot have slots
    """The path of a value in a role template. The attribute `role` names the role that inherits the value and was
    being validated.
    """

    role: str


Locator = Callable[[Path], tuple[Path, Subject | None]]
"""A function that takes the path of a value. It returns the path at which the value is written, and the site,
server or role that the value belongs to.
"""


class _Entry(msgspec.Struct):
    finding: Finding
    subjects: set[Subject]
    concerns: set[Path]

    def with_count(self) -> Finding:
        if self.concerns:
            self.finding = msgspec.structs.replace(self.finding, concerns=frozenset(self.concerns))
        if len(self.subjects) < 2:
            return self.finding
        roles = len({subject.role for subject in self.subjects if subject.role})
        sites = len({subject.site for subject in self.subjects if subject.site})
        counts = [wording.count(number, noun) for number, noun in ((roles, "role"), (sites, "site")) if number]
        suffix = f" (affects {' on '.join(counts)})" if counts else ""
        return msgspec.structs.replace(self.finding, message=self.finding.message + suffix)


class Findings:
    """Collects validation errors and warnings, up to `limits.FINDINGS`. If one mistake affects several roles or
    sites, its reports are merged into one.
    """

    def __init__(self, locate: Locator = lambda path: (tuple(path), None)) -> None:
        self._locate = locate
        self._errors: list[_Entry] = []
        self._warnings: list[_Entry] = []
        self._if_changed: list[_Entry] = []  # not limited, because old mistakes must not hide a new one
        self._entries: dict[tuple[str, Path, str], _Entry] = {}
        self._suggestions: dict[str, str] = {}
        self._searches = 0
        self.reports = 0
        """How many errors and warnings were added, including those that were merged or left out."""

    def error(self, rule: str, path: Path, message: str, hint: str = "", *, subject: Subject | None = None) -> None:
        self.add(Finding(rule, "error", path, message, hint), subject)

    def warn(self, rule: str, path: Path, message: str, hint: str = "") -> None:
        self.add(Finding(rule, "warning", path, message, hint))

    def error_if_changed(
        self, rule: str, path: Path, message: str, hint: str = "", *, concerns: Collection[Path] = ()
    ) -> None:
        """Add an error that applies only if a change adds or alters the role or the setting at `path`. If `concerns`
        is given, those parts are compared instead.
        """
        if concerns:
            self.add(ErrorIfChanged(rule, "warning", path, message, hint, concerns=frozenset(concerns)))
        else:
            self.add(Finding(rule, IF_CHANGED, path, message, hint))

    def add(self, finding: Finding, subject: Subject | None = None) -> None:
        """Add a validation error or warning. If an identical one already exists for another role or site, the two
        are merged into one entry that counts the affected roles and sites.
        """
        self.reports += 1
        path, located = self._locate(finding.path)
        subject = subject or located
        if finding.severity == IF_CHANGED:
            part = ("roles", subject.role) if subject and subject.role else tuple(finding.path[:2])
            fields = msgspec.structs.asdict(finding)
            fields.update(severity="warning", concerns=frozenset((part,)))
            finding = ErrorIfChanged(**fields)
        exact = (finding.rule, path, finding.message)
        general = (finding.rule, path, _mask_subject_names(finding.message, subject))
        entry = self._entries.get(exact) or self._entries.get(general)
        if entry is None:
            entries = self._errors if finding.severity == "error" else self._warnings
            if isinstance(finding, ErrorIfChanged):
                entries = self._if_changed
            elif len(entries) >= limits.FINDINGS:
                return
            message, hint = map(redaction.redact_tokens, (finding.message, finding.hint))
            entry = self._entries[exact] = self._entries[general] = _Entry(
                msgspec.structs.replace(finding, path=path, message=message, hint=hint), set(), set()
            )
            entries.append(entry)
            self._searches = 0
        if subject is not None:
            entry.subjects.add(subject)
        if isinstance(finding, ErrorIfChanged):
            entry.concerns |= finding.concerns

    def source_path(self, path: Path) -> Path:
        """Return the path at which the user wrote a value, for a message that names a second place."""
        return self._locate(path)[0]

    def remove_hints_at(self, path: Path) -> None:
        """Remove the hints from the errors at this path. This is used if the value has a second error, which would
        make those hints misleading.
        """
        for entry in self._errors:
            if entry.finding.path == path:
                entry.finding = msgspec.structs.replace(entry.finding, hint="")

    def suggest(self, name: str, known: Collection[str] | Callable[[], Collection[str]], otherwise: str = "") -> str:
        """Return a "did you mean" hint with the most similar known name, or `otherwise` if there is none. The
        search is slow, so it is skipped if the error is a duplicate or if the limit on errors has been reached.
        """
        self._searches += 1
        if name in self._suggestions and self._searches > 2:
            return self._suggestions[name] or otherwise
        if len(self._errors) >= limits.FINDINGS or len(self._suggestions) >= 2 * limits.FINDINGS:
            return otherwise
        hint = self._suggestions[name] = suggest(name, known() if callable(known) else known)
        return hint or otherwise

    def result(self) -> tuple[Finding, ...]:
        """Return the errors and then the warnings, each sorted by rule and path. A warning is omitted if there is
        an error at the same path.
        """
        errors = [entry.with_count() for entry in self._errors]
        error_paths = {finding.path for finding in errors}
        warnings = [entry.with_count() for entry in self._warnings if entry.finding.path not in error_paths]
        undecided = [entry.with_count() for entry in self._if_changed if entry.finding.path not in error_paths]
        limited = (sorted(errors, key=_by_rule) + sorted(warnings, key=_by_rule))[: limits.FINDINGS]
        return (*limited, *sorted(undecided, key=_by_rule))


def _mask_subject_names(message: str, subject: Subject | None) -> str:
    """Replace the names of the role, server and site in a message with `*`. The same mistake in a template then
    gives the same message for every role that uses the template.
    """
    if subject is None:
        return message

    def general(match: re.Match[str]) -> str:
        if match[0] in {subject.role, subject.server}:
            return "*"
        return f"-{match[0]}-".replace(f"-{subject.site}-", "-*-")

    return _WORD.sub(general, message)


def _by_rule(finding: Finding) -> tuple[str, tuple[str, ...], str]:
    return (
        finding.rule,
        tuple(f"{part:09}" if isinstance(part, int) else part for part in finding.path),
        finding.message,
    )


def has_errors(findings: Iterable[Finding]) -> bool:
    """Return whether any of the findings is an error."""
    return any(finding.severity == "error" for finding in findings)


def suggest(name: str, known: Collection[str], otherwise: str = "") -> str:
    """Return a hint that suggests the most similar known name, or `otherwise` if none is similar."""
    result = nearest(name, known)
    return f"did you mean {result!r}?" if result else otherwise


def nearest(name: str, known: Collection[str]) -> str:
    """Return the most similar known name, ignoring case, or an empty string if none is similar."""
    wanted = name.strip().casefold()
    by_folded = {other.casefold(): other for other in reversed(_candidates(wanted, known))}
    result = difflib.get_close_matches(wanted, by_folded, n=1, cutoff=0.6)
    return by_folded[result[0]] if result else ""


def _candidates(wanted: str, known: Collection[str]) -> Sequence[str]:
    """Return the names to compare with `wanted`: all names if the list is short, and otherwise those that share
    the longest prefix with `wanted`.
    """
    result = list(known)
    for length in (2, len(wanted) // 2, len(wanted) - 2, len(wanted) - 1):
        if len(result) <= _CANDIDATES:
            break
        alike = [other for other in result if other[:length].casefold() == wanted[:length]]
        result = alike or result
    return result[:_CANDIDATES]


def format_path(path: Path) -> str:
    """Format a path, such as `structure.north.n1[2]`."""
    text = ""
    for part in path:
        text += f"[{part}]" if isinstance(part, int) else f".{part}" if text else part
    return text
