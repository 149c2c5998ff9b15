"""Sets up the direct connections of a coordinator: its certificate, and the addresses that clients learn."""

import functools
import itertools
import ssl
from collections.abc import Callable

from coordinator.api.direct import leader, server, standby
from coordinator.keys import limit_usage, streams
from coordinator.mic import service
from coordinator.runtime.roles import etcd_listener
from coordinator.state import verification
from coordinator.store import port as store_port
from tiercast.api import kv, measurements
from tiercast.common import endpoints, limits
from tiercast_core import names, role
from tiercast_core.document import core_params, expansion, model, public_addresses, topology
from tiercast_core.host import machine_addresses
from tiercast_core.propagation import site_reader
from tiercast_core.trust import authority, certificates, tls

_Endpoints = tuple[kv.Endpoint, ...]


def create(served: service.Mic, context: role.Context, port: int) -> server.Server:
    """Return the active coordinator's handler for direct connections to its `port`."""
    ctx, turns = served.ctx, itertools.count()

    def own_endpoints() -> _Endpoints:
        return _own_endpoints(ctx.state.document, context, port, active=True)

    def list_endpoints() -> _Endpoints:
        if ctx.recovery or not isinstance(ctx.store, store_port.External):
            return own_endpoints()
        return own_endpoints() + assign_standbys(ctx.state.expanded, context.server, next(turns))

    handler = server.Server(leader.Leader(served), _tls(context, own_endpoints, lambda: ctx.deps.authority))
    direct = ctx.component(streams.DirectService)
    direct.list_endpoints, direct.ask_to_reconnect = list_endpoints, handler.ask_to_reconnect
    direct.list_pending_clients = handler.list_pending_clients
    ctx.component(limit_usage.Ports).meters[limit_usage.DIRECT_PORT] = handler.measure
    return handler


def assign_standbys(expanded: expansion.Expanded, active: names.ServerName, turn: int) -> _Endpoints:
    """Return the standbys for one client's reads, in an order that changes with each `turn`.

    The active coordinator has all writes, locks and HTTPS requests, so it takes a share of the other reads only if
    there is just one standby.
    """
    standbys = [
        _endpoints_of(
            expanded.document.servers.get(one.server),
            one.address,
            one.params.get("port", limits.PORT_MIC),
            active=False,
        )
        for one in expanded.by_type.get(core_params.MIC, ())
        if one.enabled and one.server is not None and one.server != active
    ]
    if len(standbys) <= 1:
        return standbys[0] if standbys and not turn % 2 else ()
    first = turn % len(standbys)
    return tuple(itertools.chain(*standbys[first:], *standbys[:first]))


class StandbyListener:
    """The direct connections of a standby coordinator whose store is in etcd."""

    def __init__(
        self,
        store: store_port.Store,
        context: role.Context,
        port: int,
        keys: Callable[[], authority.Authority],
    ) -> None:
        def own_endpoints() -> _Endpoints:
            document = site_reader.read(context.view().body, context.server).document
            return _own_endpoints(document, context, port, active=False)

        self._backend = standby.Standby(store, context.clock)
        self.server = server.Server(self._backend, _tls(context, own_endpoints, keys))
        self._verification = verification.Verification(store, context.clock)
        self._context = context
        self.warning = ""
        """Says which limit is nearly reached, or is empty."""

    async def update(self, *, is_standby: bool) -> None:
        """Serve reads, or send all clients back to the active coordinator. An etcd that was unavailable may have been
        restored from a backup, which only the active coordinator can tell.
        """
        if not is_standby:
            self._verification.reset()
        self._backend.is_serving = is_standby and await self._verification.check()
        if not self._backend.is_serving:
            self.server.disconnect_all()
        if (warning := limit_usage.first_warning(self._measure())) != self.warning:
            self.warning = warning
            self._context.changed()

    def metrics(self) -> tuple[measurements.Family, ...]:
        return *limit_usage.metrics(self._measure()), streams.requests_metric(self._backend.requests)

    def _measure(self) -> tuple[limit_usage.Usage, ...]:
        now = self._context.clock.monotonic()
        return *limit_usage.measure_clients(self._backend, now), *self.server.measure()


def _own_endpoints(document: model.Document, context: role.Context, port: int, *, active: bool) -> _Endpoints:
    address = context.dns_name or context.address
    own = _endpoints_of(document.servers.get(context.server), address, port, active=active)
    shared = topology.cluster_addresses(document, context.server) if active else ()
    return *own, *(kv.Endpoint(host=host, port=port, active=active) for host in shared)


def _endpoints_of(entry: model.Server | None, address: str, port: int, *, active: bool) -> _Endpoints:
    own = tuple(kv.Endpoint(host=host, port=port, active=active) for host in machine_addresses.reaching(address))
    if (public := public_addresses.of_server(entry)) is None:
        return own
    return *own, kv.Endpoint(host=public.host.removesuffix("."), port=public.ports.get("mic", port), active=active)


def _tls(
    context: role.Context, own_endpoints: Callable[[], _Endpoints], keys: Callable[[], authority.Authority]
) -> Callable[[], ssl.SSLContext]:
    """Return a function that gives the TLS context with a current certificate for the coordinator's addresses."""

    @functools.lru_cache(maxsize=1)
    def issue(hosts: tuple[str, ...], _authority_number: int, _period: float) -> ssl.SSLContext:
        addresses = [host for host in hosts if endpoints.is_address(host)]
        host_names = [context.server, *(host for host in hosts if host not in addresses)]
        key = certificates.new_key()
        public_key, wall = certificates.public_pem(key), context.clock.wall()
        result = tls.https_context(authority.issue_https(keys(), public_key, addresses, host_names, wall), key)
        result.minimum_version, result.num_tickets = ssl.TLSVersion.TLSv1_3, 0
        return result

    def current_tls() -> ssl.SSLContext:
        hosts = tuple(endpoint.host for endpoint in own_endpoints())
        return issue(hosts, keys().number, context.clock.wall() // etcd_listener.RENEWED_S)

    return current_tls
