"""Read Linux processes from /proc: their identity and their relations.

Read-only. A process that ends while it is read counts as missing.
"""

import functools
import pathlib
from collections.abc import Iterator

import msgspec

PROC = pathlib.Path("/proc")
OWN = 0
"""In place of a process id: this process."""
ZOMBIE_STATES = frozenset("ZXx")


class Stat(msgspec.Struct, frozen=True):
    """The fields of /proc/<pid>/stat that are needed here (proc_pid_stat(5): fields 1, 3, 4, 6 and 22)."""

    pid: int
    state: str
    parent: int
    session: int
    start_ticks: int

    @property
    def running(self) -> bool:
        """A zombie has ended: it only waits for its parent to read its status."""
        return self.state not in ZOMBIE_STATES


@functools.cache
def boot_id() -> str:
    """The id of this boot of the kernel, from which start ticks count."""
    return (PROC / "sys/kernel/random/boot_id").read_text(encoding="ascii").strip()


def stat(pid: int | str) -> Stat | None:
    """None if there is no such process."""
    try:
        text = (PROC / str(pid) / "stat").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return None
    # The command name may hold spaces and brackets; what follows its last bracket is plain.
    fields = text[text.rindex(b")") + 2 :].split()
    return Stat(
        int(text.split(b" ", 1)[0]), fields[0].decode(), int(fields[1]), int(fields[3]), int(fields[19])
    )


def memory_bytes(pid: int, page_bytes: int) -> int | None:
    """Resident memory, by the second field of /proc/<pid>/statm; None if there is no such process."""
    try:
        return int((PROC / (str(pid) if pid else "self") / "statm").read_bytes().split()[1]) * page_bytes
    except (FileNotFoundError, ProcessLookupError, PermissionError, IndexError):
        return None


def environment(pid: int) -> tuple[bytes, ...]:
    """`NAME=value` as given at the start; empty if the process has ended or is not readable for us."""
    try:
        return tuple((PROC / str(pid) / "environ").read_bytes().split(b"\0"))
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return ()


def processes() -> Iterator[Stat]:
    """All running processes, without zombies."""
    for entry in PROC.iterdir():
        result = stat(int(entry.name)) if entry.name.isdigit() else None
        if result is not None and result.running:
            yield result
