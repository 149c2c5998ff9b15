"""Implements a Raft member's write-ahead log (the journal). Entries, truncations, the term and the vote form one
sequence of records, which is stored in files of limited size.

The journal does not interpret entries. The term and the vote are in the same sequence as the entries, so their
relative order is certain. The first record of every file repeats the member's identity, term and vote, so that
older files can be removed.

When the journal is opened, an incomplete write at its end (a torn tail) is cut off, and any earlier damage is an
error. Damage to the last batch before a crash looks like a torn tail, so a batch must not be acknowledged before
its sync has returned.

Invariant: opening the journal either reads back everything that a completed `sync` covered, or fails.
"""

import contextlib
import errno
from collections.abc import Sequence
from typing import Final

import msgspec

from coordinator.store.backends.raft import log
from coordinator.store.backends.raft.disk import files, records
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import effects, names
from tiercast_core.support import format_number

FORMAT: Final = 1
RESERVE_BYTES: Final = 1024 * 1024
# Space is reserved in steps of this size, because each reservation costs a sync, just as a write does.
RESERVE_MOST_BYTES: Final = 16 * 1024 * 1024
MARGIN_BYTES: Final = 64 * 1024  # space that is always left for term and vote on a full disk
SEGMENT_BYTES: Final = 64 * 1024 * 1024
HEADER_BYTES: Final = 4096  # ample for the ids of five members, which have 64 bytes or more each
PREFIX: Final = "journal-"
UNFINISHED: Final = ".new"


class Identity(msgspec.Struct, frozen=True, array_like=True):
    """The owner of a journal: its cluster, its member id, and the ids of all members of its Raft group. This
    information is stored only in the journal.
    """

    cluster: names.ClusterId
    member: str
    members: tuple[str, ...]


class Header(msgspec.Struct, frozen=True, array_like=True):
    """The first record of every journal file. `prev` is the last entry before that file."""

    format: int
    identity: Identity
    seq: int
    salt: int
    term: int
    vote: str | None
    prev: log.Position


class JournalContent(msgspec.Struct, frozen=True):
    """The content of a journal."""

    identity: Identity
    term: int
    vote: str | None
    raft_log: log.Log
    records: int
    committed: int = 0
    """The last commit index that the journal recorded. A few later entries may have been committed too."""


_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(Header)
_POSITIONS = msgspec.msgpack.Decoder(log.Position)
_VOTES = msgspec.msgpack.Decoder(str | None)
_INDEXES = msgspec.msgpack.Decoder(int)


def exists(directory: files.Files) -> bool:
    """Return whether the directory has a journal."""
    return bool(_segments(directory))


def read_identity(directory: files.Files) -> Identity | None:
    """Return the journal's owner from the header of its first file, or None if there is no journal. Raises
    `DamagedError` if the header is corrupt.
    """
    segments = _segments(directory)
    if not segments:
        return None
    opened = directory.reader(segments[0])
    try:
        data = records.read(opened.read(0, HEADER_BYTES), 0, 0)
    finally:
        opened.close()
    if data is None or data.record.kind != records.HEADER:
        raise _damage_error(segments[0], 0, "the file header is invalid")
    reader = _Reader()
    reader._take_header(segments[0], data.record.payload)  # noqa: SLF001 the only reader of headers
    assert reader.header is not None
    return reader.header.identity


