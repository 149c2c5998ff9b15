"""A live document and the target side by side, with the state of the system that the rules of change need.

Pure: answers which roles moved, which keep state, where mic runs, which site is only renamed.
"""

from collections.abc import Iterator, Mapping

import msgspec

from coordinator import names, role
from coordinator.config import core_params, expansion, topology

Places = Mapping[names.ServerName, names.SiteName]


class Through(msgspec.Struct, frozen=True):
    """The ws that carried a request."""

    server: names.ServerName
    role: names.RoleName


class Entry(msgspec.Struct, frozen=True):
    """How the request for a change reached MIC, for D12."""

    through: Through | None = None
    """None where it is unknown."""
    local: bool = False
    """The request came from MIC's own machine, where no ws is needed."""


class Pair(msgspec.Struct, frozen=True):
    """One live document and the target, with the state of the system."""

    old: expansion.Expanded
    new: expansion.Expanded
    old_places: Places
    new_places: Places
    renamed: Mapping[names.SiteName, names.SiteName]
    """Old site names to new ones."""
    catalogue: role.Catalogue
    silent: frozenset[names.ServerName]
    """Servers without a link that may still run the old document."""
    members: frozenset[names.ServerName] | None
    attached: Mapping[names.RoleName, tuple[str, ...]]
    inhabited: Mapping[str, str]
    """By domain, the accounts and data kept in it, in words."""
    entry: Entry | None = None
    """None where `old` is not the active document: requests arrive through the active one."""
    away: frozenset[names.ServerName] = frozenset()
    """Servers without a link."""
    stepping: bool = False
    """`new` is a step of a migration, which lets the old state answer until every server knows the new one."""


def renamed_sites(
    old: expansion.Expanded, new: expansion.Expanded, old_places: Places, new_places: Places
) -> Mapping[names.SiteName, names.SiteName]:
    """Old site names to new ones: the new site names the old one in `former`, or both are the master site with a server in
    common, or the new one has most of the servers of a removed site.
    """
    result: dict[names.SiteName, names.SiteName] = {}
    masters = (master_site(old), master_site(new))
    came = new.document.sites.keys() - old.document.sites.keys()
    values = {former: name for name in sorted(came) for former in new.document.sites[name].former}
    for gone in sorted(old.document.sites.keys() - new.document.sites.keys()):
        servers = [server for server in old.document.structure.get(gone, ()) if server in old_places]
        kept = [new_places[server] for server in servers if new_places.get(server) in came]
        most = max(sorted(set(kept)), key=kept.count, default=None)
        if gone in values:
            result[gone] = values[gone]
        elif gone == masters[0] and masters[1] in kept:
            result[gone] = masters[1]
        elif most is not None and 2 * kept.count(most) > len(servers):
            result[gone] = most
    return result


def moved(pair: Pair) -> Iterator[tuple[expansion.PlacedRole, expansion.PlacedRole]]:
    """Roles that run on another server than before, as pairs of old and new."""
    for name in sorted(pair.old.roles.keys() & pair.new.roles.keys()):
        old, new = pair.old.roles[name], pair.new.roles[name]
        if old.running and new.running and old.server != new.server:
            yield old, new


def stateful(pair: Pair, placed: expansion.PlacedRole) -> bool:
    """Whether a role leaves data behind when it is removed; True where that is unknown."""
    if placed.type in core_params.STATEFUL:
        return True
    known = pair.catalogue.get(placed.type)
    if known is None:
        return placed.params.get("stateful") is True
    try:
        return known.stateful(known.read(placed.params))
    except msgspec.ValidationError:
        return True


def replaced_in_place(pair: Pair, new: expansion.PlacedRole) -> bool:
    """Whether a step puts a role that mirrors MIC where another one of its type runs already."""
    if not pair.stepping or new.type not in core_params.MIRRORS or new.server is None:
        return False
    there = pair.old.by_server.get(new.server, ())
    return any(placed.type == new.type and placed.running for placed in there)


def stood_by(old: expansion.PlacedRole, new: expansion.PlacedRole) -> bool:
    """Whether a role moves to the server on which it was standby before: MIC makes it active there once the one before
    has stopped.
    """
    return bool(old.lease) and old.params.get("standby_on") == new.server


def servers_of_mic(expanded: expansion.Expanded) -> tuple[names.ServerName, ...]:
    """The servers of mic, sorted; a server appears once for each instance."""
    result = (placed.server for placed in topology.instances(expanded, core_params.MIC))
    return tuple(sorted(server for server in result if server is not None))


def master_site(expanded: expansion.Expanded) -> names.SiteName | None:
    """The one site that is not a communication site."""
    sites = expanded.document.sites
    return next((name for name in sorted(sites) if sites[name].type != "communication"), None)


def master_moved(pair: Pair) -> bool:
    """Whether the master site is another site, not the same one renamed."""
    old, new = master_site(pair.old), master_site(pair.new)
    return old is not None and new is not None and pair.renamed.get(old, old) != new


def sites_with_ic(expanded: expansion.Expanded) -> frozenset[names.SiteName]:
    """Sites with an ic."""
    return frozenset(
        placed.site for placed in topology.instances(expanded, core_params.IC) if placed.site is not None
    )


def servers_on(places: Places, site: names.SiteName) -> list[names.ServerName]:
    """Servers of a site, sorted."""
    return sorted(server for server, other in places.items() if other == site)
