"""Reads and writes snapshots. A snapshot is the store's state as of one log entry, in a single file.

The functions block and run in a thread, which is safe because a `State` is immutable.

Invariants:

- A file gets its final name only after all of it is durable.
- A file is either read completely, with every checksum and the overall digest verified, or rejected.
"""

import collections
import contextlib
import hashlib
import itertools
from collections.abc import Callable, Iterable, Iterator
from concurrent import futures
from typing import Final

import msgspec

from coordinator.store import image, mvcc
from coordinator.store.backends.raft import log
from coordinator.store.backends.raft.disk import files, records
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.support import format_number

FORMAT: Final = 1
PREFIX: Final = "snapshot-"
UNFINISHED: Final = ".new"
BEFORE_LEVEL: Final = "before-level-"
SYNC_BYTES: Final = 16 * 1024 * 1024  # a sync of the whole file at once would delay the journal's syncs
UNHASHED_CHUNKS: Final = 4
# Fits five member ids of 64 bytes or more, and the first entries of log.TERMS terms.
HEADER_BYTES: Final = 4096


class Header(msgspec.Struct, frozen=True, array_like=True):
    format: int
    cluster: names.ClusterId
    end: log.Position
    """The last entry that the snapshot covers."""
    members: tuple[str, ...]
    terms: tuple[log.Position, ...] = ()
    """The first entry of each recent term up to `end` (see `log.Log.term_starts`). Older versions leave it empty."""


class LoadedSnapshot(msgspec.Struct, frozen=True):
    header: Header
    state: mvcc.State
    chunks: int


_Read = Callable[[int, int], bytes]
"""Reads at an offset, like `files.Reader.read`."""
_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(Header)


def encode(header: Header, state: mvcc.State) -> Iterator[bytes]:
    """Yield the bytes of a snapshot file, in parts."""
    yield records.encode(records.Record(records.HEADER, 0, 0, _ENCODER.encode(header)), 0, 0)
    digest = hashlib.sha256()
    count = 0
    for chunk in image.encode(state):
        count += 1
        digest.update(chunk)
        yield records.encode(records.Record(records.CHUNK, count, header.end.term, chunk), 0, 0)
    yield records.encode(records.Record(records.END, count, header.end.term, digest.digest()), 0, 0)


def last_position(name: str, start: bytes) -> log.Position:
    """Return the position of a snapshot's last entry, given the first `HEADER_BYTES` of the file. Raises
    `DamagedError` if the header is corrupt.
    """
    return _header(name, start)[0].end


def decode(name: str, data: bytes) -> LoadedSnapshot:
    """Decode a snapshot file. Raises `DamagedError` if a checksum or the digest is wrong."""
    return _decode(name, lambda offset, size_bytes: data[offset : offset + size_bytes], None)


def load(directory: files.Files, name: str, known: mvcc.State | None = None) -> LoadedSnapshot:
    """Like `decode`, but hold only a few chunks of the file in memory. `image.decode` describes `known`."""
    with contextlib.closing(directory.reader(name)) as reader:
        return _decode(name, reader.read, known)


def verify(directory: files.Files, name: str) -> None:
    """Check the checksums and the digest of a file without building its state. Raises `DamagedError`."""
    with contextlib.closing(directory.reader(name)) as reader:
        collections.deque(_chunks(name, reader.read, _header(name, _record_at(reader.read, 0))[1]), maxlen=0)


def read_end(directory: files.Files, name: str) -> log.Position:
    """Like `last_position`, for a file in a directory."""
    with contextlib.closing(directory.reader(name)) as reader:
        return last_position(name, _record_at(reader.read, 0))


def _decode(name: str, read: _Read, known: mvcc.State | None) -> LoadedSnapshot:
    header, offset = _header(name, _record_at(read, 0))
    counter = itertools.count()
    # `image.decode` exhausts the chunks, so it returns only after the digest has been verified.
    state = image.decode((chunk for chunk, _ in zip(_chunks(name, read, offset), counter, strict=False)), known)
    return LoadedSnapshot(header, state, next(counter))


def _record_at(read: _Read, offset: int) -> bytes:
    """Return the bytes of one record, or nothing if its length, which may be damaged, leads beyond the file's end."""
    size_bytes = records.total_bytes(read(offset, records.HEAD_BYTES))
    return read(offset, size_bytes) if read(offset + size_bytes - 1, 1) else b""


