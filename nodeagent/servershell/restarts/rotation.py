"""Keeps the servers of a site that share a secret on one version of it. The module is pure.

A server whose waiting revision rotates such a secret asks the other users, its *partners*, for their progress. The
coordinator is not involved, so these rules also hold at a site that is offline:

- The first server switches only when every partner that responds can follow: the partner has its downloads, and its
  programs do not postpone the restart. Only responses count that the server has requested since it may start the
  revision.
- The server of a provider, such as the database, switches before the servers of its clients.
- As soon as one partner uses the new version, the others follow, whatever their window, freeze or rollout says. They
  still restart one at a time.
- A server that has missed a rotation follows its partners to that rotation's revision, even if the next one is waiting.

The server of the other side of a call is asked together with these partners; see `calls`.
"""

import math
from collections.abc import Collection, Iterator, Mapping

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion, replica_sets, shared_secrets, standby, topology
from tiercast_core.propagation.protocol import restarts, rotation_progress

OPEN_POLL_S = 1.0
CLOSED_POLL_S = 8.0  # the wait for a window may last for days
PATIENCE_S = 2.5 * CLOSED_POLL_S  # for a partner that is held up by something else, possibly by this server
PARTNERS = 8  # besides the providers, so that a large site does not ask every pair of servers

Progress = rotation_progress.Progress
_Reason = restarts.Reason
_PASSING = frozenset({"", _Reason.DOWNLOAD, _Reason.TURN, _Reason.BUSY, _Reason.SECRET})
"""The waits of a partner that end without the help of an operator or of this server."""


class Secret(msgspec.Struct, frozen=True):
    """The new version of one shared secret."""

    name: str
    pin: str
    providers: tuple[tuple[names.ServerName, names.RoleName], ...]
    """The providers on other servers."""
    users: tuple[tuple[names.ServerName, names.RoleName], ...]
    """All users on the partners' servers."""
    clients: tuple[names.RoleName, ...]
    """The users on this server."""
    standbys: Mapping[names.ServerName, names.ServerName | None] = {}
    """For each server whose providers are all standbys, the server of their active instance. None is this server."""
    successors: tuple[tuple[names.ServerName, names.RoleName], ...] = ()
    """The other instances of the providers' standby sets on the partners' servers, which a failover can make active."""


class Rotation(msgspec.Struct, frozen=True):
    """The shared secrets that one switch of a server rotates."""

    secrets: tuple[Secret, ...]
    partners: Mapping[names.ServerName, str]
    """The address of each partner."""
    is_provider: bool
    """Whether this server runs a provider. Such a server waits for no other provider, so two cannot block
    each other.
    """
    own_successors: frozenset[names.RoleName] = frozenset()
    """The instances on this server that become providers if they take over; see `Secret.successors`."""
    is_joining: bool = False
    """Whether the secrets are new to this server, which cannot tell which of them its site is rotating."""


def for_switch(
    current: expansion.Expanded,
    wanted: expansion.Expanded,
    server: names.ServerName,
    promoted: Collection[names.ServerName] = (),
    *,
    binds_replicas: bool = True,
    is_joining: bool = False,
) -> Rotation | None:
    """Return the shared secrets that a server's switch from one document to another rotates, or None if there are none.
    Without `binds_replicas`, a secret counts only if it connects programs. If the server `is_joining` a rotation
    whose revision it already runs, every shared secret that it gains counts.
    """
    secrets, partners, is_provider = list[Secret](), dict[names.ServerName, str](), False
    own_successors = set[names.RoleName]()
    for shared in shared_secrets.rotated_secrets(current, wanted, server, includes_added=is_joining):
        if not (binds_replicas or shared_secrets.needs_matching_versions(shared.users, wanted)):
            continue
        providers = shared_secrets.serving_users(shared, current, wanted, promoted)
        is_provider = is_provider or any(role.server == server for role in providers)
        first = {role.server for role in providers if role.server} - {server}
        targets = first.union(sorted(shared.servers - first - {server})[:PARTNERS])
        for name in sorted(targets):
            # The partner listens at the address of the revision that it runs.
            place = topology.placement_of(current.document, name) or topology.placement_of(wanted.document, name)
            assert place is not None
            partners[name] = place.control_address
        groups = {standby.name_of(role) for role in providers if role.lease}
        successors = [
            role for role in shared.users if role.lease and role not in providers and standby.name_of(role) in groups
        ]
        own_successors.update(role.name for role in successors if role.server == server)
        secrets.append(
            Secret(
                *shared.reference,
                tuple((role.server, role.name) for role in providers if role.server in first),
                tuple((role.server, role.name) for role in shared.users if role.server in targets),
                tuple(role.name for role in shared.users if role.server == server and role not in providers),
                _standby_servers(providers, wanted, server, promoted),
                tuple((role.server, role.name) for role in successors if role.server in targets),
            )
        )
    rotation = Rotation(tuple(secrets), partners, is_provider, frozenset(own_successors), is_joining)
    return rotation if secrets else None


