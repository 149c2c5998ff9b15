"""Makes a streaming command exit as soon as the reader of its output closes the pipe, as in `tail -f | head -1`.

Otherwise the command would notice the closed pipe only at its next write, which may never come.
"""

import contextlib
import os
import select
import stat
import threading
from collections.abc import Iterator
from typing import TextIO

EXIT_CODE = 141  # what a shell reports for a process that SIGPIPE ended


@contextlib.contextmanager
def exit_when_closed(stream: TextIO) -> Iterator[None]:
    """Make the process exit as soon as the reader of `stream` closes the pipe, for the duration of a `with`
    statement.

    No cleanup runs on such an exit, so the code inside the `with` statement must only read and print.
    """
    try:
        descriptor = stream.fileno()
        mode = os.fstat(descriptor).st_mode
    except OSError, ValueError:
        descriptor = mode = 0
    if not (stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)):
        yield
        return
    read_end, write_end = os.pipe()
    threading.Thread(target=_watch, args=(descriptor, read_end), daemon=True).start()
    try:
        yield
    finally:
        os.close(write_end)


def _watch(descriptor: int, finished: int) -> None:
    poll = select.poll()
    for watched in (descriptor, finished):
        poll.register(watched, 0)  # errors and hang-ups are always reported
    if finished not in dict(poll.poll()):
        os._exit(EXIT_CODE)
    os.close(finished)
