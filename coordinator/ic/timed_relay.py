"""Wraps the site relay's state machine to record when each of its servers became ready. This module does no I/O."""

from collections.abc import Iterator

from coordinator.ic import state_machine
from tiercast_core import names
from tiercast_core.propagation import stopwatch
from tiercast_core.propagation.parent import publisher
from tiercast_core.propagation.protocol import events, messages

_READY, _OK = messages.Level.READY, messages.Outcome.OK


class TimedRelay(stopwatch.TimedMachine):
    """Wraps a site relay's state machine to measure how long each revision takes. A server counts as ready when its
    ack says so.
    """

    def __init__(self, machine: state_machine.Relay) -> None:
        super().__init__(machine)
        self._relay = machine
        self._children = machine.publisher.children

    @property
    def awaited(self) -> int:
        """Return the number of servers whose ack is still expected; see `Relay.awaited`."""
        return self._relay.awaited

    def take_acks(self, acks: publisher.Acks, now: float) -> tuple[object, ...] | None:
        """Pass the acks to `Relay.take_acks`, and record which servers became ready."""
        outputs, children = self._relay.take_acks(acks, now), self._children
        version, times = names.NO_VERSION, self.watch.times(names.NO_VERSION)
        for link, ack, at in acks:
            if ack.level >= _READY and ack.outcome is _OK and (child := children.get(link)) is not None:
                if ack.version != version:
                    version, times = ack.version, self.watch.times(ack.version)
                times.setdefault(child.peer, at)
        return outputs

    def take_group(self, shared: messages.AckState, parts: publisher.Parts, now: float) -> tuple[object, ...] | None:
        """Pass the compact acks of a group of servers to `Relay.take_group`, and record which servers became ready."""
        outputs, children = self._relay.take_group(shared, parts, now), self._children
        if stopwatch.is_ready(shared):
            times = self.watch.times(shared.version)
            for link, _, at in parts:
                if (child := children.get(link)) is not None:
                    times.setdefault(child.peer, at)
        return outputs

    def take_beats(self, beats: publisher.Beats) -> tuple[object, ...] | None:
        """Pass the heartbeats to `Relay.take_beats`."""
        return self._relay.take_beats(beats)

    def _ready(self, event: object, _outputs: tuple[object, ...]) -> Iterator[tuple[names.Version, str]]:
        ack = stopwatch.ack_in(event)
        if ack is not None and stopwatch.is_ready(ack):
            assert isinstance(event, events.FrameReceived)
            child = self._children.get(event.link)
            if child is not None:
                yield ack.version, child.peer
