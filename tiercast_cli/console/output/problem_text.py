"""Formats the open problems for `tiercast status`."""

from collections.abc import Iterator

from tiercast.api import base, problems
from tiercast.common import durations, wording
from tiercast_cli.console import session
from tiercast_cli.console.output import printing

SHOWN = 10
HEAD = ("SEVERITY", "SITE", "FOR", "PROBLEM")


def table(console: session.Session, view: base.StatusView, *, every: bool) -> list[str]:
    """Return the table with which the status begins, followed by an empty line, or nothing if all is well."""
    listed = [one for one in view.problems or () if one.severity != problems.INFO]
    if not listed:
        return []
    shown, wall = listed if every else listed[:SHOWN], console.clock.wall()
    has_applications = any(one.applications for one in shown)
    head = (*HEAD[:2], "APPLICATION", *HEAD[2:]) if has_applications else HEAD
    rows = [
        (
            "silenced" if one.silenced else one.severity,
            one.site,
            *([", ".join(one.applications)] if has_applications else []),
            durations.format_duration(max(1, round(wall - one.since))),
            f"{one.summary}{_format_code(one)}: {one.cause}; run `{one.command}`",
        )
        for one in shown
    ]
    more = wording.and_more(len(listed) - len(shown) + view.problems_count - len(view.problems or ()), "problem")
    hint = "tiercast status --site SITE" if every else "tiercast status -o wide"
    return [
        *printing.colour_column(console, printing.table(head, rows), 0),
        *([f"{more}; see `{hint}`"] if more else ()),
        *(line for one in shown if one.lines for line in _format_lines(one.lines)),
        "",
    ]


def _format_lines(lines: str) -> list[str]:
    return ["merge these lines into the document:", *(f"    {line}" for line in session.clean(lines).split("\n"))]


def notes(view: base.StatusView) -> Iterator[str]:
    """Yield a line for each of the first problems that can wait."""
    for one in [one for one in view.problems or () if one.severity == problems.INFO][:SHOWN]:
        yield f"{one.summary}; run `{one.command}`"


def explained_servers(view: base.StatusView) -> set[str]:
    """Return the servers that have not converged because of a listed problem of one of their roles."""
    listed = (one for one in view.problems or () if one.severity != problems.INFO)
    return {one.server for one in listed if one.kind == problems.ROLE}


def _format_code(problem: problems.OpenProblem) -> str:
    """The summary of a problem with settings already says in words what its code says."""
    return f" ({problem.code})" if problem.code and problem.kind != problems.SETTINGS else ""
