"""Formats changed texts for a terminal, with size limits and with escapes for invisible differences.

A shortened line includes the part that differs. If a removed line and an added line differ, they never look the
same. The output contains no character that moves the cursor.
"""

import json
import unicodedata
from collections.abc import Iterator, Sequence

from tiercast.common import wording
from tiercast_core.document.changes import text_changes
from tiercast_core.support import prefixes

LINES = 40  # of one text, unless everything is requested
LINES_ALL = 200  # of all texts together
CHARACTERS = 160  # of a line
BEFORE = 40  # characters shown before the first one that differs
INDENT = "    "


class LineBudget:
    """Tracks how many more diff lines a plan may show, and how many lines have been omitted."""

    def __init__(self, *, full: bool) -> None:
        self.full = full
        self.lines = LINES_ALL
        self.left_out = 0


def format_diff_block(change: text_changes.TextChange, room: LineBudget) -> str:
    """Format one changed text for the terminal: a heading, followed by the indented lines of the diff."""
    head = f"{change.what}: {change.path} +{change.added} -{change.removed}"
    most = len(change.lines) if room.full else min(LINES, room.lines)
    lines = [INDENT + line for line in _display_lines(change.lines[:most], cut=not room.full)]
    room.lines -= len(lines)
    omitted = len(change.lines) - most
    if omitted > 0:
        room.left_out += omitted
        lines.append(INDENT + wording.and_more(omitted, "line"))
    return "\n".join([head, *lines])


def _display_lines(lines: Sequence[str], *, cut: bool) -> Iterator[str]:
    """Yield the lines of a diff for display. Each removed line is paired with the added line that replaces it, so
    that their difference can be made visible.
    """
    start = 0
    while start < len(lines):
        removed = _count_lines_with_sign(lines, start, "-")
        added = _count_lines_with_sign(lines, start + removed, "+")
        if not removed:
            yield _format_diff_line(lines[start], "", cut=cut)
            start += 1
            continue
        old_lines = lines[start : start + removed]
        new_lines = lines[start + removed : start + removed + added]
        for some, others in ((old_lines, new_lines), (new_lines, old_lines)):
            for index, line in enumerate(some):
                yield _format_diff_line(line, others[index] if index < len(others) else "", cut=cut)
        start += removed + added


def _count_lines_with_sign(lines: Sequence[str], start: int, sign: str) -> int:
    end = start
    while end < len(lines) and lines[end].startswith(sign):
        end += 1
    return end - start


def _format_diff_line(line: str, other: str, *, cut: bool) -> str:
    """Format one line of a diff for the terminal. `other` is the line's counterpart on the other side of the diff,
    or empty if there is none. If `cut` is set, a long line is shortened to the part that differs.
    """
    sign, text, other_text = line[:1], line[1:], other[1:]
    if sign == "@":
        return line
    if cut and len(text) > CHARACTERS:
        common = len(prefixes.common((text, other_text))) if other else 0
        start = max(0, min(common - BEFORE, len(text) - CHARACTERS))
        text, other_text = _clip_line(text, start), _clip_line(other_text, start)
    if other and (_as_displayed(text) == _as_displayed(other_text) or _differs_in_tabs(text, other_text)):
        return sign + json.dumps(text)
    return sign + escape_invisible(text)


def _clip_line(text: str, start: int) -> str:
    end = start + CHARACTERS
    return f"{'...' if start else ''}{text[start:end]}{'...' if len(text) > end else ''}"


def _as_displayed(text: str) -> str:
    """Normalise the text to how it looks on screen: expand tabs, strip trailing white space and apply NFKC."""
    return unicodedata.normalize("NFKC", text.expandtabs().rstrip())


def _differs_in_tabs(text: str, other: str) -> bool:
    """Return whether the texts differ only in white space that includes tabs, which look like spaces."""
    return "\t" in text + other and text.split() == other.split()


def escape_invisible(text: str) -> str:
    """Replace invisible characters other than tabs with escape sequences."""
    if text.isprintable():
        return text
    return "".join(item if item.isprintable() or item == "\t" else json.dumps(item)[1:-1] for item in text)
