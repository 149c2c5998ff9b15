"""Creates the directory of a new server atomically. The directory may already exist and may be a mount point.

All files are written to a staging subdirectory, and are moved into the directory at the end. `identity` is moved
last, because its presence is what marks a server's directory.

Invariant: a crash leaves nothing that could be mistaken for a server, and nothing that blocks the next attempt.
"""

import contextlib
import os
import pathlib
import shutil
from collections.abc import Iterator

from tiercast import errors
from tiercast.common import wording
from tiercast_core.host import disk, file_status

FOUND = frozenset({"lost+found"})
"""The entries that a newly created file system has in its root directory. A directory with only these entries
counts as empty.
"""
ENTRIES = ("ledger", "store.json", "store", "artifacts", "contexts.yaml", "identity")
"""The possible entries of a new server's directory, in the order in which they are moved there."""
_STAGE = ".unfinished"


def require_empty_directory(root: pathlib.Path) -> None:
    """Raise `InUseError` if the directory is not empty, or `OSError` if it cannot be read."""
    hint = "specify another directory with --dir, or remove this one if you are sure that it is not needed"
    if file_status.exists(root) and not file_status.is_dir(root):
        raise errors.InUseError(f"{root} is not a directory", hint=hint)
    entries = {path.name for path in root.iterdir()} if file_status.exists(root) else set()
    if unexpected := sorted(entries - FOUND - _leftovers(root)):
        raise errors.InUseError(f"{root} is not empty: it contains {wording.listing(unexpected)}", hint=hint)


@contextlib.contextmanager
def stage_files(root: pathlib.Path) -> Iterator[disk.DirectoryDisk]:
    """Yield a staging directory for the files of a new server, and move those files into `root` when the `with`
    statement ends.

    Only the names in `ENTRIES` are moved. Raises `InUseError` if `root` is not an empty directory, and `OSError` if
    `root` cannot be written.
    """
    require_empty_directory(root)
    existed = file_status.exists(root)
    _clear(root)
    try:
        yield disk.DirectoryDisk(root / _STAGE)
        _move_staged_into_root(root)
    except BaseException:
        undo_creation(root, existed=existed)
        raise


def undo_creation(root: pathlib.Path, *, existed: bool) -> None:
    """Undo the creation of a server's directory by removing the files that `stage_files` has written. Unless `existed`
    is set, remove the directory `root` too.
    """
    _clear(root)
    if not existed:
        with contextlib.suppress(OSError):
            root.rmdir()


def _leftovers(root: pathlib.Path) -> set[str]:
    """Return the names of the files in `root` that are left over from a crash during server creation. None of these
    files is in use, because the server has no identity yet.
    """
    if not file_status.is_dir(root / _STAGE):
        return set()
    unmoved = file_status.exists(root / _STAGE / ENTRIES[-1]) and not file_status.exists(root / ENTRIES[-1])
    return {_STAGE, *(ENTRIES if unmoved else ())}


def _move_staged_into_root(root: pathlib.Path) -> None:
    stage, directory = root / _STAGE, os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        with contextlib.suppress(PermissionError):  # of another owner; the entries themselves are 0700
            os.fchmod(directory, 0o700)
        for name in ENTRIES:
            os.fsync(directory)
            if file_status.exists(stage / name):
                (stage / name).rename(root / name)
        os.fsync(directory)
        shutil.rmtree(stage)
    finally:
        os.close(directory)


def _clear(root: pathlib.Path) -> None:
    """Delete the files of an unfinished attempt to create a server.

    The staging directory is deleted last. If the deletion is interrupted, the `identity` entry in that directory
    tells the next attempt that the remaining files in `root` are leftovers.
    """
    for name in (*reversed(ENTRIES), _STAGE):
        path = root / name
        if file_status.is_dir(path):
            shutil.rmtree(path, ignore_errors=True)
        else:
            path.unlink(missing_ok=True)
