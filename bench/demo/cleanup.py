"""Finds and kills all processes that were started for a directory, so that the demo leaves nothing running.

A process counts if its environment, command line or working directory mentions the directory. A user's program may
mention it too, so in a claimed directory, a process must also have inherited this process's mark.
"""

import contextlib
import os
import pathlib
import signal
import time

from bench.demo import observe
from tiercast_cli.keys import watchdog
from tiercast_core.host import procfs

GONE_S = 60.0  # a process that waits for a busy disk dies after that
POLL_S = 0.01
_MARK = watchdog.new_mark()
_claimed: set[pathlib.Path] = set()


def claim(directory: pathlib.Path) -> None:
    """From now on, count only those processes for `directory` that this process starts, directly or not."""
    watchdog.mark_process(_MARK)
    _claimed.add(directory)


def belonging(directory: pathlib.Path) -> list[observe.Process]:
    """Return all other processes that count for `directory`."""
    is_claimed = not _claimed.isdisjoint((directory, *directory.parents))
    return [
        observe.Process(stat.pid, stat.start_ticks)
        for stat in procfs.processes()
        if stat.pid != os.getpid() and _mentions(stat.pid, os.fsencode(directory))
        if not is_claimed or watchdog.has_mark(stat.pid, _MARK)
    ]


def is_fork_server(pid: int) -> bool:
    """Return whether this is the process from which a server agent forks its worker processes."""
    with contextlib.suppress(OSError):
        return b"\0nodeagent\0fork-server\0" in (procfs.PROC / str(pid) / "cmdline").read_bytes()
    return False


def lasting_pids(directory: pathlib.Path) -> list[int]:
    """Return the pids of the processes that use a directory. Fork servers are left out, because they exit when they
    are idle.
    """
    return [process.pid for process in belonging(directory) if not is_fork_server(process.pid)]


def sweep(directory: pathlib.Path) -> int:
    """Kill all processes that use a directory, and return how many were killed. Raises `UnseenError` if some do not
    exit in time.
    """
    until = time.monotonic() + GONE_S
    ended: set[observe.Process] = set()
    while left := {*belonging(directory), *filter(_runs, ended)} or _scan_again(directory):
        if time.monotonic() > until:
            pids = " ".join(str(process.pid) for process in left)
            raise observe.UnseenError(f"could not kill the processes of {directory}: {pids}")
        for process in left - ended:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)
        ended |= left
        time.sleep(POLL_S)
    return len(ended)


def _scan_again(directory: pathlib.Path) -> set[observe.Process]:
    """One scan misses a process that is born during the scan, or that is just loading another program."""
    time.sleep(POLL_S)
    return set(belonging(directory))


def _runs(process: observe.Process) -> bool:
    """Return whether a process is still running. This checks the process state, because a dying process loses its
    environment before it releases its sockets. Its main thread can be a zombie while other threads still hold them.
    """
    stat = procfs.stat(process.pid)
    if stat is None or stat.start_ticks != process.start_ticks:
        return False
    with contextlib.suppress(OSError):
        return stat.is_running or len(list((procfs.PROC / str(process.pid) / "task").iterdir())) > 1
    return False


def _mentions(pid: int, directory: bytes) -> bool:
    own = procfs.PROC / str(pid)
    try:
        words = [*procfs.environment(pid), *(own / "cmdline").read_bytes().split(b"\0")]
        words.append(os.fsencode((own / "cwd").readlink()))
    except OSError:
        return False  # it has just ended, or belongs to another user
    return any(directory + b"/" in word + b"/" for word in words)
