"""Combines two edits of the same text, line by line. The result is only a candidate: the caller must validate it."""

from coordinator.config.changes import line_diff


def merged(common: str, one: str, other: str) -> str | None:
    """Merge `one` and `other`, which are two edited versions of `common`. Return None if they change the same
    line differently.
    """
    lines = common.splitlines(keepends=True)
    result: list[str] = []
    position = 0
    for start, end, replacement in sorted(_edits(lines, one) | _edits(lines, other)):
        if start < position:
            return None
        result += (*lines[position:start], *replacement)
        position = end
    return "".join((*result, *lines[position:]))


def _edits(old: list[str], text: str) -> set[tuple[int, int, tuple[str, ...]]]:
    new = text.splitlines(keepends=True)
    return {
        (start, end, tuple(new[new_start:new_end]))
        for start, end, new_start, new_end in line_diff.regions(old, new)
    }
