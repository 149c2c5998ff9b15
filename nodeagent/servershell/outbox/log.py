"""Stores the entries of one outbox in a directory. The methods block, so callers run them in a thread, one at a time.

Each file is named after its first entry. A process never appends to the file of an earlier process, but begins a new
run. An ID is therefore not used twice, even if the disk was restored from an image or a write has failed.

Invariants:

- `append` returns only after the entries are on disk.
- A file is deleted only if receipts have confirmed all of its entries.
- Delivery is tracked for each run, so files that were copied from another disk are delivered too.
- The senders' IDs are stored with the entries of the newest file, until `_seal` has synced the file of IDs.
- The entries of at most one file are in memory.
"""

import bisect
import contextlib
import hashlib
import os
import pathlib
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from nodeagent.servershell.outbox import files, sent_ids
from tiercast.api import backlog
from tiercast.common import limits
from tiercast_core import effects
from tiercast_core.host import disk, file_status, logs
from tiercast_core.propagation.outbox import messages, records, sending

FILE_BYTES, FILE_ENTRIES = 1024 * 1024, 2000
TEMPLATE, DELIVERED, DAMAGED = "prefix", "delivered", ".damaged"
IDS, REQUESTS = "ids", "requests"
IDS_KEPT = 50_000  # about 13 MiB of memory, and only if senders give IDs
REQUESTS_KEPT = 5000  # a client repeats its request within a second after the server agent is back

_LOG = logs.Log("outbox")
_NAME = re.compile(rf"({messages.RUN_PATTERN})-(\d{{10}})")
_LATEST_RUN_S = 0xF0000000  # a clock beyond the year 2097 must not make the names longer


class SendIdentity(NamedTuple):
    """Identifies a `send`, so that a repetition is recognised. Either field may be empty."""

    id: str = ""
    """The sender's own ID for the entry."""
    request: str = ""
    """A client's random name for one call, which it repeats if the connection breaks."""


class _File(msgspec.Struct):
    first: messages.Position
    last: messages.Position
    size_bytes: int
    touched: float
    """When an entry of the file was last written or delivered, as Unix time."""
    is_damaged: bool = False
    sender_bytes: int = 0
    """How much of the file the senders' IDs take."""

    @property
    def entries(self) -> int:
        return self.last.number - self.first.number + 1


