"""Attributes the failures of roles to a change.

A change is evaluated by the roles that it changes and by the roles that depend on them, from when it starts on a
server.
"""

from collections.abc import Callable, Collection, Iterator

import msgspec

from coordinator.releases.rollout.planning import restart_queue
from coordinator.releases.rollout.rules import decide
from coordinator.releases.rollout.tracks import scopes
from coordinator.request import context
from coordinator.state import records
from coordinator.state.rollout_record import Record
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.document.changes import diff
from tiercast_core.propagation import convergence, role_states
from tiercast_core.propagation.protocol import messages

DEPENDENT_GRACE_S = 75.0  # a client may crash while its database restarts, and a crash loop takes a minute to end

_Health, _OK = decide.Health, messages.Outcome.OK


class ServerVerdict(msgspec.Struct, frozen=True):
    """How a server has fared with a change that it has started."""

    health: decide.Health
    roles: tuple[names.RoleName, ...] = ()
    """The roles that have failed because of the change."""
    reason: str = ""
    """The failure of a role on another server, which this server's own report does not show."""


def failing_roles(view: convergence.Convergence) -> Iterator[tuple[names.ServerId, messages.RoleAck]]:
    """Yield the failed roles in the last report of each server."""
    for server in view.targets:
        ack = view.facts[server].ack
        if ack is not None and ack.outcome is not _OK:
            yield from ((server, role) for role in ack.roles if role.outcome is not _OK)


def already_failing(ctx: context.RequestContext, difference: diff.Difference) -> tuple[names.RoleName, ...]:
    """Return the roles that are failing before any server has started a change. A changed role that has fallen back
    to earlier parameters is not among them, because its program works.
    """
    roles = [role for _, role in failing_roles(ctx.convergence)]
    changed = {change.role for change in difference.roles} if roles else ()
    return tuple(sorted({role.role for role in roles if not (role.serves and role.role in changed)}))


def has_own_fault(
    view: convergence.Convergence, entry: records.Rollout, scope: scopes.Scope | None, following: diff.Difference
) -> bool:
    """Return whether the `following` change replaces a part of a revision that does not work: a role that the revision
    has changed has failed, or no server that has started the revision has become ready with it.

    A fault that the following change leaves alone does not count, because undoing that change brings no fault back.
    """
    roles = {change.role for change in following.roles if scope is None or change.role in scope.roles}
    edited = {item.name for item in following.servers}
    if scope is not None:
        edited &= {item.name for item in scope.difference.servers}
    servers = edited.union(one.server for change in following.roles if change.role in roles for one in change.locations)
    ready = []
    for server, target in view.targets.items():
        facts = view.facts[server]
        if target.name not in servers or facts.ack is None or view.expected.is_reached_by_staged_rollout(server):
            continue
        if facts.sync is convergence.Sync.LOST:
            ready.append(False)
        elif facts.ack.version >= entry.version:
            unready = role_states.unready_roles(facts.ack)
            failed = {one.role for one in facts.ack.roles if one.outcome is not _OK}
            if failed & roles or (unready is None and facts.ack.outcome is not _OK):
                return True
            ready.append(unready is not None and unready.isdisjoint(roles))
    return entry.converged_ms is None and bool(ready) and not any(ready)


