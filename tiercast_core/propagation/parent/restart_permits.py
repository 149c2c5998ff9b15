"""Keeps enough replicas running (`--keep`) while the servers of one site restart on their own. The
coordinator is not involved, and this module does no I/O.

Before a server agent restarts a replica, it asks its site relay for a permit. The relay knows the latest ack of
each connected server, and passes that knowledge to `restart_gate`. The relay handles one request at a time and
remembers the permits, so two servers cannot each restart on the assumption that the other stays up.
"""

from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec

from tiercast.common import limits, wording
from tiercast_core import names
from tiercast_core.document import expansion, replica_sets, topology
from tiercast_core.propagation import restart_gate, role_states
from tiercast_core.propagation.protocol import by_application, messages, objects, restarts

RESTART_S = 600.0  # a server that disconnects while it restarts counts as down for this long, and then as offline
UNUSED_S = 30.0  # a server that is idle this long after its permit no longer needs the permit
CONNECT_S = 2 * limits.SILENT_S  # after a relay has started, the servers of its site need this long to connect

_Health, _Reason = restart_gate.Health, restart_gate.Reason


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
    after: tuple[names.ServerName, ...] = ()
    """The servers whose turn comes first."""
    awaits_offline: bool = False
    """Whether the server also waits for replicas that are offline."""
    rearranged: tuple[names.ServerName, ...] = ()
    """The servers whose replicas count only once their roles have moved; see `replica_sets.is_placement_changing`."""
    counts_fallbacks: bool = False
    """Whether a replica that has failed with the change counts as ready if it serves with earlier parameters."""
    application: str = ""
    """The application that restarts, or an empty string if the server has no applications."""
    number: int = 0
    """Identifies the request among those of its connection."""
    is_return: bool = False
    """Whether the server gives back the permit that it has received for the request `number`."""

    def as_return(self) -> Request:
        """Return the message that gives this request's permit back."""
        return msgspec.structs.replace(self, digest=names.Digest(""), is_return=True)

    def verdict(
        self,
        server: names.ServerName,
        others: Sequence[restart_gate.Replica],
        own_down: Collection[names.RoleName],
        ahead: str = "",
    ) -> str:
        """Return what a server must wait for, or an empty string if it may restart. `others` are the replicas on the
        other servers of its site, and `own_down` are its own roles that are not ready.
        """
        owed = objects.RestartConditions("", self.keep, replica_sets.SITE, ignores_offline=not self.awaits_offline)
        stops = tuple(stopped for stopped in self.restarts if stopped[0] not in own_down)
        site, budget = others[0].site if others else names.SiteName(""), restart_gate.DisruptionBudget(others)
        situation = restart_gate.Situation(ahead=ahead if stops else "", budget=budget)
        verdict = restart_gate.may_restart(restart_gate.Restart(server, site, owed, stops), situation)
        return verdict.subject if isinstance(verdict, restart_gate.Wait) else ""


def other_replicas(
    expanded: expansion.Expanded, server: names.ServerName, request: Request
) -> tuple[restart_gate.Replica, ...]:
    """Return the replicas on the other servers of the site that matter to a request, all marked as offline."""
    place = topology.placement_of(expanded.document, server)
    return tuple(
        restart_gate.Replica(role, name, other, place.site, _Health.OFFLINE, is_paired=expanded.roles[role].is_paired)
        for name in sorted({name for _, name in request.restarts})
        for other, role in replica_sets.others_at_site(expanded, server, name)
        if place is not None
    )


def with_reported_state(replica: restart_gate.Replica, reported: Mapping[names.RoleName, bool]) -> restart_gate.Replica:
    """Return a replica in the state that its own server has reported, if that server has responded."""
    if replica.role not in reported:
        return replica
    return msgspec.structs.replace(replica, health=_Health.READY if reported[replica.role] else _Health.DOWN)


class Peer(msgspec.Struct, frozen=True):
    """Another server of the site that runs replicas of the restarting roles."""

    address: str
    roles: tuple[names.RoleName, ...]
    goes_first: bool
    """Whether that server restarts first if both servers are due."""