class Log:
    """The files of one outbox."""

    def __init__(self, root: pathlib.Path, template: str, clock: effects.Clock, random: effects.Random) -> None:
        """Open or create the outbox. Raises `OSError` on failure."""
        self.template, self._clock, self._random = template, clock, random
        self._disk = disk.DirectoryDisk(root / hashlib.sha256(template.encode()).hexdigest()[:16])
        if self._disk.read(TEMPLATE) != template.encode():
            self._disk.write(TEMPLATE, template.encode())
        self._files: list[_File] = []
        self._run = ""
        self._cached: tuple[messages.Position, int, list[records.Entry]] = (messages.START, 0, [])
        self._load()
        self._saved = self._read_delivered()
        self._delivered = self._saved
        """For each run, the number of the last entry that is known to have entered the store."""
        self.pending = self.backlog_after(messages.START)
        self._ids = sent_ids.SentIds(self._disk, IDS, self.has_entry_at_or_after, kept=IDS_KEPT, is_durable=True)
        self._requests = sent_ids.SentIds(
            self._disk, REQUESTS, self.has_entry_at_or_after, kept=REQUESTS_KEPT, is_durable=False
        )
        if self._files and self._files[-1].sender_bytes:
            self._ids.restore([entry.sender for entry in self._entries(self._files[-1]) if entry.sender])
            with contextlib.suppress(OSError):  # the entries must be delivered even on a full disk
                self._seal()

    def _seal(self) -> None:
        """End the run, sync the senders' IDs and remove them from the newest file, so that the backlog can be
        computed from the sizes of the files. Raises `OSError` on failure.
        """
        self._run = ""
        if not self._files or not (file := self._files[-1]).sender_bytes:
            return
        self._ids.sync()
        entries, path = self._entries(file), self._disk.root / file.first.id
        if file.is_damaged:
            return  # the file may be the only copy of the damaged entries
        entries = [records.Entry(entry.number, entry.written, entry.value) for entry in entries]
        data = b"".join([records.encode(file.first.run, entry) for entry in entries])
        with contextlib.suppress(OSError):  # a full disk must not reject an entry for which it has room
            self._disk.write(path.name, data)
            file.size_bytes, file.sender_bytes = len(data), 0
            self._cached = file.first, file.size_bytes, entries
            os.utime(path, (file.touched, file.touched))

    def _read_delivered(self) -> dict[str, int]:
        text = (self._disk.read(DELIVERED) or b"").decode(errors="replace")
        if (last := parse_position(text)) != messages.START:  # release 0.5.0 stored one position, without a line break
            return dict([*(file.last for file in self._files if file.last < last), last])
        return dict(position for line in text.split() if (position := parse_position(line)) != messages.START)

    def has_entry_at_or_after(self, position: messages.Position) -> bool:
        """Return whether the outbox has a file that ends with this entry or a later one of its run."""
        return any(file.last.run == position.run and file.last >= position for file in tuple(self._files))

    def is_delivered(self, position: messages.Position) -> bool:
        """Return whether an entry is known to have entered the store. Unlike the other methods, this one
        never blocks.
        """
        number = self._delivered.get(position.run)
        if number is None:
            return all(file.first.run != position.run for file in tuple(self._files))
        return number >= position.number

    @property
    def newest_run(self) -> str:
        return self._files[-1].first.run if self._files else ""

    def find(self, origin: SendIdentity, value: bytes) -> sent_ids.EarlierEntry | None:
        """Return the entry that an earlier `send` with the same origin has appended, if there is one."""
        if origin.id:
            return self._ids.find(origin.id, value)
        return self._requests.find(origin.request, value) if origin.request else None

    @property
    def _used_bytes(self) -> int:
        return self.pending.size_bytes + self.pending.entries * records.OVERHEAD_BYTES

    @property
    def is_full(self) -> bool:
        """Whether an entry of the largest size would be rejected. Smaller entries may still fit."""
        return self._used_bytes + limits.OUTBOX_ENTRY_BYTES + records.OVERHEAD_BYTES > limits.OUTBOX_BYTES

    def _load(self) -> None:
        firsts = [first for name in self._disk.names() if (first := parse_position(name)) != messages.START]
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
            file.is_damaged |= is_damaged or len(entries) < file.entries
            if file.is_damaged and not file_status.exists(path.with_suffix(DAMAGED)):
                _LOG.error("outbox entries are damaged and cannot be delivered", file=str(path))
                with contextlib.suppress(OSError):  # the intact entries must be delivered even on a full disk
                    self._disk.write(path.name + DAMAGED, data or b"")
            file.last = file.first._replace(number=entries[-1].number if entries else file.first.number - 1)
            file.sender_bytes = sum(len(entry.sender) for entry in entries)
            self._cached = file.first, file.size_bytes, entries
        return self._cached[2]

    def append(
        self, values: Sequence[bytes], origins: Sequence[SendIdentity] = (), after_run: str = ""
    ) -> list[messages.Position]:
        """Append the leading values for which the outbox has room, and return their positions, which are all later
        than the run `after_run`. Raises `OSError` on failure.
        """
        wall, newest = self._clock.wall(), self._files[-1] if self._files else None
        if newest is None or newest.first.run != self._run or self._run < after_run:
            after_s = int(max(self.newest_run, after_run)[:8] or "0", 16)
            self._run = f"{max(min(int(wall), _LATEST_RUN_S), after_s + 1):08x}{self._random.token(4)}"
            newest = None
        first = messages.Position(self._run, 1 if newest is None else newest.last.number + 1)
        entries, used_bytes = [], self._used_bytes
        for number, value in enumerate(values, first.number):
            used_bytes += len(value) + records.OVERHEAD_BYTES
            if used_bytes > limits.OUTBOX_BYTES:
                break
            entries.append(records.Entry(number, wall, value))
        if not entries:
            return []
        if newest is None or newest.size_bytes >= FILE_BYTES or newest.entries >= FILE_ENTRIES:
            run = self._run
            self._seal()  # if it fails, the next entry begins a new run
            self._run, newest = run, _File(first, first._replace(number=first.number - 1), 0, wall)
        positions = [messages.Position(first.run, entry.number) for entry in entries]
        sent = list(zip(origins, values, positions, strict=False))
        ids = self._ids.write([(origin.id, value, position) for origin, value, position in sent])
        requests = self._requests.write(
            [(origin.request, value, position) for origin, value, position in sent if not origin.id]
        )
        for index, record in zip((index for index, one in enumerate(sent) if one[0].id), ids, strict=True):
            entries[index] = records.Entry(*entries[index][:3], record)
        self._append_to_file(newest, entries)
        newest.sender_bytes += len(ids) * records.SENDER_BYTES
        self._ids.commit(ids)
        self._requests.commit(requests)
        self.pending = msgspec.structs.replace(
            self.pending,
            entries=self.pending.entries + len(entries),
            size_bytes=self.pending.size_bytes + sum(map(len, values[: len(entries)])),
        )
        return positions

    def _append_to_file(self, file: _File, entries: list[records.Entry]) -> None:
        data = b"".join(records.encode(file.first.run, entry) for entry in entries)
        try:
            if file.size_bytes:
                self._write(file, data)
            else:
                self._disk.write(file.first.id, data)
                self._files.append(file)
        except OSError:
            self._run = ""
            with contextlib.suppress(OSError):  # a rejected entry should not appear after a restart
                os.truncate(self._disk.root / file.first.id, file.size_bytes)
            raise
        if self._cached[:2] == (file.first, file.size_bytes):
            self._cached = file.first, file.size_bytes + len(data), self._cached[2] + entries
        file.size_bytes += len(data)
        file.last = file.last._replace(number=file.last.number + len(entries))

    def _write(self, file: _File, data: bytes) -> None:
        files.write_at(f"{self._disk.root}/{file.first.id}", file.size_bytes, data, is_durable=True)

    def _undelivered(self, position: messages.Position) -> Iterator[tuple[_File, int]]:
        """Yield each file that has undelivered entries after `position`, with the number that precedes the
        first one.
        """
        for file in self._files[bisect.bisect_right(self._files, position, key=lambda file: file.last) :]:
            run = file.first.run
            if (number := self._delivered.get(run, 0)) < file.last.number:
                yield file, max(number, position.number if position.run == run else 0, file.first.number - 1)

    def read(self, position: messages.Position) -> tuple[str, list[records.Entry]]:
        """Return the next undelivered entries after `position` that are in one file, with their run. Raises `OSError`
        on failure.
        """
        for file, skipped in self._undelivered(position):
            entries = self._entries(file)
            if following := entries[bisect.bisect_right(entries, skipped, key=lambda one: one.number) :]:
                return file.first.run, following
        return "", []

    def backlog_after(self, position: messages.Position) -> backlog.Backlog:
        """Describe the undelivered entries after `position`. Raises `OSError` on failure."""
        run, entries = self.read(position)
        if not entries:
            return backlog.Backlog()
        count, size_bytes = len(entries), sum(len(entry.value) for entry in entries)
        for file, skipped in self._undelivered(messages.Position(run, entries[-1].number)):
            left = file.last.number - skipped
            count += left
            size_bytes += (
                left
                * max(0, file.size_bytes - file.sender_bytes - file.entries * records.OVERHEAD_BYTES)
                // max(1, file.entries)
            )
        return backlog.Backlog(count, size_bytes, round(max(0.0, self._clock.wall() - entries[0].written), 1))

    def damaged_files(self) -> int:
        return sum(1 for _ in self._disk.root.glob(f"*{DAMAGED}"))

    def confirm(self, cursors: messages.Cursors) -> None:
        """Record what the store holds, which after a restore is less than before, and delete the files whose time is
        up. Raises `OSError` on failure.
        """
        before, wall = self._delivered, self._clock.wall()
        self._delivered = sending.delivered_positions(before, cursors, {file.first.run for file in self._files})
        for file in self._files:
            run = file.first.run
            if before.get(run, 0) < file.last.number and self._delivered.get(run, 0) >= file.first.number:
                file.touched = wall
                with contextlib.suppress(OSError):
                    os.utime(self._disk.root / file.first.id, (wall, wall))
        if before.keys() != self._delivered.keys():
            self.save()  # the store forgets old runs, and then only this file says that they were delivered
        self.pending = self.backlog_after(messages.START)
        copies = self._delivered_files()
        kept_bytes = sum(file.size_bytes for file in copies)
        for file in copies:
            if wall - file.touched < limits.OUTBOX_KEPT_S and kept_bytes <= limits.OUTBOX_KEPT_BYTES:
                break
            kept_bytes -= self._delete(file)

    def _delivered_files(self) -> list[_File]:
        """Return the files whose entries were all delivered. The newest file always stays, so that IDs keep growing."""
        return [file for file in self._files[:-1] if self._delivered.get(file.first.run, 0) >= file.last.number]

    def _delete(self, file: _File) -> int:
        self._disk.remove(file.first.id)
        self._files.remove(file)
        return file.size_bytes

    @property
    def oldest_delivered_at(self) -> float | None:
        """When the oldest file that `delete_oldest_delivered` can delete was delivered, as Unix time."""
        return next((file.touched for file in self._delivered_files()), None)

    def delete_oldest_delivered(self) -> None:
        """Delete a file of delivered entries before its time is up. Raises `OSError` on failure."""
        self._delete(self._delivered_files()[0])

    def save(self) -> None:
        """Store how far each run was delivered, so that the backlog is known after a restart. No entry is lost without
        this file, so a failure is ignored.
        """
        if self._saved != self._delivered:
            lines = (f"{messages.Position(*item).id}\n" for item in self._delivered.items())
            with contextlib.suppress(OSError):
                self._disk.write(DELIVERED, "".join(lines).encode())
                self._saved = self._delivered


def parse_position(text: str) -> messages.Position:
    """Parse an entry's ID. Any other text gives `START`."""
    found = _NAME.fullmatch(text)
    return messages.START if found is None else messages.Position(found[1], int(found[2]))


def open_all(root: pathlib.Path, clock: effects.Clock, random: effects.Random) -> list[Log]:
    """Open the outboxes below `root`. Raises `OSError` on failure."""
    templates = {path.read_text(encoding="utf-8", errors="replace") for path in root.glob(f"*/{TEMPLATE}")}
    return [Log(root, template, clock, random) for template in sorted(templates)]
