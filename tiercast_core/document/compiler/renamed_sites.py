"""Recognises a renamed site whose servers have generated names, and would therefore all look new.

A new site continues a site that the document no longer has in two cases:

- The running system has recorded a former name of that site, which the new site lists in `former`.
- The new site has no `former`, and has that site's addresses. Either no other site has those addresses, or the new
  name is one of the site's former names.

The second case is an inference, which `changes.site_renames` checks.
"""

import collections
from collections.abc import Collection, Iterable, Mapping

import msgspec

from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.document.compiler import layout, placeholders, running, source, values


def with_former_names(document: source.SourceDocument, system: running.RunningSystemLookup) -> source.SourceDocument:
    """Return the document with `former` set for each site that continues a site of the running system."""
    if not any(site.like or site.servers for site in document.sites.values()):
        return document
    old = system.untracked_document
    stated = {name for site in document.sites.values() for name in site.former}
    removed = sorted(old.sites.keys() - document.sites.keys() - stated)
    added = {name: site for name, site in document.sites.items() if name not in old.sites}
    if not removed or not added:
        return document
    unstated = {name: site for name, site in added.items() if not (site.former or site.new)}
    sources = _match_sites_by_address(
        old, removed, _addresses(msgspec.structs.replace(document, sites=unstated), system)
    )
    for name, site in added.items():
        if site.former and old.sites.keys().isdisjoint(site.former):
            sources[name] = [one for one in removed if not set(site.former).isdisjoint(old.sites[one].former)]
    counts = collections.Counter(one for found in sources.values() for one in found)
    renamed = {
        name: msgspec.structs.replace(added[name], former=(*added[name].former, found[0]))
        for name, found in sources.items()
        if len(found) == 1 == counts[found[0]]
    }
    system.is_consulted |= bool(renamed)
    return msgspec.structs.replace(document, sites={**document.sites, **renamed})


def addresses_of(document: model.Document, site: names.SiteName) -> frozenset[str]:
    """Return the addresses of all servers of a site."""
    return _address_set(document.servers[server].interfaces for server in document.structure.get(site, ()))


def _match_sites_by_address(
    old: model.Document, removed: Collection[names.SiteName], added: Mapping[names.SiteName, frozenset[str]]
) -> dict[names.SiteName, list[names.SiteName]]:
    """Return the removed sites that the addresses of each added site point to."""
    owners = collections.defaultdict(list)
    for name in old.sites:
        owners[addresses_of(old, name)].append(name)
    result = {}
    for name, addresses in added.items():
        found = owners[addresses] if addresses - {model.AUTO} else []
        found = [one for one in found if name in old.sites[one].former] or found
        if len(found) == 1 and found[0] in removed:
            result[name] = found
    return result


def _addresses(
    document: source.SourceDocument, system: running.RunningSystemLookup
) -> dict[names.SiteName, frozenset[str]]:
    """Return the addresses of each site whose servers are all unknown to the system. Errors are left to the
    compilation.
    """
    collector = findings.Findings()
    servers = system.untracked_document.servers
    try:
        generated = layout.build(document, collector)
        shared = values.SharedState(document, generated, collector)
        return {
            names.SiteName(name): _address_set(
                values.server_context(shared, one).value(
                    one.settings.interfaces, placeholders.FillingComponent.COMPILER
                )
                for one in site.servers.values()
            )
            for name, site in generated.sites.items()
            if all(
                one.name not in servers and one.name != key and key not in servers for key, one in site.servers.items()
            )
        }
    except layout.LimitError:
        return {}


def _address_set(interfaces: Iterable[Mapping[str, object]]) -> frozenset[str]:
    return frozenset(str(address) for one in interfaces for address in one.values())