class Journal:
    """Writes the journal. Its methods block, and only one thread may use it at a time."""

    def __init__(self, directory: files.Files, random: effects.Random, header: Header, last: log.Position) -> None:
        self._files = directory
        self._random = random
        self._header = header
        self._last = last
        self._term, self._voted_for = header.term, header.vote
        self._starts: list[tuple[str, log.Position]] = []
        self._base = 0
        self._file: files.Appender | None = None

    @property
    def size_bytes(self) -> int:
        """Return the size of the current file."""
        return self._appender.offset

    @property
    def needs_snapshot(self) -> bool:
        """Whether the first entries are no longer in the journal. Any thread may read this."""
        return self._starts[0][1].index > 0

    def has_space(self, size_bytes: int) -> bool:
        """Return whether another `size_bytes` bytes fit into the journal's reserved disk space. The safety margin,
        which is kept for terms and votes, does not count as available.
        """
        file = self._file or self._appender
        return file.offset + size_bytes + MARGIN_BYTES <= file.reserved_bytes

    def has_space_with_margin(self, size_bytes: int) -> bool:
        """Return whether another `size_bytes` bytes fit into the journal's reserved disk space. Unlike `has_space`,
        this method counts the safety margin for terms and votes as available.
        """
        return self._appender.offset + size_bytes <= self._appender.reserved_bytes

    def reserve(self, size_bytes: int) -> None:
        """Reserve disk space for another `size_bytes` bytes. Raises `NoSpaceError` if the disk is full, in which
        case nothing has changed.
        """
        needed = self._appender.offset + size_bytes + MARGIN_BYTES
        ahead = min(max(RESERVE_BYTES, self._appender.offset), RESERVE_MOST_BYTES)
        if ahead > RESERVE_BYTES and self._try_reserve(needed + ahead) is None:
            return
        cause = self._try_reserve(needed + RESERVE_BYTES)
        if cause is None:
            return
        if cause.errno in files.FULL:
            raise errors.NoSpaceError(
                "the store's disk is full", hint="free some disk space; the store will resume automatically"
            )
        raise errors.NoSpaceError(
            f"the store's disk no longer accepts writes: {redaction.reason(cause)}",
            hint="repair the disk, then restart the server",
        )

    def _try_reserve(self, size_bytes: int) -> OSError | None:
        """Try to reserve disk space for a journal file of `size_bytes` bytes. Return None on success, or the error
        if space is unavailable. Errors that may indicate damaged data are raised.
        """
        try:
            self._appender.reserve(size_bytes)
        except OSError as error:
            if error.errno in files.REFUSED:
                return error
            raise
        return None

    def append(self, term: int, vote: str | None, cut: log.Position | None, entries: Sequence[log.Entry]) -> None:
        """Write Raft state to the journal. The records are durable only after `sync`, and are written in this
        order:

        - The term and the vote, if they have changed.
        - A truncation of the log after the position `cut`, if `cut` is given.
        - The new entries.
        """
        parts: list[bytes] = []
        if (term, vote) != (self._term, self._voted_for):
            parts.append(self._encode(records.HARD_STATE, 0, term, _ENCODER.encode(vote)))
            self._term, self._voted_for = term, vote
        if cut is not None:
            parts.append(self._encode(records.TRUNCATE, cut.index, cut.term, b""))
            self._last = cut
        for entry in entries:
            record = records.Record(records.ENTRY, entry.index, entry.term, bytes((entry.kind,)))
            parts += records.encode_parts(record, self._header.salt, self._base, entry.data)
        self._appender.write(parts)
        if entries:
            self._last = entries[-1].position

    def write_commit_index(self, committed: int) -> None:
        """Write the commit index to the journal. The record is durable only after `sync`.

        Older versions of Tiercast have no record type for the commit index. The record is therefore encoded as a
        truncation after the last entry, which those versions read as a no-op.
        """
        self._appender.write(
            [self._encode(records.TRUNCATE, self._last.index, self._last.term, _ENCODER.encode(committed))]
        )

    def sync(self) -> None:
        """Wait until everything appended is durable. A failed sync must not be retried."""
        self._appender.sync()
        self._base = self._appender.offset
        if self._base > SEGMENT_BYTES:
            self.start_new_file()

    def start_new_file(self) -> None:
        """Start a new journal file. The caller must have synced all earlier writes. If the disk is full, the old
        file stays in use.
        """
        header = msgspec.structs.replace(
            self._header,
            seq=self._header.seq + 1,
            salt=int(self._random.token(4), 16),
            term=self._term,
            vote=self._voted_for,
            prev=self._last,
        )
        self._start_segment(header)

    def record_snapshot(self, prev: log.Position, last: log.Position) -> None:
        """Durably record that a snapshot has replaced log entries.

        The snapshot covers the log up to the position `prev`. If the log keeps any newer entries, `last` is the
        position of the newest entry. Otherwise `last` equals `prev`.
        """
        self._appender.write([self._encode(records.SNAPSHOT_INSTALLED, prev.index, prev.term, _ENCODER.encode(last))])
        self._last = last
        self.sync()

    def drop_before(self, index: int) -> None:
        """Remove the journal files that have no entry after `index`. The oldest file is removed first, because a
        gap between files would look like data loss.
        """
        while len(self._starts) > 1 and self._starts[1][1].index <= index:
            self._files.remove(self._starts.pop(0)[0])
            self._files.sync_directory()

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None

    @property
    def _appender(self) -> files.Appender:
        assert self._file is not None, "the journal must be open"
        return self._file

    def _encode(self, kind: int, index: int, term: int, payload: bytes) -> bytes:
        return records.encode(records.Record(kind, index, term, payload), self._header.salt, self._base)

    def _start_segment(self, header: Header) -> None:
        name = _name(header.seq)
        try:
            appender = self._create_file(name + UNFINISHED, header)
            self._files.rename(name + UNFINISHED, name)
        except OSError as error:
            if error.errno in files.SCARCE and self._file is not None:
                with contextlib.suppress(OSError):  # a leftover file is overwritten later
                    files.remove_if_exists(self._files, name + UNFINISHED)
                return
            raise
        try:
            self._files.sync_directory()
        except OSError as error:
            # This error is fatal even on a full disk. The new file may exist after a power failure, so the old file
            # must not grow any more.
            raise OSError(
                errno.EIO,
                f"cannot sync the directory after creating a journal file: {redaction.reason(error)}",
            ) from error
        self.close()
        self._file, self._header, self._base = appender, header, appender.offset
        self._starts.append((name, header.prev))

    def _create_file(self, name: str, header: Header) -> files.Appender:
        appender = self._files.open(name, 0)
        try:
            if appender.reserved_bytes:
                appender.truncate(0)
            appender.reserve(RESERVE_BYTES + MARGIN_BYTES)
            appender.write([records.encode(records.Record(records.HEADER, 0, 0, _ENCODER.encode(header)), 0, 0)])
            appender.sync()
        except OSError:
            appender.close()
            raise
        return appender

    def _resume(
        self, starts: list[tuple[str, log.Position]], term: int, vote: str | None, end: int, *, torn: bool
    ) -> None:
        self._starts = starts
        self._term, self._voted_for = term, vote
        self._file = self._files.open(starts[-1][0], end)
        if torn:
            self._forget_after(end)
        # A killed process may have left unsynced records, which were read from the page cache. Make them durable.
        self._file.sync()
        self._base = end

    def _forget_after(self, end: int) -> None:
        """Erase the partly written data after the file offset `end`. The disk space stays reserved if possible,
        because terms and votes must still be written when the disk is full.
        """
        try:
            self._appender.zero_from(end)
        except OSError as problem:
            if problem.errno not in files.FULL:
                raise
            self._appender.truncate(end)


