"""The faults of a document as data: one finding per fault, all of them at once.

Law: a finding names its rule, its path and, once the text is known, file, line and column; the list is bounded by
`limits.FINDINGS`, errors first, and its order depends on the document alone.
"""

import difflib
from collections.abc import Collection, Iterable, Sequence
from typing import Annotated

import msgspec

from coordinator import limits
from coordinator.support import decoding

Path = tuple[str | int, ...]
Severity = Annotated[str, decoding.words("error", "warning")]

_CANDIDATES = 300  # names compared for a suggestion; comparing all of 100,000 would take minutes


class Finding(msgspec.Struct, frozen=True):
    """One fault that a person has to correct."""

    rule: str
    severity: Severity
    path: Path
    message: str
    hint: str = ""
    file: str = ""
    line: int = 1
    column: int = 1


class Findings:
    """Collects findings within the bound."""

    def __init__(self) -> None:
        self._errors: list[Finding] = []
        self._warnings: list[Finding] = []
        self._seen: set[tuple[str, Path, str]] = set()
        self._searches = 0

    def error(self, rule: str, path: Path, message: str, hint: str = "") -> None:
        self.add(Finding(rule, "error", path, message, hint))

    def warn(self, rule: str, path: Path, message: str, hint: str = "") -> None:
        self.add(Finding(rule, "warning", path, message, hint))

    def add(self, finding: Finding) -> None:
        """Add a finding unless it is a duplicate (a template's fault appears at each of its roles) or the limit is
        reached.
        """
        kept = self._errors if finding.severity == "error" else self._warnings
        same = (finding.rule, finding.path, finding.message)
        if len(kept) < limits.FINDINGS and same not in self._seen:
            self._seen.add(same)
            kept.append(finding)

    def without_hint(self, path: Path) -> None:
        """Remove the hints of this path: the value has another fault too, so they do not help."""
        self._errors = [
            msgspec.structs.replace(finding, hint="") if finding.path == path else finding
            for finding in self._errors
        ]

    def near(self, name: str, known: Collection[str], otherwise: str = "") -> str:
        """As the function `near`, for the findings that are kept only: a search among 100,000 names is slow."""
        self._searches += 1
        return near(name, known, otherwise) if self._searches <= limits.FINDINGS else otherwise

    def result(self) -> tuple[Finding, ...]:
        """Errors before warnings, each by rule and path; without warnings about paths that have an error."""
        wrong = {finding.path for finding in self._errors}
        warnings = [finding for finding in self._warnings if finding.path not in wrong]
        ordered = sorted(self._errors, key=_by_rule) + sorted(warnings, key=_by_rule)
        return tuple(ordered[: limits.FINDINGS])


def _by_rule(finding: Finding) -> tuple[str, tuple[str, ...], str]:
    return (
        finding.rule,
        tuple(f"{part:09}" if isinstance(part, int) else part for part in finding.path),
        finding.message,
    )


def invalid(findings: Iterable[Finding]) -> bool:
    """Whether any of them is an error."""
    return any(finding.severity == "error" for finding in findings)


def near(name: str, known: Collection[str], otherwise: str = "") -> str:
    """A hint that names the nearest known name, or `otherwise`."""
    result = nearest(name, known)
    return f"did you mean {result!r}?" if result else otherwise


def nearest(name: str, known: Collection[str]) -> str:
    """The most similar known name, ignoring case; empty where none is similar."""
    wanted = name.strip().casefold()
    by_folded = {other.casefold(): other for other in reversed(_candidates(wanted, known))}
    result = difflib.get_close_matches(wanted, by_folded, n=1, cutoff=0.6)
    return by_folded[result[0]] if result else ""


def _candidates(wanted: str, known: Collection[str]) -> Sequence[str]:
    """All names of a short list; of a long one, those with the longest common prefix."""
    result = list(known)
    for length in (2, len(wanted) // 2, len(wanted) - 2, len(wanted) - 1):
        if len(result) <= _CANDIDATES:
            break
        alike = [other for other in result if other[:length].casefold() == wanted[:length]]
        result = alike or result
    return result[:_CANDIDATES]


def dotted(path: Path) -> str:
    """A path as text: `structure.north.n1[2]`."""
    text = ""
    for part in path:
        text += f"[{part}]" if isinstance(part, int) else f".{part}" if text else part
    return text