class FailureAttributor:
    """Evaluates the servers for one change, according to their latest reports."""

    def __init__(
        self,
        view: convergence.Convergence,
        scope: scopes.Scope | None,
        expanded: expansion.Expanded,
        is_in: Callable[[names.Version], bool],
        known: Collection[names.RoleName],
    ) -> None:
        """Without a `scope`, every role counts as changed. `is_in` tells whether a revision contains the change, and
        `known` holds the roles that are known to have failed before the change.
        """
        self._view, self.scope, self._expanded, self._is_in = view, scope, expanded, is_in
        self._failing = list(failing_roles(view))
        self._ids = {entry.name: one for one, entry in view.targets.items()} if self._failing or known else {}
        self.already_failing = frozenset(filter(self._may_be_down, known)).union(
            role.role for server, role in self._failing if self._fails_before_start(server, role)
        )
        self._dependents: dict[names.ServerId, tuple[names.ServerId, messages.RoleAck]] = {
            cause: (server, role)
            for server, role in self._failing
            if view.facts[server].links and server not in view.in_maintenance and self._is_new_failure(role)
            for cause in self._causing_servers(server, role.role)
            if cause != server
        }

    def has_started(self, server: names.ServerId) -> bool:
        ack = self._view.facts[server].ack
        return ack is not None and ack.outcome is not messages.Outcome.REFUSED and self._is_in(ack.version)

    def _causing_servers(self, server: names.ServerId, role: names.RoleName) -> list[names.ServerId]:
        if self.scope is None:
            return [server]
        causes = self.scope.servers_that_can_break_role(role, self._view.targets[server].name, self._expanded)
        return [self._ids[name] for name in sorted(causes) if name in self._ids]

    def _is_changed(self, role: names.RoleName) -> bool:
        return self.scope is not None and role in self.scope.roles

    def _fails_before_start(self, server: names.ServerId, role: messages.RoleAck) -> bool:
        causes = self._causing_servers(server, role.role)
        works = role.serves and self._is_changed(role.role)
        return bool(causes) and not works and not any(map(self.has_started, causes))

    def _may_be_down(self, role: names.RoleName) -> bool:
        placed = self._expanded.roles.get(role)
        server = None if placed is None or placed.server is None else self._ids.get(placed.server)
        ack = None if server is None else self._view.facts[server].ack
        down = None if ack is None else role_states.unready_roles(ack)
        is_down = server is not None and (down is None or role in down)
        return is_down or any(one.role == role for _, one in self._failing)

    def _is_new_failure(self, role: messages.RoleAck) -> bool:
        """Return whether a failure began with the change. A fallback shows that only the new parameters fail."""
        return role.role not in self.already_failing or (role.serves and self._is_changed(role.role))

    def verdict(self, server: names.ServerId, now: float) -> ServerVerdict:
        """Evaluate a connected server by the roles that the change can have affected."""
        own = self._own_verdict(server)
        if own.health is not _Health.HEALTHY or server not in self._dependents or not self.has_started(server):
            return own
        other, role = self._dependents[server]
        reason = f"{role.role} on {self._view.targets[other].name} depends on the change and has failed: {role.detail}"
        if now - max(self._view.facts[one].since for one in (server, other)) < DEPENDENT_GRACE_S:
            return ServerVerdict(_Health.UPDATING, (), reason)
        return ServerVerdict(_Health.FAILED, (role.role,), reason)

    def _own_verdict(self, server: names.ServerId) -> ServerVerdict:
        ack = self._view.facts[server].ack
        if ack is None or ack.code == messages.UPGRADE_PENDING:
            return ServerVerdict(_Health.UPDATING)
        if ack.outcome is _OK:
            is_done = ack.level in {messages.Level.READY, messages.Level.RELEASED}
            return ServerVerdict(_Health.HEALTHY if is_done else _Health.UPDATING)
        down = role_states.unready_roles(ack)
        if ack.code == messages.UPGRADE_FAILED or down is None or all(one.outcome is _OK for one in ack.roles):
            return ServerVerdict(_Health.FAILED)
        attributed_roles = [
            one for one in ack.roles if one.role in down and server in self._causing_servers(server, one.role)
        ]
        failed = [role for role in attributed_roles if role.outcome is not _OK]
        if new := tuple(role.role for role in failed if self._is_new_failure(role)):
            return ServerVerdict(_Health.FAILED, new)
        if len(failed) < len(attributed_roles):
            return ServerVerdict(_Health.UPDATING)
        is_unrepaired = any(self._is_changed(role.role) for role in failed)
        return ServerVerdict(_Health.STILL_FAILING if is_unrepaired else _Health.HEALTHY)


async def attributor_for_rollout(ctx: context.RequestContext, record: Record) -> FailureAttributor:
    """Return the attribution for the revision of a rollout."""
    scope, state = await scopes.of_revision(ctx, record.own_revision), ctx.state
    is_needed = not record.activated and any(failing_roles(ctx.convergence))
    expanded = (
        await restart_queue.expanded_revision(ctx, state, record.version.revision) if is_needed else state.expanded
    )
    return FailureAttributor(ctx.convergence, scope, expanded, record.is_contained_in, record.already_failing)
