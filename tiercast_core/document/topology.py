"""Derives each server's worker processes and parents from a document. A parent is a site relay, a coordinator or
another server from which a server gets its configuration.

Every server derives the same processes, names and order of parents from the same document. A child always connects
to its parent, never the reverse. Roles are assigned to worker processes as follows:

- The coordinator always has its own process, and so does a role with `separate`.
- Roles with the same `node` label share a process.
- The remaining `ic`, `dc` and `ws` roles of a server share a process.
- Every other role has its own process.
"""

import hashlib
import itertools
import operator
from collections.abc import Iterable, Iterator, Mapping
from typing import Literal

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import core_params, expansion, model, networks, public_addresses

PARENTS = 64  # more than are tried before the back-off reaches its maximum
_TAIL_CHARACTERS = 16
_PORTS = {"mic": limits.PORT_MIC, "ic": limits.PORT_IC}
_ORDER_LAST = 2**63
_by_name = operator.attrgetter("name")


class Node(msgspec.Struct, frozen=True):
    """A worker process with its roles, sorted by name."""

    name: names.NodeName
    roles: tuple[expansion.PlacedRole, ...]


class ServerPlacement(msgspec.Struct, frozen=True):
    """A server's name, its site, and the address on which its server agent listens."""

    server: names.ServerName
    site: names.SiteName
    control_address: str


class Parent(msgspec.Struct, frozen=True):
    """An address from which a server gets the newest configuration."""

    kind: Literal["ic", "mic", "shell"]
    server: names.ServerName
    address: str
    port: int
    role: names.RoleName | None = None


def nodes(expanded: expansion.Expanded, server: names.ServerName) -> tuple[Node, ...]:
    """Return the worker processes for the enabled roles of a server, sorted by name."""
    result = (Node(name, tuple(sorted(roles, key=_by_name))) for name, roles in roles_by_node(expanded, server))
    return tuple(sorted(result, key=_by_name))


def roles_by_node(
    expanded: expansion.Expanded, server: names.ServerName
) -> list[tuple[names.NodeName, list[expansion.PlacedRole]]]:
    """Return the name and the roles of each worker process of a server, in no particular order."""
    groups: dict[tuple[str, str], list[expansion.PlacedRole]] = {}
    for role in expanded.by_server.get(server, ()):
        if role.enabled:
            groups.setdefault(_worker_grouping_key(role), []).append(role)
    address = _control_address(expanded.document, server)
    return [(node_name(map(_by_name, roles), address), roles) for roles in groups.values()]


