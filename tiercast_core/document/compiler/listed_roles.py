"""Places the roles that servers list in their own `roles` field.

A role that one server lists keeps its name. If several servers list it, each gets a copy. A role that already runs
keeps its name in both cases, because the name identifies its data.
"""

import collections
from collections.abc import Iterator, Mapping, Sequence

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core.document.compiler import layout, running, source, type_names

Listing = tuple[layout.Server, findings.Path]
"""A server that lists a role, and the source path of the list item."""
CoreListings = Mapping[tuple[str, str], Sequence[Listing]]
"""The servers that list a core role by the name of its type, by site and core type."""


def place(
    document: source.SourceDocument,
    generated: layout.Layout,
    system: running.RunningSystemLookup,
    collector: findings.Findings,
) -> CoreListings:
    """Place the listed roles that the document defines, and return the listings of core roles that it does not."""
    listings: dict[layout.Role, list[Listing]] = collections.defaultdict(list)
    core: dict[tuple[str, str], list[Listing]] = collections.defaultdict(list)
    for count, (site, key, (server, path)) in enumerate(_listed(generated, collector), 1):
        layout.check_count("roles", count, limits.ROLES, path)
        role = site.roles.get(key) or (generated.roles.get(key) if key in document.roles else None)
        if role is not None and role.server is None:
            listings[role].append((server, path))
        elif role is not None or key in document.roles or key in site.blueprint.roles:
            message = f"the role {key} is already placed by `{'structure' if role else 'run_on'}`"
            collector.error("S05", path, message, "place the role in only one way")
        elif key in type_names.CORE_TYPES:
            core[site.name, type_names.CORE_TYPES[key]].append((server, path))
        else:
            known = [*site.roles, *document.roles, *type_names.CORE_TYPES]
            hint = collector.suggest(key, known, "define the role under `roles`")
            collector.error("S05", path, f"there is no role named {key!r}", hint)
    for role, places in listings.items():
        _place(role, places, generated, system, collector)
    return core


def _listed(generated: layout.Layout, collector: findings.Findings) -> Iterator[tuple[layout.Site, str, Listing]]:
    for _name, server in sorted(generated.servers.items()):
        keys = server.settings.roles if isinstance(server.settings, source.SiteServer) else None
        seen = set()
        for index, key in enumerate(keys or ()):
            assert server.site is not None
            path = (*server.listed_at, index)
            if key in seen:
                collector.error("S05", path, f"the server lists the role {key} twice")
            else:
                seen.add(key)
                yield server.site, key, (server, path)


def _place(
    role: layout.Role,
    places: Sequence[Listing],
    generated: layout.Layout,
    system: running.RunningSystemLookup,
    collector: findings.Findings,
) -> None:
    key = role.definition.key
    generated.roles.pop(role.name, None)
    if role.site is not None:
        del role.site.roles[key]
    per_site = collections.Counter(server.site for server, _path in places)
    for server, path in places:
        assert server.site is not None
        name = layout.format_name(layout.SELECTED_PATTERN, server=server.name, role=key)
        is_copy = len(places) > 1 or (name in system.server_of and name not in generated.roles)
        if not is_copy or system.server_of.get(role.name) == server.name:
            name = role.name
        placed = layout.Role(name, role.definition, server.site, server, path, role.of_site)
        server.roles.append(placed)
        server.selected[key] = placed
        if per_site[server.site] == 1:
            server.site.roles[key] = placed
        if (other := generated.roles.setdefault(name, placed)) is not placed:
            used_by = findings.format_path(other.definition.layers[0][0])
            message = f"the generated role name {name} is already used by {used_by}"
            collector.error("S03", path, message, "rename one of the two roles")