Rows = Callable[[names.ServerName], messages.Row | None]
"""Returns the relay's record of a server, or None if the server has never connected to the relay."""


class SiteRevisions(msgspec.Struct, frozen=True):
    """What a relay knows about the revisions of its site. The defaults stand for no knowledge."""

    read_document: Callable[[names.Digest, names.ServerName], expansion.Expanded | None] = lambda *_: None
    """Returns the excerpt for a server's site, if the relay has stored the document."""
    assigned_revision: Callable[[names.ServerName], int | None] = lambda _server: None
    """Returns the revision that the target assigns to a server, for the application of the request."""


_UNKNOWN_REVISIONS = SiteRevisions()


class RestartPermitIssuer:
    """Decides which servers of a site may restart their replicas now."""

    def __init__(self) -> None:
        self._granted: dict[names.ServerName, dict[str, tuple[int, int, float]]] = {}
        """The latest permit of each server and application: the permitted revision, the revision that ran, and the
        time.
        """
        self._latest_requests: dict[tuple[names.ServerName, str], tuple[names.LinkId, int]] = {}
        """The connection and the number of the latest request of each server and application."""
        self._first_request_at: float | None = None

    def decide(
        self,
        server: names.ServerName,
        request: Request,
        expanded: expansion.Expanded,
        rows: Rows,
        now: float,
        revisions: SiteRevisions = _UNKNOWN_REVISIONS,
    ) -> str:
        """Decide whether a server may restart its replicas now. Return an empty string if it may, and otherwise a
        text that lists the replicas for which the server must wait.

        A replica that is already down may always restart.
        """
        if self._first_request_at is None:
            self._first_request_at = now
        granted, rows = self._granted.setdefault(server, {}), _of_application(rows, request.application)
        for application in _overlapping_applications(granted, request):
            del granted[application]
        own, is_unsure = (
            rows(server),
            not request.has_waited and len(topology.site_relays(expanded, server)) > 1,
        )
        own_down = None if own is None or own.ack is None else role_states.unready_roles(own.ack, is_untouched=True)
        others = []
        for replica in other_replicas(expanded, server, request):
            row = rows(replica.server)
            health = self._health(replica, row, request, now)
            if is_unsure and health is _Health.OFFLINE:
                health = _Health.DOWN  # its server may be restarting behind another relay
            if health is _Health.READY and replica.server in request.rearranged:
                placed = _health_during_move(replica, row, request, expanded, revisions)
                if placed is None:
                    continue
                health = placed
            seen = msgspec.structs.replace(replica, health=health)
            others.append(seen if row is not None and row.linked else with_reported_state(seen, request.reported))
        ahead = [other for other in request.after if _goes_first(other, rows(other), request, expanded, revisions)]
        if awaited := request.verdict(server, others, own_down or (), wording.listing(ahead, 2)):
            return awaited
        runs = 0 if own is None or own.ack is None else own.ack.version.revision
        granted[request.application] = request.revision, runs, now
        return ""

    def record_request(self, server: names.ServerName, request: Request, link: names.LinkId) -> None:
        """Note the request that is about to be decided. From now on, only its permit can be given back."""
        self._latest_requests[server, request.application] = link, request.number

    def release_permit(self, server: names.ServerName, request: Request, link: names.LinkId) -> None:
        """Forget a permit that a server gives back, unless the server has sent another request since. The connection
        must match too, because the numbers begin again when an agent restarts.
        """
        if self._latest_requests.get((server, request.application)) == (link, request.number):
            self._granted.get(server, {}).pop(request.application, None)

    def _health(
        self, replica: restart_gate.Replica, row: messages.Row | None, request: Request, now: float
    ) -> restart_gate.Health:
        if row is None or row.ack is None:
            assert self._first_request_at is not None
            return _Health.DOWN if now - self._first_request_at < CONNECT_S else _Health.OFFLINE
        granted = self._granted.get(replica.server, {})
        for revision, ran, granted_at in map(granted.__getitem__, _overlapping_applications(granted, request)):
            runs = row.ack.version.revision
            is_known = row.linked or row.ack.level is messages.Level.READY  # it finished before it went offline
            has_started = is_known and (runs == revision or runs > max(revision, ran))
            is_idle = row.linked and _is_not_restarting(row.ack)
            if not has_started and now - granted_at < (UNUSED_S if is_idle else RESTART_S):
                return _Health.RESTARTING
        if not row.linked:
            return _Health.OFFLINE
        down = role_states.unready_roles(row.ack, is_untouched=request.counts_fallbacks)
        return _Health.DOWN if down is None or replica.role in down else _Health.READY


