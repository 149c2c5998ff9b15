"""Creates the directory of a new server atomically. The directory may already exist and may be a mount point.

Everything is written to a subdirectory and moved up at the end. `identity` is moved last, and that rename turns
the directory into a server directory.

Invariant: a crash leaves nothing that could be mistaken for a server, and nothing that blocks the next attempt.
"""

import contextlib
import os
import pathlib
import shutil
from collections.abc import Iterator

from coordinator import errors
from coordinator.host import disk
from coordinator.support import wording

FOUND = frozenset({"lost+found"})
"""The entries that an empty file system has in its root directory."""
ENTRIES = ("ledger", "store.json", "identity")
"""The possible entries of a new server's directory, in the order in which they are moved there."""
_STAGE = ".unfinished"


def check_unused(root: pathlib.Path) -> None:
    """Raise `InUseError` if the directory is not empty, or `OSError` if it cannot be read."""
    hint = "specify another directory with --dir, or remove this one if you are sure that it is not needed"
    if root.exists() and not root.is_dir():
        raise errors.InUseError(f"{root} is not a directory", hint=hint)
    there = {path.name for path in root.iterdir()} if root.exists() else set()
    if result := sorted(there - FOUND - _left_over(root)):
        raise errors.InUseError(f"{root} is not empty: it contains {wording.listing(result)}", hint=hint)


@contextlib.contextmanager
def filled(root: pathlib.Path) -> Iterator[disk.DirectoryDisk]:
    """Yield a disk on which to write `ENTRIES`, and move them into `root` when the context exits. Raises
    `InUseError` if `root` is not an empty directory, and `OSError` if it cannot be written.
    """
    check_unused(root)
    existed = root.exists()
    _clear(root)
    try:
        yield disk.DirectoryDisk(root / _STAGE)
        _move_up(root)
    except BaseException:
        emptied(root, existed=existed)
        raise


def emptied(root: pathlib.Path, *, existed: bool) -> None:
    """Remove what `filled` has written. Also remove the directory itself, unless it existed before."""
    _clear(root)
    if not existed:
        with contextlib.suppress(OSError):
            root.rmdir()


def _left_over(root: pathlib.Path) -> set[str]:
    """Return the entries left by a crashed attempt. None of them is in use, because there is no identity yet."""
    if not (root / _STAGE).is_dir():
        return set()
    unmoved = (root / _STAGE / ENTRIES[-1]).exists() and not (root / ENTRIES[-1]).exists()
    return {_STAGE, *(ENTRIES if unmoved else ())}


def _move_up(root: pathlib.Path) -> None:
    stage, directory = root / _STAGE, os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        with contextlib.suppress(PermissionError):  # of another owner; the entries themselves are 0700
            os.fchmod(directory, 0o700)
        for name in ENTRIES:
            os.fsync(directory)
            if (stage / name).exists():
                (stage / name).rename(root / name)
        os.fsync(directory)
        stage.rmdir()
    finally:
        os.close(directory)


def _clear(root: pathlib.Path) -> None:
    """Remove the entries first and the staging directory last, because the `identity` in the staging directory is
    what marks the other entries as leftovers.
    """
    for name in (*reversed(ENTRIES), _STAGE):
        place = root / name
        if place.is_dir():
            shutil.rmtree(place, ignore_errors=True)
        else:
            place.unlink(missing_ok=True)
