"""Sets up the direct connections of the active coordinator: its certificate, and the addresses that clients learn."""

import functools
import ssl

from coordinator import role
from coordinator.api.direct import leader, server
from coordinator.apitypes import kv
from coordinator.config import public_addresses
from coordinator.mic import service
from coordinator.mic.kv import streams
from coordinator.runtime.roles import etcd_listener
from coordinator.support import endpoints
from coordinator.trust import authority, certificates, tls


def create(served: service.Mic, context: role.Context, port: int) -> server.Server:
    """Return the handler for direct connections to the coordinator's `port`."""
    ctx = served.ctx

    def list_endpoints() -> tuple[kv.Endpoint, ...]:
        own = kv.Endpoint(host=context.address, port=port)
        public = public_addresses.of_server(ctx.state.document.servers.get(context.server))
        if public is None:
            return (own,)
        return own, kv.Endpoint(host=public.host.removesuffix("."), port=public.ports.get("mic", port))

    @functools.lru_cache(maxsize=1)
    def issue(hosts: tuple[str, ...], _authority_number: int, _period: float) -> ssl.SSLContext:
        addresses = [host for host in hosts if endpoints.is_address(host)]
        names = [context.server, *(host for host in hosts if host not in addresses)]
        key = certificates.new_key()
        public_key, wall = certificates.public_pem(key), context.clock.wall()
        result = tls.https_context(
            authority.issue_https(ctx.deps.authority, public_key, addresses, names, wall), key
        )
        result.minimum_version, result.num_tickets = ssl.TLSVersion.TLSv1_3, 0
        return result

    def current_tls() -> ssl.SSLContext:
        hosts = tuple(endpoint.host for endpoint in list_endpoints())
        return issue(hosts, ctx.deps.authority.number, context.clock.wall() // etcd_listener.RENEWED_S)

    handler, state = server.Server(leader.Leader(served), current_tls), ctx.component(streams.DirectService)
    state.list_endpoints, state.connections, state.connection_limit = (
        list_endpoints,
        handler.sessions,
        handler.limit,
    )
    return handler
