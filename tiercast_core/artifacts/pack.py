"""Reads and writes packs. A pack is one file that contains an artifact, either in full or as a patch against an
artifact that the receiver already has (the base).

A pack has these parts:

- The constant `MAGIC` identifies the format.
- A `Header` holds the artifact's manifest, as a zstd patch against the manifest of the base.
- `Block` records hold the file contents that the base lacks, in the order of the manifest. Each block is a zstd
  patch against the most similar files of the base.
- The SHA-256 digest of all preceding bytes ends the pack and serves as its id.

Invariant: `Reader` checks the manifest against the expected digest before returning the manifest, and checks every
file against the manifest. A pack can therefore come from an untrusted source.
"""

import hashlib
import os
import pathlib
import re
from collections.abc import Container, Iterator, Sequence
from compression import zstd
from typing import IO, Annotated

import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core.artifacts import manifest, messages, sources
from tiercast_core.artifacts.manifest import Entry, Kind

MAGIC = b"tiercast-pack/1\n"
ID_BYTES = 32
LEVEL = 9
SMALL_BYTES = 1024 * 1024  # files share a block until it has this size, which is within zstd's reach at LEVEL
BLOCK_BYTES = 32 * 1024 * 1024  # the largest block that a reader accepts
WRITTEN_BLOCK_BYTES = 8 * 1024 * 1024  # writing or reading a block takes several times its size in memory
DRIFT_BYTES = 16 * 1024 * 1024  # how far content may move within a large file and still be found in the base
_REFERENCE_BYTES = BLOCK_BYTES + 2 * DRIFT_BYTES
_RECORD_BYTES = limits.ARTIFACT_MANIFEST_BYTES + SMALL_BYTES
_LENGTH_BYTES = 4
_PROBE_BYTES = 256
_WINDOW_LOG_MIN, _WINDOW_LOG_MAX = 10, 28
_PREFIX_BYTES_MIN = 8  # zstd's minimum
_VERSION = re.compile(rb"[0-9a-f]{8,}|[0-9]+(?:\.[0-9]+)*")

_Count = Annotated[int, msgspec.Meta(ge=0, le=2**62)]
_Range = tuple[_Count, _Count, _Count]


class Header(msgspec.Struct, frozen=True, array_like=True):
    digest: str
    base: messages.Base
    """The digest of the artifact that this pack is a patch against, or an empty string if the pack is complete."""
    size: Annotated[int, msgspec.Meta(ge=0, le=limits.ARTIFACT_MANIFEST_BYTES)]
    patch: bytes


class Block(msgspec.Struct, frozen=True, array_like=True):
    size: Annotated[int, msgspec.Meta(ge=1, le=BLOCK_BYTES)]
    reference: tuple[_Range, ...]
    """The byte ranges of the base artifact that this block's patch refers to. Each range is the index of a file
    in the base's manifest, an offset and a length.
    """
    patch: bytes


class DamagedPackError(errors.DamagedError):
    """The pack is damaged, or is not the pack of the expected artifact."""

    code = "damaged_pack"


class DamagedBaseError(errors.DamagedError):
    """The base artifact of a patch is damaged: one of its files does not match its manifest. The base is the
    previous version, to which the patch applies.
    """

    code = "damaged_base"


def new_files(entries: manifest.Manifest, base: manifest.Manifest, known: Container[bytes] = ()) -> Iterator[Entry]:
    """Yield the files whose content must go into a pack. Content that the receiver already has in its previous
    version (`base`), or whose digest is in `known`, is skipped. If several files are identical, only the first is
    yielded.
    """
    seen = {entry.content for entry in base if entry.kind is Kind.FILE}
    for entry in entries:
        if entry.kind is Kind.FILE and entry.size and entry.content not in seen and entry.content not in known:
            seen.add(entry.content)
            yield entry


