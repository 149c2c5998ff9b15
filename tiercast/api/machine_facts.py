"""Defines the facts that a server reports about its machine. The module is pure."""

from collections.abc import Mapping
from typing import Annotated

import msgspec

from tiercast.api import backlog
from tiercast.common import units

DISKS, PROGRAMS = 16, 200  # in one report
TEXT_CHARACTERS = 200
LOW_RATIO, LOW_BYTES = 0.1, 20 * 1024**3  # a tenth of a large disk is still a lot of space

OK, NEARLY_FULL, READ_ONLY, MOUNTED_READ_ONLY = "ok", "nearly_full", "read_only", "mounted_read_only"

Text = Annotated[str, msgspec.Meta(max_length=TEXT_CHARACTERS)]
Count = Annotated[int, msgspec.Meta(ge=0)]
Number = Annotated[float, msgspec.Meta(ge=0, le=1e12)]


class Disk(msgspec.Struct, frozen=True):
    """One local file system. The free space is what an ordinary user can still fill."""

    mount: Text
    size_bytes: Count
    free_bytes: Count
    free_inodes_percent: Count = 100
    state: Text = OK
    """`ok`, `nearly_full`, `read_only` if the file system should be writable but is not, or `mounted_read_only` if
    nothing suggests that it should be writable.
    """

    def __post_init__(self) -> None:
        if self.state == OK and self.is_low:
            msgspec.structs.force_setattr(self, "state", NEARLY_FULL)

    @property
    def label(self) -> str:
        """The state as users read it."""
        return self.state.replace("read_only", "read-only").replace("_", " ")

    @property
    def is_low(self) -> bool:
        """Whether the file system will soon have no free space or no free inodes."""
        lacks_inodes = self.free_inodes_percent < 100 * LOW_RATIO / 2
        return self.state != MOUNTED_READ_ONLY and (self._lacks_space or lacks_inodes)

    @property
    def _lacks_space(self) -> bool:
        return self.free_bytes < min(self.size_bytes * LOW_RATIO, LOW_BYTES)

    @property
    def summary(self) -> str:
        """The state of the file system, as in `1.5 GiB of 20.0 GiB free on /srv`."""
        if self.is_low and not self._lacks_space:
            return f"{self.free_inodes_percent}% of the inodes free on {self.mount}"
        return f"{units.format_size(self.free_bytes)} of {units.format_size(self.size_bytes)} free on {self.mount}"


class Usage(msgspec.Struct, frozen=True):
    """What the running processes of one program use. Shared memory is divided among the processes that share it."""

    cpu_s: Number
    memory_bytes: Count
    earlier_cpu_s: Number = 0.0
    """The CPU time of the program's earlier runs since the server agent started."""


class Facts(msgspec.Struct, frozen=True):
    """The state of one machine. A value that the server cannot read is zero or empty."""

    now: Number
    """The time of the measurement on the server's clock."""
    os: Text = ""
    kernel: Text = ""
    uptime_s: Count = 0
    cpus: Count = 0
    load: tuple[Number, Number, Number] = (0.0, 0.0, 0.0)
    """The load average over 1, 5 and 15 minutes."""
    memory_bytes: Count = 0
    memory_available_bytes: Count = 0
    disks: Annotated[tuple[Disk, ...], msgspec.Meta(max_length=DISKS)] = ()
    """The local file systems, beginning with that of the server's directory."""
    programs: Annotated[Mapping[Text, Usage], msgspec.Meta(max_length=PROGRAMS)] = {}
    """The running programs, by role."""
    certificate_until: Number = 0.0
    """When the server's certificate expires, as Unix time."""
    outbox: backlog.Backlog | None = None
    """The undelivered outbox entries, or None if the server has never had any."""

    @property
    def fullest_disk(self) -> Disk | None:
        """The disk that needs attention first."""
        return min(
            (disk for disk in self.disks if disk.state != MOUNTED_READ_ONLY),
            key=lambda one: (one.state != READ_ONLY, not one.is_low, one.free_bytes / (one.size_bytes or 1)),
            default=None,
        )


class Reading(Facts, frozen=True):
    """The facts about a machine as the coordinator last received them."""

    received: float = 0.0
    """When the facts arrived, as Unix time by the coordinator's clock."""
    age_s: float = 0.0
    clock_offset_s: float = 0.0
    """How far the server's clock was ahead of the coordinator's."""
    clock_error_s: float = 0.0
    """The uncertainty of `clock_offset_s`, which is half of the round trip."""
