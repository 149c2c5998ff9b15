"""Writes a message as lines of text for people, within a size limit. The module is pure.

A problem's cause may contain the output of a program, so it never becomes a link, a mention or a new line.
"""

import re
import urllib.parse
from collections.abc import Callable, Sequence

from coordinator.status.problems import outbox
from tiercast.api import problems
from tiercast.common import wording

DETAILED = 10  # problems in one message; the others are only named
CAUSE_CHARACTERS = 600

_COLOUR = re.compile(r"\x1b\[[0-9;:]*[A-Za-z]")
_TRIGGER = re.compile(r"@|<(?=\S)|\](?=[(\[:])|(?<=[A-Za-z]):(?=\S)|(?<=\w)\.(?=[^\W\d_]{2})|/(?=/)")
"""The characters after which chat and mail programs recognise a mention, a tag, a link or a host name."""


def sanitize_line(text: str) -> str:
    """Return a text as one line without control characters."""
    return "".join(character if character.isprintable() else " " for character in _COLOUR.sub("", text))


def title(notice: outbox.Notice) -> str:
    """Return a problem's summary, preceded by its site and its application."""
    problem = notice.problem
    subject = ", ".join(filter(None, (problem.site, *problem.applications)))
    return sanitize_line(f"{subject}: {problem.summary}" if subject else problem.summary)


def title_with_severity(notice: outbox.Notice) -> str:
    """Return a problem's title, preceded by its severity or by `resolved`."""
    return f"{'resolved' if notice.is_resolved else notice.problem.severity}: {title(notice)}"


def link(web_url: str, problem: problems.OpenProblem | None = None) -> str:
    """Return the address of a problem's page in the web UI, or of the overview. Without `web_url`, there is none."""
    page = "overview"
    if problem is not None and problem.kind == problems.ROLLOUT:
        page = "applications" if problem.applications else "rollout"
    elif problem is not None:
        subjects = (("role", problem.role), ("server", problem.server), ("site", problem.site))
        page = next((f"{kind}/{urllib.parse.quote(name, safe='')}" for kind, name in subjects if name), page)
    return web_url and f"{web_url}/#/{page}"


def lines(
    message: outbox.Message, web_url: str, fits: Callable[[Sequence[tuple[str, str]]], bool]
) -> list[tuple[str, str]]:
    """Return the lines of a message, each with its link or an empty string. Until the result `fits`, fewer problems
    are described, and then fewer are named. The last lines count the rest.
    """
    updates = [one for one in message.notices if one.needs_sending]
    described, named = min(len(updates), 1 if message.is_brief else DETAILED), len(updates)
    while True:
        result = [_line(one, web_url, is_brief=message.is_brief) for one in updates[:described]]
        for label, is_resolved in (("more problems", False), ("also resolved", True)):
            if rest := [_subject(one.problem) for one in updates[described:] if one.is_resolved is is_resolved]:
                result.append((f"{label}: {wording.listing(rest, named)}", link(web_url)))
        if remaining := len(message.notices) - len(updates):
            result.append((f"still open: {wording.count(remaining, 'other problem')}", ""))
        if fits(result) or not (described or named):
            return result
        if described > 1 or not named:
            described -= 1
        else:
            named = named * 3 // 4


def _line(notice: outbox.Notice, web_url: str, *, is_brief: bool) -> tuple[str, str]:
    problem, text = notice.problem, title_with_severity(notice)
    if not notice.is_resolved:
        text += (
            f": {outbox.OMITTED if is_brief else _defuse_links(problem.cause)} (run: {sanitize_line(problem.command)})"
        )
    return text, link(web_url, problem)


def _defuse_links(cause: str) -> str:
    """Return a cause that reads the same, but in which zero-width spaces break up links and mentions."""
    text = sanitize_line(cause)
    clipped = text if len(text) <= CAUSE_CHARACTERS else f"{text[:CAUSE_CHARACTERS]}…"
    return _TRIGGER.sub("\\g<0>\u200b", clipped)


def _subject(problem: problems.OpenProblem) -> str:
    return sanitize_line(problem.site if problem.kind == problems.SITE_OFFLINE else problem.id)