def _standby_servers(
    providers: Collection[expansion.PlacedRole],
    wanted: expansion.Expanded,
    server: names.ServerName,
    promoted: Collection[names.ServerName],
) -> dict[names.ServerName, names.ServerName | None]:
    """Return `Secret.standbys`."""
    groups, active = standby.groups(wanted), dict[names.ServerName, list[names.ServerName]]()
    for role in providers:
        assert role.server is not None
        group = groups.get(standby.name_of(role)) if role.lease else None
        serving = role.server if group is None else replica_sets.active_server(group, promoted)
        active.setdefault(role.server, []).append(serving)
    return {
        name: None if servers[0] == server else servers[0] for name, servers in active.items() if name not in servers
    }


def is_version_in_use(
    rotation: Rotation, reports: Mapping[names.ServerName, Progress], later_pins: Collection[str]
) -> bool:
    """Return whether the partners use a version of a secret that `rotation` introduces, and that a later revision with
    the versions `later_pins` replaces again.
    """
    replaced = tuple(secret for secret in rotation.secrets if secret.pin not in later_pins)
    partners = Partners()
    partners.set_rotation(msgspec.structs.replace(rotation, secrets=replaced))
    partners.record_reports(reports, 0.0)
    return partners.any_uses_new_secret


class Partners:
    """Tracks the progress of the partners of one rotation."""

    def __init__(self) -> None:
        self._rotation: Rotation | None = None
        self._call_partners: Mapping[names.ServerName, str] = {}
        self._reports: Mapping[names.ServerName, Progress] | None = None
        self._polled_at = -math.inf
        """When the last responses arrived. It is infinite during a request."""
        self._is_request_current = self._are_reports_current = False
        """Whether the last request was sent, and whether its responses have arrived, since `restart_wait`."""
        self._waiting_since = math.inf
        """Since when this server has been waiting for nothing but its partners."""
        self._held_since: dict[names.ServerName, float] = {}
        self.active_roles: Collection[names.RoleName] = ()
        """The roles of this server whose programs do not run as standbys."""

    def set_rotation(
        self, rotation: Rotation | None, call_partners: Mapping[names.ServerName, str] | None = None
    ) -> None:
        """Track another rotation, or none. `call_partners` are the addresses of further servers to ask."""
        if (rotation, call_partners or {}) != (self._rotation, self._call_partners):
            self._call_partners = call_partners or {}
            self._rotation, self._reports, self._held_since = rotation, None, {}
            self._polled_at = self._polled_at if self._polled_at == math.inf else -math.inf
            self.restart_wait()

    def restart_wait(self) -> None:
        """Note that this server may not start its revision yet, or has another one. The reports so far do not show
        whether the partners can follow later, and the time so far does not count towards `PATIENCE_S`.
        """
        self._is_request_current = self._are_reports_current = False
        self._waiting_since = math.inf

    def record_wait(self, now: float) -> None:
        """Note that this server waits for nothing but its partners."""
        self._waiting_since = min(self._waiting_since, now)

    def addresses_due_for_poll(self, now: float, *, is_closed: bool) -> Mapping[names.ServerName, str]:
        """If it is time to ask the partners, return their addresses."""
        interval_s = CLOSED_POLL_S if is_closed or self._rotation is None else OPEN_POLL_S
        if not (self._rotation or self._call_partners) or now < self._polled_at + interval_s:
            return {}
        self._polled_at, self._is_request_current = math.inf, True
        return {**self._call_partners, **(self._rotation.partners if self._rotation else {})}

    @property
    def reported_calls(self) -> frozenset[rotation_progress.CallSide]:
        """The sides of calls that the servers in `call_partners` have reported."""
        reports = (one for name, one in (self._reports or {}).items() if name in self._call_partners)
        return frozenset(side for report in reports for side in report.calls)

    def record_reports(self, reports: Mapping[names.ServerName, Progress], now: float) -> None:
        """Record the responses of the partners."""
        self._reports, self._polled_at = reports, now
        self._are_reports_current = self._is_request_current
        self._held_since = {
            name: self._held_since.get(name, now)
            for name, report in reports.items()
            if report.reason not in _PASSING or report.is_behind
        }

    def _secrets(self) -> tuple[Secret, ...]:
        return () if self._rotation is None else self._rotation.secrets

    def _runs_new_version(self, secret: Secret, roles: Collection[tuple[names.ServerName, names.RoleName]]) -> bool:
        """Return whether one of these roles is running with the new version of a secret."""
        reports = self._reports or {}
        return any(name in reports and secret.pin in reports[name].running.get(role, ()) for name, role in roles)

    def _reported_activity(self, server: names.ServerName, role: names.RoleName) -> bool | None:
        """Return whether an instance of a standby set is active, or None if its server has not reported that."""
        return (self._reports or {}).get(server, Progress()).is_active.get(role)

    def _current_providers(self, secret: Secret) -> list[tuple[names.ServerName, names.RoleName]]:
        """Return the providers, and the instances that have taken over from one since the change was applied."""
        return [*secret.providers, *(one for one in secret.successors if self._reported_activity(*one))]

    def _runs_provider(self, rotation: Rotation) -> bool:
        """Return whether this server runs a provider, or an instance that has taken over from one."""
        return rotation.is_provider or not rotation.own_successors.isdisjoint(self.active_roles)

    @property
    def any_uses_new_secret(self) -> bool:
        """Whether a partner already uses a new version, so that this server must follow. A server that joins a rotation
        follows only when all of its secrets are in use.
        """
        in_use = [self._runs_new_version(secret, self._roles_to_follow(secret)) for secret in self._secrets()]
        return all(in_use) if self._rotation and self._rotation.is_joining else any(in_use)

    def _roles_to_follow(self, secret: Secret) -> Collection[tuple[names.ServerName, names.RoleName]]:
        """Return the roles whose switch this server follows. A client follows its provider, if that responds."""
        assert self._rotation is not None
        has_provider = any(name in (self._reports or ()) for name, _ in secret.providers)
        is_client = has_provider and not self._runs_provider(self._rotation)
        return self._current_providers(secret) if is_client else secret.users

    @property
    def any_waits_for_this_server(self) -> bool:
        """Whether a partner would start the rotation now, and waits for this server."""
        pins = {secret.pin for secret in self._secrets()}
        return any(one.invites and not pins.isdisjoint(one.wanted) for one in (self._reports or {}).values())

    @property
    def is_rotation_impaired(self) -> bool:
        """Whether a partner has switched, and a partner is offline or has failed with the revision."""
        if self._rotation is None or self._reports is None or not self.any_uses_new_secret:
            return False
        have_failed = (report.has_failed and not report.reason for report in self._reports.values())
        return any(have_failed) or not self._reports.keys() >= self._rotation.partners.keys()

    @property
    def roles_with_rejected_secret(self) -> frozenset[names.RoleName]:
        """The roles of this server whose version of a secret is no longer accepted by a provider or its standby."""
        return frozenset(
            role
            for one in self._secrets()
            if self._runs_new_version(one, self._current_providers(one))
            for role in one.clients
        )

    @property
    def roles_counted_as_down(self) -> frozenset[names.RoleName]:
        """The roles of this server that cannot serve with their version of a secret, if the wait for another replica
        may never end. They count as down.
        """
        return frozenset(
            role
            for one in (self._secrets() if self.is_rotation_impaired else ())
            if self._runs_new_version(one, self._serving_providers(one))
            for role in one.clients
        )

    def _serving_providers(self, secret: Secret) -> list[tuple[names.ServerName, names.RoleName]]:
        """Return the providers that have clients. An instance that does not report its mode is assumed to have the mode
        that it had when the change was applied, and such a standby takes over once its active instance is offline.
        """
        responding = {None, *(self._reports or ())}
        idle = {name for name, active in secret.standbys.items() if active in responding}
        modes = {one: self._reported_activity(*one) for one in self._current_providers(secret)}
        return [one for one, is_active in modes.items() if is_active or (is_active is None and one[0] not in idle)]

    @property
    def pending_poll(self) -> str:
        """Describe the request whose responses this server needs before it switches first, or return an
        empty string.
        """
        if self._rotation is None or self._are_reports_current:
            return ""
        return f"asking the other users of the secret {self._rotation.secrets[0].name}"

    def wait_reason(self, now: float) -> str:
        """Describe the partner for which this server must wait, or return an empty string."""
        if self._rotation is None or self._reports is None or self.any_uses_new_secret:
            return ""
        return next(self._obstacles(self._rotation, self._reports, now), "")[: limits.DETAIL_CHARACTERS // 2]

    def _obstacles(self, rotation: Rotation, reports: Mapping[names.ServerName, Progress], now: float) -> Iterator[str]:
        for secret in rotation.secrets:
            providers = () if self._runs_provider(rotation) else {name for name, _ in secret.providers}
            for name in dict.fromkeys(name for name, _ in secret.users if name in reports):
                report, partner = reports[name], f"{name}, which shares the secret {secret.name},"
                held_since = max(self._held_since.get(name, math.inf), self._waiting_since)
                is_expected = now < held_since + PATIENCE_S
                if report.is_behind and is_expected:
                    yield f"{partner} has not received the revision"
                elif secret.pin not in report.wanted:
                    continue
                elif report.lacks:
                    yield f"{partner} is downloading {report.lacks}"
                elif report.may_be_busy and is_expected:
                    yield f"{partner} has a program that may postpone its restart"
                elif name in providers and is_expected and not _providers_lack_secret(report, name, secret):
                    yield f"{partner} must switch first"


def _providers_lack_secret(report: Progress, server: names.ServerName, secret: Secret) -> bool:
    """Return whether a partner has switched, and its providers run with no version of the secret."""
    roles = (role for name, role in secret.providers if name == server)
    return report.has_failed and not report.reason and not any(map(report.running.get, roles))
