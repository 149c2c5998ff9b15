"""Formats validation errors and warnings, each with its position, its source line and a hint."""

from collections.abc import Mapping, Sequence

from tiercast import errors
from tiercast.api import base, findings
from tiercast_cli.console.output import printing
from tiercast_core.document.changes import rendering


class InvalidError(errors.TiercastError):
    """The document is invalid. The command line prints each validation error with its source line, followed by a
    summary.
    """

    code = "invalid"

    def __init__(self, items: Sequence[findings.Finding], texts: Mapping[str, str]) -> None:
        super().__init__(self._summary(items))
        self.findings = tuple(items)
        self.texts = dict(texts)

    def _summary(self, items: Sequence[findings.Finding]) -> str:
        return summary(items)


class ForbiddenError(InvalidError):
    """The document is valid, but applying it to the running system would violate a change rule. `findings` lists
    each violated rule, and explains how to make the change manually in several steps.
    """

    code = "refused"

    def _summary(self, items: Sequence[findings.Finding]) -> str:
        return f"refused by {', '.join(dict.fromkeys(finding.rule for finding in items))}; nothing was changed"


def lines(items: Sequence[findings.Finding], texts: Mapping[str, str]) -> str:
    """Format validation errors and warnings for the terminal. Each one includes its source line if `texts` contains
    the file's text or the server has sent the line.
    """
    return "\n".join(_render(finding, texts.get(finding.file, "")) for finding in items)


def _render(finding: findings.Finding, text: str) -> str:
    if not text and isinstance(finding, base.Fault):
        return rendering.render_finding_with_line(finding, finding.text, finding.caret)
    return rendering.render_finding(finding, text)


def summary(items: Sequence[findings.Finding]) -> str:
    """Return a count such as `invalid: 2 errors, 1 warning`."""
    error_count = sum(finding.severity == "error" for finding in items)
    return f"invalid: {printing.count(error_count, 'error')}, {printing.count(len(items) - error_count, 'warning')}"