def read_pack_id(path: pathlib.Path) -> str:
    """Return the id that is recorded in a pack, without verifying it. Raises `OSError` on failure."""
    with path.open("rb") as file:
        file.seek(-ID_BYTES, os.SEEK_END)
        return file.read().hex()


def read_range(path: pathlib.Path, offset: int, length: int) -> tuple[str, int, bytes]:
    """Return the id of a pack, its size, and a range of its bytes. The pack then counts as recently used. Raises
    `OSError` on failure.
    """
    os.utime(path)
    with path.open("rb") as file:
        return read_pack_id(path), os.fstat(file.fileno()).st_size, os.pread(file.fileno(), length, offset)


def verify_checksum(path: pathlib.Path) -> None:
    """Verify a pack file against the checksum at its end, which is also the pack's id. Raises `DamagedPackError` if
    they do not match.
    """
    digest, left = hashlib.sha256(), path.stat().st_size - ID_BYTES
    with path.open("rb") as file:
        while left > 0 and (data := file.read(min(left, SMALL_BYTES))):
            digest.update(data)
            left -= len(data)
        if file.read() != digest.digest():
            raise DamagedPackError("the transferred artifact does not match its checksum")


# --- writing ----------------------------------------------------------------------------------------------------------


def write(
    output: IO[bytes],
    source: sources.Source,
    base: sources.Source | None = None,
    progress: sources.Progress = sources.no_progress,
    known: Container[bytes] = (),
) -> None:
    """Write the artifact `source` to `output` as a pack. If `base` is given, the pack is a patch against that
    artifact. The files whose digests are in `known` are omitted.

    Raises `DamagedError` if a file of `source` differs from its manifest, `DamagedBaseError` if a file of `base`
    does, and `OSError` if a file cannot be read or written.
    """
    encoded, old = manifest.encode(source.entries), b"" if base is None else manifest.encode(base.entries)
    header = Header(
        manifest.digest(encoded),
        manifest.digest(old) if old else "",
        len(encoded),
        _compress_with_reference(encoded, old),
    )
    checksum = hashlib.sha256()
    for part in _parts(header, _blocks(source, base, progress, known)):
        checksum.update(part)
        output.write(part)
    output.write(checksum.digest())


def _parts(header: Header, blocks: Iterator[Block]) -> Iterator[bytes]:
    yield MAGIC
    for records in ((header,), blocks):
        for record in map(msgspec.msgpack.encode, records):
            yield len(record).to_bytes(_LENGTH_BYTES, "big")
            yield record


def _blocks(
    source: sources.Source, base: sources.Source | None, progress: sources.Progress, known: Container[bytes]
) -> Iterator[Block]:
    files = tuple(new_files(source.entries, () if base is None else base.entries, known))
    similar, done, total = _SimilarFiles(base), 0, manifest.size_bytes(files)
    data, reference = bytearray(), list[_Range]()

    def block() -> Block:
        result = Block(len(data), tuple(reference), _compress_with_reference(data, _read_reference(base, reference)))
        data.clear()
        reference.clear()
        return result

    for entry in files:
        if data and entry.size > SMALL_BYTES:
            yield block()
        for offset, piece in _read_file_chunks(source, entry):
            data += piece
            reference += similar.ranges(entry, offset, piece)
            done += len(piece)
            if len(data) + sum(length for _, _, length in reference) >= 2 * SMALL_BYTES or entry.size > SMALL_BYTES:
                yield block()
                progress(done, total)
    if data:
        yield block()


def _read_file_chunks(source: sources.Source, entry: Entry) -> Iterator[tuple[int, bytes]]:
    digest, size = hashlib.sha256(), 0
    with open(source.locate(entry), "rb") as file:  # noqa: PTH123 paths are bytes
        while size < entry.size and (piece := file.read(min(WRITTEN_BLOCK_BYTES, entry.size - size))):
            digest.update(piece)
            yield size, piece
            size += len(piece)
    if (size, digest.digest()) != (entry.size, entry.content):
        raise errors.DamagedError(
            f"the file {manifest.quote_path(entry.path)} has been modified since its checksum was computed"
        )


