"""Puts back the comments that a merge of source files has lost by writing entries anew. The module is pure."""

import bisect
import collections
import contextlib
import re
from collections.abc import Iterator, Sequence

import yaml

from tiercast_core.document.reading import section_index
from tiercast_core.formats import positions

_COMMENT = re.compile(r"(?<!\S)#.*")
_UNUSUAL = re.compile(r"[^\n -~]|(?<=\\u)[dD]")
"""The characters and escapes that libyaml rejects, or counts differently from Python."""

_Path = tuple[int | str, ...]
"""The number of a YAML document, followed by the keys that lead to an entry."""


def restore(merged: str, common: str, one: str, other: str) -> str:
    """Return the text `merged` with every comment that neither `one` nor `other` has removed from `common`. A missing
    comment gets a line of its own above its entry, or else above the nearest entry that contains it.
    """
    result, old, first, second = (_File(text) for text in (merged, common, one, other))
    removed = (old.counts - first.counts) | (old.counts - second.counts)
    added = (first.counts - old.counts) | (second.counts - old.counts)
    if not (missing := old.counts - removed + added - result.counts):
        return merged
    key_lines, present = {path: line for line, path in result.key_lines()}, set(result.comments_with_paths())
    inserted: dict[int, list[str]] = collections.defaultdict(list)
    for file in (second, first):
        comments = [entry for entry in file.comments_with_paths() if entry not in present]
        present.update(comments)
        for path, comment in comments:
            if missing[comment]:
                missing[comment] -= 1
                prefixes = (path[:length] for length in range(len(path), 0, -1))
                inserted[next((key_lines[one] for one in prefixes if one in key_lines), 0)].append(comment)
    inserted[0] += missing.elements()
    lines: list[str] = []
    for number, line in enumerate(result.lines):
        margin = " " * (len(line) - len(line.lstrip()))
        lines += (*(margin + comment for comment in inserted.get(number, ())), line)
    return "\n".join(lines)


class _File:
    """The comments of a readable file."""

    def __init__(self, text: str) -> None:
        self._text, self.lines = text, section_index.lines(("", text))
        masked = _without_strings("\n".join(self.lines)).split("\n") if "#" in text else ()
        self._comments = {
            number: self.lines[number][match.start() :].rstrip()
            for number, line in enumerate(masked)
            if (match := _COMMENT.search(line))
        }
        self.counts = collections.Counter(self._comments.values())

    def key_lines(self) -> Iterator[tuple[int, _Path]]:
        """Yield the line and the path of each key that begins a line, in the order of the file."""
        for number, (_, text, part) in enumerate(section_index.parts((("", self._text),), needs_marks=True)):
            yield from _keys_below(self.lines, part.marks(), (number,), text.lines_before)

    def comments_with_paths(self) -> Iterator[tuple[_Path, str]]:
        """Yield each comment with the entry that it stands in or above."""
        keys = list(self.key_lines()) if self._comments else []
        content = [number for number, line in enumerate(self.lines) if line.strip()[:1] not in {"", "#"}]
        for number, comment in self._comments.items():
            subject = content[min(bisect.bisect_left(content, number), len(content) - 1)]
            index = bisect.bisect_right(keys, subject, key=lambda key: key[0])
            yield keys[index - 1][1] if index else (), comment


def _keys_below(
    lines: Sequence[str], mark: positions.PositionNode, path: _Path, offset: int
) -> Iterator[tuple[int, _Path]]:
    for key, below in mark.below.items() if isinstance(mark.below, dict) else ():
        if not lines[line := offset + below.key_line - 1][: below.key_column - 1].strip():
            yield line, (*path, key)
        yield from _keys_below(lines, below, (*path, key), offset)


def _without_strings(text: str) -> str:
    """Return a text of the same shape in which a `#` inside a quoted string or a block scalar is masked."""
    plain = _UNUSUAL.sub("0", text.replace("\t", " "))
    pieces, position = list[str](), 0
    with contextlib.suppress(yaml.YAMLError):  # in the rest of the file, a string may then pass for a comment
        for event in yaml.parse(plain, Loader=yaml.CSafeLoader):
            if isinstance(event, yaml.ScalarEvent) and event.style and event.start_mark and event.end_mark:
                start, end = event.start_mark.index, event.end_mark.index
                if event.style in "|>":  # the header of a block can have a comment
                    start += len(plain[start:end].partition("\n")[0])
                pieces += (plain[position:start], plain[start:end].replace("#", "0"))
                position = end
    return "".join((*pieces, plain[position:]))
