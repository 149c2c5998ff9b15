"""Reads a tar archive, a zip archive or a wheel as an artifact.

No path from an archive is ever opened. The content of each member goes into a scratch file that is named after its
digest, and the paths exist only in the manifest, which `manifest.check` validates.
"""

import gzip
import hashlib
import lzma
import os
import pathlib
import stat
import struct
import tarfile
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from typing import IO, Any

import msgspec

from tiercast import errors
from tiercast.common import limits, units
from tiercast_core.artifacts import decompression, manifest, sources
from tiercast_core.artifacts.manifest import Entry, Kind

_READ_BYTES = 1024 * 1024
_TAR_HEADER_BYTES = 2 * 1024 * 1024  # tarfile holds the extended headers of a member in memory
_ZIP_MAGIC = (b"PK\x03\x04", b"PK\x05\x06")
_BEFORE_ZIP = (
    b"#!",
    b"MZ",
    b"\x7fELF",
    b"PK",
)  # a script or program that runs the zip, or a marker of splitting
_ZIP_METHODS = {1: "shrink", 6: "implode", 9: "Deflate64", 93: "zstd", 95: "xz", 98: "PPMd"}
"""The compression methods that not every supported Python can read."""
_ZIP_UNICODE_PATH, _ZIP_TIMES = 0x7075, 0x5455  # types of extra fields
_TAR_LABEL, _TAR_CONTINUED, _TAR_DUMPED_FOLDER = b"V", b"M", b"D"  # member types of GNU tar
_ZIP_UNIX, _ZIP_ENCRYPTED, _ZIP_UTF8 = 3, 0x1, 0x800
_DAMAGE = (
    *(tarfile.TarError, zipfile.BadZipFile, gzip.BadGzipFile, zlib.error, lzma.LZMAError, zstd.ZstdError),
    *(
        EOFError,
        ValueError,
        OverflowError,
        RuntimeError,
    ),  # zipfile raises the last for an unknown compression method
)


class _UnreadableArchiveError(errors.UsageError):
    """The archive cannot be read, for a reason that the user can be told. The message continues the archive's name."""


class NotAnArchiveError(errors.UsageError):
    """A file cannot be unpacked at all, as opposed to an archive with a forbidden member."""


def unpack(
    path: pathlib.Path, scratch: pathlib.Path, progress: sources.Progress = sources.no_progress
) -> sources.Source:
    """Unpack an archive, which may be a pipe, into the empty folder `scratch`. Raises `UsageError` if the archive is
    damaged, unsupported or unsafe, `TooLargeError` if it exceeds a limit, and `OSError` if a file cannot be read or
    written.
    """
    mode = path.stat().st_mode
    if not stat.S_ISREG(mode) and not stat.S_ISFIFO(mode):
        raise NotAnArchiveError(f"{path} is not a file, so it cannot be unpacked", hint="leave out --unpack")
    with path.open("rb") as file:
        return unpack_stream(file, str(path), scratch, progress)


def unpack_stream(
    file: IO[bytes], name: str, scratch: pathlib.Path, progress: sources.Progress = sources.no_progress
) -> sources.Source:
    """Unpack an archive from an open file, like `read`. A pipe is first copied, because a zip is read from its end."""
    if not file.seekable():
        with tempfile.TemporaryFile(dir=scratch) as copy:
            while data := file.read(_READ_BYTES):
                manifest.check_size(0, copy.tell())
                copy.write(data)
            return unpack_stream(copy, name, scratch, progress)
    size = file.seek(0, os.SEEK_END)
    members = _Members(scratch, size, lambda: progress(file.tell(), size))
    hint = "--unpack reads zip files, wheels, and tar files with gzip, bzip2, xz, zstd or no compression"
    try:
        _read_members(file, members)
    except _UnreadableArchiveError as error:
        raise NotAnArchiveError(
            f"{name} {error.message}", hint=f"{hint}; you can also unpack it and upload the folder"
        ) from error
    except (*_DAMAGE, OSError) as error:
        if isinstance(error, OSError) and error.errno is not None:
            raise
        raise NotAnArchiveError(f"{name} is damaged, incomplete, or not a tar or zip archive", hint=hint) from error
    folder = os.fsencode(scratch)
    return sources.Source(
        manifest.from_entries(members.entries.values()),
        lambda entry: b"%s/%s" % (folder, entry.content.hex().encode()),
        members.times,
    )


