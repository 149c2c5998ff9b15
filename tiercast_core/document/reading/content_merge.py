"""Combines two edits of a source file by its content. The module is pure.

A merge of texts keeps comments and layout, but it misplaces an edit among similar entries, and it repeats what both
sides have added. Its result is therefore compared with the merged content. If the two differ, only the entries that
must change are written anew, and their comments move above them.
"""

import contextlib
import functools
import itertools
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec

from tiercast import errors
from tiercast_core.document.reading import lost_comments, section_index
from tiercast_core.formats import positions, yaml_output

_MISSING: Final = sentinel("_MISSING")
_CONTAINERS: Final = frozenset(
    {"variables", "labels", "params", "environment", "rollout", "sites", "servers", "roles", "templates"}
)
"""The keys whose map exists only for its entries, so that a missing map equals an empty one."""
_ROLE_LISTS: Final = re.compile(r"/structure/.*|.*/servers/[^/]+/roles")
_GRANT_LISTS: Final = re.compile(r"/grants/[^/]+/(users|keys)")

_Edit = tuple[int, int, list[str]]
"""The first line to replace, the line after the last one, and the new lines."""


class _ConflictError(Exception):
    """Both sides have changed the same value."""


def merge(common: str, one: str, other: str, candidate: str | None, *, other_wins: bool = False) -> str | None:
    """Return the file `other` with the edits that `one` has made to `common`. `candidate` is the merge of the texts.
    It is the result if it has the right content, or if both sides have edited the same list or string. With
    `other_wins`, a value that both sides have edited stays as it is in `other`.
    """
    versions = [read_documents(text) for text in (common, one, other)]
    if not all(versions) or len(set(map(len, versions))) > 1:
        return candidate
    try:
        merged = tuple(
            _merge_value(old, first, second, "", other_wins=other_wins)
            for old, first, second in zip(*versions, strict=True)
        )
    except _ConflictError:
        return candidate
    if candidate is not None and read_documents(candidate) == merged:
        return candidate
    for text in itertools.chain((other, one), _rewritten_texts(other, merged)):
        if read_documents(text) == merged:
            commented = lost_comments.restore(text, common, one, other)
            if read_documents(commented) == merged:
                return commented
    return None


def with_content(text: str, content: tuple[dict[str, Any], ...]) -> str | None:
    """Return a file with other content, in the form of `read_documents`. Return None if it cannot be written."""
    if read_documents(text) == content:
        return text
    expected = read_documents("---\n".join(map(yaml_output.dump, content)))
    if len(expected) != len(content):
        return None
    return next((one for one in _rewritten_texts(text, expected) if read_documents(one) == expected), None)


@functools.lru_cache(maxsize=4)  # a change is merged into the active and into the staged file
def read_documents(text: str) -> tuple[dict[str, Any], ...]:
    """Return the content of each YAML document of a file, or nothing if the file is unreadable."""
    try:
        parts = section_index.parts((("", text),), needs_marks=True)
        return tuple(section_index.data_with_spelling(part) for _, _, part in parts)
    except errors.UsageError:
        return ()


def _merge_value(old: Any, one: Any, other: Any, path: str, *, other_wins: bool) -> Any:  # noqa: ANN401 plain data
    if one in (old, other):
        return other
    if other == old:
        return one
    is_removed = one is _MISSING or other is _MISSING
    present = [value for value in (old, one, other) if value is not _MISSING]
    if all(isinstance(value, dict) for value in present) and (not is_removed or path.rpartition("/")[2] in _CONTAINERS):
        maps: list[Any] = [{} if value is _MISSING else value for value in (old, one, other)]
        entries = {
            key: _merge_value(
                maps[0].get(key, _MISSING),
                maps[1].get(key, _MISSING),
                maps[2].get(key, _MISSING),
                f"{path}/{key}",
                other_wins=other_wins,
            )
            for key in maps[2] | maps[1]
        }
        return {key: value for key, value in entries.items() if value is not _MISSING} or (
            _MISSING if is_removed else {}
        )
    if all(isinstance(value, list) for value in present) and not is_removed and _ROLE_LISTS.fullmatch(path):
        before = [] if old is _MISSING else old
        remaining = [role for role in other if role in one or role not in before]
        return remaining + [role for role in one if role not in other and role not in before]
    if all(isinstance(value, list) for value in present) and _GRANT_LISTS.fullmatch(path):
        granted = _merge_grant_list(*([] if value is _MISSING else value for value in (old, one, other)))
        if granted or path.endswith("/keys"):  # a grant needs at least one user
            return granted
    if other_wins:
        return other
    raise _ConflictError


def _merge_grant_list(old: list[Any], one: list[Any], other: list[Any]) -> list[Any]:
    """Merge the users or the key prefixes of a grant, so that no entry returns that either side has removed. If both
    sides have added or removed the same entry, `other` has revised the edit of `one`, whose other additions therefore
    lapse.
    """
    removed = [entry for entry in old if entry not in one]
    added = [entry for entry in one if entry not in old]
    is_revised = any(entry not in other for entry in removed) or any(entry in other for entry in added)
    return [entry for entry in other if entry not in removed] + ([] if is_revised else added)


def _rewritten_texts(text: str, merged: Sequence[dict[str, Any]]) -> Iterator[str]:
    """Yield versions of a file with other content, starting with the one that keeps most of the text."""
    if text.lstrip().startswith("{") and len(merged) == 1:
        with contextlib.suppress(msgspec.DecodeError):  # YAML in flow style can have numbers that JSON cannot spell
            yield msgspec.json.format(msgspec.json.encode(merged[0]), indent=2).decode() + "\n"
    lines, edits = section_index.lines(("", text)), list[_Edit]()
    parts = section_index.parts((("", text),), needs_marks=True)
    for (_, document, part), old, new in zip(parts, read_documents(text), merged, strict=True):
        own, offset = document.text.removesuffix("\n").split("\n"), document.lines_before
        found = _edits_of_map(own, part.marks(), len(own), old, new) or ()
        edits += ((start + offset, end + offset, replacement) for start, end, replacement in found)
    for start, end, replacement in reversed(edits):
        lines[start:end] = replacement
    yield "\n".join(lines)
    yield "---\n".join(map(yaml_output.dump, merged))


def _edits_of_map(
    lines: Sequence[str], mark: positions.PositionNode, end: int, old: object, new: object
) -> list[_Edit] | None:
    """Return the edits of a map that ends before the line `end`, in the order of the file. Return None if the value
    must be written as a whole, because it is not a map in block style.
    """
    if not (isinstance(old, dict) and isinstance(new, dict) and isinstance(mark.below, dict) and old and new):
        return None
    entries = {key: entry for key, entry in section_index.entry_ranges(lines, mark, end, 0).items() if entry}
    if not entries:
        return None
    edits, last = list[_Edit](), entries[next(reversed(entries))]
    for key, entry in entries.items():
        if key not in new:
            edits.append((entry.start, entry.end, []))
        elif old.get(key) != new[key]:
            inner = _edits_of_map(lines, mark.below[key], entry.end, old.get(key), new[key])
            edits += inner or [(entry.key, entry.end, _to_lines({key: new[key]}, entry.margin))]
    if added := {key: value for key, value in new.items() if key not in mark.below}:
        edits.append((last.end, last.end, _to_lines(added, last.margin)))
    return edits


def _to_lines(entries: dict[str, Any], margin: int) -> list[str]:
    return [line and " " * margin + line for line in yaml_output.dump(entries).split("\n")[:-1]]
