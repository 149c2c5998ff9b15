"""Reads a program's log in pages. Reading can start at a given time, at the last lines or at the previous run.

The size of a page is limited, regardless of what the program wrote. A client that passes each page's `next` cursor
to the following request gets every line once. If lines were deleted between two requests, the page has `lost` set.
API tokens and join tokens are redacted.
"""

import contextlib
import datetime as dt
import os
import pathlib
from collections.abc import Iterator

from nodeagent.supervision import log_index, log_writer
from tiercast.api import program_messages
from tiercast.common import redaction

PAGE_BYTES = 128 * 1024  # each may take six in JSON, and an answer has room for 1 MiB
PAGE_LINES = 4000
BLOCK_BYTES = 64 * 1024
_TRIES = 5  # a rotation takes microseconds
_UNCUT = 200  # longer than any text that is redacted


class _Part:
    """The current or the rotated log file, with its position in the program's whole output."""

    def __init__(self, path: pathlib.Path, open_files: contextlib.ExitStack) -> None:
        self.text: int = _open(path, open_files)
        self.index = log_index.Index(_open(log_index.index_path(path), open_files, missing="/dev/null"))
        stat = os.fstat(self.text)
        self.size, self.inode = stat.st_size, stat.st_ino
        self.position: int = self.index.position


def _open(path: pathlib.Path, open_files: contextlib.ExitStack, missing: str = "") -> int:
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        if not missing:
            raise
        descriptor = os.open(missing, os.O_RDONLY | os.O_CLOEXEC)
    open_files.callback(os.close, descriptor)
    return descriptor


class _Log:
    """The rotated and the current log file, read as one text."""

    def __init__(self, path: pathlib.Path, open_files: contextlib.ExitStack) -> None:
        """Open the log. Raises `FileNotFoundError` if it does not exist."""
        self.parts = _parts(path, open_files)
        self.begin = self.parts[0].position
        self.end = self.parts[-1].position + self.parts[-1].size
        self.birth = self.parts[-1].index.birth

    def read(self, position: int, size: int) -> bytes:
        data = b""
        for part in self.parts:
            index = position + len(data) - part.position
            if 0 <= index < part.size and len(data) < size:
                data += os.pread(part.text, min(size - len(data), part.size - index), index)
        return data

    def time_at(self, position: int) -> int | None:
        part = next(item for item in reversed(self.parts) if position >= item.position)
        return part.index.when(position - part.position)

    def position_since(self, wall_ms: int) -> int:
        """Return the position in the log from which to search for lines that were written at or after `wall_ms`."""
        for part in self.parts:
            if not len(part.index):
                return part.position
            if (start := part.index.since(wall_ms)) is not None:
                return part.position + start
        return self.end

    def run_starts(self) -> Iterator[int]:
        """Yield the log position at which each run of the program begins, starting with the latest run."""
        for part in reversed(self.parts):
            yield from (part.position + start for start in part.index.beginnings())

    def last_lines(self, count: int, end: int) -> int:
        """Go back `count` lines from the log position `end`, and return the position reached."""
        position, left = end, count + (self.read(end - 1, 1) == b"\n")
        while position > self.begin and left > 0:
            start = max(self.begin, position - BLOCK_BYTES)
            block = self.read(start, position - start)
            cut = len(block)
            while left and (cut := block.rfind(b"\n", 0, cut)) >= 0:
                left -= 1
            if not left:
                return start + cut + 1
            position = start
        return position


def _parts(path: pathlib.Path, open_files: contextlib.ExitStack) -> tuple[_Part, ...]:
    """Open a program's rotated and current log files, and return them in that order. If there is a gap between the
    two files, return only the current file.
    """
    newer = None
    for _ in range(_TRIES):
        try:
            newer = _Part(path, open_files)
        except FileNotFoundError:
            continue
        try:
            older = _Part(log_writer.rotated_path(path), open_files)
        except FileNotFoundError:
            return (newer,)
        ends = older.position + older.size
        if older.inode != newer.inode and (not older.index.birth or ends == newer.position):
            older.position = newer.position - older.size
            return (older, newer)
    return (newer or _Part(path, open_files),)


