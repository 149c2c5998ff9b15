"""The pure state machine that downloads one artifact. The download is retried indefinitely.

For each input, the state machine returns instructions (its outputs), such as connecting or writing to a file. The
caller carries them out in order, and then waits for the next message. If an instruction fails, the caller
discards the remaining ones and passes in `Failed`.

The receiver requests only as much as the network delivers within `QUEUE_S`, so a download uses the available
bandwidth without building a queue in front of heartbeats and configuration changes.

Invariants: a byte that is on disk is not requested again unless the pack turned out to be damaged. The download
is `done` only after the caller has verified and stored the artifact.
"""

import collections
import math

import msgspec

from tiercast.common import backoff
from tiercast_core.artifacts import messages

QUEUE_S = 0.4
WINDOW_MIN_BYTES, WINDOW_MAX_BYTES = 8 * 1024, 4 * 1024 * 1024
CHUNK_MIN_BYTES = 4 * 1024
CHUNK_S = 0.14  # every chunk costs CPU time at both ends, but the queue must hold more than two of them
RETRY_FIRST_S, RETRY_LIMIT_S = 0.2, 5.0
DAMAGED_RETRY_LIMIT_S = 600.0  # each attempt downloads the whole pack again
BYPASS_AFTER_S = 60.0  # a relay that restarts is back long before that
RATE_SPAN_S = 15.0
UNREACHABLE, DAMAGED_PACK, DAMAGED_BASE = "unreachable", "damaged_pack", "damaged_base"


class Connected(msgspec.Struct, frozen=True):
    """An input to the download state machine: the `Dial` instruction has established a connection."""


class Opened(msgspec.Struct, frozen=True):
    """An input to the download state machine: the `Open` instruction has opened the partially downloaded file."""

    size: int
    """The number of bytes of the pack that are already on disk."""


class Installed(msgspec.Struct, frozen=True):
    """An input to the download state machine: the `Install` instruction has verified and stored the artifact."""


class Failed(msgspec.Struct, frozen=True):
    """An input to the download state machine: the connection has closed, or an instruction has failed. Any code
    other than `UNREACHABLE`, `DAMAGED_PACK` and `DAMAGED_BASE` means a fault on this machine.
    """

    code: str
    detail: str


Input = Connected | Opened | Installed | Failed | messages.Response


class Dial(msgspec.Struct, frozen=True):
    """An instruction to close the current connection, wait `delay_s` seconds, and connect to a download source.
    `source` is an index into the list of sources, and wraps around at the end of that list.
    """

    source: int
    delay_s: float
    bypass: bool
    """Whether the fallback sources are included, because no preferred source has responded for a long time."""


class Open(msgspec.Struct, frozen=True):
    """An instruction to open the partially downloaded file of a pack, so that more data can be appended."""

    offer: messages.Offer


class Append(msgspec.Struct, frozen=True):
    data: bytes


class Install(msgspec.Struct, frozen=True):
    """An instruction to verify and unpack a completely downloaded pack. If the pack or its base version is damaged,
    the caller deletes the pack.
    """

    offer: messages.Offer


Output = Dial | Open | Append | Install | messages.ArtifactRequest | messages.Read


class CongestionWindow:
    """The congestion window of a download: the maximum number of bytes in flight. The window adapts to the
    network's delay, as in LEDBAT (RFC 6817).
    """

    def __init__(self, fastest_s: float = math.inf) -> None:
        self.size = float(WINDOW_MIN_BYTES)
        self._fastest_s = fastest_s

    @property
    def chunk_bytes(self) -> int:
        bytes_per_s = self.size / (self._fastest_s + QUEUE_S)
        return min(messages.CHUNK_BYTES, max(CHUNK_MIN_BYTES, int(bytes_per_s * CHUNK_S)))

    def measure(self, length: int, round_trip_s: float) -> None:
        """Grow the window while responses arrive without much queueing delay, and shrink it when they are
        delayed.
        """
        self._fastest_s = min(self._fastest_s, round_trip_s)
        headroom = 1 - (round_trip_s - self._fastest_s) / QUEUE_S
        self.size = min(WINDOW_MAX_BYTES, max(WINDOW_MIN_BYTES, self.size + length * max(-0.5, headroom)))


