"""Keeps a server's directory usable by its owner when root runs a command that writes there.

Invariant: only what root has created meanwhile changes its owner. The owner can rename files and move them in, so the
inode and its creation time decide. No link is followed, and a file with several hard links is left alone.
"""

import contextlib
import os
import pathlib
import stat
import time
from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from coordinator.host import safe_files
from coordinator.support import syscalls

_OF_PROGRAMS = frozenset({"nodes", "state", "releases", "published", "lost+found"})
_TICK_S = 0.03  # the kernel dates files with a clock that lags by a tick of up to 10 ms


class _Identity(NamedTuple):
    device: int
    inode: int
    born_ns: int | None  # a new file can reuse the inode number of a deleted one


@contextlib.contextmanager
def kept(root: pathlib.Path, *, is_new: bool = False) -> Iterator[None]:
    """When the block ends, even with an error, give root's new files to the owner of the server's identity, or with
    `is_new` to the owner of the directory. Raises `OSError` on failure.
    """
    marker = root if is_new else root / "identity"
    if os.geteuid() != 0 or not marker.is_dir() or (owner := marker.stat()).st_uid == 0:
        yield
        return
    with safe_files.Folder(os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC), root) as top:
        of_programs = {_identity(handle) for name, handle in top.handles() if name in _OF_PROGRAMS}
        before = {identity for *_, identity in _entries_of_root(top, _OF_PROGRAMS, lambda _: True)}
        start_ns = time.time_ns()
        time.sleep(_TICK_S)

        def is_created(identity: _Identity) -> bool:
            if identity in before or identity in of_programs:
                return False
            if identity.born_ns is None:
                raise OSError(
                    f"cannot tell which files in {root} are new, because the file system reports no creation times; "
                    f"give the new files to user {owner.st_uid}, and run further commands as that user"
                )
            return start_ns < identity.born_ns <= time.time_ns()

        def may_enter(handle: int) -> bool:
            identity = _identity(handle)
            is_known = os.fstat(handle).st_uid != 0 or identity in before
            return identity not in of_programs and (is_known or is_created(identity))

        try:
            yield
        finally:
            for folder, name, handle, identity in _entries_of_root(top, _OF_PROGRAMS, may_enter):
                if is_created(identity):
                    folder.give_from_root(name, handle, owner.st_uid, owner.st_gid)


def _identity(handle: int) -> _Identity:
    status = os.fstat(handle)
    return _Identity(status.st_dev, status.st_ino, syscalls.birth_time_ns(handle))


def _entries_of_root(
    folder: safe_files.Folder, skipped: Collection[str], may_enter: Callable[[int], bool]
) -> Iterator[tuple[safe_files.Folder, str, int, _Identity]]:
    for name, handle in folder.handles():
        if name in skipped:
            continue
        status = os.fstat(handle)
        if stat.S_ISDIR(status.st_mode) and may_enter(handle):
            with (
                contextlib.suppress(FileNotFoundError),  # the server may be running
                safe_files.Folder(safe_files.open_child(handle, ".", create=False), folder.path / name) as child,
            ):
                yield from _entries_of_root(child, (), may_enter)
        if status.st_uid == 0:
            yield folder, name, handle, _identity(handle)
