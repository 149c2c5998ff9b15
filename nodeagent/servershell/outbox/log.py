"""Stores the entries of one outbox in a directory. The methods block, so callers run them in a thread, one at a time.

Each file is named after its first entry. A process never appends to the file of an earlier process, but begins a new
run. An ID is therefore not used twice, even if the disk was restored from an image or a write has failed.

Invariants:

- `append` returns only after the entries are on disk.
- A file is deleted only if a receipt has just confirmed all of its entries.
- The entries of at most one file are in memory.
"""

import bisect
import contextlib
import hashlib
import os
import pathlib
import re
from collections.abc import Sequence

import msgspec

from coordinator import effects, limits
from coordinator.host import disk, logs
from coordinator.propagation.outbox import messages, records
from coordinator.support import backlog

FILE_BYTES, FILE_ENTRIES = 1024 * 1024, 2000
TEMPLATE, DELIVERED, DAMAGED = "prefix", "delivered", ".damaged"

_LOG = logs.Log("outbox")
_NAME = re.compile(rf"({messages.RUN_PATTERN})-(\d{{10}})")
_LATEST_RUN_S = 0xF0000000  # a clock beyond the year 2097 must not make the names longer


class _File(msgspec.Struct):
    first: messages.Position
    last: messages.Position
    size_bytes: int
    touched: float
    """When an entry of the file was last written or delivered, as Unix time."""

    @property
    def entries(self) -> int:
        return self.last.number - self.first.number + 1


