"""Serves the etcd API on a coordinator if its role sets `etcd_port`, and keeps the port in line with the role's
parameters. A standby that becomes the leader keeps its port and its clients. A leader that steps down closes its port.

An error, such as a missing package extra or a port that is in use, never prevents the coordinator from becoming
active. The role is degraded until the port is open.
"""

import contextlib
import functools
import importlib
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Protocol

import anyio
import anyio.to_thread
import msgspec

from coordinator.keys import limit_usage
from coordinator.mic import service
from coordinator.runtime import server_state
from coordinator.runtime.roles import etcd_relay, own_certificate
from coordinator.store import port as store_port
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import role
from tiercast_core.document import core_params, topology
from tiercast_core.host import logs, machine_addresses
from tiercast_core.propagation import site_reader
from tiercast_core.trust import authority, certificates

if TYPE_CHECKING:
    from coordinator.api.etcd import listener, member_port

RENEWED_S = 30 * 86400.0  # of a certificate that is valid for a year
RELOAD_S = 60.0  # between two readings of the operator's certificate
_LOG = logs.Log("etcd_api")


class Closable(Protocol):
    """A listener that can be closed."""

    async def close(self) -> None: ...


class Port(Closable, Protocol):
    """The etcd port of the leader or of a standby."""

    problem: role.Report | None
    """Why the port is closed or its certificate needs attention, or None."""


class Member(msgspec.Struct, frozen=True):
    """What the etcd port needs from a coordinator, whether or not it is the leader."""

    local_state: server_state.ServerState
    store: store_port.Store
    authority_keys: Callable[[], authority.Authority]


Opener = Callable[[core_params.MicParams], Awaitable[Port | None]]


class ConfiguredPort:
    """The etcd port of one coordinator, which follows both the parameters and the leadership.

    The port has a lock of its own, because a campaign can take longer than a change of the parameters may.
    """

    def __init__(self, params: core_params.MicParams) -> None:
        self._params = params
        self._opener: Opener | None = None
        self._port: Port | None = None
        self._lock = anyio.Lock(fast_acquire=True)

    @property
    def problem(self) -> role.Report | None:
        """Why the port is not as the parameters ask."""
        return None if self._port is None else self._port.problem

    async def serve(self, opener: Opener | None) -> None:
        """Open the port with `opener`, now and after every change of the parameters. None keeps the port closed."""
        async with self._lock:
            self._opener = opener
            await self._reopen()

    async def lead(self, served: service.Mic, opener: Opener) -> None:
        """Like `serve`, for a coordinator that has become the leader. A standby's port stays open if it can."""
        async with self._lock:
            self._opener = opener
            if isinstance(self._port, _MemberPort) and not served.recovery:
                self._port.lead(served)
            else:
                await self._reopen()

    async def apply(self, params: core_params.MicParams) -> None:
        """Reopen the port with new parameters. No connection that was accepted under the old ones stays open."""
        await anyio.to_thread.run_sync(import_in_advance, params)
        async with self._lock:
            self._params = params
            await self._reopen()

    async def _reopen(self) -> None:
        port, self._port = self._port, None
        if port is not None:
            await port.close()
        if self._opener is not None:
            self._port = await self._opener(self._params)


class _Unavailable:
    """The port of a coordinator that lacks the dependencies of the etcd API."""

    problem: role.Report | None = etcd_relay.EXTRA_MISSING

    async def close(self) -> None:
        """Do nothing, because nothing is open."""


