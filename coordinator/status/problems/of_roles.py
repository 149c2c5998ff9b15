"""Finds the problems of roles, from what serves.

A role that should serve and does not is a problem, unless a planned start excuses it. The excuse ends with the role's
start timeout. If the site has no other ready replica, the start is listed as `info`, and the excuse already ends when
the start takes much longer than the role's earlier starts.
"""

import shlex
from collections.abc import Iterator, Mapping

from coordinator.request import context
from coordinator.state import failover
from tiercast.api import problems
from tiercast_core import names, role
from tiercast_core.document import core_params, expansion, long_stops, references, replica_sets
from tiercast_core.propagation import role_states
from tiercast_core.propagation.protocol import messages

_OWN_TYPES = frozenset({core_params.MIC, *core_params.SHARED_NODE})
"""These roles wait for each other, for example during an election, and fail after a minute without progress."""

_WARNINGS = {
    role.CERTIFICATE_EXPIRES: "needs a new certificate",
    role.NEAR_LIMIT: "is close to a limit",
    role.UNSTABLE: "keeps crashing",
    role.CONNECTION_ERRORS: "fails to serve some connections",
    role.NOT_LISTENING: "cannot open a socket",
    role.PROGRAM_PROBLEM: "keeps reporting a problem",
}
"""The end of the summary for each warning of a healthy role."""

_HANDOVER = frozenset({"stopping", long_stops.DRAINING, "waits_for_mic"})
"""The codes of an instance of a standby group that gives up or awaits its lease."""


class Site:
    """The roles of one site. `acks` holds the current acks of its connected servers."""

    def __init__(self, ctx: context.RequestContext, acks: Mapping[names.ServerName, messages.AckState]) -> None:
        self._ctx, self._acks = ctx, acks
        self._ready_sets: set[str] | None = None

    def problems_of(self, server: names.ServerName) -> Iterator[problems.OpenProblem]:
        """Yield the problems of the roles on one of the connected servers."""
        for ack in self._acks[server].roles:
            if found := self._assess(server, ack):
                severity, state = found
                kind = problems.CERTIFICATE if ack.code == role.CERTIFICATE_EXPIRES else problems.ROLE
                yield problems.OpenProblem(
                    f"{kind}/{server}/{ack.role}",
                    kind,
                    severity,
                    f"{ack.role} on {server} {state}",
                    ack.detail or ack.code or ("it is starting" if ack.outage else str(ack.outcome)),
                    f"tiercast describe {shlex.quote(ack.role)}",
                    role=ack.role,
                    code=ack.code,
                )

    def _assess(self, server: names.ServerName, ack: messages.RoleAck) -> tuple[str, str] | None:
        """Return the severity of a role's problem and the end of its summary, or None if the role has no problem."""
        if ack.code in _WARNINGS:
            return problems.WARNING, _WARNINGS[ack.code]
        placed = self._ctx.state.expanded.roles.get(ack.role)
        if not role_states.from_ack(ack).is_problem:
            return self._assess_outage(server, ack, placed) if ack.outage else None
        if ack.serves:
            return problems.WARNING, "runs with earlier parameters"
        if ack.outcome is not messages.Outcome.OK:
            is_running = ack.health == role.Health.DEGRADED and placed is not None and placed.type in _OWN_TYPES
            return problems.CRITICAL, "is degraded" if is_running else "has failed"
        if ack.code == role.PROBE_FAILED and placed is not None and self._has_no_serving_replica(server, placed):
            return problems.CRITICAL, "is degraded, and its site has no ready replica"
        return problems.WARNING, "is degraded"

    def _assess_outage(
        self, server: names.ServerName, ack: messages.RoleAck, placed: expansion.PlacedRole | None
    ) -> tuple[str, str] | None:
        if placed is not None and placed.type in _OWN_TYPES:
            return None
        if placed is not None and placed.contest and (ack.code in _HANDOVER or self._is_standby(server, placed)):
            return None  # the group has a problem if it needs one
        if ack.outage == messages.UNPLANNED:
            return problems.CRITICAL, "is down"
        if placed is None or _readiness(placed).get("done") or not self._has_no_serving_replica(server, placed):
            return None
        has_own_limit = "start_timeout" in placed.params or "after" in _readiness(placed)
        if ack.outage == messages.SLOW_START and not has_own_limit:
            return problems.CRITICAL, "starts unusually slowly, and its site has no ready replica"
        return problems.INFO, "is starting, and its site has no ready replica"

    def _is_standby(self, server: names.ServerName, placed: expansion.PlacedRole) -> bool:
        groups = self._ctx.component(failover.FailoverState).groups.values()
        return bool(placed.contest) and not any(
            (group.active, group.active_server) == (placed.name, server) for group in groups
        )

    def _has_no_serving_replica(self, server: names.ServerName, placed: expansion.PlacedRole) -> bool:
        """Return whether no replica at the site serves in place of a role that is not ready."""
        if placed.contest:
            return not self._is_standby(server, placed)
        expanded = self._ctx.state.expanded
        if self._ready_sets is None:
            self._ready_sets = {
                replica_sets.name_of(expanded, other)
                for name, ack in self._acks.items()
                for other in expanded.by_server.get(name, ())
                if other.running and not _is_down(other.name, ack)
            }
        return replica_sets.name_of(expanded, placed) not in self._ready_sets


def _is_down(name: names.RoleName, ack: messages.AckState) -> bool:
    """Return whether a server lists a role as not serving. A role is listed after a few seconds at the latest."""
    return any(one.role == name and one.level is not messages.Level.READY and not one.serves for one in ack.roles)


def _readiness(placed: expansion.PlacedRole) -> Mapping[str, object]:
    ready = placed.params.get("ready") if placed.type == references.PROCESS else None
    return ready if isinstance(ready, Mapping) else {}