def read(path: pathlib.Path, wanted: program_messages.LogRange) -> program_messages.LogPage:
    """Return one page of the log at `path`. Raises `FileNotFoundError` if the log does not exist, or `LookupError`
    if `wanted` asks for the previous run and there is none.
    """
    with contextlib.ExitStack() as open_files:
        log = _Log(path, open_files)
        start, end, lost = _selected_range(log, wanted)
        return _page(log, wanted, (start, end, lost))


def _selected_range(log: _Log, wanted: program_messages.LogRange) -> tuple[int, int | None, bool]:
    """Return the part of the log that `wanted` selects: its start position, its end position (None for the end of
    the log), and whether earlier lines have been deleted.
    """
    if wanted.after:
        return _span_from_cursor(log, wanted.after)
    start, end, lost = log.begin, None, False
    if wanted.previous:
        runs = log.run_starts()
        end = next(runs, log.begin)
        begun = next(runs, None)
        start, lost = (log.begin, log.begin > 0) if begun is None else (begun, False)
        if start == end and begun is None:
            raise LookupError("the log contains no previous run of the program")
    if wanted.since:
        start = max(start, log.position_since(int(wanted.since * 1000)))
    if wanted.tail >= 0:
        last = log.last_lines(wanted.tail, log.end if end is None else end)
        start, lost = max(start, last), lost and last <= start
    return start, end, lost


def _span_from_cursor(log: _Log, after: str) -> tuple[int, int | None, bool]:
    birth, position, end = (int(word) if word else None for word in (after + "..").split(".")[:3])
    if birth != log.birth or position is None or not log.begin <= position <= log.end:
        return log.begin, None if end is None or birth != log.birth else end, True
    return position, end, False


def _page(log: _Log, wanted: program_messages.LogRange, span: tuple[int, int | None, bool]) -> program_messages.LogPage:
    start, end, lost = span
    last = log.end if end is None else min(end, log.end)
    data = log.read(start, min(PAGE_BYTES, last - start))
    if start + len(data) < last or (wanted.follow and end is None):
        data = data[: _page_length(data, full=len(data) == PAGE_BYTES)]
    lines: list[program_messages.LogLine] = []
    position = start
    for raw in data.split(b"\n")[: PAGE_LINES + 1]:
        if position - start >= len(data) or len(lines) == PAGE_LINES:
            break
        lines.append(_line(log.time_at(position), raw))
        position += len(raw) + 1
    position = min(position, start + len(data))
    selected = tuple(line for line in lines if line.at is None or line.at >= wanted.since)
    next_cursor = f"{log.birth}.{position}" + ("" if end is None else f".{end}")
    return program_messages.LogPage(selected, next_cursor, more=position < last and bool(data), lost=lost)


def _page_length(data: bytes, *, full: bool) -> int:
    """Return how many bytes of `data` to put into a page of the log, so that the page ends with a complete line.

    `full` means that `data` fills the whole page. If a full page contains no line break, the line is cut at a space
    if possible, because a secret that is cut in two would not be redacted.
    """
    line_end = data.rfind(b"\n") + 1
    if line_end or not full:
        return line_end
    last_space = data.rfind(b" ", len(data) - _UNCUT)
    return last_space + 1 if last_space >= 0 else len(data)


def _line(wall_ms: int | None, raw: bytes) -> program_messages.LogLine:
    text = redaction.redact_tokens(raw.removesuffix(b"\r").decode(errors="replace"))
    return program_messages.LogLine(_json_log_timestamp(text) if wall_ms is None else wall_ms / 1000, text)


def _json_log_timestamp(text: str) -> float | None:
    """Return the timestamp in a line of Tiercast's own JSON logs, or None for any other line."""
    if text.startswith('{"time":"'):
        with contextlib.suppress(ValueError):
            return dt.datetime.fromisoformat(text[9:33]).timestamp()
    return None