class _SimilarFiles:
    """Matches each new file with a similar file in the artifact's previous version, so that the new file can be
    sent as a patch.
    """

    def __init__(self, base: sources.Source | None) -> None:
        self._base = base
        self._verified: set[int] = set()
        self._indexes: dict[tuple[int, bytes], int] = {}
        for index, entry in enumerate(() if base is None else base.entries):
            if entry.kind is Kind.FILE and entry.size:
                self._indexes.update(dict.fromkeys(_similarity_keys(entry.path), index))

    def ranges(self, entry: Entry, offset: int, piece: bytes) -> list[_Range]:
        """Choose the reference data for compressing one part of the new file `entry`. Return it as a list of byte
        ranges in the artifact's previous version. The list may be empty.
        """
        if self._base is None:
            return []
        index = next((self._indexes[key] for key in _similarity_keys(entry.path) if key in self._indexes), None)
        if index is None:
            return []
        old = self._base.entries[index]
        if index not in self._verified and not is_intact(self._base, old):
            raise _damaged_base(old)
        self._verified.add(index)
        drift = min(DRIFT_BYTES, entry.size + SMALL_BYTES)
        start, end = max(0, offset - drift), min(old.size, offset + len(piece) + drift)
        if start < end and entry.size > WRITTEN_BLOCK_BYTES:
            # A part that has only moved needs no other reference data, which saves most of the time and memory.
            window = _read_reference(self._base, [(index, start, end - start)])
            found = window.find(piece[:_PROBE_BYTES])
            if found >= 0 and window.startswith(piece, found):
                return [(index, start + found, len(piece))]
        return [(index, start, end - start)] if start < end else []


