"""Edits a document's structure to build the intermediate documents of a migration."""

from collections.abc import Callable, Mapping

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import core_params, expansion, model, topology

SUFFIX = "-next"
"""The name suffix of a temporary role that stands in for another one during a migration."""

_Servers = Mapping[names.ServerName, tuple[names.RoleName, ...]]


def unplace_server(document: model.Document, server: names.ServerName) -> model.Document:
    """Remove a server from the document's structure."""
    return _map_structure(document, lambda servers: {name: at for name, at in servers.items() if name != server})


def unplace_keeping_roles(
    document: model.Document, server: names.ServerName, active: expansion.Expanded
) -> model.Document:
    """Remove a server from the document's `structure` section. If a role was going to move to that server, the role
    stays on the server where it runs in the `active` document.
    """
    sites = topology.site_by_server(document)
    if server not in sites:
        return document
    roles = document.structure[sites[server]][server]
    document = unplace_server(document, server)
    for name in roles:
        placed = active.roles.get(name)
        if placed is None:
            if server not in active.document.servers:
                document = without_role(document, name)
        elif placed.server is not None and placed.server != server and placed.server in sites:
            document = place_role(document, name, (sites[placed.server], placed.server), active.document)
    return document


def place_role(
    document: model.Document,
    name: names.RoleName,
    spot: tuple[names.SiteName, names.ServerName],
    source: model.Document,
) -> model.Document:
    """Place a role on the site and server given by `spot`, and remove it from every other server. If the document
    does not define the role or the server, the definition is copied from the document `source`.
    """
    site, server = spot
    structure = dict(document.structure)
    for other, servers in document.structure.items():
        for at, placed in servers.items():
            if name in placed:
                structure[other] = {**structure[other], at: tuple(role for role in placed if role != name)}
    site_servers = structure.get(site, {})
    roles_there = (*site_servers.get(server, ()), name)
    for servers in source.structure.values():  # in the order of `source`, or the document would differ from it
        if frozenset(servers.get(server, ())) == frozenset(roles_there):
            roles_there = servers[server]
    structure[site] = {**site_servers, server: roles_there}
    servers_, roles = document.servers, document.roles
    if server not in servers_:
        servers_ = {**servers_, server: source.servers[server]}
    if name not in roles:
        roles = {**roles, name: source.roles[name]}
    return msgspec.structs.replace(document, structure=structure, servers=servers_, roles=roles)


def place_server(
    document: model.Document, spot: tuple[names.SiteName, names.ServerName], source: model.Document
) -> model.Document:
    """Add a server to the document's `structure` section. `spot` gives the site and the server, and the server's
    definition is copied from the document `source`.
    """
    site, server = spot
    structure = {**document.structure, site: {server: (), **document.structure.get(site, {})}}
    servers = {server: source.servers[server], **document.servers}
    return msgspec.structs.replace(document, structure=structure, servers=servers)


def with_site(document: model.Document, site: names.SiteName, active: expansion.Expanded) -> model.Document:
    """Copy a site and its relays from the active document into `document`, unless `document` already has that
    site.
    """
    if site in document.sites:
        return document
    served = {domain for other in document.sites.values() for domain in other.domains}
    old = active.document.sites[site]
    domains = tuple(
        domain_name for domain_name in old.domains if domain_name in document.domains and domain_name not in served
    )
    sites = {**document.sites, site: msgspec.structs.replace(old, domains=domains)}
    document = msgspec.structs.replace(document, sites=sites)
    for placed in topology.roles_of_type(active, core_params.IC):
        if placed.site == site and placed.server is not None:
            document = place_role(document, placed.name, (site, placed.server), active.document)
    return document


def with_role(document: model.Document, name: names.RoleName, role: model.Role) -> model.Document:
    """Return the document with a role's definition added or replaced."""
    return msgspec.structs.replace(document, roles={**document.roles, name: role})


def without_role(document: model.Document, name: names.RoleName) -> model.Document:
    """Remove a role from the document."""
    bare = _map_structure(
        document,
        lambda servers: {at: tuple(role for role in roles if role != name) for at, roles in servers.items()},
    )
    roles = {key: role for key, role in document.roles.items() if key != name}
    return msgspec.structs.replace(bare, roles=roles)


def unused_role_name(document: model.Document, name: names.RoleName) -> names.RoleName:
    """Return an unused name for a temporary copy of a role. The same document always gives the same name."""
    base = name[: limits.NAME_CHARACTERS - len(SUFFIX) - 2]
    candidates = (f"{base}{SUFFIX}{number or ''}" for number in range(len(document.roles) + 1))
    return next(names.RoleName(candidate) for candidate in candidates if candidate not in document.roles)


def next_order(document: model.Document) -> int:
    """Return an `order` that is higher than that of every role."""
    return 1 + max((role.order or 0 for role in document.roles.values()), default=0)


def _map_structure(document: model.Document, change: Callable[[_Servers], _Servers]) -> model.Document:
    structure = {site: change(servers) for site, servers in document.structure.items()}
    return msgspec.structs.replace(document, structure=structure)