def _read_members(file: IO[bytes], members: _Members) -> None:
    file.seek(0)
    head = file.read(decompression.HEAD_BYTES)
    if unsupported := decompression.unsupported_format(head):
        raise _UnreadableArchiveError(f"has the format {unsupported}, which is not supported")
    is_zip = not decompression.is_plain_tar(head) and (
        head.startswith(_ZIP_MAGIC) or (head.startswith(_BEFORE_ZIP) and zipfile.is_zipfile(file))
    )
    file.seek(0)
    if is_zip:
        _read_zip(file, members)
    else:
        _read_tar(decompression.open_decompressed(file, head), members)


class _Members:
    """Collects the members of an archive. As in tar and unzip, a later member replaces one with the same path."""

    def __init__(self, scratch: pathlib.Path, archive_bytes: int, on_progress: Callable[[], None]) -> None:
        self.entries: dict[bytes, Entry] = {}
        self.times: dict[bytes, int] = {}
        self._scratch = scratch
        self._archive_bytes = archive_bytes
        self._on_progress = on_progress
        self._count = 0
        self._total_bytes = 0

    def validate_member(self, name: bytes, size: int) -> bytes:
        """Check an archive member's path and size against the limits before its content is read. Return the
        normalised path, which is empty for the top folder.
        """
        self._count += 1
        self._total_bytes += size
        manifest.check_size(self._count, self._total_bytes)
        if self._total_bytes > max(limits.ARCHIVE_RATIO_FROM_BYTES, limits.ARCHIVE_RATIO * self._archive_bytes):
            raise errors.TooLargeError(
                f"the archive's compression ratio is too high: an archive of {units.format_size(self._archive_bytes)} "
                f"expands to at least {units.format_size(self._total_bytes)} "
                f"(limit {limits.ARCHIVE_RATIO}:1, exceeded at the file {manifest.quote_path(name)})",
                hint="if you trust the archive, unpack it yourself and upload the folder",
            )
        return _normalise_path(name)

    def add(self, entry: Entry) -> None:
        if entry.path or entry.kind is not Kind.FOLDER:
            manifest.check_path(entry.path)
            self.entries[entry.path] = entry

    def add_file(self, path: bytes, mode: int, content: IO[bytes], modified_at: int | None) -> None:
        if modified_at is not None and path.endswith(b".py"):
            self.times[path] = modified_at
        digest, size, incoming = hashlib.sha256(), 0, self._scratch / "incoming"
        with incoming.open("wb") as copy:
            while data := content.read(_READ_BYTES):
                digest.update(data)
                size += copy.write(data)
                self._on_progress()
        incoming.replace(self._scratch / digest.hexdigest())
        self.add(Entry(path, Kind.FILE, mode & manifest.PERMISSIONS, size, digest.digest()))


def _normalise_path(name: bytes) -> bytes:
    if name.startswith(b"/"):
        manifest.check_path(name)
    path = b"/".join(part for part in name.split(b"/") if part not in {b"", b"."})
    if path:
        manifest.check_path(path)
    return path


class _LimitedStream:
    """A stream that limits how many bytes can be read for the current archive member."""

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream = stream
        self.left = _TAR_HEADER_BYTES
        self.position = 0

    def read(self, size: int) -> bytes:
        data = self._stream.read(size)
        self.left -= len(data)
        self.position += len(data)
        if self.left < 0:
            raise tarfile.ReadError("a header in the tar archive is too large")
        return data


def _read_tar(stream: IO[bytes], members: _Members) -> None:
    budgeted: Any = _LimitedStream(stream)
    with tarfile.open(fileobj=budgeted, mode="r|", encoding="utf-8") as archive:
        for member in archive:
            budgeted.left = member.size + _TAR_HEADER_BYTES
            _add_tar_member(archive, member, members)
        # tarfile takes a damaged or missing header for the end, and stops before the checksum of the compression.
        assert archive.fileobj is not None
        budgeted.left = limits.ARCHIVE_RATIO_FROM_BYTES
        while padding := archive.fileobj.read(_READ_BYTES):
            if padding.strip(b"\0"):
                raise _UnreadableArchiveError(
                    "is damaged or consists of several tar archives: data follows the end of the archive"
                )
        if budgeted.position < archive.offset + tarfile.BLOCKSIZE:
            raise _UnreadableArchiveError("is incomplete, or was written without the end marker of a tar archive")