class Log:
    """The files of one outbox."""

    def __init__(
        self, root: pathlib.Path, template: str, clock: effects.Clock, random: effects.Random
    ) -> None:
        """Open or create the outbox. Raises `OSError` on failure."""
        self.template, self._clock, self._random = template, clock, random
        self._disk = disk.DirectoryDisk(root / hashlib.sha256(template.encode()).hexdigest()[:16])
        if self._disk.read(TEMPLATE) != template.encode():
            self._disk.write(TEMPLATE, template.encode())
        self._files: list[_File] = []
        self._run = ""
        self._cached: tuple[messages.Position, int, list[records.Entry]] = (messages.START, 0, [])
        self._load()
        self.delivered = self._saved = _position((self._disk.read(DELIVERED) or b"").decode(errors="replace"))
        """The last entry that is known to be in the store."""
        self.pending = self.after(self.delivered)

    @property
    def _used_bytes(self) -> int:
        return self.pending.size_bytes + self.pending.entries * records.OVERHEAD_BYTES

    @property
    def is_full(self) -> bool:
        """Whether an entry of the largest size would be rejected. Smaller entries may still fit."""
        return self._used_bytes + limits.OUTBOX_ENTRY_BYTES + records.OVERHEAD_BYTES > limits.OUTBOX_BYTES

    def _load(self) -> None:
        firsts = [first for name in self._disk.names() if (first := _position(name)) != messages.START]
        for first, following in zip(firsts, [*firsts[1:], messages.START], strict=False):
            status = (self._disk.root / first.id).stat()
            file = _File(first, first._replace(number=following.number - 1), status.st_size, status.st_mtime)
            self._files.append(file)
            if following.run != first.run:
                self._entries(file)
        if self._files:  # the previous process may have been killed before its last fsync
            self._write(self._files[-1], b"")

    def _entries(self, file: _File) -> list[records.Entry]:
        """Return the intact entries of a file. A damaged file gets a second name, under which it is never deleted."""
        if self._cached[:2] != (file.first, file.size_bytes):
            path = self._disk.root / file.first.id
            data = self._disk.read(path.name)
            entries, is_damaged = records.decode(file.first.run, (data or b"")[: file.size_bytes])
            if (is_damaged or len(entries) < file.entries) and not path.with_suffix(DAMAGED).exists():
                _LOG.error("outbox entries are damaged and cannot be delivered", file=str(path))
                with contextlib.suppress(OSError):  # the intact entries must be delivered even on a full disk
                    self._disk.write(path.name + DAMAGED, data or b"")
            file.last = file.first._replace(number=entries[-1].number if entries else file.first.number - 1)
            self._cached = file.first, file.size_bytes, entries
        return self._cached[2]

    def append(self, values: Sequence[bytes]) -> list[messages.Position]:
        """Append the leading values for which the outbox has room, and return their positions. Raises `OSError` on
        failure.
        """
        wall, newest = self._clock.wall(), self._files[-1] if self._files else None
        if newest is None or newest.first.run != self._run:
            after_s = 0 if newest is None else int(newest.first.run[:8], 16)
            self._run = f"{max(min(int(wall), _LATEST_RUN_S), after_s + 1):08x}{self._random.token(4)}"
            newest = None
        first = messages.Position(self._run, 1 if newest is None else newest.last.number + 1)
        parts, used_bytes = [], self._used_bytes
        for number, value in enumerate(values, first.number):
            used_bytes += len(value) + records.OVERHEAD_BYTES
            if used_bytes > limits.OUTBOX_BYTES:
                break
            parts.append(records.encode(self._run, records.Entry(number, wall, value)))
        if not parts:
            return []
        if newest is None or newest.size_bytes >= FILE_BYTES or newest.entries >= FILE_ENTRIES:
            newest = _File(first, first._replace(number=first.number - 1), 0, wall)
        self._extend(newest, parts)
        added = backlog.Backlog(len(parts), sum(map(len, values[: len(parts)])))
        self.pending = backlog.total([self.pending, added])
        return [first._replace(number=first.number + index) for index in range(len(parts))]

    def _extend(self, file: _File, parts: list[bytes]) -> None:
        data, path = b"".join(parts), self._disk.root / file.first.id
        try:
            if file.size_bytes:
                self._write(file, data)
            else:
                self._disk.write(path.name, data)
                self._files.append(file)
        except OSError:
            self._run = ""
            with contextlib.suppress(OSError):  # a rejected entry should not appear after a restart
                os.truncate(path, file.size_bytes)
            raise
        file.size_bytes += len(data)
        file.last = file.last._replace(number=file.last.number + len(parts))

    def _write(self, file: _File, data: bytes) -> None:
        with (self._disk.root / file.first.id).open("r+b") as opened:
            opened.seek(file.size_bytes)
            opened.write(data)
            opened.flush()
            os.fdatasync(opened.fileno())

    def _files_after(self, position: messages.Position) -> list[_File]:
        return self._files[bisect.bisect_right(self._files, position, key=lambda file: file.last) :]

    def read(self, position: messages.Position) -> tuple[str, list[records.Entry]]:
        """Return the next entries after `position` that are in one file, with their run. Raises `OSError` on failure."""
        for file in self._files_after(position):
            entries, run = self._entries(file), file.first.run
            skipped = position.number if position.run == run else 0
            if following := entries[bisect.bisect_right(entries, skipped, key=lambda one: one.number) :]:
                return run, following
        return "", []

    def after(self, position: messages.Position) -> backlog.Backlog:
        """Describe the entries after `position`. Raises `OSError` on failure."""
        run, entries = self.read(position)
        if not entries:
            return backlog.Backlog()
        later = self._files_after(messages.Position(run, entries[-1].number))
        return backlog.Backlog(
            len(entries) + sum(file.entries for file in later),
            sum(len(entry.value) for entry in entries)
            + sum(max(0, file.size_bytes - file.entries * records.OVERHEAD_BYTES) for file in later),
            round(max(0.0, self._clock.wall() - entries[0].written), 1),
        )

    def damaged_files(self) -> int:
        return sum(1 for _ in self._disk.root.glob(f"*{DAMAGED}"))

    def confirm(self, cursors: messages.Cursors) -> None:
        """Record what the store holds, which after a restore is less than before, and delete the files whose time is
        up. Raises `OSError` on failure.
        """
        runs, wall = {file.first.run for file in self._files} & cursors.keys(), self._clock.wall()
        delivered = messages.Position(max(runs), cursors[max(runs)]) if runs else messages.START
        if delivered != self.delivered:
            for file in self._files_after(self.delivered):
                if file.first <= delivered:
                    file.touched = wall
                    with contextlib.suppress(OSError):
                        os.utime(self._disk.root / file.first.id, (wall, wall))
            self.delivered = delivered
        self.pending = self.after(delivered)
        done = self._files[: len(self._files) - max(1, len(self._files_after(delivered)))]
        kept_bytes = sum(file.size_bytes for file in done)
        for file in done:
            if wall - file.touched < limits.OUTBOX_KEPT_S and kept_bytes <= limits.OUTBOX_KEPT_BYTES:
                break
            self._disk.remove(file.first.id)
            kept_bytes -= self._files.pop(0).size_bytes

    def save(self) -> None:
        """Store the last delivered position, so that the backlog is known after a restart. Delivery does not depend
        on the stored position, so a failure is ignored.
        """
        if self._saved != self.delivered:
            with contextlib.suppress(OSError):
                self._disk.write(DELIVERED, self.delivered.id.encode())
                self._saved = self.delivered


def _position(text: str) -> messages.Position:
    found = _NAME.fullmatch(text)
    return messages.START if found is None else messages.Position(found[1], int(found[2]))


def open_all(root: pathlib.Path, clock: effects.Clock, random: effects.Random) -> list[Log]:
    """Open the outboxes below `root`. Raises `OSError` on failure."""
    templates = {path.read_text(encoding="utf-8", errors="replace") for path in root.glob(f"*/{TEMPLATE}")}
    return [Log(root, template, clock, random) for template in sorted(templates)]
