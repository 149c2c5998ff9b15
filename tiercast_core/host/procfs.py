"""Reads the identity of Linux processes, and their relations to each other, from /proc.

The module changes nothing. A process that exits while it is being read counts as missing.
"""

import functools
import os
import pathlib
from collections.abc import Iterable, Iterator

import msgspec

PROC = pathlib.Path("/proc")
OWN = 0
"""Pass this value instead of a process id to refer to the current process."""
ZOMBIE_STATES = frozenset("ZXx")


class Stat(msgspec.Struct, frozen=True):
    """The status of a process: fields 1, 3, 4, 6 and 22 of /proc/<pid>/stat, as described in proc_pid_stat(5)."""

    pid: int
    state: str
    parent: int
    session: int
    start_ticks: int

    @property
    def is_running(self) -> bool:
        """Return whether the process is still running. A zombie counts as exited."""
        return self.state not in ZOMBIE_STATES


@functools.cache
def boot_id() -> str:
    """Return the id of the current kernel boot. Process start times are counted in ticks since that boot."""
    return (PROC / "sys/kernel/random/boot_id").read_text(encoding="ascii").strip()


def stat(pid: int | str) -> Stat | None:
    """Return the status of a process, or None if the process does not exist."""
    try:
        with open(f"{PROC}/{pid}/stat", "rb", buffering=0) as file:  # noqa: PTH123 pathlib would double the cost
            text = file.read()
    except FileNotFoundError, ProcessLookupError:
        return None
    # The command name may hold spaces and brackets; what follows its last bracket is plain.
    fields = text[text.rindex(b")") + 2 :].split()
    return Stat(int(text.split(b" ", 1)[0]), fields[0].decode(), int(fields[1]), int(fields[3]), int(fields[19]))


def handles_signal(pid: int, number: int) -> bool:
    """Return whether a process blocks, ignores or catches one of the signals 1 to 31, or no longer exists."""
    try:
        fields = (PROC / str(pid) / "stat").read_bytes().rpartition(b")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return True
    return any(int(mask) >> (number - 1) & 1 for mask in fields[29:32])


def memory_bytes(pid: int, page_bytes: int) -> int | None:
    """Return the resident memory of a process (the second field of /proc/<pid>/statm), or None if the process
    does not exist.
    """
    try:
        return int((PROC / (str(pid) if pid else "self") / "statm").read_bytes().split()[1]) * page_bytes
    except FileNotFoundError, ProcessLookupError, PermissionError, IndexError:
        return None


def total_memory_bytes(pids: Iterable[int]) -> int:
    """Return the resident memory of some processes. One that has ended has none."""
    return sum(memory_bytes(pid, os.sysconf("SC_PAGE_SIZE")) or 0 for pid in pids)


def environment(pid: int) -> tuple[bytes, ...]:
    """Return the `NAME=value` entries with which a process started. The result is empty if the process has exited
    or its environment is not readable.
    """
    try:
        return tuple((PROC / str(pid) / "environ").read_bytes().split(b"\0"))
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return ()


def processes(session: int | None = None) -> Iterator[Stat]:
    """Yield all running processes, excluding zombies. If `session` is given, yield only its members."""
    for name in os.listdir(PROC):  # noqa: PTH208 this runs after every probe
        result = stat(name) if name.isdigit() and _may_be_in_session(int(name), session) else None
        if result is not None and result.is_running and session in {None, result.session}:
            yield result


def _may_be_in_session(pid: int, session: int | None) -> bool:
    """Rule out the processes of other sessions, at a fraction of the cost of reading their status."""
    try:
        return session is None or os.getsid(pid) == session
    except OSError:
        return True