def _add_tar_member(archive: tarfile.TarFile, member: tarfile.TarInfo, members: _Members) -> None:
    if member.type == _TAR_LABEL:
        members.validate_member(b"", max(0, member.size))
        return
    if member.type == _TAR_CONTINUED:
        raise _UnreadableArchiveError("is one volume of a multi-volume tar archive, which is not supported")
    path = members.validate_member(member.name.encode(errors="surrogateescape"), max(0, member.size))
    target = member.linkname.encode(errors="surrogateescape")
    if member.isdir() or member.type == _TAR_DUMPED_FOLDER:
        members.add(Entry(path, Kind.FOLDER, member.mode & manifest.PERMISSIONS))
    elif member.issym():
        members.add(Entry(path, Kind.LINK, manifest.LINK_MODE, 0, target))
    elif member.islnk():
        original = None if target.startswith(b"/") else members.entries.get(os.path.normpath(target))
        if original is None or original.kind is Kind.FOLDER:
            raise errors.UsageError(
                f"the hard link {manifest.quote_path(path)} points to {manifest.quote_path(target)}, "
                "which is not a file in the archive"
            )
        members.add(msgspec.structs.replace(original, path=path))
    elif member.isreg() and (content := archive.extractfile(member)) is not None:
        members.add_file(path, member.mode, content, int(member.mtime))
    else:
        raise sources.special_file_error(path)


def _read_zip(file: IO[bytes], members: _Members) -> None:
    with zipfile.ZipFile(file) as archive:
        listed = [
            (member, members.validate_member(_zip_name(member), member.file_size)) for member in archive.infolist()
        ]
        for member, path in listed:
            if member.flag_bits & _ZIP_ENCRYPTED:
                raise errors.UsageError(
                    f"the file {manifest.quote_path(path)} in the zip archive is encrypted",
                    hint="unpack the archive yourself and upload the folder",
                )
            if method := _ZIP_METHODS.get(member.compress_type):
                raise _UnreadableArchiveError(f"uses the zip compression method {method}, which is not supported")
            mode = member.external_attr >> 16 if member.create_system == _ZIP_UNIX else 0
            if stat.S_ISDIR(mode) or _zip_name(member).endswith(b"/"):
                members.add(Entry(path, Kind.FOLDER, mode & manifest.PERMISSIONS or manifest.FOLDER_MODE))
                continue
            with archive.open(member) as content:
                if stat.S_ISLNK(mode):
                    target = content.read(limits.ARTIFACT_PATH_BYTES + 1)
                    members.add(Entry(path, Kind.LINK, manifest.LINK_MODE, 0, target))
                elif stat.S_IFMT(mode) in {0, stat.S_IFREG}:
                    members.add_file(
                        path, mode & manifest.PERMISSIONS or manifest.FILE_MODE, content, _zip_time(member)
                    )
                else:
                    raise sources.special_file_error(path)


def _zip_name(member: zipfile.ZipInfo) -> bytes:
    """Return the name of a zip member. Unix tools store names unchanged, whereas some Windows tools use
    backslashes as separators.

    Tools on Windows add the name in UTF-8 as an extra field. `zipfile` applies that field to `filename` only from
    Python 3.12 on, so this function starts from the original name.
    """
    name = member.orig_filename
    stored = name.encode("utf-8" if member.flag_bits & _ZIP_UTF8 else "cp437")
    current = struct.pack("<BI", 1, zlib.crc32(stored))  # the field's version, and the name that it belongs to
    for data in _zip_extras(member, _ZIP_UNICODE_PATH):
        if data.startswith(current) and data != current:
            stored = data.removeprefix(current)
            name = stored.decode()
    if member.create_system == _ZIP_UNIX:
        return stored
    name = name.replace("\\", "/")
    return (f"/{name}" if name[1:3] == ":/" else name).encode()


def _zip_time(member: zipfile.ZipInfo) -> int | None:
    """Return the exact modification time of a zip member, or None if the archive does not record it."""
    times = (data[1:5] for data in _zip_extras(member, _ZIP_TIMES) if len(data) >= 5 and data[0] & 1)
    return next((int.from_bytes(time, "little") for time in times), None)


def _zip_extras(member: zipfile.ZipInfo, wanted: int) -> Iterator[bytes]:
    position = 0
    while position + 4 <= len(member.extra):
        kind, size = struct.unpack_from("<HH", member.extra, position)
        position += 4 + size
        if kind == wanted:
            yield member.extra[position - size : position]
