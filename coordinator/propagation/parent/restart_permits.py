"""Keeps enough replicas running (`--keep`) while the servers of one site restart on their own. The
coordinator is not involved, and this module does no I/O.

Before a server agent restarts a replica, it asks its site relay for a permit. The relay knows the latest ack of
each connected server, and grants the permit only if enough other replicas of the site are up. The relay handles one
request at a time and remembers the permits, so two servers cannot each restart on the assumption that the other
stays up.
"""

from collections.abc import Callable, Mapping

import msgspec

from coordinator import limits, names
from coordinator.config import expansion, replica_sets, topology
from coordinator.propagation import role_states
from coordinator.propagation.protocol import messages
from coordinator.support import wording

RESTART_S = (
    600.0  # a server that disconnects while it restarts counts as down for this long, and then as offline
)
UNUSED_S = 30.0  # a server that is idle this long after its permit no longer needs the permit
CONNECT_S = (
    2 * limits.SILENT_S
)  # after a relay has started, the servers of its site need this long to connect


class Request(msgspec.Struct, frozen=True, array_like=True):
    """A server's request to its site relay for permission to restart its replicas with a new revision."""

    revision: int
    digest: names.Digest
    """The digest of the revision's document, in which the relay looks up the other replicas."""
    keep: int
    """How many replicas of each replica set must stay up at the site."""
    restarts: tuple[tuple[names.RoleName, str], ...]
    """The roles that the revision changes on the server, each with the name of its replica set."""
    has_waited: bool = True
    """Whether the replicas that restart earlier have had time to do so. Until then, the server also waits for replicas
    on servers that may be connected to another relay of the site.
    """
    reported: Mapping[names.RoleName, bool] = {}
    """Whether the replicas on other servers are up, according to those servers. The relay uses this for the servers
    that are not connected to it.
    """


class Peer(msgspec.Struct, frozen=True):
    """Another server of the site that runs replicas of the restarting roles."""

    address: str
    roles: tuple[names.RoleName, ...]
    goes_first: bool
    """Whether that server restarts first if both servers are due."""


Rows = Callable[[names.ServerName], messages.Row | None]
"""Returns the relay's record of a server, or None if the server has never connected to the relay."""


class Permits:
    """Decides which servers of a site may restart their replicas now."""

    def __init__(self) -> None:
        self._granted: dict[names.ServerName, tuple[int, int, float]] = {}
        """For each server's latest permit: the permitted revision, the revision that the server ran, and the time."""
        self._first_request_at: float | None = None

    def decide(
        self, server: names.ServerName, request: Request, expanded: expansion.Expanded, rows: Rows, now: float
    ) -> str:
        """Decide whether a server may restart its replicas now. Return an empty string if it may, and otherwise a
        text that lists the replicas for which the server must wait.

        Replicas on offline servers are not counted. A replica that is already down may always restart.
        """
        if self._first_request_at is None:
            self._first_request_at = now
        self._granted.pop(server, None)
        own, is_unsure = rows(server), not request.has_waited and len(topology.ics(expanded, server)) > 1
        own_down = (
            None if own is None or own.ack is None else role_states.not_ready(own.ack, is_untouched=True)
        )
        for name in sorted({name for role, name in request.restarts if role not in (own_down or ())}):
            up, down = 0, []
            for other, role in replica_sets.others_at_site(expanded, server, name):
                row = rows(other)
                is_up = self._is_up(other, role, row, now)
                if role in request.reported and not (row is not None and row.linked):
                    is_up = request.reported[role]
                if is_up is False or (is_up is None and is_unsure):
                    down.append(f"{role} on {other}")
                up += bool(is_up)
                if up >= request.keep:
                    break
            if down and up < request.keep:
                return wording.listing(down, 2)
        runs = 0 if own is None or own.ack is None else own.ack.version.revision
        self._granted[server] = request.revision, runs, now
        return ""

    def _is_up(
        self, server: names.ServerName, role: names.RoleName, row: messages.Row | None, now: float
    ) -> bool | None:
        """Return whether a replica is up and is not about to restart, or None if its server is offline."""
        if row is None or row.ack is None:
            assert self._first_request_at is not None
            return False if now - self._first_request_at < CONNECT_S else None
        if server in self._granted:
            revision, ran, granted_at = self._granted[server]
            runs = row.ack.version.revision
            has_started = row.linked and (runs == revision or runs > max(revision, ran))
            is_idle = row.linked and _is_idle(row.ack)
            if not has_started and now - granted_at < (UNUSED_S if is_idle else RESTART_S):
                return False
        if not row.linked:
            return None
        down = role_states.not_ready(row.ack)
        return down is not None and role not in down


def _is_idle(ack: messages.AckState) -> bool:
    """Return whether a server is not working on a restart. Either its revision still waits, or the server has
    finished, possibly by returning to an earlier revision.
    """
    is_preparing = ack.code in (messages.ARTIFACT_PENDING, messages.UPGRADE_PENDING)
    return ack.code in messages.DEFERRING or (ack.level is messages.Level.READY and not is_preparing)
