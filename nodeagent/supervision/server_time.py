"""Provides the one clock by which a server opens maintenance windows and runs scheduled jobs.

That clock is the machine's own, unless the coordinator's heartbeats have shown it to be wrong. The server agent keeps
the correction and the latest known time in a file, which the worker processes read. Tiercast never sets the machine's
clock.

If it is the coordinator's clock that has jumped, the server keeps its time and opens no window. Otherwise, one wrong
clock would restart every site in business hours.
"""

import contextlib
import math
import pathlib

import msgspec

from nodeagent.supervision import active_state
from tiercast.common import atomic_file
from tiercast_core import effects
from tiercast_core.host import procfs

FILE = "clock"
TOLERANCE_S = 120.0
"""A smaller difference is not corrected, because a heartbeat can be delayed on a slow line."""
DRIFT = 0.001
"""The largest plausible difference between the rates of two clocks."""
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
    agreed: float = 0.0
    """The latest Unix time on which the machine's clock and the coordinator's have agreed."""
    accepted: tuple[float, float] | None = None
    """The coordinator's time that the server last accepted, and the machine's uptime at that moment."""


class _Offset(msgspec.Struct):
    """How far the coordinator's clock was ahead of the machine's when the server last accepted the
    coordinator's time.
    """

    seconds: float
    at: float
    stepped_s: float = 0.0
    """How far the machine's clock has jumped since."""

    def is_due_to_machine_clock(self, seconds: float, now: float) -> bool:
        """Return whether a new offset can be due to the machine's clock. A jump after a suspension changes
        no offset.
        """
        expected = (self.seconds, self.seconds - self.stepped_s)
        return any(abs(seconds - one) <= TOLERANCE_S + DRIFT * (now - self.at) for one in expected)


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
        return corrected if abs(corrected - own) > TOLERANCE_S else own  # someone may have set the clock since

    def _current(self) -> Record:
        if self.monotonic() >= self._read_at + READ_S:
            self._read_at = self.monotonic()
            with contextlib.suppress(OSError, msgspec.DecodeError):
                self._record = msgspec.json.decode((self._directory / FILE).read_bytes(), type=Record)
        return self._record


class PersistentClock(ServerClock):
    """The server agent's clock, which also maintains the file."""

    def __init__(self, server_directory: pathlib.Path, machine: effects.Clock) -> None:
        super().__init__(server_directory, machine)
        self._stored = self._current()
        self._read_at = math.inf
        self._observed = (self.monotonic(), self._machine.wall())
        self._is_disputed, self._stepped_at = False, -math.inf
        self._offset = self._recalled_offset()
        self.is_compared = False
        """Whether this agent has accepted the coordinator's time at least once."""

    def _recalled_offset(self) -> _Offset | None:
        """Return the offset that follows from an earlier agent's record. Only the uptime measures the time since then
        independently of both clocks, so the record is of no use after a reboot.
        """
        if self._record.accepted is None or self._record.boot_id != procfs.boot_id():
            return None
        coordinator_wall, uptime_s = self._record.accepted
        elapsed_s = active_state.now_s() - uptime_s
        return _Offset(coordinator_wall + elapsed_s - self._machine.wall(), self.monotonic() - elapsed_s)

    @property
    def is_doubtful(self) -> bool:
        """Whether the clock is earlier than a time that the server has seen, or disagrees with the coordinator's."""
        return self._is_disputed or self.wall() < self._record.latest - TOLERANCE_S

    def observe(self, heard: float = 0.0, *, current_since: float | None = None) -> None:
        """Note the time. `heard` is the coordinator's time according to its latest heartbeat, or 0.

        `current_since` is the monotonic time at which that heartbeat arrived. It is None if the heartbeat may be an
        old one, which only shows that it is at least that late.
        """
        (before, own_before), now, own = self._observed, self.monotonic(), self._machine.wall()
        self._observed = (now, own)
        # After a step, such as at the end of a suspension, only a heartbeat that was sent later shows which clock is
        # right.
        if abs(step_s := own - own_before - (now - before)) > TOLERANCE_S / 10:
            self._stepped_at = now
            if self._offset is not None:
                self._offset.stepped_s += step_s
        if current_since is not None and current_since >= max(before, self._stepped_at + IN_TRANSIT_S):
            self._accept_if_plausible(heard, own, now)
        self._is_disputed = current_since is not None and abs(heard - self.wall()) > TOLERANCE_S
        if not self._is_disputed:
            latest = max(self._record.latest, self.wall(), heard)
            self._record = msgspec.structs.replace(self._record, latest=latest)

    def _accept_if_plausible(self, coordinator_wall: float, own: float, now: float) -> None:
        agreed, accepted = self._record.agreed, (coordinator_wall, active_state.now_s())
        if abs(coordinator_wall - own) <= TOLERANCE_S:
            self._record = Record(coordinator_wall, None, procfs.boot_id(), coordinator_wall, accepted)
        elif coordinator_wall >= agreed - TOLERANCE_S and (
            self._offset is None or self._offset.is_due_to_machine_clock(coordinator_wall - own, now)
        ):
            self._record = Record(
                coordinator_wall, coordinator_wall - active_state.now_s(), procfs.boot_id(), agreed, accepted
            )
        else:
            return
        self._offset, self.is_compared = _Offset(coordinator_wall - own, now), True

    @property
    def is_stored(self) -> bool:
        """Whether the file is up to date."""
        new, old = self._record, self._stored
        is_same = new.boot_id == old.boot_id and abs((new.booted or 0.0) - (old.booted or 0.0)) < TOLERANCE_S / 10
        is_same &= bool(new.agreed) == bool(old.agreed)
        return is_same and -TOLERANCE_S / 10 < new.latest - old.latest < RECORD_S

    def store(self) -> None:
        """Write the file if it is out of date. A failure is ignored until the next call. This method blocks."""
        new = self._record
        if not self.is_stored:
            with contextlib.suppress(OSError):
                atomic_file.replace(self._directory, FILE, msgspec.json.encode(new), durable=True)
                self._stored = new
