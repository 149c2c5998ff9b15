"""A pure state machine that combines the reports of servers into a list of services. Server agents and the coordinator
both use it.

A restart of Tiercast interrupts the reports but leaves the programs running, so a missing report is not taken for a
failure. For `KEEP_S`, a service either keeps its last state or, if there is no recent state, makes a new list wait.

Invariants:

- A server's report replaces what the plan says about that server, because the two may come from different revisions.
- A service that was reported as `ready` less than `RECENT_S` before its reports ceased stays `ready` for `KEEP_S`,
  unless its server has been given up or another instance of its standby group has become active.
- No service is `ready` or `standby` for longer than `KEEP_S` after a request that has got no report.
"""

import math
from collections.abc import Collection, Iterator, Mapping

import msgspec

from tiercast.api import service_messages
from tiercast.api.service_messages import DOWN, READY, UNKNOWN, Service
from tiercast.common import limits

KEEP_S = 20.0  # enough for a restart or failover on a busy machine, and below the 30 s for which clients wait
RECENT_S = limits.SILENT_S  # anything may have happened since an older report


class Plan(msgspec.Struct, frozen=True):
    """What a document says about one server."""

    site: str
    services: tuple[Service, ...]
    groups: Mapping[str, str] = {}
    """The standby group of each role that has one."""


class _Instance(msgspec.Struct):
    service: Service
    """The last known state, or `unknown` if there is none."""
    kept_until: float = math.inf
    """A finite time if the server reports the state as `unknown`, for example while a worker process reconnects."""


class _Server(msgspec.Struct):
    plan: Plan
    instances: dict[str, _Instance] = {}
    reported_at: float = -math.inf
    requested_at: float = -math.inf
    is_recent: bool = False
    """Whether `instances` was current when the reports ceased, or still is."""
    kept_until: float = math.inf
    """A finite time while a report is missing."""

    def has_valid_report(self, now: float) -> bool:
        return self.is_recent and now < self.kept_until

    def unconfirmed_services(self) -> tuple[Service, ...]:
        """Return the planned and the last reported services, of which only the disabled ones have a known state."""
        services = {service.role: service for service in self.plan.services}
        for role, instance in self.instances.items():
            is_disabled = role in services and services[role].state == instance.service.state == DOWN
            services[role] = _with_state(instance.service, DOWN if is_disabled else UNKNOWN)
        return tuple(services.values())


def _with_state(service: Service, state: str) -> Service:
    return msgspec.structs.replace(service, state=state)


class ServiceTracker:
    """The services of some servers. Times are seconds on a monotonic clock. Input about a server without a plan is
    ignored.
    """

    def __init__(self) -> None:
        self._servers: dict[str, _Server] = {}
        self._active: dict[str, tuple[str, str]] = {}
        """The server and the role that were last reported as ready in each standby group."""

    def set_plan(self, name: str, plan: Plan, now: float) -> None:
        """Add a server, or update its plan. A new plan replaces a report that is no longer valid."""
        server = self._servers.setdefault(name, _Server(plan))
        if server.plan != plan and not server.has_valid_report(now):
            server.instances = {}
        server.plan = plan

    def retain(self, wanted: Collection[str]) -> None:
        """Forget all other servers."""
        self._servers = {name: server for name, server in self._servers.items() if name in wanted}
        self._active = {group: active for group, active in self._active.items() if active[0] in wanted}

    def on_request(self, name: str, now: float, offline_since: float = math.inf) -> None:
        """Record that a report is awaited. `offline_since` is when the caller lost its connection to the server."""
        if (server := self._servers.get(name)) is None:
            return
        # After a long pause between two requests, the server may have returned and be restarting again.
        if server.kept_until == math.inf or now - server.requested_at > KEEP_S:
            missing_since = min(now, max(offline_since, server.reported_at))
            server.is_recent = missing_since - server.reported_at <= RECENT_S
            server.kept_until = missing_since + KEEP_S
        server.requested_at = now

    def on_report(self, name: str, services: tuple[Service, ...], now: float) -> None:
        """Record a server's current services. A server can speak only for itself."""
        if (server := self._servers.get(name)) is None:
            return
        earlier = server.instances if server.has_valid_report(now) else {}
        instances = {}
        for reported in services:
            service = msgspec.structs.replace(reported, server=name, site=server.plan.site)
            if service.state != UNKNOWN:
                instances[service.role] = _Instance(service)
            elif (last := earlier.get(service.role)) is None:
                instances[service.role] = _Instance(service, now + KEEP_S)
            else:
                instances[service.role] = _Instance(last.service, min(last.kept_until, server.kept_until, now + KEEP_S))
            if service.state == READY and (group := server.plan.groups.get(service.role)):
                self._on_active(group, name, service.role, now)
        server.instances, server.reported_at, server.is_recent, server.kept_until = instances, now, True, math.inf

    def _on_active(self, group: str, name: str, role: str, now: float) -> None:
        """Stop keeping the state of a group's former active instance."""
        former_name, former_role = self._active.get(group, (name, role))
        self._active[group] = name, role
        server = self._servers[former_name]
        former = server.instances.get(former_role)
        if former is None or former.service.state != READY or (former_name, former_role) == (name, role):
            return
        if min(server.kept_until, former.kept_until) < math.inf:
            former.kept_until = min(former.kept_until, now)

    def give_up(self, name: str) -> None:
        """Record that a server's report is missing for another reason than a restart, for example because the whole
        machine is silent. Its last report then counts only for `RECENT_S`, and no list waits for it.
        """
        if (server := self._servers.get(name)) is not None:
            server.kept_until = min(server.kept_until, server.reported_at + RECENT_S)

    def has_valid_report(self, name: str, now: float) -> bool:
        return name in self._servers and self._servers[name].has_valid_report(now)

    def is_pending(self, name: str, template: str, now: float) -> bool:
        """Return whether a new list must wait, because the state of one of the server's services is not known yet. An
        empty `template` selects all services.
        """
        server = self._servers.get(name)
        if server is None or now >= server.kept_until:
            return False
        if server.is_recent:
            services = tuple(one.service for one in server.instances.values() if now < one.kept_until)
        else:
            services = server.unconfirmed_services()
        return any(one.state == UNKNOWN for one in service_messages.ServiceList(services).like(template).services)

    def services(self, name: str, now: float) -> Iterator[Service]:
        if (server := self._servers.get(name)) is None:
            return
        if not server.has_valid_report(now):
            yield from server.unconfirmed_services()
            return
        for instance in server.instances.values():
            yield instance.service if now < instance.kept_until else _with_state(instance.service, UNKNOWN)

    def deadline(self, now: float) -> float:
        """Return when the result of `services` or `is_pending` next changes without further input."""
        times = [server.kept_until for server in self._servers.values()]
        times += (one.kept_until for server in self._servers.values() for one in server.instances.values())
        return min((time for time in times if time > now), default=math.inf)
