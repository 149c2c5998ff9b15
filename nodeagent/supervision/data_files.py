"""Looks at the files in which a program keeps its data. Every function blocks. `state_dir` is the role's state
directory; see `safe_files`.
"""

import contextlib
import hashlib
import itertools
import os
import pathlib
import stat
from collections import deque
from collections.abc import Iterable, Iterator

from tiercast_core.host import safe_files

MARKER_COPY = ".tiercast-marker"
ENTRIES = 2000
"""How many directory entries one scan visits, so that a large database does not delay the renewal of a lease."""
DIGESTED_BYTES = 32 * 1024 * 1024
"""The largest file that `digest` reads, so that the stop of a large database is not delayed."""
_CHUNK_BYTES = 256 * 1024
_NOT_DATA = frozenset({"files", "lost+found", MARKER_COPY, f"{MARKER_COPY}.new"})


def may_contain_data(folder: pathlib.Path | None, state_dir: pathlib.Path | None = None) -> bool:
    """Return whether a folder contains a subfolder, or a file that may hold data."""
    return folder is not None and any(
        stat.S_ISDIR(status.st_mode) or _has_content(status)
        for _path, status in _entries(folder, state_dir, is_top=True)
    )


def scan(
    folders: Iterable[pathlib.Path], state_dir: pathlib.Path | None = None
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the path and the status of the files that may hold data, among the first `ENTRIES` entries."""
    entries = itertools.islice(_walk(folders, state_dir), ENTRIES)
    return ((path, status) for path, status in entries if _has_content(status))


def stats_by_path(folder: pathlib.Path, state_dir: pathlib.Path | None = None) -> dict[str, os.stat_result]:
    """Return the status of each file that `scan` finds in one folder, by its relative path."""
    return {os.path.relpath(path, folder): status for path, status in scan([folder], state_dir)}


def digest(folder: pathlib.Path, name: str, state_dir: pathlib.Path | None = None) -> str:
    """Return a digest of the names and sizes of a folder's files, and of the content of the file `name`. Return an
    empty string if that file is missing, unreadable or too large.
    """
    sizes = {path: status.st_size for path, status in stats_by_path(folder, state_dir).items()}
    if not 0 < sizes.get(name, 0) <= DIGESTED_BYTES:
        return ""
    path = folder / name
    result = hashlib.sha256(b"".join(b"%b\0%d\0" % (os.fsencode(one), sizes[one]) for one in sorted(sizes)))
    try:
        with safe_files.open_folder(path.parent, state_dir) as parent, parent.open_file(path.name) as file:
            for offset in range(0, sizes[name], _CHUNK_BYTES):
                result.update(os.pread(file.fileno(), _CHUNK_BYTES, offset))
    except OSError:
        return ""
    return result.hexdigest()


def _walk(folders: Iterable[pathlib.Path], state_dir: pathlib.Path | None) -> Iterator[tuple[str, os.stat_result]]:
    pending = deque((folder, True) for folder in folders)
    while pending:
        folder, is_top = pending.popleft()
        for path, status in _entries(folder, state_dir, is_top=is_top):
            yield path, status
            if stat.S_ISDIR(status.st_mode):
                pending.append((pathlib.Path(path), False))


def _entries(
    folder: pathlib.Path, state_dir: pathlib.Path | None, *, is_top: bool
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the entries of one folder. Links are followed only at the top, where they may lead to another disk."""
    with (
        contextlib.suppress(OSError),
        safe_files.open_folder(folder, state_dir, safe_files.SymlinkPolicy.READABLE) as opened,
        os.scandir(opened.descriptor) as entries,
    ):
        for entry in entries:
            if not (is_top and entry.name in _NOT_DATA) and not entry.name.endswith((".pid", ".lock", ".tmp")):
                try:
                    status = entry.stat(follow_symlinks=False)
                    if is_top and stat.S_ISLNK(status.st_mode):
                        status = safe_files.stat_target(folder / entry.name, state_dir)
                except OSError:
                    continue  # the program has just deleted the file, or may not follow the link itself
                yield f"{folder}/{entry.name}", status


def _has_content(status: os.stat_result) -> bool:
    return stat.S_ISREG(status.st_mode) and status.st_size > 0
