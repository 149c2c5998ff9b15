"""Changed texts as lines for a terminal: bounded, and with what the eye cannot tell apart written as escapes.

Pure. Laws: a line that is cut shows the place where it differs; a removed and an added line that differ never look the same;
no character that moves a cursor is left in a line.
"""

import json
import unicodedata
from collections.abc import Iterator, Sequence

from coordinator.config.changes import text_changes
from coordinator.support import wording

LINES = 40  # of one text, unless everything is asked for
LINES_ALL = 200  # of all texts together
CHARACTERS = 160  # of a line
BEFORE = 40  # characters shown before the first one that differs
INDENT = "    "


class Room:
    """Lines that may still be shown, and how many were left out."""

    def __init__(self, *, full: bool) -> None:
        self.full = full
        self.lines = LINES_ALL
        self.left_out = 0


def block(change: text_changes.TextChange, room: Room) -> str:
    """A heading and the lines that differ, indented."""
    head = f"{change.what}: {change.path} +{change.added} -{change.removed}"
    most = len(change.lines) if room.full else min(LINES, room.lines)
    shown = [INDENT + line for line in _readable(change.lines[:most], cut=not room.full)]
    room.lines -= len(shown)
    left = len(change.lines) - most
    if left > 0:
        room.left_out += left
        shown.append(INDENT + wording.and_more(left, "line"))
    return "\n".join([head, *shown])


def _readable(lines: Sequence[str], *, cut: bool) -> Iterator[str]:
    """Each removed line is compared with the added line that stands in its place."""
    start = 0
    while start < len(lines):
        removed = _run(lines, start, "-")
        added = _run(lines, start + removed, "+")
        if not removed:
            yield _line(lines[start], "", cut=cut)
            start += 1
            continue
        gone, come = lines[start : start + removed], lines[start + removed : start + removed + added]
        for some, others in ((gone, come), (come, gone)):
            for index, line in enumerate(some):
                yield _line(line, others[index] if index < len(others) else "", cut=cut)
        start += removed + added


def _run(lines: Sequence[str], start: int, sign: str) -> int:
    end = start
    while end < len(lines) and lines[end].startswith(sign):
        end += 1
    return end - start


def _line(line: str, other: str, *, cut: bool) -> str:
    """`other` is the line in its place on the other side, empty where there is none."""
    sign, text, beside = line[:1], line[1:], other[1:]
    if sign == "@":
        return line
    if cut and len(text) > CHARACTERS:
        common = _common(text, beside) if other else 0
        start = max(0, min(common - BEFORE, len(text) - CHARACTERS))
        text, beside = _window(text, start), _window(beside, start)
    if other and (_seen(text) == _seen(beside) or _tabbed(text, beside)):
        return sign + json.dumps(text)
    return sign + visible(text)


def _common(text: str, other: str) -> int:
    """How many characters both begin with."""
    pairs = enumerate(zip(text, other, strict=False))
    return next((place for place, (item, two) in pairs if item != two), min(len(text), len(other)))


def _window(text: str, start: int) -> str:
    end = start + CHARACTERS
    return f"{'...' if start else ''}{text[start:end]}{'...' if len(text) > end else ''}"


def _seen(text: str) -> str:
    """What a reader sees of it."""
    return unicodedata.normalize("NFKC", text.expandtabs().rstrip())


def _tabbed(text: str, other: str) -> bool:
    """Whether only their gaps differ, some of which are tabs: a tab looks like blanks."""
    return "\t" in text + other and text.split() == other.split()


def visible(text: str) -> str:
    """Characters without a shape of their own as escapes; tabs stay."""
    if text.isprintable():
        return text
    return "".join(item if item.isprintable() or item == "\t" else json.dumps(item)[1:-1] for item in text)
