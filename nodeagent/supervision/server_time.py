"""Provides the one clock by which a server opens maintenance windows and runs scheduled jobs.

That clock is the machine's own, unless the coordinator's heartbeats have shown it to be wrong. The server agent keeps
the correction and the latest known time in a file, which the worker processes read. Tiercast never sets the machine's
clock.
"""

import contextlib
import math
import pathlib

import msgspec

from coordinator import effects
from coordinator.host import procfs
from nodeagent.supervision import active_state

FILE = "clock"
TOLERANCE_S = 120.0
"""A smaller difference is not corrected, because a heartbeat can be delayed on a slow line."""
IN_TRANSIT_S = 10.0
RECORD_S = 600.0
READ_S = 1.0


class Record(msgspec.Struct, frozen=True):
    """The content of the file."""

    latest: float = 0.0
    """The latest Unix time that the server has seen."""
    booted: float | None = None
    """If the machine's clock is wrong, the true Unix time at which the machine started."""
    boot_id: str = ""


class ServerClock:
    """Implements `effects.Clock` with the corrected time."""

    def __init__(self, server_directory: pathlib.Path, machine: effects.Clock) -> None:
        self._directory, self._machine = server_directory, machine
        self._record, self._read_at = Record(), -math.inf

    def monotonic(self) -> float:
        return self._machine.monotonic()

    def wall(self) -> float:
        record, own = self._current(), self._machine.wall()
        if record.booted is None or record.boot_id != procfs.boot_id():
            return own
        corrected = record.booted + active_state.now_s()
        return (
            corrected if abs(corrected - own) > TOLERANCE_S else own
        )  # someone may have set the clock since

    def _current(self) -> Record:
        if self.monotonic() >= self._read_at + READ_S:
            self._read_at = self.monotonic()
            with contextlib.suppress(OSError, msgspec.DecodeError, UnicodeDecodeError):
                self._record = msgspec.json.decode((self._directory / FILE).read_bytes(), type=Record)
        return self._record


class KeptClock(ServerClock):
    """The server agent's clock, which also maintains the file."""

    def __init__(self, server_directory: pathlib.Path, machine: effects.Clock) -> None:
        super().__init__(server_directory, machine)
        self._stored = self._current()
        self._read_at = math.inf
        self._observed = (self.monotonic(), self._machine.wall())
        self._is_disputed, self._stepped_at = False, -math.inf

    @property
    def is_doubtful(self) -> bool:
        """Whether the clock is earlier than a time that the server has seen, or has just moved away from the coordinator's."""
        return self._is_disputed or self.wall() < self._record.latest - TOLERANCE_S

    def observe(self, heard: float = 0.0, *, current_since: float | None = None) -> None:
        """Note the time. `heard` is the coordinator's time according to its latest heartbeat, or 0.

        `current_since` is the monotonic time at which that heartbeat arrived. It is None if the heartbeat may be an
        old one, which only shows that it is at least that late.
        """
        (before, own_before), now, own = self._observed, self.monotonic(), self._machine.wall()
        self._observed = (now, own)
        # After a step, such as at the end of a suspension, only a heartbeat that was sent later shows which clock is right.
        if abs(own - own_before - (now - before)) > TOLERANCE_S / 10:
            self._stepped_at = now
        if current_since is not None and current_since >= max(before, self._stepped_at + IN_TRANSIT_S):
            booted = heard - active_state.now_s() if abs(heard - own) > TOLERANCE_S else None
            self._record = Record(heard, booted, procfs.boot_id())
        self._is_disputed = current_since is not None and abs(heard - self.wall()) > TOLERANCE_S
        if not self._is_disputed:
            latest = max(self._record.latest, self.wall(), heard)
            self._record = msgspec.structs.replace(self._record, latest=latest)

    @property
    def is_stored(self) -> bool:
        """Whether the file is up to date."""
        new, old = self._record, self._stored
        is_same = (
            new.boot_id == old.boot_id and abs((new.booted or 0.0) - (old.booted or 0.0)) < TOLERANCE_S / 10
        )
        return is_same and -TOLERANCE_S / 10 < new.latest - old.latest < RECORD_S

    def store(self) -> None:
        """Write the file if it is out of date. A failure is ignored until the next call. This method blocks."""
        new = self._record
        if not self.is_stored:
            with contextlib.suppress(OSError):
                active_state.replace_file(self._directory, FILE, msgspec.json.encode(new), durable=True)
                self._stored = new
