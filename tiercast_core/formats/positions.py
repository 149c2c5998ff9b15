"""Records the position of each value in a text, so that every finding has a file, line and column.

A path that the text does not contain gets the position of its nearest ancestor in the text.
"""

from typing import Final

import msgspec

from tiercast.api import findings

RESET: Final = "!reset"
OVERRIDE: Final = "!override"


class PositionNode(msgspec.Struct, frozen=True, gc=False):
    """The source position of one value and of its key, together with the positions of the values nested in it.
    Lines and columns start at 1.
    """

    line: int
    column: int
    key_line: int = 0
    key_column: int = 0
    below: dict[str, PositionNode] | list[PositionNode] | None = None
    written: str = ""
    """The original spelling of a number, boolean or null, such as `0644` for the number 644. In a settings
    file, an unquoted text has its spelling too.
    """
    has_text_key: bool = True
    """False if a settings file has a number, a boolean or null as this value's key."""
    tag: str = ""
    """`RESET` or `OVERRIDE`, if a settings file has given the value that tag."""


class Position(msgspec.Struct, frozen=True, order=True):
    """A position in a file."""

    file: str
    line: int = 1
    column: int = 1

    def __str__(self) -> str:
        return f"{self.file}:{self.line}:{self.column}"


def at_key(file: str, mark: PositionNode) -> Position:
    """Return the position of a value's key, or the position of the value itself if it has no key."""
    if mark.key_line:
        return Position(file, mark.key_line, mark.key_column)
    return Position(file, mark.line, mark.column)


def nearest(root: PositionNode, path: findings.Path) -> tuple[PositionNode, bool]:
    """Return the position of a path or of its nearest existing ancestor, and whether the whole path exists."""
    mark = root
    for part in path:
        below = _below(mark, part)
        if below is None:
            return mark, False
        mark = below
    return mark, True


def locate(file: str, root: PositionNode, path: findings.Path, *, key: bool = False) -> Position:
    """Return the position of a scalar value. For a map or list, or if `key` is set, return the position of its
    key.
    """
    mark, is_exact = nearest(root, path)
    if mark is root:
        return Position(file)
    if is_exact and not key and mark.below is None:
        return Position(file, mark.line, mark.column)
    return at_key(file, mark)


def next_position(root: PositionNode, path: findings.Path) -> tuple[int, int] | None:
    """Find the value that follows the value at `path` in the text, and return its line and column. Return None if
    no value follows.
    """
    result, mark = None, root
    for part in path:
        below = _below(mark, part)
        if below is None:
            break
        siblings = mark.below.values() if isinstance(mark.below, dict) else mark.below or ()
        later = (place for item in siblings if (place := _start(item)) > _start(below))
        result, mark = min(later, default=result), below
    return result


def _start(mark: PositionNode) -> tuple[int, int]:
    return (mark.key_line, mark.key_column) if mark.key_line else (mark.line, mark.column)


def _below(mark: PositionNode, part: str | int) -> PositionNode | None:
    if isinstance(part, str):
        return mark.below.get(part) if isinstance(mark.below, dict) else None
    return mark.below[part] if isinstance(mark.below, list) and part < len(mark.below) else None