def create(
    directory: files.Files, identity: Identity, random: effects.Random, prev: log.Position = log.NOTHING
) -> Journal:
    """Atomically create an empty journal in a directory that has none yet. If the member starts from a snapshot,
    `prev` is the position of the snapshot's last entry.
    """
    header = Header(FORMAT, identity, 1, int(random.token(4), 16), prev.term, None, prev)
    journal = Journal(directory, random, header, prev)
    journal._start_segment(header)  # noqa: SLF001 the other half of the constructor
    return journal


def open_journal(directory: files.Files, random: effects.Random) -> tuple[Journal, JournalContent]:
    """Read the whole journal and open it for appending. Raises `DamagedError` if acknowledged data is corrupt."""
    reader = _read_all(directory)
    header = reader.header
    assert header is not None, "the caller must check that a journal exists"
    for name in directory.names():
        if name.startswith(PREFIX) and name.endswith(UNFINISHED):
            directory.remove(name)
    journal = Journal(directory, random, header, reader.raft_log.last)
    journal._resume(reader.starts, reader.term, reader.vote, reader.end, torn=reader.torn)  # noqa: SLF001 as above
    return journal, reader.recovered()


def check(directory: files.Files) -> JournalContent:
    """Read and verify the whole journal without changing it. Raises `DamagedError` if acknowledged data is
    corrupt.
    """
    return _read_all(directory).recovered()


