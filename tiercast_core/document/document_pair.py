"""Defines the input of the change rules: a document that is currently in use, the document that should replace it,
and the state of the system.

The helper functions work out which roles move, which roles keep data, where the coordinator runs, and which sites
are only renamed.
"""

from collections.abc import Iterator, Mapping

import msgspec

from tiercast_core import names, role
from tiercast_core.document import core_params, expansion, references, standby, topology

Places = Mapping[names.ServerName, names.SiteName]


class EntryRole(msgspec.Struct, frozen=True):
    """The web role through which a request reached the coordinator."""

    server: names.ServerName
    role: names.RoleName


class RequestOrigin(msgspec.Struct, frozen=True):
    """Describes how a change request reached the coordinator. Rule D12 uses this information to keep a change from
    locking out the administrator who makes it.
    """

    through: EntryRole | None = None
    """The web role that forwarded the request, or None if it is not known."""
    local: bool = False
    """Whether the request came from the coordinator's own machine, which needs no web server."""


class ChangeRuleInput(msgspec.Struct, frozen=True):
    """The input of a change rule: a document that some server currently uses (`old`), the document that should
    replace it (`new`), and the state of the system.
    """

    old: expansion.Expanded
    new: expansion.Expanded
    old_places: Places
    new_places: Places
    renamed: Mapping[names.SiteName, names.SiteName]
    """The new name of each renamed site."""
    catalogue: role.Catalogue
    silent: frozenset[names.ServerName]
    """The offline servers that may still run the old document."""
    members: frozenset[names.ServerName] | None
    attached: Mapping[names.RoleName, tuple[str, ...]]
    inhabited: Mapping[str, str]
    """A description of the accounts and data in each domain."""
    entry: RequestOrigin | None = None
    """How the change request reached the coordinator. The field is None if `old` is not the active document,
    because requests arrive only through the endpoints of the active document.
    """
    away: frozenset[names.ServerName] = frozenset()
    """The offline servers."""
    stepping: bool = False
    """Whether `new` is a step of a migration. Such a step keeps the old settings working until every server knows
    the new settings.
    """


def renamed_sites(
    old: expansion.Expanded, new: expansion.Expanded, old_places: Places, new_places: Places
) -> Mapping[names.SiteName, names.SiteName]:
    """Return the new name of each renamed site. An old site counts as renamed to a new site in any of these cases:

    - The new site lists the old name in `former`.
    - Both sites are the master site of their document, and they share a server.
    - The new site has most of the old site's servers.
    """
    result: dict[names.SiteName, names.SiteName] = {}
    masters = (master_site(old), master_site(new))
    added_sites = new.document.sites.keys() - old.document.sites.keys()
    new_names = {former: name for name in sorted(added_sites) for former in new.document.sites[name].former}
    for removed_site in sorted(old.document.sites.keys() - new.document.sites.keys()):
        servers = [server for server in old.document.structure.get(removed_site, ()) if server in old_places]
        destinations = [new_places[server] for server in servers if new_places.get(server) in added_sites]
        most = max(sorted(set(destinations)), key=destinations.count, default=None)
        if removed_site in new_names:
            result[removed_site] = new_names[removed_site]
        elif removed_site == masters[0] and masters[1] in destinations:
            result[removed_site] = masters[1]
        elif most is not None and 2 * destinations.count(most) > len(servers):
            result[removed_site] = most
    return result


def moved_roles(rule_input: ChangeRuleInput) -> Iterator[tuple[expansion.PlacedRole, expansion.PlacedRole]]:
    """Yield the old and the new definition of each role that moves to another server."""
    return moved_between(rule_input.old, rule_input.new)


def moved_between(
    before: expansion.Expanded, after: expansion.Expanded
) -> Iterator[tuple[expansion.PlacedRole, expansion.PlacedRole]]:
    """Yield the old and the new definition of each running role that changes its server, sorted by name."""
    if before.document.structure == after.document.structure:
        return
    roles = before.roles
    for name in sorted([name for name, new in after.roles.items() if roles.get(name, new).server != new.server]):
        if roles[name].running and after.roles[name].running:
            yield roles[name], after.roles[name]


def is_stateful(catalogue: role.Catalogue, placed: expansion.PlacedRole) -> bool:
    """Return whether a role leaves data behind when it is removed. Return True if the answer is unknown."""
    if placed.type in core_params.STATEFUL:
        return True
    if placed.type in references.PROGRAMS:
        return standby.declares_data(placed.params)
    role_type = catalogue.get(placed.type)
    if role_type is None:
        return placed.params.get("stateful") is True
    try:
        return role_type.stateful(role_type.read(placed.params))
    except msgspec.ValidationError:
        return True


def needs_its_data(catalogue: role.Catalogue, old: expansion.PlacedRole, new: expansion.PlacedRole) -> bool:
    """Return whether a role must not move without its data. If only its `data_directory` has made a program stateful,
    the move itself may say `stateful: false`.
    """
    is_implied = old.type == references.PROCESS and standby.implies_data(old.params)
    return is_stateful(catalogue, old) and not (is_implied and new.params.get("stateful") is False)


def is_replaced_in_place(rule_input: ChangeRuleInput, new: expansion.PlacedRole) -> bool:
    """Return whether a site relay or domain centre replaces another role in a migration step. This is the case if
    the role's new server already runs a role of the same type.
    """
    if not rule_input.stepping or new.type not in core_params.MIRRORS or new.server is None:
        return False
    existing_roles = rule_input.old.by_server.get(new.server, ())
    return any(placed.type == new.type and placed.running for placed in existing_roles)


def moves_to_standby(old: expansion.PlacedRole, new: expansion.PlacedRole) -> bool:
    """Return whether a role is moving to the server on which its standby runs. In that case, the coordinator
    activates the standby after the old instance has stopped.
    """
    return bool(old.lease) and old.params.get("standby_on") == new.server


def servers_of_mic(expanded: expansion.Expanded) -> tuple[names.ServerName, ...]:
    """Return the server of each coordinator instance, sorted by name."""
    result = (placed.server for placed in topology.roles_of_type(expanded, core_params.MIC))
    return tuple(sorted(server for server in result if server is not None))


def master_site(expanded: expansion.Expanded) -> names.SiteName | None:
    """Return the master site, which is the one site that is not of type `communication`."""
    sites = expanded.document.sites
    return next((name for name in sorted(sites) if sites[name].type != "communication"), None)


def has_master_moved(rule_input: ChangeRuleInput) -> bool:
    """Return whether another site becomes the master site. Renaming the master site does not count."""
    old, new = master_site(rule_input.old), master_site(rule_input.new)
    return old is not None and new is not None and rule_input.renamed.get(old, old) != new


def sites_with_ic(expanded: expansion.Expanded) -> frozenset[names.SiteName]:
    """Return the sites that have a relay."""
    return frozenset(
        placed.site for placed in topology.roles_of_type(expanded, core_params.IC) if placed.site is not None
    )


def servers_on(places: Places, site: names.SiteName) -> list[names.ServerName]:
    """Return the sorted servers of a site."""
    return sorted(server for server, other in places.items() if other == site)
