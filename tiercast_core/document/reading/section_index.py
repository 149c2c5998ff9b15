"""Finds the section of each application in the source files of a document, and summarises the content of the files.

Content is what remains without comments and layout. It includes the spelling of numbers, because the version 1.10 is
not the version 1.1. The module is pure.
"""

import functools
import hashlib
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from tiercast import errors
from tiercast.api import findings
from tiercast.common import decoding
from tiercast_core.document.compiler import upgrade
from tiercast_core.formats import document_stream, merge, positions

KEY = "applications"
Files = tuple[tuple[str, str], ...]


class UnreadableError(errors.UsageError):
    """A file cannot be divided into sections. `finding` has the cause and its position."""

    def __init__(self, finding: findings.Finding) -> None:
        position = positions.Position(finding.file, finding.line, finding.column)
        super().__init__(f"{position}: {finding.message}", hint=finding.hint)
        self.finding = finding


class EntryLineRange(msgspec.Struct, frozen=True):
    """The lines of one entry of a map in block style. Lines count from 0, and `end` is the first line after
    the entry.
    """

    start: int
    """The first line of the comments directly above the key, or else the line of the key."""
    key: int
    end: int
    margin: int


class YamlDocumentEntry(msgspec.Struct, frozen=True):
    """One YAML document of a file."""

    file: int
    start: int
    end: int
    keys: Mapping[str, EntryLineRange | None]
    """The top-level keys, with None if the map is in flow style."""
    sections: Mapping[str, EntryLineRange | None]
    """The applications, with None if their map is in flow style."""


class Index(msgspec.Struct, frozen=True):
    """The places and digests of a document's sections."""

    pieces: tuple[YamlDocumentEntry, ...]
    sections: Mapping[str, bytes]
    """The digest of each application's content."""
    rest: bytes
    """The digest of the content outside the sections."""
    grants: Any = None
    """The plain data under the key `grants`."""
    replace_settings: Mapping[str, bool] = {}
    """The `rollout.replace` of each application that sets it. The document's own setting has the empty name."""
    revert_settings: Mapping[str, bool] = {}
    """The same for `rollout.auto_revert`. A compiled document does not show whether `false` was written."""

    def piece_of(self, name: str) -> YamlDocumentEntry | None:
        return next((piece for piece in self.pieces if name in piece.sections), None)


def lines(file: tuple[str, str]) -> list[str]:
    """Split a file into lines, without a byte-order mark. The last item is empty if the file ends with a line break."""
    return _decode(*file).split("\n")


def parts(
    files: Files, *, needs_marks: bool = False, is_schema: bool = False
) -> Iterator[tuple[int, document_stream.Text, merge.ParsedPart]]:
    """Yield the number of the file, the text and the content of each YAML document. Raises `UsageError` if a file is
    unreadable.
    """
    collector, lost = findings.Findings(), document_stream.RejectedPaths([], [])
    for number, (name, written) in enumerate(files):
        whole = _decode(name, written)
        for text in (
            () if document_stream.is_blank(whole) else document_stream.split_documents(name, whole, collector, lost)
        ):
            text.is_schema = is_schema
            part = merge.read(text, needs_marks=needs_marks)
            _raise_first_error(collector)
            assert part is not None
            yield number, text, part


def check_formats(files: Files, *, is_schema: bool = False) -> list[findings.Finding]:
    """Return the warnings about the formats of a user's files. Raises `UsageError` if a file is unreadable, or is
    faulty JSON, which `parts` tolerates.
    """
    reported = [part.format_finding for _, _, part in parts(files, is_schema=is_schema) if part.format_finding]
    if failed := [one for one in reported if one.severity == "error"]:
        raise UnreadableError(failed[0])
    return reported


def data_with_spelling(part: merge.ParsedPart) -> dict[str, Any]:
    """Return the data of a YAML document, with each number and boolean as a `msgspec.Raw` in its own spelling."""
    return upgrade.with_nested_templates(_with_spelling(part.value, part.marks()))


@functools.lru_cache(maxsize=4)  # one change compares the active, the uploaded and the combined files
def build(files: Files) -> Index:
    """Index the files of a document. Raises `UsageError`, with the file and the line, if they are unreadable."""
    parsed, collector = list(parts(files, needs_marks=True)), findings.Findings()
    plain = merge.join([part for _, _, part in parsed], collector, document_stream.RejectedPaths([], []))
    _raise_first_error(collector)
    for _, _, part in parsed:
        if not isinstance(part.value.get(KEY), dict | None):
            hint = "write the name of each application as a key"
            finding = findings.Finding("S01", "error", (KEY,), f"`{KEY}` must be a map", hint)
            raise UnreadableError(at_position(finding, part.position((KEY,))))
    whole = join_data(part for _, _, part in parsed)
    sections = {name: _digest(section) for name, section in (whole.pop(KEY, None) or {}).items()}
    rest = {key: value for key, value in whole.items() if value != {}}
    pieces = tuple(itertools.starmap(_piece, parsed))
    switches = (dict(_rollout_switches(plain, key)) for key in ("replace", "auto_revert"))
    return Index(pieces, sections, _digest(rest), plain.get("grants"), *switches)


