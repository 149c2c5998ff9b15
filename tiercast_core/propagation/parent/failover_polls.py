"""Lets the coordinator's failover polls of a site share their packets with the heartbeats. This module does no I/O.

The coordinator polls the servers of a site at the same moment. The relay collects their responses and its own
heartbeat, and sends them in one packet. A server that does not respond delays the others by at most `GATHER_S`.
"""

import msgspec

from tiercast_core import names
from tiercast_core.propagation.protocol import events, messages

GATHER_S = 0.1
SHARED_BYTES = 16 * 1024
"""A larger message is sent like any other, so that it cannot delay a heartbeat."""


def mark_for_shared_packet(send: events.Send) -> events.Send:
    """Mark a heartbeat, or a small request or response, for a shared packet."""
    frame = send.frame
    if isinstance(frame, messages.Ask | messages.Answer) and len(frame.data) > SHARED_BYTES:
        return send
    return msgspec.structs.replace(send, shares_packet=True)


class ResponseBatcher:
    """Holds back a site relay's responses to failover polls until the last one has arrived."""

    def __init__(self) -> None:
        self.deadline: float | None = None
        """When the frames that are held must be sent, or None if no poll is awaited."""
        self._awaited: set[tuple[names.LinkId, int]] = set()
        self._held: list[events.Send] = []

    def expect(self, link: names.LinkId, request_id: int, now: float) -> None:
        """Note that the relay is forwarding the poll with this id from the coordinator's connection."""
        self._awaited.add((link, request_id))
        self.deadline = self.deadline or now + GATHER_S

    def forward(self, send: events.Send) -> list[events.Send]:
        """Return the frames to send now instead of `send`."""
        frame, link = send.frame, send.links[0]
        if isinstance(frame, messages.Heartbeat) and any(link == one for one, _id in self._awaited):
            self._held.append(mark_for_shared_packet(send))
            return []
        if not isinstance(frame, messages.Answer) or (link, frame.id) not in self._awaited:
            return [send]
        self._awaited.remove((link, frame.id))
        if not frame.last:  # the remaining parts must not overtake this one
            return [*self.release(), send]
        self._held.append(mark_for_shared_packet(send))
        return [] if self._awaited else self.release()

    def release(self) -> list[events.Send]:
        """Stop waiting, and return the frames that were held."""
        held, self._held, self._awaited, self.deadline = self._held, [], set(), None
        return held
