"""Determines which servers can reach each other over the network. The addresses of a private site are valid only
within that site.

The flat document marks a private site with a reserved label instead of a new key, because servers of earlier
releases reject unknown keys.
"""

from collections.abc import Iterable, Mapping

from tiercast_core import names
from tiercast_core.document import model, public_addresses

LABEL = "tiercast.network"
PRIVATE = "private"
ROUTED = ""
"""The network of all sites that are not private."""


def of_site(document: model.Document, site: names.SiteName | None) -> str:
    """Return the name of a site's network: the site's own name if it is private, and `ROUTED` otherwise."""
    definition = None if site is None else document.sites.get(site)
    return site if site and definition is not None and definition.labels.get(LABEL) == PRIVATE else ROUTED


@model.cached_on_argument
def private_servers(document: model.Document) -> Mapping[names.ServerName, str]:
    """Return the network of each server on a private site."""
    return {
        server: site for site, servers in document.structure.items() if of_site(document, site) for server in servers
    }


def private_servers_for_change(old: model.Document, new: model.Document) -> Mapping[names.ServerName, str]:
    """Map each server on a private site to its network, for a change from `old` to `new`. The network is taken from
    `new`, because the change may rename the site. For a server that the change removes, the network is taken from
    `old`.
    """
    removed = {server: network for server, network in private_servers(old).items() if server not in new.servers}
    return removed | dict(private_servers(new))


def reaches(document: model.Document, origin: names.SiteName | None, target: names.SiteName | None) -> bool:
    """Return whether a server on the site `origin` can connect to a server on the site `target`."""
    return origin == target or of_site(document, target) == ROUTED


def sites_with_address_overlap(document: model.Document, server: names.ServerName) -> list[str]:
    """Return the private sites that probably cannot reach a server, because they use its addresses themselves. The
    document has no netmasks, so each network is assumed to be a /24.
    """
    entry = document.servers[server]
    if public_addresses.of_server(entry):
        return []
    prefixes = {address.rpartition(".")[0] for address in entry.interfaces.values()} - {""}
    return sorted(
        {
            site
            for other, site in private_servers(document).items()
            for address in document.servers[other].interfaces.values()
            if address.rpartition(".")[0] in prefixes
        }
    )


def possible_client_servers(
    document: model.Document, targets: Iterable[names.ServerName]
) -> frozenset[names.ServerName] | None:
    """Return the servers that may connect to the interface addresses of `targets`, or None if all servers may. Other
    sites never use such an address if its site is private or its server has a public address.
    """
    sites, result = _listed_servers(document), set[names.ServerName]()
    for server in targets:
        if server in sites:
            if not (of_site(document, sites[server]) or public_addresses.of_server(document.servers.get(server))):
                return None
            if server not in result:
                result.update(document.structure[sites[server]])
    return frozenset(result)


@model.cached_on_argument
def _listed_servers(document: model.Document) -> Mapping[names.ServerName, names.SiteName]:
    return {server: site for site, servers in document.structure.items() for server in servers}
