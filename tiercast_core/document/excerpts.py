"""Cuts the part that concerns one site, or one worker process, out of a document. The module is pure.

An excerpt is a smaller flat document. The excerpt of a site contains:

- the settings that are not specific to a site,
- the site with all its servers and roles, including the standbys that `standby_on` places there,
- the roles to which those roles refer,
- the coordinators,
- all instances of the standby sets of these roles,
- the servers of other sites from which the site's servers may get the configuration, without their roles.

Invariant: the roles, worker processes, parents and standby sets of the site's servers are the same in the excerpt as
in the whole document. An excerpt cannot answer a question about other sites, such as the number of all replicas.
"""

import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec

from tiercast_core import names
from tiercast_core.document import document_index, expansion, model, public_addresses, references, topology

_Structure = dict[names.SiteName, dict[names.ServerName, tuple[names.RoleName, ...]]]


def site_of_server(index: document_index.Index, server: names.ServerName) -> frozenset[names.SiteName]:
    """Return the site on which the document places a server, or no site."""
    return frozenset(site for site, servers in index.structure.containing((server,)) if server in servers)


def excerpt_for_sites(index: document_index.Index, sites: Collection[names.SiteName]) -> expansion.Expanded:
    """Return the expanded excerpt for the servers of these sites."""
    own = index.structure.by_names(sites)
    own_servers = {server for servers in own.values() for server in servers}
    own_roles = {name for servers in own.values() for placed in servers.values() for name in placed}
    tags = {document_index.COORDINATOR, document_index.ALIASED_STANDBY}
    tags.update(map(document_index.standby_tag, own_servers))
    roles = index.roles.by_names(own_roles) | _tagged_roles(index, tags)
    structure: _Structure = {site: dict(servers) for site, servers in own.items()}
    for site, server in itertools.islice(_candidate_parent_servers(index, sites), topology.PARENTS):
        structure.setdefault(site, {})[server] = ()
    known_roles, known_servers = own_roles, set(own_servers)
    new_servers: set[names.ServerName] = set()
    while True:  # each round adds what the roles of the previous round need
        _copy_placements(index, structure, roles, {*(roles.keys() - known_roles), *new_servers})
        known_roles, known_servers = known_roles | roles.keys(), known_servers | new_servers
        expanded = expansion.expand(_document(index, sites, structure, roles))
        referred = _referenced_names(placed for server in own_servers for placed in expanded.by_server[server])
        new_tags = set(map(document_index.group_tag, _standby_groups(expanded.roles.values()))) - tags
        tags |= new_tags
        roles = index.roles.by_names(referred - known_roles) | _tagged_roles(index, new_tags) | roles
        new_servers = set(_standby_servers(expanded.roles.values())) - known_servers
        if not new_servers and roles.keys() <= known_roles:
            return expanded


def excerpt_for_worker(expanded: expansion.Expanded, node: topology.Node) -> model.Document:
    """Return the excerpt for one worker process: its roles, the roles to which they refer or which they may follow, and
    all instances of the standby sets of these roles. `expanded` is the excerpt of the site.
    """
    document = expanded.document
    wanted = {placed.name for placed in node.roles} | _referenced_names(node.roles)
    for job in node.roles:
        if job.type in references.JOBS and "follows" in job.params and job.server is not None:
            wanted.update(one.name for one in expanded.by_server[job.server] if one.type == references.PROCESS)
    included = {name: expanded.roles[name] for name in wanted if name in expanded.roles}
    if groups := set(_standby_groups(included.values())):
        included |= {one.name: one for one in expanded.by_type[references.PROCESS] if one.group in groups}
    placements = {(placed.site, placed.server) for placed in included.values()}
    placements |= {(placed.site, placed.server) for placed in expanded.seconds if placed.name in included}
    structure: _Structure = {}
    for site, server in placements:
        if site is not None and server is not None:
            placed_here = tuple(name for name in document.structure[site][server] if name in included)
            structure.setdefault(site, {})[server] = placed_here
    roles = {name: document.roles[name] for name in included}
    likes = {role.like or "" for role in roles.values()}
    return model.Document(
        schema=document.schema,
        general=document.general,
        aliases=document.aliases,
        templates={name: document.templates[name] for name in likes if name in document.templates},
        sites={name: document.sites[name] for name in structure if name in document.sites},
        servers={name: document.servers[name] for _, name in placements if name and name in document.servers},
        roles=roles,
        structure=structure,
    )


def _tagged_roles(index: document_index.Index, tags: set[str]) -> dict[names.RoleName, model.Role]:
    """Return the roles that have one of the tags, directly or through a template that they do not override."""
    if not tags:
        return {}
    templates = dict(index.templates.with_tags(tags))
    return {
        name: role
        for name, role in index.roles.with_tags(tags.union(map(document_index.like_tag, templates)))
        if not tags.isdisjoint(document_index.role_tags(_with_template(role, templates.get(role.like or ""))))
    }


def _with_template(role: model.Role, template: model.Template | None) -> model.Role:
    if template is None:
        return role
    group = template.group if role.group is None else role.group
    return model.Role(type=role.type or template.type, group=group, params={**template.params, **role.params})


def _candidate_parent_servers(
    index: document_index.Index, own: Collection[names.SiteName]
) -> Iterator[tuple[names.SiteName, names.ServerName]]:
    """Yield the servers of other sites that can be a parent, in the order of `topology.parents`."""
    for site, _ in index.sites.with_tags({document_index.ROUTED}):
        placed = {} if site in own else index.structure.by_names((site,)).get(site, {})
        for name, server in index.servers.by_names(placed).items():
            if public_addresses.of_server(server) is not None or expansion.control_address(server) != model.AUTO:
                yield site, name


def _copy_placements(
    index: document_index.Index,
    structure: _Structure,
    roles: Mapping[names.RoleName, model.Role],
    wanted: set[str],
) -> None:
    """Add the servers and roles named in `wanted` to `structure`, in their places in the whole document."""
    for site, servers in index.structure.containing(wanted):
        for server, placed in servers.items():
            if server in wanted or not wanted.isdisjoint(placed):
                structure.setdefault(site, {})[server] = tuple(name for name in placed if name in roles)


def _document(
    index: document_index.Index,
    sites: Collection[names.SiteName],
    structure: _Structure,
    roles: Mapping[names.RoleName, model.Role],
) -> model.Document:
    return msgspec.structs.replace(
        index.settings,
        templates=index.templates.by_names({role.like or "" for role in roles.values()}),
        sites=index.sites.by_names({*sites, *structure}),
        servers=index.servers.by_names(server for servers in structure.values() for server in servers),
        roles=dict(sorted(roles.items())),
        structure={site: dict(sorted(structure[site].items())) for site in sorted(structure)},
    )


def _referenced_names(roles: Iterable[expansion.PlacedRole]) -> set[names.RoleName]:
    """Return the names in the references of these roles, whether or not the references resolve."""
    distinct = {id(placed.params): placed.params for placed in roles if placed.type in references.PROGRAMS}
    return {references.role_of(one) for params in distinct.values() for one in references.in_params(params)}


def _standby_groups(roles: Iterable[expansion.PlacedRole]) -> Iterator[str]:
    return (one.group for one in roles if one.group and one.running and _is_standby_program(one))


def _standby_servers(roles: Iterable[expansion.PlacedRole]) -> Iterator[names.ServerName]:
    named = (one.params.get("standby_on") for one in roles if _is_standby_program(one))
    return (names.ServerName(name) for name in named if isinstance(name, str))


def _is_standby_program(placed: expansion.PlacedRole) -> bool:
    return placed.type == references.PROCESS and "standby" in placed.params
