"""Passes a worker process's number of connection errors to the server agent, in a file in the worker's directory."""

import contextlib
import pathlib

from tiercast.common import atomic_file

FILE = "connection-errors"


def write(directory: str, total: int) -> None:
    """Store the number. If the disk is full, the metric keeps its earlier value."""
    with contextlib.suppress(OSError):
        atomic_file.replace(pathlib.Path(directory), FILE, str(total).encode(), durable=False)


def read(directory: pathlib.Path) -> int | None:
    """Return the number, or None if the worker process does not report one."""
    try:
        return int((directory / FILE).read_bytes())
    except OSError, ValueError:
        return None
