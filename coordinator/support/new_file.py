"""Writes a new file for a person, such as a snapshot or an export: all of it, or none."""

import contextlib
import os
import pathlib
from collections.abc import Iterator
from typing import BinaryIO

from coordinator import errors


@contextlib.contextmanager
def created(target: pathlib.Path) -> Iterator[BinaryIO]:
    """A new file, 0600, that is durable afterwards and removed after an error: a part of one would pass for a whole.

    It never replaces a file. Raises `FileExistsError`, and `OSError` with the name of the file.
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
