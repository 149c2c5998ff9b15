"""Reads a user's folder or single file as an artifact."""

import hashlib
import os
import pathlib
import stat
from collections.abc import Callable, Iterator, Mapping

import msgspec

from tiercast import errors
from tiercast_core.artifacts import manifest
from tiercast_core.artifacts.manifest import Entry, Kind

Progress = Callable[[int, int], None]
"""A progress callback, which receives the number of bytes processed so far and the total number of bytes."""


class Source(msgspec.Struct, frozen=True):
    """A manifest, together with the local path of each file's content."""

    entries: manifest.Manifest
    locate: Callable[[Entry], bytes]
    times: Mapping[bytes, int] = {}
    """The modification times of the user's Python source files, by path. The artifact does not keep them."""


def no_progress(_done: int, _total: int) -> None:
    """Do nothing. This is the progress callback for callers that do not show progress."""


def in_folder(folder: pathlib.Path, entries: manifest.Manifest) -> Source:
    """Return a source whose files are located below `folder`, at the paths that the manifest lists."""
    prefix = os.fsencode(folder) + b"/"
    return Source(entries, lambda entry: prefix + entry.path)


def file_digest(path: bytes) -> bytes:
    with open(path, "rb", buffering=0) as file:  # noqa: PTH123 paths are bytes
        return hashlib.file_digest(file, "sha256").digest()


def special_file_error(path: bytes) -> errors.UsageError:
    return errors.UsageError(
        f"{manifest.quote_path(path)} is a device, a socket or a named pipe",
        hint="an artifact can contain only files, folders and symbolic links",
    )


def read(path: pathlib.Path, progress: Progress = no_progress) -> Source:
    """Read a folder, or a single file, as an artifact. Raises `UsageError` for an unsafe link or a special file,
    `TooLargeError` if a limit is exceeded, and `OSError` if a file cannot be read.

    The limits and the links are checked before any content is read.
    """
    status = path.stat()
    if stat.S_ISDIR(status.st_mode):
        source = in_folder(path, manifest.from_entries(_walk(os.fsencode(path))))
    else:
        source = in_folder(path.parent, manifest.from_entries([_entry(os.fsencode(path.name), status, b"")]))
    entries, done, total = [], 0, manifest.size_bytes(source.entries)
    for entry in source.entries:
        content = file_digest(source.locate(entry)) if entry.kind is Kind.FILE else entry.content
        entries.append(msgspec.structs.replace(entry, content=content))
        done += entry.size
        progress(done, total)
    modules = (entry for entry in entries if entry.kind is Kind.FILE and entry.path.endswith(b".py"))
    times = {entry.path: int(os.stat(source.locate(entry)).st_mtime) for entry in modules}  # noqa: PTH116 paths are bytes
    return Source(tuple(entries), source.locate, times)


def _walk(root: bytes) -> Iterator[Entry]:
    folders, count, total = [b""], 0, 0
    while folders:
        prefix = folders.pop()
        with os.scandir(root + b"/" + prefix) as listing:
            for item in listing:
                entry = _entry(prefix + item.name, item.stat(follow_symlinks=False), item.path)
                count, total = count + 1, total + entry.size
                manifest.check_size(count, total)
                manifest.check_path(entry.path)
                if entry.kind is Kind.FOLDER:
                    folders.append(entry.path + b"/")
                yield entry


def _entry(path: bytes, status: os.stat_result, place: bytes) -> Entry:
    mode = status.st_mode & manifest.PERMISSIONS
    if stat.S_ISREG(status.st_mode):
        return Entry(path, Kind.FILE, mode, status.st_size)
    if stat.S_ISDIR(status.st_mode):
        return Entry(path, Kind.FOLDER, mode)
    if stat.S_ISLNK(status.st_mode):
        return Entry(path, Kind.LINK, manifest.LINK_MODE, 0, os.readlink(place))  # noqa: PTH115 pathlib would normalise the target
    raise special_file_error(path)
