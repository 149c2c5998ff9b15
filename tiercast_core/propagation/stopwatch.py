"""Measures how long a site relay or server agent (a tier) took to process each of the last few revisions. This
module does no I/O.

`TimedMachine` sits between a state machine and its driver, and only observes their inputs and outputs.

Invariants:

- Timing does not change the behaviour of the state machine or its peers.
- Each tier measures on its own clock, and sends only durations, and only on request. The clocks of different
  machines are therefore never compared.
"""

import abc
from collections import OrderedDict
from collections.abc import Iterator
from typing import Any, Protocol

import msgspec

from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.protocol import events, messages

KEPT = 3
"""The number of revisions for which times are kept."""


class TraceRequest(msgspec.Struct, frozen=True):
    """A `trace` request for the processing times of one revision. In a request to a site relay, `child` selects one
    of the relay's servers.
    """

    version: names.Version
    child: str = ""


class Timings(msgspec.Struct, frozen=True):
    """The time that a site relay or server agent took to process one revision. All durations are in milliseconds
    since the revision was offered to that process.
    """

    stored_ms: float
    """The time until the revision was stored durably and passed on to the children."""
    ready_ms: float
    """The time until the requested child was ready. If no child was requested, it is the time until all of this
    tier's children or roles were ready.
    """
    last: str = ""
    """The role that became ready last."""
    last_ms: float = 0.0


class _RevisionTimestamps(msgspec.Struct):
    offered: float
    stored: float
    ready: dict[str, float]
    """When each child or role first became ready. The entry with the empty name is the time at which all of them
    were ready.
    """


class Stopwatch:
    """Records how long this site relay or server agent took to process each of the last few revisions."""

    def __init__(self) -> None:
        self._offered: float | None = None
        self._runs: OrderedDict[names.Version, _RevisionTimestamps] = OrderedDict()

    def record_offer(self, now: float) -> None:
        """Record the arrival time of an offer. If the offer contains a new revision, that revision's durations are
        measured from this time. Call this method only while no transfer is in progress.
        """
        self._offered = now

    def record_stored(self, version: names.Version, now: float) -> None:
        self._runs[version] = _RevisionTimestamps(now if self._offered is None else self._offered, now, {})
        self._offered = None
        if len(self._runs) > KEPT:
            self._runs.popitem(last=False)

    def times(self, version: names.Version) -> dict[str, float]:
        """Return the dictionary that maps each child or role to the time at which it first became ready with this
        revision. The caller adds entries directly. If the revision is not tracked, the result is a throwaway empty
        dictionary.
        """
        run = self._runs.get(version)
        return {} if run is None else run.ready

    def record_ready(self, version: names.Version, name: str, now: float) -> None:
        """Record that a child or role is ready. Only the first time counts, because a role may fail and recover
        later.
        """
        self.times(version).setdefault(name, now)

    def timings(self, asked: TraceRequest) -> Timings | None:
        """Return the processing times that a `trace` request asks for. Return None if the revision is not tracked,
        or if the requested child or tier is not ready yet.
        """
        run = self._runs.get(asked.version)
        if run is None or asked.child not in run.ready:
            return None
        ready, last, last_ms = run.ready[asked.child], "", 0.0
        if not asked.child:
            before = {name: at for name, at in run.ready.items() if name and at <= ready}
            last = max(before, key=before.__getitem__, default="")
            last_ms = (before[last] - run.offered) * 1000 if last else 0.0
        return Timings((run.stored - run.offered) * 1000, (ready - run.offered) * 1000, last, last_ms)

    def answer(self, request: TraceRequest) -> Timings:
        """Answer a `trace` request, which asks how long a revision took to process. Raises `NotFoundError` if the
        times are no longer kept.
        """
        durations = self.timings(request)
        if durations is None:
            raise errors.NotFoundError(f"the times of {request.version} are not kept")
        return durations


class Machine(Protocol):
    """The interface of a state machine that receives revisions from a parent and can be wrapped by `TimedMachine`."""

    verifier: object_verifier.Verifier

    @property
    def content(self) -> mirror.Content: ...

    @property
    def deadline(self) -> float: ...

    def handle(self, event: Any, now: float) -> tuple[object, ...]: ...  # noqa: ANN401 as in `hop.driver`

    def drained(self, link: names.LinkId, now: float) -> tuple[object, ...]: ...


class TimedMachine(abc.ABC):
    """Wraps a state machine to measure how long it takes to process each revision. A subclass defines when a
    revision counts as ready.
    """

    def __init__(self, machine: Machine) -> None:
        self.watch = Stopwatch()
        self._machine = machine
        self._version = machine.content.version

    @property
    def deadline(self) -> float:
        return self._machine.deadline

    def drained(self, link: names.LinkId, now: float) -> tuple[object, ...]:
        return self._machine.drained(link, now)

    def handle(self, event: Any, now: float) -> tuple[object, ...]:  # noqa: ANN401 as in `hop.driver`
        """Pass an input to the wrapped state machine. Record the time if the input offers a revision, completes the
        storing of a revision, or makes a child or role ready.
        """
        offered = isinstance(event, events.FrameReceived) and isinstance(event.frame, messages.Offer)
        if offered and not self._machine.verifier.is_busy:
            self.watch.record_offer(now)
        outputs = self._machine.handle(event, now)
        if self._machine.content.version != self._version:
            self._version = self._machine.content.version
            self.watch.record_stored(self._version, now)
        for version, name in self._ready(event, outputs):
            self.watch.record_ready(version, name, now)
        return outputs

    @abc.abstractmethod
    def _ready(self, event: object, outputs: tuple[object, ...]) -> Iterator[tuple[names.Version, str]]:
        """Yield (version, name) for each child or role that is ready, according to this input and the resulting
        outputs.
        """


def ack_in(event: object) -> messages.AckState | None:
    """Return the ack that a child sent in this event, as an ack frame or as part of its hello. Return None if the
    event contains no ack.
    """
    if not isinstance(event, events.FrameReceived):
        return None
    frame = event.frame
    if isinstance(frame, messages.Ack):
        return frame.state
    return frame.ack if isinstance(frame, messages.Hello) else None


def is_ready(ack: messages.AckState) -> bool:
    return ack.level >= messages.Level.READY and ack.outcome is messages.Outcome.OK