def _similarity_keys(path: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the lookup keys for finding a similar file, best first: the path itself, the path without version
    numbers and hashes, and the file name alone.
    """
    return enumerate((path, _VERSION.sub(b"0", path), path.rpartition(b"/")[2]))


def _compress_with_reference(data: bytes | bytearray, reference: bytes) -> bytes:
    parameter = zstd.CompressionParameter
    window_log = min(_WINDOW_LOG_MAX, max(_WINDOW_LOG_MIN, (len(data) + len(reference)).bit_length()))
    options: dict[int, int] = {parameter.compression_level: LEVEL, parameter.window_log: window_log}
    if len(reference) > 2 * SMALL_BYTES:
        options[parameter.enable_long_distance_matching] = 1
    compressor = zstd.ZstdCompressor(options=options, zstd_dict=_zstd_prefix_dict(reference))
    return compressor.compress(data, zstd.ZstdCompressor.FLUSH_FRAME)


def _zstd_prefix_dict(reference: bytes) -> tuple[zstd.ZstdDict, int] | None:
    return zstd.ZstdDict(reference, is_raw=True).as_prefix if len(reference) >= _PREFIX_BYTES_MIN else None


def _read_reference(base: sources.Source | None, ranges: Sequence[_Range]) -> bytes:
    parts = []
    for index, offset, length in ranges:
        if base is None or index >= len(base.entries) or base.entries[index].kind is not Kind.FILE:
            raise DamagedPackError(
                "the transferred patch refers to a file that does not exist in the previous version of the artifact"
            )
        try:
            with open(base.locate(base.entries[index]), "rb") as file:  # noqa: PTH123 paths are bytes
                parts.append(os.pread(file.fileno(), length, offset))
        except OSError as error:
            if errors.lacking(error):
                raise
            raise _damaged_base(base.entries[index]) from error
    return b"".join(parts)


def is_intact(source: sources.Source, entry: Entry) -> bool:
    """Return whether a file's content matches its digest in the manifest. Raises `OSError` if the file cannot be
    read because the machine has run out of a resource, such as file descriptors.
    """
    file_path = source.locate(entry)
    try:
        return os.path.isfile(file_path) and sources.file_digest(file_path) == entry.content  # noqa: PTH113 paths are bytes
    except OSError as error:
        if errors.lacking(error):
            raise
        return False


def _damaged_base(entry: Entry) -> DamagedBaseError:
    return DamagedBaseError(
        f"the file {manifest.quote_path(entry.path)} in the previous version of the artifact has been modified"
    )


# --- reading ----------------------------------------------------------------------------------------------------------


class Reader:
    """Reads a pack sequentially. Every method raises `DamagedPackError` if the pack is damaged."""

    def __init__(self, file: IO[bytes], digest: str) -> None:
        """Open a pack. `digest` identifies the artifact that the pack must contain."""
        self._file = file
        self._base: sources.Source | None = None
        self._block = memoryview(b"")
        if file.read(len(MAGIC)) != MAGIC:
            raise DamagedPackError(
                "the transferred data is not in an artifact format that this version of Tiercast supports"
            )
        self.header = self._read_record(Header)
        if self.header.digest != digest:
            raise DamagedPackError("the transferred data does not belong to the expected artifact")

    def entries(self, base: sources.Source | None) -> manifest.Manifest:
        """Read, verify and return the manifest of the packed artifact. If the pack is a patch, `base` must be the
        artifact whose digest is in `header.base`.
        """
        self._base = base
        old = b"" if base is None else manifest.encode(base.entries)
        encoded = _apply_patch(self.header.patch, old, self.header.size)
        if manifest.digest(encoded) != self.header.digest:
            raise DamagedPackError("the list of files in the transferred artifact does not match the artifact's digest")
        entries = manifest.decode(encoded)
        if manifest.encode(entries) != encoded:
            raise DamagedPackError(
                "the transferred artifact is invalid: its list of files is not encoded in the canonical form"
            )
        return entries

    def copy(self, entry: Entry, output: IO[bytes]) -> None:
        """Decompress the content of the file `entry` to `output`, and verify its digest. The files must be read in
        the order in which `new_files` yields them.
        """
        digest, left = hashlib.sha256(), entry.size
        while left:
            if not self._block:
                piece = self._block = memoryview(b"")  # an empty view of the previous block would keep it in memory
                self._block = memoryview(self._next_block())
            piece, self._block = self._block[:left], self._block[left:]
            digest.update(piece)
            output.write(piece)
            left -= len(piece)
        if digest.digest() != entry.content:
            raise DamagedPackError(f"the transferred file {manifest.quote_path(entry.path)} does not match its digest")

    def _next_block(self) -> bytes:
        block = self._read_record(Block)
        if sum(length for _, _, length in block.reference) > _REFERENCE_BYTES:
            raise DamagedPackError(
                "the transferred artifact is invalid: a block of its patch refers to too much data "
                "from the previous version"
            )
        return _apply_patch(block.patch, _read_reference(self._base, block.reference), block.size)

    def _read_record[Record](self, kind: type[Record]) -> Record:
        length = int.from_bytes(self._file.read(_LENGTH_BYTES), "big")
        try:
            return msgspec.msgpack.decode(self._file.read(length) if length <= _RECORD_BYTES else b"", type=kind)
        except msgspec.DecodeError as error:
            raise DamagedPackError("the transferred artifact is damaged and cannot be decoded") from error


def _apply_patch(patch: bytes, reference: bytes, size: int) -> bytes:
    options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: _WINDOW_LOG_MAX}
    try:
        data = zstd.ZstdDecompressor(zstd_dict=_zstd_prefix_dict(reference), options=options).decompress(
            patch, size + 1
        )
    except zstd.ZstdError as error:
        raise DamagedPackError("the transferred artifact cannot be decompressed") from error
    if len(data) != size:
        raise DamagedPackError("a part of the transferred artifact has the wrong size after decompression")
    return data
