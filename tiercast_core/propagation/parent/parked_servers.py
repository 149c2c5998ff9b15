"""Tracks the unassigned (`parked`) servers that site relays report. For each server, this module records its last
ack and the relay that can reach it. The module does no I/O.

An unassigned server belongs to no site, so a relay's report about it is only partly trusted:

- The report never affects a rollout.
- The report is kept only in memory.
- The report is never compared with what the coordinator received from the server itself.

Invariant: a server is shown as connected only while its relay is connected and reports the server.
"""

from collections.abc import Iterable

from tiercast_core import names
from tiercast_core.propagation.protocol import messages


class UnassignedServerReports:
    """The relays' reports about unassigned servers."""

    def __init__(self) -> None:
        self._rows: dict[names.ServerId, dict[names.LinkId, messages.Row]] = {}
        self._acks: dict[names.ServerId, messages.AckState] = {}

    def record_rows(self, link: names.LinkId, rows: Iterable[messages.Row], *, full: bool) -> None:
        """Record what the relay on `link` reports about unassigned servers. A full report replaces the relay's
        previous one.
        """
        if full:
            self.link_down(link)
        for row in rows:
            rows_by_link = self._rows.setdefault(row.server, {})
            rows_by_link.pop(link, None)
            if row.linked:
                rows_by_link[link] = row  # requests go to the IC that reported it last
            if row.ack is not None:
                self._acks[row.server] = row.ack

    def link_down(self, link: names.LinkId) -> None:
        """Record that a relay has disconnected. The last acks of its servers are kept."""
        for row in self._rows.values():
            row.pop(link, None)

    def route_to(self, server: names.ServerId) -> names.LinkId | None:
        """Return the connection to the site relay that can reach this unassigned server. Return None if the server
        is disconnected.
        """
        return next(reversed(self._rows.get(server, {})), None)

    def ack(self, server: names.ServerId) -> messages.AckState | None:
        """Return the last ack that an unassigned server sent to any site relay."""
        return self._acks.get(server)

    def warning(self, server: names.ServerId) -> str:
        """Return the relay's warning about the server's connection, or an empty string if the server is
        disconnected.
        """
        link = self.route_to(server)
        return "" if link is None else self._rows[server][link].remark

    def retain(self, parked: Iterable[names.ServerId]) -> None:
        """Forget the servers that are no longer unassigned. `parked` lists the servers that are still unassigned."""
        wanted = set(parked)
        for server in [*self._rows, *self._acks]:
            if server not in wanted:
                self._rows.pop(server, None)
                self._acks.pop(server, None)
