"""Keeps a server's directory usable by its owner when root runs a command that writes there.

Invariant: only what root has created meanwhile changes its owner. The owner can rename files, so inodes identify the
earlier ones. To exclude a file that is moved in, its creation time must also be recent, or without one its modification
time. No link is followed, and a file with several hard links is left alone.
"""

import contextlib
import os
import pathlib
import stat
import time
from collections.abc import Callable, Collection, Iterator

from tiercast_core.host import descriptors, file_status, safe_files
from tiercast_core.support import syscalls

_OF_PROGRAMS = frozenset({"nodes", "state", "releases", "published", "lost+found"})
_TICK_WAIT_S = 2.5  # some file systems count whole seconds


@contextlib.contextmanager
def kept(root: pathlib.Path, *, is_new: bool = False) -> Iterator[None]:
    """When the block ends, even with an error, give root's new files to the owner of the server's identity, or with
    `is_new` to the owner of the directory. Raises `OSError` on failure.
    """
    marker = root if is_new else root / "identity"
    if (
        os.geteuid() != 0
        or not file_status.is_dir(marker)
        or (owner := marker.stat()).st_uid == 0
        or not os.access(root, os.W_OK)
    ):
        yield
        return
    with contextlib.ExitStack() as stack:
        top = stack.enter_context(safe_files.Folder(os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC), root))

        def remember(handle: int) -> tuple[int, int, int | None]:
            if syscalls.birth_time_ns(handle) is None:  # no new file can reuse the number of an open inode
                stack.callback(os.close, copy := os.dup(handle))
                descriptors.raise_limit(copy)
            return _identity(handle)

        of_programs = {remember(handle) for name, handle in top.handles() if name in _OF_PROGRAMS}
        earlier = of_programs | {remember(handle) for *_, handle in _entries_of_root(top, _OF_PROGRAMS, lambda _: True)}
        start_ns, deadline = _file_system_time_ns(top), time.monotonic() + _TICK_WAIT_S
        while _file_system_time_ns(top) == start_ns and time.monotonic() < deadline:
            time.sleep(0.005)

        def is_created(handle: int) -> bool:
            time_ns = syscalls.birth_time_ns(handle) or os.fstat(handle).st_mtime_ns
            return _identity(handle) not in earlier and start_ns < time_ns <= _file_system_time_ns(top)

        def may_enter(handle: int) -> bool:
            is_known = os.fstat(handle).st_uid != 0 or _identity(handle) in earlier
            return _identity(handle) not in of_programs and (is_known or is_created(handle))

        try:
            yield
        finally:
            for folder, name, handle in _entries_of_root(top, _OF_PROGRAMS, may_enter):
                if is_created(handle):
                    folder.give_from_root(name, handle, owner.st_uid, owner.st_gid)


def _identity(handle: int) -> tuple[int, int, int | None]:
    return (status := os.fstat(handle)).st_dev, status.st_ino, syscalls.birth_time_ns(handle)


def _file_system_time_ns(folder: safe_files.Folder) -> int:
    """Read the clock that dates the files. It may be coarse, or belong to a file server."""
    os.utime(folder.descriptor)
    return os.fstat(folder.descriptor).st_ctime_ns


def _entries_of_root(
    folder: safe_files.Folder, skipped: Collection[str], may_enter: Callable[[int], bool]
) -> Iterator[tuple[safe_files.Folder, str, int]]:
    for name, handle in folder.handles():
        if name in skipped:
            continue
        if stat.S_ISDIR((status := os.fstat(handle)).st_mode) and may_enter(handle):
            with (
                contextlib.suppress(FileNotFoundError),  # the server may be running
                safe_files.Folder(safe_files.open_child(handle, ".", create=False), folder.path / name) as child,
            ):
                yield from _entries_of_root(child, (), may_enter)
        if status.st_uid == 0:
            yield folder, name, handle
