"""Converts a full disk into an error that names the directory and the remedy, for the `tiercast server` commands.

Every operation that uses this module can be repeated once there is free space, because the operation never leaves a
partly written file.
"""

import contextlib
import pathlib
from collections.abc import Iterator

from tiercast import errors


def exhaustion_cause(problem: BaseException) -> OSError | None:
    """Return the `OSError` that reports an exhausted resource such as disk space, or None if `problem` is not such
    an error. Exception groups are searched too.
    """
    if isinstance(problem, BaseExceptionGroup):
        return next(filter(None, map(exhaustion_cause, problem.exceptions)), None)
    return problem if isinstance(problem, OSError) and errors.lacking(problem) else None


def is_disk_full_error(problem: BaseException) -> bool:
    """Return whether the error is caused by a full disk."""
    error = exhaustion_cause(problem)
    return error is not None and errors.lacking(error) == "disk_full"


@contextlib.contextmanager
def translate_full_disk(directory: pathlib.Path, again: str) -> Iterator[None]:
    """Raise `NoSpaceError` if the code in the `with` statement fails because the disk is full. `again` tells the
    user how to retry.
    """
    try:
        yield
    except (OSError, BaseExceptionGroup) as problem:
        if not is_disk_full_error(problem):
            raise
        raise no_space_error(directory, again) from problem


def no_space_error(directory: pathlib.Path, again: str) -> errors.NoSpaceError:
    return errors.NoSpaceError(f"the disk that holds {directory} is full", hint=f"free some space, then {again}")
