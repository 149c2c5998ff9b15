"""A standby MIC as its children see it: it answers every connection with `bye`.

Pure. The child then tries the next MIC; the `bye` names all of them, for a server that does not know them yet.
Law: it closes every link, and sends nothing of the configuration but the addresses of MIC.
"""

from collections.abc import Callable

from coordinator import names
from coordinator.propagation.protocol import events, messages, objects

AGAIN_S = 1.0  # a takeover takes some seconds; a child that knows only this MIC retries at this interval
_IDLE_S = 3600.0


class Standby:
    """The state machine that the driver of the hop runs."""

    def __init__(self, mics: Callable[[], tuple[objects.ParentAddress, ...]] = tuple) -> None:
        """`mics` returns the addresses of all MICs in the present document."""
        self._mics = mics
        self._deadline = 0.0

    @property
    def deadline(self) -> float:
        """Never: it has no timer of its own."""
        return self._deadline

    def handle(self, event: events.Input, now: float) -> tuple[object, ...]:
        """Answer the first message of a link with `bye`."""
        self._deadline = now + _IDLE_S
        if not isinstance(event, events.Heard):
            return ()
        bye = messages.Bye("this MIC stands by", AGAIN_S, self._mics())
        return (events.Send((event.link,), bye), events.Close(event.link, "stands by"))

    def drained(self, _link: names.LinkId, _now: float) -> tuple[object, ...]:
        """Nothing waits for a drain here."""
        return ()
