"""Defines the interfaces to the clock, random numbers, the disk and processes. The core logic does no I/O of its
own and reaches the operating system only through these interfaces.

The real implementations are in `tiercast_core.host` and `nodeagent.supervision.launcher`, and the fakes are in
`tests`.
"""

from collections.abc import Mapping, Sequence
from typing import Protocol, runtime_checkable

import msgspec


class Clock(Protocol):
    """Provides two clocks: `monotonic` measures intervals, and `wall` is shown to users and never used for
    ordering.
    """

    def monotonic(self) -> float:
        """Return the seconds since an arbitrary start. The value never decreases."""
        ...

    def wall(self) -> float:
        """Return the seconds since 1970 (UTC) according to the system clock, which may be wrong."""
        ...


class Random(Protocol):
    """Provides random values for jitter and ids."""

    def uniform(self, low: float, high: float) -> float: ...

    def token(self, size_bytes: int) -> str:
        """Return a random id of `size_bytes` bytes in lower-case hexadecimal."""
        ...


class Disk(Protocol):
    """Stores small files below one directory. Each file is read and replaced as a whole.

    Each write is atomic, and is durable when the call returns. Names are relative POSIX paths. System errors are
    raised as `OSError`, and a failed fsync is never retried.
    """

    def read(self, name: str) -> bytes | None:
        """Return the file's content, or None if the file does not exist."""
        ...

    def write(self, name: str, data: bytes) -> None:
        """Replace the file atomically: write a temporary file, fsync it, rename it, and fsync the directory."""
        ...

    def remove(self, name: str) -> None:
        """Remove the file durably. A missing file is not an error."""
        ...

    def names(self, prefix: str = "") -> Sequence[str]:
        """Return the sorted names of the files below `prefix`."""
        ...


class InPlaceFile(Protocol):
    """An open file whose bytes can be overwritten. System errors are raised as `OSError`."""

    def is_current(self) -> bool:
        """Return whether the file may still be overwritten. If not, the caller must replace it with `Disk.write`."""
        ...

    def write(self, offset: int, data: bytes) -> None:
        """Overwrite a part of the file. Until the next `sync`, a power cut may leave anything in that part."""
        ...

    def sync(self) -> None:
        """Make all earlier writes durable."""
        ...


@runtime_checkable
class InPlaceDisk(Disk, Protocol):
    """A disk on which some files can also be overwritten in place."""

    def allows_in_place(self, name: str) -> bool:
        """Return whether this process has declared that it overwrites the file."""
        ...

    def open_in_place(self, name: str) -> InPlaceFile | None:
        """Open an existing file, or return None if it cannot be opened for writing."""
        ...


class Mounts(msgspec.Struct, frozen=True):
    """A program's own view of the file system. A program for which it cannot be set up is not started."""

    private_tmp: str
    """If set, the directory that holds the program's own `/tmp` and `/var/tmp`. It is created if it is missing."""
    read_only_system: bool
    """Whether everything else is read-only, except `/dev`, `/proc`, `/sys` and the state and data directories."""
    state_directories: tuple[str, ...]
    """The role's state directory, and any other directory of the server in which the program keeps its files."""
    server_directories: tuple[str, ...] = ()
    """The directories that stay visible even if they lie in `/tmp`."""
    data_directory: str = ""


class Bounds(msgspec.Struct, frozen=True):
    """The user, groups and resource limits of a program. By default, a program inherits them from its parent."""

    user: int = -1
    group: int = -1
    groups: tuple[int, ...] = ()
    """The supplementary groups. They apply only if `group` is set."""
    umask: int = 0o077
    nice: int = 0
    io_priority: int = 0
    """The I/O priority in the format of ioprio_set(2). With 0, the program inherits its parent's priority."""
    open_files: int = 0
    data_bytes: int = 0
    control_group: str = ""
    """The directory of the cgroup v2 in which the program starts."""
    read_only: str = ""
    """A directory that even a program running as root cannot write to, if the server is permitted to mount."""
    no_new_privileges: bool = False
    """Whether setuid bits and file capabilities have no effect on the program and its descendants."""
    mounts: Mounts | None = None


class Command(msgspec.Struct, frozen=True):
    """The description of a program to start. The program inherits nothing from its parent except what these
    fields specify.
    """

    argv: tuple[str, ...]
    environment: Mapping[str, str]
    directory: str
    log_path: str
    """The file to which the program's output is appended."""
    bounds: Bounds = Bounds()
    output: int = -1
    """A descriptor that receives the output in place of the log. Such a program is signalled when its parent exits.
    If the descriptor is a terminal, it is also the program's standard input and controlling terminal.
    """
    errors: int = -1
    """A descriptor that receives standard error in place of `output`."""
    input: int = -1
    """A descriptor from which the program reads its standard input."""


class ProcessId(msgspec.Struct, frozen=True):
    """Identifies one process permanently. A pid alone is not enough, because the kernel reuses pids."""

    pid: int
    start_ticks: int
    boot_id: str


class Exit(msgspec.Struct, frozen=True):
    """Describes how a process exited. `status` is None if the process was adopted (started by an earlier parent),
    because only a process's parent can read its exit status.
    """

    process: ProcessId
    status: int | None


class Launcher(Protocol):
    """Starts each program in its own Unix session, sends signals to programs, and reports when they exit."""

    def spawn(self, command: Command) -> ProcessId:
        """Start a program. Raises `OSError` if the command or directory is missing, or if the command is not
        executable.
        """
        ...

    def alive(self, process: ProcessId) -> bool:
        """Return whether the process is still running. Its pid, start time and boot id must all match."""
        ...

    def kill(self, process: ProcessId, signal: int, *, group: bool) -> None:
        """Send a signal to the process or to its whole process group. Do nothing if the process has exited."""
        ...

    async def wait(self, process: ProcessId) -> Exit:
        """Wait until the process has exited. This also works for an adopted process, which is not a child of this
        process.
        """
        ...
