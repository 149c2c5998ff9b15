"""The state machine of a standby coordinator, which responds to every connection with `bye`.

The connecting relay or server (the child) then tries the next coordinator. The `bye` message lists the addresses of
all coordinators, in case the child does not know them yet, and contains nothing else from the configuration.
"""

from collections.abc import Callable

from tiercast_core import names
from tiercast_core.propagation import coordinator_probe
from tiercast_core.propagation.protocol import events, messages, objects

AGAIN_S = 1.0  # a takeover takes some seconds; a child that knows only this MIC retries at this interval
_IDLE_S = 3600.0


class Standby:
    """The state machine that the connection driver runs on a standby coordinator."""

    def __init__(
        self, mics: Callable[[], tuple[objects.ParentAddress, ...]] = tuple, has_leader: Callable[[], bool] = bool
    ) -> None:
        """Create the state machine. `mics` returns the addresses of all coordinators in the current document, and
        `has_leader` returns whether a quorum has just confirmed that one of them is active.
        """
        self._mics, self._has_leader = mics, has_leader
        self._deadline = 0.0

    @property
    def deadline(self) -> float:
        """Return the time at which the driver should next call `handle`. A standby has no timers, so the deadline
        is an hour after the last event.
        """
        return self._deadline

    def handle(self, event: events.Input, now: float) -> tuple[object, ...]:
        """Respond to the first message on a connection with `bye`."""
        self._deadline = now + _IDLE_S
        if not isinstance(event, events.FrameReceived):
            return ()
        state = coordinator_probe.State.FOLLOWING if self._has_leader() else coordinator_probe.State.STANDBY
        bye = messages.Bye(state.value, AGAIN_S, self._mics())
        return (events.Send((event.link,), bye), events.Close(event.link, "stands by"))

    def drained(self, _link: names.LinkId, _now: float) -> tuple[object, ...]:
        """Do nothing, because a standby never waits for a connection to drain."""
        return ()