def _rollout_switches(plain: Mapping[str, Any], key: str) -> Iterator[tuple[str, bool]]:
    for name, section in (("", plain), *(plain.get(KEY) or {}).items()):
        rollout = section.get("rollout") if isinstance(section, Mapping) else None
        if isinstance(rollout, Mapping) and isinstance(value := rollout.get(key), bool):
            yield name, value


def at_position(finding: findings.Finding, position: positions.Position) -> findings.Finding:
    """Return an error or warning with another position."""
    return msgspec.structs.replace(finding, file=position.file, line=position.line, column=position.column)


def content(files: Files) -> dict[str, Any]:
    """Return the data of a valid document's files, in the form of `data_with_spelling`."""
    return join_data(part for _, _, part in parts(files, needs_marks=True))


def join_data(parsed: Iterable[merge.ParsedPart]) -> dict[str, Any]:
    """Return the `data_with_spelling` of a document that consists of several YAML documents."""
    whole: dict[str, Any] = {}
    for part in parsed:
        for key, value in data_with_spelling(part).items():
            whole[key] = whole[key] | value if isinstance(whole.get(key), dict) else value
    return whole


def _decode(name: str, text: str) -> str:
    try:
        return decoding.document(text.encode(errors="surrogatepass"))
    except decoding.NotTextError as error:
        place = positions.Position(name, error.line, error.column)
        raise errors.UsageError(f"{place}: the file is not {error.expected_encoding}", hint=error.hint) from None


def _raise_first_error(collector: findings.Findings) -> None:
    if failed := [one for one in collector.result() if one.severity == "error"]:
        raise UnreadableError(min(failed, key=lambda one: (one.line, one.column)))


def _with_spelling(value: Any, mark: Any) -> Any:  # noqa: ANN401 plain data, and a mark of the same shape
    if isinstance(value, dict):
        return {key: _with_spelling(item, mark.below[key]) for key, item in value.items()}
    if isinstance(value, list):
        return list(map(_with_spelling, value, mark.below, strict=False))
    return msgspec.Raw(mark.written) if mark.written and value is not None else value


def _digest(value: object) -> bytes:
    return hashlib.sha256(msgspec.json.encode(value, order="sorted")).digest()


def _piece(file: int, text: document_stream.Text, part: merge.ParsedPart) -> YamlDocumentEntry:
    own, root, offset = text.text.removesuffix("\n").split("\n"), part.marks(), text.lines_before
    keys = entry_ranges(own, root, len(own), offset)
    sections: Mapping[str, EntryLineRange | None] = {}
    if KEY in keys:
        outer, mark = keys[KEY], positions.nearest(root, (KEY,))[0]
        sections = entry_ranges(own, mark, None if outer is None else outer.end - offset, offset)
    return YamlDocumentEntry(file, offset, offset + len(own), keys, sections)


def entry_ranges(
    own: Sequence[str], mark: positions.PositionNode, end: int | None, offset: int
) -> dict[str, EntryLineRange | None]:
    """Return the lines of each entry of a map that ends before the line `end`, if it has lines of its own."""
    entries = mark.below if isinstance(mark.below, dict) else {}
    starts = [(one.key_line - 1, one.key_column - 1) for one in entries.values()]
    if end is None or starts[:1] != [(mark.line - 1, mark.column - 1)]:
        return dict.fromkeys(entries)
    limits = [*(line for line, _ in starts[1:]), end]
    return {
        name: _block(own, key, limit, margin, offset)
        for name, (key, margin), limit in zip(entries, starts, limits, strict=True)
    }


def _block(own: Sequence[str], key: int, end: int, margin: int, offset: int) -> EntryLineRange:
    start = key
    while start and own[start - 1].startswith(" " * margin + "#"):
        start -= 1
    while end > key + 1 and _belongs_to_next_entry(own[end - 1], margin):
        end -= 1
    return EntryLineRange(start + offset, key + offset, end + offset, margin)


def _belongs_to_next_entry(line: str, margin: int) -> bool:
    """Return whether a line at the end of an entry belongs to what follows it."""
    return not line.strip() or line[: margin + 1].lstrip().startswith("#") or line.rstrip() == "..."
