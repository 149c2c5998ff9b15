"""Defines the protocols for the clock, randomness, the disk and processes, which are the pure core's only access
to the system.

The real implementations are in `coordinator.host` and `nodeagent.supervision.launcher`, and the fakes are in
`tests`.
"""

from collections.abc import Mapping, Sequence
from typing import Protocol

import msgspec


class Clock(Protocol):
    """Two clocks: `monotonic` measures intervals; `wall` is shown to people and never used for ordering."""

    def monotonic(self) -> float:
        """Seconds from an arbitrary start; never goes back."""
        ...

    def wall(self) -> float:
        """Seconds since 1970, UTC; may be wrong."""
        ...


class Random(Protocol):
    """Jitter and ids."""

    def uniform(self, low: float, high: float) -> float: ...

    def token(self, size_bytes: int) -> str:
        """A random id of `size_bytes` bytes in lower-case hexadecimal."""
        ...


class Disk(Protocol):
    """Small files below one directory, read and replaced as a whole; each write is atomic and durable when the call
    returns.

    Names are relative POSIX paths. Raises `OSError` as the system does; a failing fsync is never retried.
    """

    def read(self, name: str) -> bytes | None:
        """The file's bytes, or None if there is none."""
        ...

    def write(self, name: str, data: bytes) -> None:
        """Replace the file: temporary file, fsync, rename, fsync of the directory."""
        ...

    def remove(self, name: str) -> None:
        """Remove the file durably; no error if there is none."""
        ...

    def names(self, prefix: str = "") -> Sequence[str]:
        """Sorted names of the files below `prefix`."""
        ...


class Bounds(msgspec.Struct, frozen=True):
    """User, groups and resource limits of a program; by default those of the process that starts it."""

    user: int = -1
    group: int = -1
    groups: tuple[int, ...] = ()
    """Supplementary groups; only with `user`."""
    umask: int = 0o077
    nice: int = 0
    io_priority: int = 0
    """As ioprio_set(2) takes it; 0 keeps the priority of the starting process."""
    open_files: int = 0
    data_bytes: int = 0
    control_group: str = ""
    """The directory of the cgroup v2 in which it starts."""


class Command(msgspec.Struct, frozen=True):
    """One program to start; it inherits nothing beyond these fields."""

    argv: tuple[str, ...]
    environment: Mapping[str, str]
    directory: str
    log_path: str
    """The file to which the program's output is appended."""
    bounds: Bounds = Bounds()


class ProcessId(msgspec.Struct, frozen=True):
    """Identifies one process permanently: a pid alone is reused."""

    pid: int
    start_ticks: int
    boot_id: str


class Exit(msgspec.Struct, frozen=True):
    """How a process ended; `status` is None for an adopted process, whose status cannot be read."""

    process: ProcessId
    status: int | None


class Launcher(Protocol):
    """Starts programs in sessions of their own, signals them, and reports when they end."""

    def spawn(self, command: Command) -> ProcessId:
        """Start a program. Raises `OSError` if the command or directory is missing, or if the command is not
        executable.
        """
        ...

    def alive(self, process: ProcessId) -> bool:
        """Whether this very process still runs (pid, start time and boot id agree)."""
        ...

    def kill(self, process: ProcessId, signal: int, *, group: bool) -> None:
        """Signal the process, or its whole process group; no effect if it has ended."""
        ...

    async def wait(self, process: ProcessId) -> Exit:
        """Return once the process has ended; works for adopted processes too."""
        ...
