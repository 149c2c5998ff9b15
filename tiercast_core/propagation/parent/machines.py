"""Tracks, on the coordinator, which machine is behind each connection of a server. A site relay rejects a copy of a
disk only if the original is its own child, so the coordinator decides between machines that use different parents.
The module does no I/O.

Invariant: of the machines that claim one server, only one counts. The others are *ignored*: their acks are dropped,
and no request is routed to them.
"""

import dataclasses
from collections.abc import Container

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.parent import seniority
from tiercast_core.propagation.protocol import messages

PROOF_S = limits.SILENT_S + limits.HEARTBEAT_S + 1.0
"""By this time, a parent has reported the connection of a machine that was already dead."""

Route = tuple[names.LinkId, names.ServerId]


@dataclasses.dataclass(slots=True)
class _IgnoredMachine:
    claim: messages.Claim
    reject_at: float


class ConnectedMachines:
    """The machines that are connected as each server."""

    def __init__(self) -> None:
        self._seniority = seniority.IdentityArbiter()
        self._claims: dict[names.ServerId, dict[names.LinkId, messages.Claim]] = {}
        self._servers: dict[names.LinkId, set[names.ServerId]] = {}
        self.ignored: dict[Route, _IgnoredMachine] = {}
        self._rejected: dict[names.ServerId, tuple[str, float]] = {}

    def record_connect(
        self, link: names.LinkId, server: names.ServerId, claim: messages.Claim, now: float
    ) -> list[names.LinkId]:
        """Record the machine that is connected as `server` through `link`. Return the links that have stopped
        counting for that server.
        """
        claims, known = self._claims.setdefault(server, {}), self.ignored.get((link, server))
        if claims.get(link) == claim or (claims and known is not None and known.claim == claim):
            return []
        self.record_disconnect(link, server)
        rivals = {
            other: held for other, held in claims.items() if (held.machine, held.boot) != (claim.machine, claim.boot)
        }
        self._servers.setdefault(link, set()).add(server)
        claims[link] = claim
        if not all(self._seniority.new_machine_wins(server, held, claim) for held in rivals.values()):
            rivals = {link: claim}
        for other, loser in rivals.items():
            self.ignored[other, server] = _IgnoredMachine(loser, now + PROOF_S)
            del claims[other]
        return list(rivals)

    def record_disconnect(self, link: names.LinkId, server: names.ServerId) -> None:
        """Record that `server` is no longer connected through `link`."""
        self._claims.get(server, {}).pop(link, None)
        self._servers.get(link, set()).discard(server)
        self.ignored.pop((link, server), None)

    def retain(self, link: names.LinkId, servers: Container[names.ServerId] = ()) -> None:
        """Record that no server other than `servers` is connected through `link`."""
        for server in [one for one in self._servers.get(link, ()) if one not in servers]:
            self.record_disconnect(link, server)
        if not self._servers.get(link):
            self._servers.pop(link, None)

    def is_duplicate_machine(self, server: names.ServerId, claim: messages.Claim | None) -> bool:
        """Return whether a machine other than the claiming one holds the server's identity."""
        held = self._claims.get(server, {}).values()
        return not all(self._seniority.new_machine_wins(server, one, claim) for one in held)

    def promote_ignored_machines(self, now: float) -> list[names.LinkId]:
        """Let an ignored machine count if its rival has disconnected. Return the links that must report again."""
        links = []
        for (link, server), entry in list(self.ignored.items()):
            if not self._claims.get(server):
                self.record_connect(link, server, entry.claim, now)
                links.append(link)
        return links

    def take_duplicates_to_reject(self, now: float) -> list[tuple[Route, messages.Claim]]:
        """Return the ignored machines that are due to be notified that they are copies."""
        due = [(route, entry) for route, entry in self.ignored.items() if entry.reject_at <= now]
        for _route, entry in due:
            entry.reject_at = now + seniority.RETRY_S
        return [(route, entry.claim) for route, entry in due]

    def record_rejection(self, server: names.ServerId, copy: messages.Claim, now: float) -> None:
        """Record that a running copy of the server has been rejected."""
        self._rejected[server] = seniority.duplicate_machine_warning(copy), now + seniority.REPORTED_S

    def warnings(self, now: float) -> dict[names.ServerId, str]:
        """Return a warning for each server of which a copy was rejected recently."""
        self._rejected = {server: item for server, item in self._rejected.items() if item[1] > now}
        return {server: text for server, (text, _until) in self._rejected.items()}
