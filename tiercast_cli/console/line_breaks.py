"""Breaks long lines between words, because a terminal would break them in the middle of a word."""

import re

INDENT = "  "
_COLOUR_CODE = re.compile(r"\x1b\[[0-9;]*m")
_VERBATIM = re.compile(r" +\d* \| | *(?:sudo )?tiercast ")
"""Matches a quoted source line, the line that points into it, and a command that the user may copy."""
_WORD = re.compile(r"( *)((?<=: )tiercast .*|(?:`[^`]*`|[^ ])+)")
"""Matches a word with the spaces before it. A command counts as one word, so that the user can copy it."""


def wrap(text: str, columns: int) -> str:
    """Return the text with its lines broken to fit into `columns`. Continuation lines are indented, and a word that
    is longer than a line stays whole.
    """
    return "\n".join(_fitted_line(line, columns) for line in text.split("\n"))


def _fitted_line(line: str, columns: int) -> str:
    if _width(line) <= columns or _VERBATIM.match(line):
        return line
    plain = _COLOUR_CODE.sub("", line)
    margin = " " * min(len(plain) - len(plain.lstrip(" ")), columns // 2) + INDENT
    parts: list[str] = []
    used = 0
    for gap, word in _WORD.findall(line.rstrip()):
        if used > len(margin) and used + len(gap) + _width(word) > columns:
            parts += ("\n", margin, word)
            used = len(margin) + _width(word)
        else:
            parts += (gap, word)
            used += len(gap) + _width(word)
    return "".join(parts)


def _width(text: str) -> int:
    return len(_COLOUR_CODE.sub("", text))
