"""Writes a new file for the user, such as a snapshot or an export, either completely or not at all."""

import contextlib
import os
import pathlib
from collections.abc import Iterator
from typing import BinaryIO

from coordinator import errors


@contextlib.contextmanager
def created(target: pathlib.Path) -> Iterator[BinaryIO]:
    """Create a file with mode 0600. The file is synced on success and deleted on error, so a partial file is
    never mistaken for a complete one.

    An existing file is never replaced. Raises `FileExistsError`, or `OSError` with the name of the file.
    """
    number = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        with os.fdopen(number, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
    except BaseException as problem:
        with contextlib.suppress(OSError):
            target.unlink()
        if isinstance(problem, OSError) and errors.lacking(problem) and problem.filename is None:
            problem.filename = str(target)
        raise
