"""Looks at the files in which a program keeps its data, without opening them. Every function blocks."""

import contextlib
import itertools
import os
import pathlib
import stat
from collections import deque
from collections.abc import Iterable, Iterator

MARKER_COPY = ".tiercast-marker"
ENTRIES = 2000
"""How many directory entries one scan visits, so that a large database does not delay the renewal of a lease."""
_NOT_DATA = frozenset({"files", "lost+found", MARKER_COPY, f"{MARKER_COPY}.new"})


def is_filled(folder: pathlib.Path | None) -> bool:
    """Return whether a folder contains a subfolder, or a file that may hold data."""
    return folder is not None and any(
        stat.S_ISDIR(status.st_mode) or _has_content(status)
        for _path, status in _entries(folder, is_top=True)
    )


def scan(folders: Iterable[pathlib.Path]) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the path and the status of the files that may hold data, among the first `ENTRIES` entries."""
    entries = itertools.islice(_walk(folders), ENTRIES)
    return ((path, status) for path, status in entries if _has_content(status))


def _walk(folders: Iterable[pathlib.Path]) -> Iterator[tuple[str, os.stat_result]]:
    pending = deque((str(folder), True) for folder in folders)
    while pending:
        folder, is_top = pending.popleft()
        for path, status in _entries(folder, is_top=is_top):
            yield path, status
            if stat.S_ISDIR(status.st_mode):
                pending.append((path, False))


def _entries(folder: pathlib.Path | str, *, is_top: bool) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the entries of one folder. Links are followed only at the top, where they may lead to another disk."""
    with contextlib.suppress(OSError), os.scandir(folder) as entries:
        for entry in entries:
            if not (is_top and entry.name in _NOT_DATA) and not entry.name.endswith(
                (".pid", ".lock", ".tmp")
            ):
                try:
                    status = entry.stat(follow_symlinks=is_top)
                except OSError:
                    continue  # the program has just deleted the file
                yield entry.path, status


def _has_content(status: os.stat_result) -> bool:
    return stat.S_ISREG(status.st_mode) and status.st_size > 0
