"""Copies the logs of the worker processes to the server agent's standard error, which a container's engine collects.

The workers still write only to their files, so a reader that stalls cannot block them. The output of programs is in
other files, and is not copied.
"""

import contextlib
import os
import pathlib
import threading
from collections.abc import Iterator
from typing import TextIO

from nodeagent.supervision import log_writer

VARIABLE = "TIERCAST_LOG_WORKERS"
"""The image's entry point sets this variable."""
INTERVAL_S = 0.5
LAST_LINES_S = 5.0  # how long a stalled reader may delay the agent's exit
_PATTERN = "*@*.log"


class Follower:
    """Reads the whole lines that the workers have logged since the follower was created."""

    def __init__(self, folder: pathlib.Path) -> None:
        self._folder = folder
        self._offsets = {path: path.stat().st_size for path in folder.glob(_PATTERN)}

    def read_lines(self) -> Iterator[bytes]:
        for path in sorted(self._folder.glob(_PATTERN)):
            with contextlib.suppress(OSError):  # the next call tries again
                size, offset = path.stat().st_size, self._offsets.get(path, 0)
                if size < offset:
                    self._offsets[path] = 0
                    yield from _whole_lines(log_writer.rotated_path(path), offset)
                if size != offset:
                    for line in _whole_lines(path, self._offsets.setdefault(path, 0)):
                        self._offsets[path] += len(line)
                        yield line


@contextlib.contextmanager
def copying(folder: pathlib.Path, output: TextIO) -> Iterator[None]:
    """Copy the new lines in a thread, including those that are logged just before the block ends."""
    follower, ended = Follower(folder), threading.Event()

    def copy() -> None:
        is_last = False
        while not is_last:
            is_last = ended.wait(INTERVAL_S)
            with contextlib.suppress(OSError):  # the lines remain in the files
                for line in follower.read_lines():
                    os.write(output.fileno(), line)  # one call, so that no line of the agent comes in between

    thread = threading.Thread(target=copy, name="worker-logs", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join(LAST_LINES_S)


def _whole_lines(path: pathlib.Path, offset: int) -> list[bytes]:
    with path.open("rb") as file:
        file.seek(offset)
        return [line for line in file.readlines() if line.endswith(b"\n")]
