"""Measures how long a tier took for each of the last few revisions, on the tier's own clock. This module does no
I/O.

`Timed` sits between a state machine and its driver and only observes their inputs and outputs.

Invariants: timing does not change the behaviour of the state machine or its peers. Measurements are sent only on
request and only as durations, so clocks are never compared.
"""

import abc
from collections import OrderedDict
from collections.abc import Iterator
from typing import Any, Protocol

import msgspec

from coordinator import names
from coordinator.propagation import mirror
from coordinator.propagation.child import intake
from coordinator.propagation.protocol import events, messages

KEPT = 3
"""The number of revisions for which times are kept."""


class Asked(msgspec.Struct, frozen=True):
    """A `trace` request for one revision. In a request to a site relay, `child` selects one of its servers."""

    version: names.Version
    child: str = ""


class Took(msgspec.Struct, frozen=True):
    """Durations in milliseconds, measured from when the revision was offered to this tier."""

    stored_ms: float
    """The time until the revision was durable and was passed on."""
    ready_ms: float
    """The time until the requested child was ready. If no child was requested, it is the time until all of this
    tier's children or roles were ready.
    """
    last: str = ""
    """The role that became ready last."""
    last_ms: float = 0.0


class _Run(msgspec.Struct):
    offered: float
    stored: float
    ready: dict[str, float]
    """When each child or role first became ready. The empty name stands for all of them together."""


class Stopwatch:
    """Records how long each of the last few revisions took on this tier."""

    def __init__(self) -> None:
        self._offered: float | None = None
        self._runs: OrderedDict[names.Version, _Run] = OrderedDict()

    def offered(self, now: float) -> None:
        """Record the arrival of an offer while no transfer was in progress. It may contain a new revision."""
        self._offered = now

    def stored(self, version: names.Version, now: float) -> None:
        self._runs[version] = _Run(now if self._offered is None else self._offered, now, {})
        self._offered = None
        if len(self._runs) > KEPT:
            self._runs.popitem(last=False)

    def times(self, version: names.Version) -> dict[str, float]:
        """Return when each child or role first became ready. For an untracked revision, return a throwaway
        dictionary.
        """
        run = self._runs.get(version)
        return {} if run is None else run.ready

    def ready(self, version: names.Version, name: str, now: float) -> None:
        """Record that a child or role is ready. Only the first time counts, because a role may fail and recover
        later.
        """
        self.times(version).setdefault(name, now)

    def took(self, asked: Asked) -> Took | None:
        """Return the durations, or None if the revision is not tracked or is not ready yet."""
        run = self._runs.get(asked.version)
        if run is None or asked.child not in run.ready:
            return None
        ready, last, last_ms = run.ready[asked.child], "", 0.0
        if not asked.child:
            before = {name: at for name, at in run.ready.items() if name and at <= ready}
            last = max(before, key=before.__getitem__, default="")
            last_ms = (before[last] - run.offered) * 1000 if last else 0.0
        return Took((run.stored - run.offered) * 1000, (ready - run.offered) * 1000, last, last_ms)

    def answer(self, data: bytes) -> tuple[str, bytes]:
        """Return the code and the JSON data of the response to a `trace` request."""
        try:
            found = self.took(msgspec.json.decode(data, type=Asked))
        except (msgspec.DecodeError, UnicodeDecodeError):
            return "usage", b""
        return ("not_found", b"") if found is None else ("", msgspec.json.encode(found))


class Machine(Protocol):
    """A state machine that follows a parent."""

    intake: intake.Intake

    @property
    def content(self) -> mirror.Content: ...

    @property
    def deadline(self) -> float: ...

    def handle(self, event: Any, now: float) -> tuple[object, ...]: ...  # noqa: ANN401 as in `hop.driver`

    def drained(self, link: names.LinkId, now: float) -> tuple[object, ...]: ...


class Timed(abc.ABC):
    """Wraps a state machine to time its revisions. Each tier's subclass defines what counts as ready."""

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
        """Pass an input to the state machine, and record any times that the input and its outputs reveal."""
        offered = isinstance(event, events.Heard) and isinstance(event.frame, messages.Offer)
        if offered and not self._machine.intake.busy:
            self.watch.offered(now)
        outputs = self._machine.handle(event, now)
        if self._machine.content.version != self._version:
            self._version = self._machine.content.version
            self.watch.stored(self._version, now)
        for version, name in self._ready(event, outputs):
            self.watch.ready(version, name, now)
        return outputs

    @abc.abstractmethod
    def _ready(self, event: object, outputs: tuple[object, ...]) -> Iterator[tuple[names.Version, str]]:
        """Yield (version, name) for each child or role that this input and its outputs show to be ready."""


def ack_in(event: object) -> messages.AckState | None:
    """Return the ack that a child sent in this event, either alone or in its hello."""
    if not isinstance(event, events.Heard):
        return None
    frame = event.frame
    if isinstance(frame, messages.Ack):
        return frame.state
    return frame.ack if isinstance(frame, messages.Hello) else None


def is_ready(ack: messages.AckState) -> bool:
    return ack.level >= messages.Level.READY and ack.outcome is messages.Outcome.OK