class Download:
    """The state machine that downloads one artifact."""

    def __init__(self, want: messages.ArtifactRequest, now: float) -> None:
        self.done = False
        self.progress = messages.Progress()
        self._want = want
        self._source = 0
        self._failures = 0
        self._damaged = 0
        self._last_contact_at = now
        self._was_served = False
        self._bypass = False
        self._offer: messages.Offer | None = None
        self._window = CongestionWindow()
        self._connected_at = now
        self._first_response_s = math.inf
        """The round trip of the `ArtifactRequest`. A download that has waited for its turn starts on an uplink that
        others have filled, and would mistake their queue for the delay of the line.
        """
        self._requested = 0
        self._pending: collections.deque[tuple[int, float]] = collections.deque()
        """The length and the time of each unanswered `Read`."""
        self._arrivals: collections.deque[tuple[float, int]] = collections.deque()

    def begin(self) -> tuple[Output, ...]:
        return (Dial(0, 0.0, bypass=False),)

    def handle(self, event: Input, now: float) -> tuple[Output, ...]:
        match event:
            case Connected():
                self._connected_at, self._first_response_s = now, math.inf
                return (self._want,)
            case messages.Waiting(progress) if self._offer is None or progress.is_queued:
                self._record_response(now)
                self._wait(progress, now)
                return ()
            case messages.Offer() if self._offer is None and event.base in ("", *self._want.bases):
                self._record_response(now)
                self._offer = event
                return (Open(event),)
            case Opened(size):
                return self._resume(size, now)
            case messages.Data(data) if self._pending and len(data) == self._pending[0][0]:
                return (Append(data), *self._on_data(now))
            case Installed():
                self.done = True
                return ()
            case Failed(code, detail):
                return self._retry(code, detail, now)
            case messages.Refused(reason):
                return self._retry(UNREACHABLE, reason, now)
            case _:
                return self._retry(
                    UNREACHABLE, "the server that provides the artifact sent an unexpected response", now
                )

    def _record_response(self, now: float) -> None:
        self._last_contact_at, self._was_served = now, True
        self._first_response_s = min(self._first_response_s, now - self._connected_at)

    def _wait(self, progress: messages.Progress, now: float) -> None:
        if self._offer is None and (progress.total or progress.problem):
            self.progress = progress
        else:
            self.progress = messages.Progress(self.progress.done, self.progress.total, is_queued=progress.is_queued)
            self._arrivals = collections.deque([(now, self.progress.done)])

    def _stalled_progress(self, problem: str, failure: str) -> messages.Progress:
        return messages.Progress(self.progress.done, self.progress.total, None, problem[:400], failure)

    def _resume(self, size: int, now: float) -> tuple[Output, ...]:
        assert self._offer is not None
        is_retried_install = size >= self._offer.size and self.progress.failure
        if not is_retried_install:  # the failure stays visible until the installation has succeeded
            self.progress = messages.Progress()
        self.progress = msgspec.structs.replace(self.progress, done=size, total=self._offer.size)
        self._requested, self._window = size, CongestionWindow(self._first_response_s)
        self._arrivals = collections.deque([(now, size)])
        return self._request(now)

    def _on_data(self, now: float) -> tuple[Output, ...]:
        length, requested_at = self._pending.popleft()
        self._window.measure(length, now - requested_at)
        self._record_response(now)
        self._failures = 0
        done, total = self.progress.done + length, self.progress.total
        if now - self._arrivals[-1][0] >= 1.0:
            self._arrivals.append((now, done))
        while len(self._arrivals) > 2 and now - self._arrivals[0][0] > RATE_SPAN_S:
            self._arrivals.popleft()
        since, before = self._arrivals[0]
        left_s = math.ceil((total - done) * (now - since) / (done - before)) if now - since >= 1.0 else None
        self.progress = messages.Progress(done, total, left_s)
        return self._request(now)

    def _request(self, now: float) -> tuple[Output, ...]:
        assert self._offer is not None
        if self.progress.done >= self._offer.size:
            return (Install(self._offer),)
        reads = []
        while self._requested < self._offer.size:
            length = min(self._window.chunk_bytes, self._offer.size - self._requested)
            if self._requested + length - self.progress.done > self._window.size:
                break
            reads.append(messages.Read(self._requested, length))
            self._pending.append((length, now))
            self._requested += length
        return tuple(reads)

    def _retry(self, code: str, detail: str, now: float) -> tuple[Output, ...]:
        delay_s = backoff.delay_s(self._failures, RETRY_FIRST_S, RETRY_LIMIT_S)
        self._failures += 1
        if code == DAMAGED_BASE and self._offer is not None:
            bases = tuple(base for base in self._want.bases if base != self._offer.base)
            self._want = msgspec.structs.replace(self._want, bases=bases)
        elif code == DAMAGED_PACK:
            delay_s = backoff.delay_s(self._damaged, RETRY_FIRST_S, DAMAGED_RETRY_LIMIT_S)
            self._damaged += 1
            self._want = messages.ArtifactRequest(
                self._want.digest,
                self._want.name,
                self._want.bases if self._damaged == 1 else (),
                suspect=True,
            )
        if code in {DAMAGED_BASE, DAMAGED_PACK}:
            self.progress = messages.Progress(problem=f"{detail}; downloading the artifact again"[:400])
        else:
            self.progress = self._stalled_progress(detail, "" if code == UNREACHABLE else code)
        if code != UNREACHABLE:
            self._last_contact_at = now + delay_s  # the time was spent here, not waiting for a source
        if self._was_served:
            self._source = 0
        else:
            self._source += 1
            self._bypass = self._bypass or now - self._last_contact_at >= BYPASS_AFTER_S
        self._offer, self._was_served = None, False
        self._pending.clear()
        return (Dial(self._source, delay_s, self._bypass),)
