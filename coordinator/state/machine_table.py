"""Holds the last known facts about each machine, and decides when to request them again. This module does no I/O.

Invariant: apart from one request after a server connects or its full disk has space again, the requests for a branch's
facts add at most `SHARE` to the traffic of the branch's heartbeats.
"""

from collections.abc import Iterable, Mapping

import msgspec

from tiercast.api import machine_facts
from tiercast_core import names

PREFIX = b"/private/machines/"
SHORTEST_S = 120.0
RETRY_S = 30.0  # also the shortest time between two requests to a server that keeps reconnecting
SHARE = 0.05
HEARTBEAT_BYTES = 315  # in both directions with all headers, as `bench lines` measures it
REQUEST_BYTES = 500  # the request, and the headers and acknowledgements of the request and the response


def interval_s(facts: machine_facts.Facts, servers: int, heartbeat_s: float) -> float:
    """Return the time between two requests to one of the `servers` that share a line."""
    cost_bytes = REQUEST_BYTES + len(msgspec.msgpack.encode(facts))
    return max(SHORTEST_S, cost_bytes * servers * heartbeat_s / (HEARTBEAT_BYTES * SHARE))


class MachineFactsTable:
    """The facts about the machines, by server id, so that a replaced machine does not inherit them."""

    def __init__(self) -> None:
        self.is_loaded = False
        self.readings: dict[names.ServerId, machine_facts.Reading] = {}
        self.unsaved: set[names.ServerId] = set()
        self.low: set[names.ServerId] = set()
        """The servers that have a disk which is nearly full or has become read-only."""
        self._full: set[names.ServerId] = set()
        self._last_polls: dict[names.ServerId, tuple[float, float, object]] = {}
        """For each server, when it was last queried, the pause until the next request, and its connection at
        the time.
        """

    def load(self, stored: Mapping[bytes, bytes]) -> None:
        """Add the stored facts, keyed by store key, of the servers that have not reported since."""
        for key, value in stored.items():
            server = names.ServerId(key.removeprefix(PREFIX).decode())
            if server not in self.readings:
                self._keep(server, msgspec.msgpack.decode(value, type=machine_facts.Reading))
        self.is_loaded = True

    def reading_of(self, server: names.ServerId, wall: float) -> machine_facts.Reading | None:
        """Return the last known facts about a server's machine, with their current age."""
        reading = self.readings.get(server)
        return reading and msgspec.structs.replace(reading, age_s=round(max(0.0, wall - reading.received), 1))

    def is_due(self, server: names.ServerId, connection: object, now: float) -> bool:
        """Return whether to ask a server now. `connection` is a value that changes when the server reconnects."""
        if server not in self._last_polls:
            return True
        polled_at, pause_s, polled_connection = self._last_polls[server]
        return now - polled_at >= (pause_s if polled_connection == connection else RETRY_S)

    def record_full_disks(self, servers: set[names.ServerId]) -> None:
        """Record which servers report a full disk. When such a report ends, facts about a low disk are outdated."""
        for server in (self._full - servers) & self.low:
            self._last_polls.pop(server, None)
        self._full = servers

    def record_poll(self, server: names.ServerId, connection: object, now: float, pause_s: float) -> None:
        self._last_polls[server] = now, pause_s, connection

    def record_response(self, server: names.ServerId, facts: machine_facts.Facts, sent: float, received: float) -> None:
        """Record a response. `sent` and `received` are the times of the exchange by the coordinator's clock.

        A read-only file system that was writable before counts as a fault, even if the server cannot tell.
        """
        before = self.readings[server].disks if server in self.readings else ()
        writable = {disk.mount for disk in before if disk.state != machine_facts.MOUNTED_READ_ONLY}
        disks = tuple(
            msgspec.structs.replace(disk, state=machine_facts.READ_ONLY)
            if disk.state == machine_facts.MOUNTED_READ_ONLY and disk.mount in writable
            else disk
            for disk in facts.disks
        )
        reading = machine_facts.Reading(
            **msgspec.structs.asdict(msgspec.structs.replace(facts, disks=disks)),
            received=received,
            clock_offset_s=round(facts.now - (sent + received) / 2, 3),
            clock_error_s=round(abs(received - sent) / 2, 3),
        )
        self._keep(server, reading)
        self.unsaved.add(server)

    def _keep(self, server: names.ServerId, reading: machine_facts.Reading) -> None:
        self.readings[server] = reading
        has_fault = any(disk.is_low or disk.state == machine_facts.READ_ONLY for disk in reading.disks)
        (self.low.add if has_fault else self.low.discard)(server)

    def forget(self, servers: Iterable[names.ServerId]) -> None:
        for server in servers:
            self.readings.pop(server, None)
            self._last_polls.pop(server, None)
            self.low.discard(server)