class _MemberPort:
    """The port of a standby or of the leader, with its certificate."""

    def __init__(
        self, server: member_port.Port, params: core_params.MicParams, context: role.Context, member: Member
    ) -> None:
        self.problem: role.Report | None = None
        self._server, self._params, self._context, self._member = server, params, context, member
        self._unopened: dict[int | None, Callable[[str, int], Awaitable[int]]] = {
            params.etcd_port: functools.partial(server.listen, given=self._current_tls),
            params.etcd_plain_port: server.listen_plain,
        }
        self._own_certificate = own_certificate.OwnCertificate()
        self._served: service.Mic | None = None
        self._issued: tuple[object, float, bytes, bytes] | None = None
        self._closed = anyio.Event()
        self._lock = anyio.Lock(fast_acquire=True)

    def lead(self, served: service.Mic) -> None:
        from coordinator.api.etcd import forwarded_writes  # noqa: PLC0415 gRPC is an extra, and 11 MiB

        served.write_keys = served.write_keys or functools.partial(
            forwarded_writes.execute_write, served, forwarded_writes.UnsentResponseParts()
        )
        self._served = served
        self._server.lead(served)

    def _current_tls(self) -> listener.Tls:
        """Return the TLS settings of the etcd port: the trusted CAs, and the port's certificate and key. The
        certificate is issued by the newest CA, and is valid for the addresses of all coordinators.
        """
        from coordinator.api.etcd import listener  # noqa: PLC0415 as above

        context, wall = self._context, self._context.clock.wall()
        if self._served is None:
            keys, roots, body = self._member.authority_keys(), self._member.local_state.own.roots, context.view().body
            expanded = site_reader.read(body, site_reader.NO_SERVER) if body else None
        else:
            keys, state = self._served.ctx.deps.authority, self._served.ctx.state
            roots, expanded = state.content.trust.content.roots, state.expanded
        members = {} if expanded is None else etcd_relay.etcd_endpoints(expanded)
        shared = () if expanded is None else topology.cluster_addresses(expanded.document, context.server)
        addresses = sorted(
            {*machine_addresses.reaching(context.address), *shared, *(one.host for one in members.values())}
        )
        names = sorted({context.server, "localhost", *members})
        subject = keys.number, addresses, names
        if self._issued is None or self._issued[0] != subject or not 0 <= wall - self._issued[1] <= RENEWED_S:
            key = certificates.new_key()
            cert = authority.issue_https(keys, certificates.public_pem(key), addresses, names, wall)
            self._issued = subject, wall, cert, key
        for_host = self._own_certificate.pair_for_host if self._params.certificate else None
        return listener.Tls(*self._issued[2:], b"".join(roots), for_host)

    async def refresh(self) -> None:
        """Load the operator's certificate, open the ports that are not open yet, and update `problem`."""
        problem = self._reload_certificate()
        for number, listen_at in tuple(self._unopened.items()):
            try:
                if number is not None:
                    await listen_at(self._context.address, number)
                    _LOG.info("serving the etcd API", address=self._context.address, port=number)
                del self._unopened[number]
            except errors.InUseError as error:
                problem = role.Report(role.Health.DEGRADED, "port_taken", error.message)
        earlier, self.problem = self.problem, problem
        if problem != earlier:
            self._context.changed()
            if problem is not None and problem.health is role.Health.DEGRADED:
                _LOG.error("cannot serve the etcd API as configured", reason=problem.detail)

    def _reload_certificate(self) -> role.Report | None:
        if reason := self._own_certificate.reload(self._params):
            return role.Report(role.Health.DEGRADED, "certificate", reason)
        warning = self._own_certificate.expiry_warning(self._context.clock.wall())
        return role.Report(role.Health.HEALTHY, role.CERTIFICATE_EXPIRES, warning) if warning else None

    async def keep_refreshing(self) -> None:
        while self._unopened or self._params.certificate:
            is_degraded = self.problem is not None and self.problem.health is role.Health.DEGRADED
            with anyio.move_on_after(etcd_relay.LISTEN_RETRY_S if is_degraded else RELOAD_S):
                await self._closed.wait()
            async with self._lock:
                if self._closed.is_set():
                    return
                await self.refresh()

    async def close(self) -> None:
        self._closed.set()
        async with self._lock:  # an attempt in progress must not leave the port open
            await self._server.close()


def import_in_advance(params: core_params.MicParams) -> None:
    """Import the etcd API listener before the store is opened, or in a thread. Otherwise the import would delay a
    takeover and make the store member look unresponsive. If a required package is missing, `listen` reports the error.
    """
    if params.etcd_port is not None:
        with contextlib.suppress(ImportError):
            importlib.import_module("coordinator.api.etcd.forwarded_writes")
            importlib.import_module("coordinator.api.etcd.member_port")


async def listen(
    served: service.Mic | None, context: role.Context, params: core_params.MicParams, member: Member | None = None
) -> Port | None:
    """Open the etcd port of the active coordinator `served`, or of a standby if that is None. Return None if the port
    is not configured, or if the store needs recovery.

    The port picks up rotated CAs and keys without a restart.
    """
    if params.etcd_port is None or (served is not None and served.recovery):
        if served is not None:
            served.write_keys = None
            served.ctx.component(limit_usage.Ports).meters.pop(limit_usage.ETCD_PORT, None)
        return None
    if member is None:
        assert served is not None
        member = Member(server_state.load_for_role(context), served.ctx.store, lambda: served.ctx.deps.authority)
    identity, local_address = member.local_state.identity, member.local_state.driver_env(context).local_address
    locator = etcd_relay.LeaderLocator(member.store, identity.server_id)
    proxy = etcd_relay.LeaderProxy(locator.find, local_address, locator.wait)
    try:
        from coordinator.api.etcd import forwarded_writes, leader_route, member_port  # noqa: F401, PLC0415 an extra
    except ImportError as missing:
        if served is None and params.etcd_plain_port is None:
            proxy.on_changed = context.changed
            context.background(functools.partial(proxy.run, context.address, params.etcd_port))
            return proxy
        _LOG.error(
            "cannot serve the etcd API because its dependencies are not installed",
            reason=redaction.reason(missing),
            hint="install tiercast[etcd-api]",
        )
        return _Unavailable()
    peering = leader_route.Peering(member.local_state.own, locator, local_address)
    server = member_port.Port(peering, proxy.pass_through, certificates=params.etcd_certificates)
    port = _MemberPort(server, params, context, member)
    if served is None:
        context.background(functools.partial(_follow_leader, server, proxy))
    else:
        port.lead(served)
    await port.refresh()
    context.background(port.keep_refreshing)
    return port


async def _follow_leader(server: member_port.Port, proxy: etcd_relay.LeaderProxy) -> None:
    """Follow the active coordinator until a standby's port closes or becomes the leader's."""
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(proxy.drop_stale_connections)
        await server.route.follow()
        tasks.cancel_scope.cancel()
    proxy.close_connections()
