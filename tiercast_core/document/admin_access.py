"""Finds the endpoints of the administration API, and detects changes that would lock administrators out (rule D12).

An endpoint is identified by its address and port, not by its role's name. A change must keep at least one working
endpoint. It must also keep the endpoint that received the change request. A new endpoint does not count until it is
running.
"""

from collections.abc import Iterable

import msgspec

from tiercast.common import endpoints as support_endpoints
from tiercast.common import limits, wording
from tiercast_core import names
from tiercast_core.document import core_params, document_pair, expansion, public_addresses, topology

NAMED = 3


class AdminEndpoint(msgspec.Struct, frozen=True):
    """An admin endpoint: a web role that serves the administration API."""

    role: names.RoleName
    server: names.ServerName
    address: str
    port: int
    former: tuple[str, ...] = ()
    """The previous addresses on which the web server still listens."""

    @property
    def address_and_port(self) -> tuple[str, int]:
        return self.address, self.port

    @property
    def url(self) -> str:
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"https://{host}:{self.port}"


class Lockout(msgspec.Struct, frozen=True):
    """The reason why a change would lock administrators out, and the manual steps that avoid the lockout. The list
    of steps is empty if a migration solves the problem.
    """

    message: str
    steps: tuple[str, ...] = ()


def endpoints(expanded: expansion.Expanded) -> tuple[AdminEndpoint, ...]:
    """Return the endpoints of the administration API, sorted by the `order` of their roles. Every web server on the
    master site serves that API. A web server on another site serves it only if the role has `admin: true`.
    """
    master = document_pair.master_site(expanded)
    result = []
    for placed in topology.roles_of_type(expanded, core_params.WS):
        if placed.server is None or not serves_admin_api(placed, master):
            continue
        former = expansion.listen_addresses(expanded.document.servers[placed.server], placed.interface)[1:]
        result.append(AdminEndpoint(placed.name, placed.server, placed.address, port(placed), former))
    return tuple(result)


def serves_admin_api(web: expansion.PlacedRole, master: names.SiteName | None) -> bool:
    """Return whether a web role serves the administration API."""
    return web.params.get("admin") is True or web.site == master


def announced_urls(expanded: expansion.Expanded, name: names.RoleName) -> tuple[str, ...]:
    """Return the addresses that a web role announces to its clients: those of the web roles of its own site that serve
    all that it serves. Public addresses and the cluster's address follow the addresses within the site, and former
    addresses come last.
    """
    own, master = expanded.roles.get(name), document_pair.master_site(expanded)
    if own is None:
        return ()
    peers = [
        one
        for one in topology.roles_of_type(expanded, core_params.WS)
        if one.site == own.site and serves_admin_api(one, master) >= serves_admin_api(own, master)
    ]
    inner, outer, former = [], [], []
    for one in peers:
        assert one.server is not None
        server = expanded.document.servers[one.server]
        if one.address != expansion.ANY_ADDRESS:
            inner.append((one.address, port(one)))
        if public := public_addresses.of_server(server):
            outer.append((public.host.removesuffix("."), public.ports.get(core_params.WS, port(one))))
        outer += [(address, port(one)) for address in topology.cluster_addresses(expanded.document, one.server)]
        former += [(address, port(one)) for address in expansion.listen_addresses(server, one.interface)[1:]]
    return tuple(dict.fromkeys(f"https://{support_endpoints.Endpoint(*one)}" for one in (*inner, *outer, *former)))


def is_system_wide_role(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> bool:
    """Return whether a role is a coordinator, a domain centre, or a web role with the administration API."""
    if placed.type == core_params.WS:
        return any(endpoint.role == placed.name for endpoint in endpoints(expanded))
    return placed.type in {core_params.MIC, core_params.DC}


def port(placed: expansion.PlacedRole) -> int:
    """Return the port of a web server."""
    configured_port = placed.params.get("port", limits.PORT_WS)
    return configured_port if isinstance(configured_port, int) else limits.PORT_WS


def prefer_connected(some: tuple[AdminEndpoint, ...], away: frozenset[names.ServerName]) -> tuple[AdminEndpoint, ...]:
    """Return the admin endpoints on connected servers. If none of the endpoints is on a connected server, return
    all of them. `away` lists the offline servers.
    """
    return tuple(endpoint for endpoint in some if endpoint.server not in away) or some


def listen_addresses(some: Iterable[AdminEndpoint]) -> frozenset[tuple[str, int]]:
    """Return every address and port on which the endpoints listen, including previous addresses."""
    return frozenset((address, endpoint.port) for endpoint in some for address in (endpoint.address, *endpoint.former))


def find_lockout(rule_input: document_pair.ChangeRuleInput) -> Lockout | None:
    """Check whether a change would lock administrators out of the API (rule D12). Return the reason, or None if a
    working admin endpoint remains.
    """
    entry, old, new = rule_input.entry, endpoints(rule_input.old), endpoints(rule_input.new)
    if entry is None or not old:
        return None
    through = (
        ()
        if entry.through is None
        else tuple(endpoint for endpoint in old if _is_request_endpoint(endpoint, entry.through))
    )
    working = prefer_connected(old, rule_input.away - {endpoint.server for endpoint in through})
    after = listen_addresses(new) | {
        before.address_and_port  # a web role on the address `auto` is reached at the server's fixed address too
        for before in old
        for now in new
        if (before.server, before.port) == (now.server, now.port)
        and expansion.ANY_ADDRESS in {before.address, now.address}
    }
    if not new:
        return _no_endpoint_lockout(old)
    if not any(endpoint.address_and_port in after for endpoint in working):
        return _all_endpoints_replaced(working, new)
    if through and not any(endpoint.address_and_port in after for endpoint in through):
        return _own_endpoint_removed(
            through[0], tuple(endpoint for endpoint in working if endpoint.address_and_port in after)
        )
    return None


def _is_request_endpoint(endpoint: AdminEndpoint, through: document_pair.EntryRole) -> bool:
    return (endpoint.server, endpoint.role) == (through.server, through.role)


def _no_endpoint_lockout(old: tuple[AdminEndpoint, ...]) -> Lockout:
    return Lockout(
        f"no web server would serve the administration API (currently {_format_endpoints(old)}), so administrators "
        "could not connect",
        (
            "keep an enabled role of type ws on the master site, or one with `admin: true` on another site",
            (
                "or override D12 with a reason; you can then undo the change only on the active coordinator's machine, "
                "with `tiercast server rollback --local`"
            ),
        ),
    )


def _all_endpoints_replaced(answering: tuple[AdminEndpoint, ...], new: tuple[AdminEndpoint, ...]) -> Lockout:
    return Lockout(
        f"every working admin endpoint would be removed ({_format_endpoints(answering)}) before a new endpoint has "
        f"been tested ({_format_endpoints(new)})"
    )


def _own_endpoint_removed(through: AdminEndpoint, staying: tuple[AdminEndpoint, ...]) -> Lockout:
    return Lockout(
        f"this request came through {_format_endpoints((through,))}, which would be removed, so the command could not "
        "follow the rollout",
        (f"send the request through an endpoint that remains: --server {staying[0].url}",),
    )


def _format_endpoints(endpoints: Iterable[AdminEndpoint]) -> str:
    return wording.listing((f"{endpoint.role} at {endpoint.url}" for endpoint in endpoints), NAMED)