def node_name(roles: Iterable[names.RoleName], address: str) -> names.NodeName:
    """Return the name of a worker process, which consists of its roles and its server's address, such as
    `dc1+icc1+ws1@10.1.0.11`. A name that is too long for a file name is shortened with a hash.
    """
    joined = "+".join(sorted(roles))
    whole = f"{joined}@{address}"
    if len(whole) <= limits.NODE_NAME_CHARACTERS:
        return names.NodeName(whole)
    tail = hashlib.sha256(whole.encode()).hexdigest()[:_TAIL_CHARACTERS]
    address = address[: limits.NODE_NAME_CHARACTERS // 2]  # only a DNS name is that long
    max_length = limits.NODE_NAME_CHARACTERS - len(address) - _TAIL_CHARACTERS - 2
    return names.NodeName(f"{joined[:max_length]}~{tail}@{address}")


def placement_of(document: model.Document, server: names.ServerName) -> ServerPlacement | None:
    """Return a server's site and the address of its server agent, or None if the document does not place the server
    on a site.
    """
    for site, servers in document.structure.items():
        if server in servers and server in document.servers:
            return ServerPlacement(server, site, _control_address(document, server))
    return None


@model.cached_on_argument
def site_by_server(document: model.Document) -> Mapping[names.ServerName, names.SiteName]:
    """Return the site of every placed server."""
    return {
        server: site for site, servers in document.structure.items() for server in servers if server in document.servers
    }


def cluster_addresses(document: model.Document, server: str) -> tuple[str, ...]:
    """Return the `cluster_address` that leads to this server, if there is one."""
    site = document.sites.get(site_by_server(document).get(names.ServerName(server), names.SiteName("")))
    return (site.cluster_address,) if site is not None and site.cluster_address else ()


def servers_of(document: model.Document, site: names.SiteName) -> tuple[names.ServerName, ...]:
    """Return the sorted servers that the document places on a site."""
    return tuple(sorted(server for server in document.structure.get(site, {}) if server in document.servers))


def roles_of_type(expanded: expansion.Expanded, kind: names.RoleTypeName) -> tuple[expansion.PlacedRole, ...]:
    """Return the enabled, placed roles of a type, sorted by `order` and then by name. Roles without an order come
    last.
    """
    return tuple(sorted(expanded.by_type.get(kind, ()), key=_by_order))


def site_of_ic(expanded: expansion.Expanded, server: names.ServerName) -> names.SiteName | None:
    """Return the site of the relay that runs on this server, or None if the server has no relay."""
    return next(
        (role.site for role in expanded.by_server.get(server, ()) if role.type == core_params.IC and role.enabled),
        None,
    )


def parents(expanded: expansion.Expanded, server: names.ServerName) -> tuple[Parent, ...]:
    """Return the parents of a server agent, best first.

    The order is: the relays of its site, the coordinators, the other servers of its site, and then the servers of
    all sites that are not private.
    """
    return tuple(itertools.islice(_parents(expanded, server), PARENTS))


def master_site_coordinators(expanded: expansion.Expanded) -> tuple[Parent, ...]:
    """Return the addresses of the coordinators within the master site. For other sites, see `coordinators_for_site`."""
    return services(expanded, core_params.MIC)


def coordinators_for_site(expanded: expansion.Expanded, site: names.SiteName | None) -> tuple[Parent, ...]:
    """Return the addresses at which a server of this site reaches the coordinators. If the site is not known, return
    the public addresses, followed by the addresses within the master site.
    """
    placed = roles_of_type(expanded, core_params.MIC)
    seen = (_parent_for_role(role, expanded.document, site) for role in placed)
    return tuple(dict.fromkeys((*seen, *(() if site in expanded.document.sites else map(_parent_for_role, placed)))))


def coordinators_for_server(expanded: expansion.Expanded, server: names.ServerName) -> tuple[Parent, ...]:
    """Return the addresses at which this server reaches the coordinators."""
    server_place = placement_of(expanded.document, server)
    return coordinators_for_site(expanded, None if server_place is None else server_place.site)


def reachable_agents(document: model.Document, site: names.SiteName, origin: names.SiteName | None) -> Iterator[Parent]:
    """Yield the server agents of `site` to which a server of the site `origin` can connect."""
    is_reachable = networks.reaches(document, origin, site)
    for server in servers_of(document, site) if is_reachable else ():
        public = public_addresses.of_server(document.servers[server])
        address = _control_address(document, server)
        if public is not None and origin != site:
            yield Parent("shell", server, public.host, public.ports.get(public_addresses.AGENT, limits.PORT_SHELL))
        elif address != model.AUTO:
            yield Parent("shell", server, address, limits.PORT_SHELL)


def site_relays(expanded: expansion.Expanded, server: names.ServerName) -> tuple[Parent, ...]:
    """Return the relays of this server's site, sorted by `order`."""
    server_place = placement_of(expanded.document, server)
    site = None if server_place is None else server_place.site
    return tuple(_parent_for_role(role) for role in roles_of_type(expanded, core_params.IC) if role.site == site)


def services(expanded: expansion.Expanded, kind: names.RoleTypeName) -> tuple[Parent, ...]:
    """Return the addresses from which coordinators or site relays serve the configuration. `kind` is `mic` for the
    coordinators, and `ic` for the site relays.
    """
    return tuple(_parent_for_role(role) for role in roles_of_type(expanded, kind))


def _parents(expanded: expansion.Expanded, server: names.ServerName) -> Iterator[Parent]:
    document = expanded.document
    server_place = placement_of(document, server)
    own_site = servers_of(document, server_place.site) if server_place else ()
    yield from (_parent_for_role(role) for role in _ics(expanded, own_site))
    origin = None if server_place is None else server_place.site
    yield from coordinators_for_site(expanded, origin)
    for site in sorted(document.structure, key=lambda site: (site != origin, site)):
        yield from (agent for agent in reachable_agents(document, site, origin) if agent.server != server)


def _ics(expanded: expansion.Expanded, servers: tuple[names.ServerName, ...]) -> tuple[expansion.PlacedRole, ...]:
    placed = (role for server in servers for role in expanded.by_server.get(server, ()))
    return tuple(sorted((role for role in placed if role.type == core_params.IC and role.enabled), key=_by_order))


def _parent_for_role(
    role: expansion.PlacedRole, document: model.Document | None = None, origin: names.SiteName | None = None
) -> Parent:
    """Return a coordinator or relay as the site `origin` sees it, or without a document as its own site does."""
    assert role.server is not None
    kind: Literal["ic", "mic"] = "mic" if role.type == core_params.MIC else "ic"
    address, port = expansion.endpoint(document, role, origin)
    return Parent(kind, role.server, address, _PORTS[kind] if port is None else port, role.name)


def _control_address(document: model.Document, server: names.ServerName) -> str:
    definition = document.servers.get(server)
    return expansion.control_address(definition) if definition else ""


def _worker_grouping_key(role: expansion.PlacedRole) -> tuple[str, str]:
    if role.type == core_params.MIC or role.separate:
        return ("alone", role.name)
    if role.node is not None:
        return ("label", role.node)
    if role.type in core_params.SHARED_NODE:
        return ("core", "")
    return ("alone", role.name)


def _by_order(role: expansion.PlacedRole) -> tuple[int, str]:
    return (_ORDER_LAST if role.order is None else role.order, role.name)