def save_for_downgrade(directory: files.Files, level: int, header: Header, state: mvcc.State) -> None:
    """Save a snapshot that allows a later downgrade. `state` is the store's state before the upgrade to feature
    level `level`. The snapshot is never loaded automatically. Raises `OSError` on failure.
    """
    name = f"{BEFORE_LEVEL}{level}"
    if name in directory.names():
        return
    write(directory, header, encode(header, state), name)
    for older in [item for item in directory.names() if item.startswith(BEFORE_LEVEL) and item != name]:
        directory.remove(older)


def write(directory: files.Files, header: Header, parts: Iterable[bytes], name: str = "") -> None:
    """Write a snapshot durably. The file is called `name` or, by default, is named after its last entry. Older
    snapshots stay until `drop_before` is called.
    """
    name = name or file_name(header.end.index)
    try:
        _write_file(directory.open(name + UNFINISHED, 0), parts)
        directory.rename(name + UNFINISHED, name)
    except OSError:
        # On a full disk, the journal needs the space.
        files.remove_if_exists(directory, name + UNFINISHED)
        raise
    directory.sync_directory()


def _write_file(file: files.Appender, parts: Iterable[bytes]) -> None:
    try:
        file.truncate(0)
        synced = 0
        for part in parts:
            file.write([part])
            if file.offset - synced > SYNC_BYTES:
                file.sync()
                synced = file.offset
        file.sync()
    finally:
        file.close()


def newest_name(directory: files.Files) -> str | None:
    """Return the file name of the newest complete snapshot, or None."""
    return max(_names(directory), default=None)


def drop_before(directory: files.Files, index: int) -> None:
    """Remove the snapshots that end before the log index `index`, and any unfinished snapshots that a crash has
    left.
    """
    for name in directory.names():
        if name.startswith(PREFIX) and (name.endswith(UNFINISHED) or name < file_name(index)):
            directory.remove(name)
    directory.sync_directory()


def _header(name: str, data: bytes) -> tuple[Header, int]:
    """Decode the header of a snapshot file. Return the header and the offset at which it ends."""
    parsed = records.read(data, 0, 0)
    if parsed is None or parsed.record.kind != records.HEADER:
        raise _damage_error(name, "the file header is invalid")
    format_number.check_supported(name, format_number.read_version(parsed.record.payload), FORMAT)
    try:
        header = _DECODER.decode(parsed.record.payload)
    except msgspec.MsgspecError as error:
        raise _damage_error(name, f"the file header cannot be decoded: {redaction.reason(error)}") from error
    if header.format != FORMAT:
        raise _damage_error(name, f"the file has the unknown format {header.format} (expected {FORMAT})")
    return header, parsed.end


def _chunks(name: str, read: _Read, offset: int) -> Iterator[bytes]:
    """A thread computes the digest, which takes about as long as the caller needs to decode the chunks."""
    digest, count = hashlib.sha256(), 0
    updates: collections.deque[futures.Future[None]] = collections.deque()
    with futures.ThreadPoolExecutor(1) as hasher:
        while (parsed := records.read(_record_at(read, offset), 0, 0)) is not None:
            record, offset = parsed.record, offset + parsed.end
            while len(updates) > (0 if record.kind == records.END else UNHASHED_CHUNKS):
                updates.popleft().result()
            if record.kind == records.END:
                if (record.number, record.payload) != (count, digest.digest()) or read(offset, 1):
                    raise _damage_error(name, "the content of the snapshot does not match the digest at its end")
                return
            count += 1
            if record.kind != records.CHUNK or record.number != count:
                raise _damage_error(name, "a chunk of the snapshot is missing or out of order")
            updates.append(hasher.submit(digest.update, record.payload))
            yield record.payload
    raise _damage_error(name, f"the file is truncated or unreadable from byte {offset}")


def _names(directory: files.Files) -> list[str]:
    return [n for n in directory.names() if n.startswith(PREFIX) and not n.endswith(UNFINISHED)]


def file_name(index: int) -> str:
    """Return the file name of the snapshot whose last entry is `index`."""
    return f"{PREFIX}{index:020d}"


def _damage_error(name: str, reason: str) -> errors.DamagedError:
    return errors.DamagedError(
        f"{name} is damaged: {reason}",
        hint="move the store's directory aside and restore it from a backup, or run `tiercast store recover`",
    )