class _Reader:
    """Replays the records of the journal's files in order."""

    def __init__(self) -> None:
        self.header: Header | None = None
        self.starts: list[tuple[str, log.Position]] = []
        self.raft_log = log.Log(log.NOTHING)
        self.floor = 0
        """The highest log index that a snapshot had replaced when the journal's records were written. No valid
        record truncates the log below this index.
        """
        self.term = 0
        self.vote: str | None = None
        self.end = 0
        self.torn = False
        self.records = 0
        self.committed = 0

    def read(self, name: str, data: bytes, *, newest: bool) -> None:
        parsed = records.read(data, 0, 0)
        if parsed is None or parsed.record.kind != records.HEADER:
            raise _damage_error(name, 0, "the file header is invalid")
        self._take_header(name, parsed.record.payload)
        assert self.header is not None
        salt, offset = self.header.salt, parsed.end
        while (parsed := records.read(data, offset, salt)) is not None:
            self._replay_record(name, offset, parsed.record)
            offset = parsed.end
            self.records += 1
        damage = records.find_damage(data, offset, salt)
        if damage and (damage.acknowledged or not newest):
            raise _damage_error(name, offset, "records that were already acknowledged have an invalid checksum")
        self.end, self.torn = offset, damage is not None

    def recovered(self) -> JournalContent:
        assert self.header is not None, "the journal must have at least one file"
        return JournalContent(self.header.identity, self.term, self.vote, self.raft_log, self.records, self.committed)

    def _take_header(self, name: str, payload: bytes) -> None:
        format_number.check_supported(name, format_number.read_version(payload), FORMAT)
        try:
            header = _DECODER.decode(payload)
        except msgspec.MsgspecError as error:
            raise _damage_error(name, 0, f"the file header cannot be decoded: {redaction.reason(error)}") from error
        if header.format != FORMAT:
            raise _damage_error(name, 0, f"the file has the unknown format {header.format} (expected {FORMAT})")
        before = self.header
        if before is None:
            self.raft_log = log.Log(header.prev)
            self.floor = header.prev.index if header.seq == 1 else 0
        elif (header.seq, header.identity, header.prev) != (
            before.seq + 1,
            before.identity,
            self.raft_log.last,
        ):
            raise _damage_error(
                name, 0, "this journal file does not start where the previous one ends; a file may be missing"
            )
        self.header = header
        self.term, self.vote = header.term, header.vote
        self.starts.append((name, header.prev))

    def _replay_record(self, name: str, offset: int, record: records.Record) -> None:
        last = self.raft_log.last.index
        match record.kind:
            case records.HARD_STATE:
                self.term, self.vote = record.term, _VOTES.decode(record.payload)
            case records.TRUNCATE if record.payload and record.number == last:
                self.committed = max(self.committed, _INDEXES.decode(record.payload))
            case records.TRUNCATE if self.raft_log.prev.index <= record.number <= last:
                self.raft_log.truncate_from(record.number + 1)
            case records.TRUNCATE if self.floor <= record.number < self.raft_log.prev.index:
                # The truncated entries were in files that have been removed. A snapshot covers at least as many entries
                # as those files had.
                self.raft_log = log.Log(log.Position(record.number, record.term))
            case records.ENTRY if record.number == last + 1 and record.payload:
                entry = log.Entry(record.number, record.term, record.payload[0], record.payload[1:])
                self.raft_log.append((entry,))
            case records.SNAPSHOT_INSTALLED:
                self._replace(log.Position(record.number, record.term), _POSITIONS.decode(record.payload))
            case _:
                raise _damage_error(
                    name,
                    offset,
                    f"a record does not follow from the records before it (kind {record.kind}, index {record.number})",
                )

    def _replace(self, prev: log.Position, last: log.Position) -> None:
        """Replay the installation of a snapshot that covers the log up to the position `prev`.

        The covered entries are dropped. `last` shows whether the installation kept the newer entries: they are kept
        only if `last` is beyond `prev`.
        """
        self.floor = max(self.floor, prev.index)
        if last.index > prev.index:
            self.raft_log.compact(prev.index)
        else:
            self.raft_log = log.Log(prev)


def _read_all(directory: files.Files) -> _Reader:
    reader = _Reader()
    segments = _segments(directory)
    for name in segments:
        reader.read(name, directory.read(name), newest=name == segments[-1])
    return reader


def _segments(directory: files.Files) -> list[str]:
    return sorted(n for n in directory.names() if n.startswith(PREFIX) and not n.endswith(UNFINISHED))


def _name(seq: int) -> str:
    return f"{PREFIX}{seq:012d}"


def _damage_error(name: str, offset: int, reason: str) -> errors.DamagedError:
    return errors.DamagedError(
        f"{name} is damaged at byte {offset}: {reason}",
        hint="move the store's directory aside and restore it from a backup, or run `tiercast store recover`",
    )
