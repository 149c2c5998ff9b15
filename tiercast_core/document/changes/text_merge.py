"""Combines two edits of the same text. The result is only a candidate: the caller must validate it."""

import re
from collections.abc import Callable

from tiercast_core.formats import line_diff

_WORD = re.compile(r"[^\s,\[\]{}]+|.", re.DOTALL)


def merge(common: str, one: str, other: str) -> str | None:
    """Merge `one` and `other`, which are two edited versions of `common`. Return None if they change the same
    word differently.

    Edits of the same line are merged word by word, because JSON and flow-style YAML put several values on one line.
    """
    by_line = _merge_parts(common, one, other, lambda text: text.splitlines(keepends=True))
    return _merge_parts(common, one, other, _WORD.findall) if by_line is None else by_line


def _merge_parts(common: str, one: str, other: str, split: Callable[[str], list[str]]) -> str | None:
    parts = split(common)
    result: list[str] = []
    position = 0
    for start, end, replacement in sorted(_edits(parts, split(one)) | _edits(parts, split(other))):
        if start < position:
            return None
        result += (*parts[position:start], *replacement)
        position = end
    return "".join((*result, *parts[position:]))


def _edits(old: list[str], new: list[str]) -> set[tuple[int, int, tuple[str, ...]]]:
    return {
        (start, end, tuple(new[new_start:new_end]))
        for start, end, new_start, new_end in line_diff.changed_regions(old, new)
    }
