"""Stores the restart counts and latest exits of a program in `<log>.exits`, next to its log.

An exit is recorded before the next start. If an exit was not observed because the worker process or the machine
was down, the next start records it as lost.
"""

import contextlib
import pathlib
import signal

import msgspec

from tiercast.api import program_messages
from tiercast.common import atomic_file

KEPT = 10
OUTPUT_BYTES = 500
SUFFIX = ".exits"
CRASH = "crash"
CHANGE = "change"
PROBE = "probe"
REQUEST = "request"
STOP = "stop"
DONE = "done"
LOST = "lost"
FAILOVER = "failover"
"""The reasons for an exit.

CRASH: the exit was not requested.
CHANGE: the parameters changed.
PROBE: a probe failed.
REQUEST: a user requested a restart.
STOP: the role was stopped.
DONE: the program's work was complete.
LOST: the exit was not observed.
FAILOVER: the program's mode as the active instance or as a standby changed.
"""
REQUESTED = frozenset({CHANGE, PROBE, REQUEST, STOP, FAILOVER})
NO_RESTART = frozenset({STOP, DONE})


def history_path(log: str) -> pathlib.Path:
    return pathlib.Path(log + SUFFIX)


def read(log: str) -> program_messages.History:
    """Return the stored history, or an empty history if the file cannot be read."""
    with contextlib.suppress(OSError, msgspec.DecodeError):
        return msgspec.json.decode(history_path(log).read_bytes(), type=program_messages.History)
    return program_messages.History()


def with_start(known: program_messages.History, now: float) -> program_messages.History:
    """Add a start at the time `now` to a program's history, and return the new history. If the previous run has no
    recorded exit, first add an exit with the reason `LOST`.
    """
    if known.began:
        known = with_exit(known, program_messages.Exit(now, LOST))
    restarts = dict(known.restarts)
    if known.exits and known.exits[-1].why not in NO_RESTART:
        restarts[known.exits[-1].why] = restarts.get(known.exits[-1].why, 0) + 1
    return program_messages.History(now, restarts, known.exits)


def with_exit(known: program_messages.History, last: program_messages.Exit) -> program_messages.History:
    """Add the exit `last` to a program's history, and return the new history. The entry also records how long the
    program had been running.
    """
    ran_s = max(0.0, last.at - known.began) if known.began and last.why != LOST else 0.0
    last = msgspec.structs.replace(last, ran_s=ran_s)
    return program_messages.History(0.0, known.restarts, (*known.exits, last)[-KEPT:])


def split_status(status: int | None) -> tuple[int | None, str]:
    """Convert the status of a process that has ended into `(exit status, "")`, or into `(None, signal name)` if a
    signal killed the process.
    """
    if status is None or status >= 0:
        return status, ""
    try:
        return None, signal.Signals(-status).name
    except ValueError:
        return None, f"signal {-status}"


def write(log: str, history: program_messages.History) -> None:
    """Store a program's history of exits next to its log. If the write fails, for example on a full disk, the error
    is ignored.
    """
    path = history_path(log)
    with contextlib.suppress(OSError):
        atomic_file.replace(path.parent, path.name, msgspec.json.encode(history), durable=False)