def _overlapping_applications(granted: Collection[str], request: Request) -> list[str]:
    """Return those applications with a permit that overlap with a request. An empty name stands for the
    whole server.
    """
    return [one for one in granted if one == request.application or not (one and request.application)]


def _of_application(rows: Rows, application: str) -> Rows:
    """Return the rows in which each ack describes only one application."""

    def row_of(server: names.ServerName) -> messages.Row | None:
        row = rows(server)
        if row is None or row.ack is None:
            return row
        return msgspec.structs.replace(row, ack=by_application.ack_for_applications(row.ack, (application,)))

    return row_of if application else rows


def _has_moved(
    server: names.ServerName,
    row: messages.Row | None,
    request: Request,
    wanted: expansion.Expanded,
    revisions: SiteRevisions,
) -> bool:
    """Return whether a server is known to have made its moves, possibly with an earlier revision than the requested
    one.
    """
    running = None if row is None or row.ack is None else revisions.read_document(row.ack.digest, server)
    sets = {name for _, name in request.restarts}
    return running is not None and not replica_sets.is_placement_changing(running, wanted, server, sets)


def _goes_first(
    server: names.ServerName,
    row: messages.Row | None,
    request: Request,
    wanted: expansion.Expanded,
    revisions: SiteRevisions,
) -> bool:
    """Return whether a request must wait for a server with an earlier turn. A server that has made its moves has used
    that turn, even if it now waits for the window of a later change.
    """
    if request.has_waited or row is None or row.ack is None or not _is_about_to_start(row):
        return False
    is_closed = restarts.wait_reason(row.ack) is _Reason.WINDOW
    return not (is_closed and server in request.rearranged and _has_moved(server, row, request, wanted, revisions))


def _health_during_move(
    replica: restart_gate.Replica,
    row: messages.Row | None,
    request: Request,
    wanted: expansion.Expanded,
    revisions: SiteRevisions,
) -> restart_gate.Health | None:
    """Return the state of a replica on a healthy server whose roles move, or None if the replica does not exist yet and
    is not about to start.
    """
    if row is None or row.ack is None or row.ack.version.revision >= request.revision:
        return _Health.READY
    server = replica.server
    if _has_moved(server, row, request, wanted, revisions):
        return _Health.READY
    running = revisions.read_document(row.ack.digest, server)
    is_in_later_stage = running is not None and revisions.assigned_revision(server) == row.ack.version.revision
    # The server may be waiting for hours, so only a download extends the wait beyond the time of a turn.
    if not is_in_later_stage and (not request.has_waited or restarts.wait_reason(row.ack) is _Reason.DOWNLOAD):
        return _Health.RESTARTING
    has_replica = running is None or any(
        role.running and replica_sets.name_of(running, role) == replica.replica_set
        for role in running.by_server.get(server, ())
    )
    return _Health.READY if has_replica else None


def _is_about_to_start(row: messages.Row | None) -> bool:
    """Return whether a server is going to use its turn. A busy program, a halted rollout, or the wait for a shared
    secret or for another application passes the turn on.
    """
    reason = None if row is None or row.ack is None or not row.linked else restarts.wait_reason(row.ack)
    return reason not in {None, _Reason.BUSY, _Reason.ROLLOUT, _Reason.SECRET, _Reason.CONFLICT}


def _is_not_restarting(ack: messages.AckState) -> bool:
    """Return whether a server is not working on a restart. Either its revision still waits, or the server has
    finished, possibly by returning to an earlier revision.
    """
    is_preparing = ack.code in (messages.ARTIFACT_PENDING, messages.UPGRADE_PENDING)
    return ack.code in messages.DEFERRING or (ack.level is messages.Level.READY and not is_preparing)
