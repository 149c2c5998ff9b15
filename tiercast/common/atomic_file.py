"""Replaces a small file so that a reader sees either the old content or the new content.

`host.disk` does the same below a directory that no name may escape, and `new_file` never replaces a file. The
installer has its own copy, because it runs without this package.
"""

import contextlib
import os
import pathlib
from collections.abc import Callable


def replace(
    folder: pathlib.Path | int,
    name: str,
    data: bytes,
    *,
    durable: bool,
    mode: int = 0o600,
    owner: tuple[int, int] | None = None,
) -> None:
    """Write `NAME.new` and rename it to `name`, without following a link that another user has placed. `folder` is a
    path or a descriptor. For a folder that a program can write, use `host.safe_files`.

    With `durable`, the new content survives a power cut once the function has returned. `owner` is a user ID and a
    group ID. Only one thread at a time may replace a file. Raises `OSError` on failure, and leaves no temporary file.
    """
    _replace(folder, name, ".new", lambda file: _write(file, data, mode, owner, durable=durable), durable=durable)


def replace_users_file(path: pathlib.Path, data: bytes) -> None:
    """Replace a private file durably, in a folder where `NAME.new` could be a file of the user's own."""
    _replace(path.parent, path.name, ".tmp~", lambda file: _write(file, data, 0o600, None, durable=True), durable=True)


def make_directories(path: pathlib.Path) -> None:
    """Create the missing directories durably and with mode 0700, starting with the outermost."""
    if path.is_dir():
        return
    make_directories(path.parent)
    with contextlib.suppress(FileExistsError):
        path.mkdir(mode=0o700)
    parent = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(parent)
    finally:
        os.close(parent)


def _replace(
    folder: pathlib.Path | int, name: str, suffix: str, write: Callable[[int], None], *, durable: bool
) -> None:
    # Some files are replaced every second, and pathlib would double the cost.
    directory, path = (folder, name) if isinstance(folder, int) else (None, f"{folder}/{name}")
    temporary = path + suffix
    with contextlib.suppress(FileNotFoundError):
        os.unlink(temporary, dir_fd=directory)
    try:
        write(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=directory))
        os.replace(temporary, path, src_dir_fd=directory, dst_dir_fd=directory)
    except OSError:
        with contextlib.suppress(OSError):  # the disk may be full and need the space
            os.unlink(temporary, dir_fd=directory)
        raise
    if durable:
        descriptor = os.dup(folder) if isinstance(folder, int) else os.open(folder, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _write(descriptor: int, data: bytes, mode: int, owner: tuple[int, int] | None, *, durable: bool) -> None:
    try:
        if owner is not None:
            os.fchown(descriptor, *owner)
        os.fchmod(descriptor, mode)
        while data:
            data = data[os.write(descriptor, data) :]
        if durable:
            os.fsync(descriptor)
    finally:
        os.close(descriptor)
