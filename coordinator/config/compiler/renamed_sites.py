"""Recognises a renamed site whose servers have generated names, and would therefore all look new.

The site is taken for renamed if it is the only new site with the addresses of a site that the document no longer has,
and if only one such site has those addresses. In every other case, the document must list the old name in `former`.
"""

import collections
from collections.abc import Iterable, Mapping

import msgspec

from coordinator import names
from coordinator.config import findings
from coordinator.config.compiler import layout, placeholders, running, source, values


def with_former_names(document: source.SourceDocument, system: running.System) -> source.SourceDocument:
    """Return the document with `former` set for each site that has certainly been renamed."""
    if not any(site.like or site.servers for site in document.sites.values()):
        return document
    old = system.known
    stated = {name for site in document.sites.values() for name in site.former}
    removed = sorted(old.sites.keys() - document.sites.keys() - stated)
    added = {name: site for name, site in document.sites.items() if name not in old.sites and not site.former}
    if not removed or not added:
        return document
    addresses = _addresses(msgspec.structs.replace(document, sites=added), system)
    sources = collections.defaultdict(list)
    for name in removed:
        servers = (old.servers[server] for server in old.structure.get(name, ()))
        sources[_fingerprint(one.interfaces for one in servers)].append(name)
    counts = collections.Counter(addresses.values())
    renamed = {
        name: msgspec.structs.replace(added[name], former=(sources[found][0],))
        for name, found in addresses.items()
        if found and counts[found] == len(sources[found]) == 1
    }
    system.is_consulted |= bool(renamed)
    return msgspec.structs.replace(document, sites={**document.sites, **renamed})


def _addresses(
    document: source.SourceDocument, system: running.System
) -> dict[names.SiteName, frozenset[str]]:
    """Return the addresses of each site whose servers are all unknown to the system. Errors are left to the compilation."""
    collector = findings.Findings()
    servers = system.known.servers
    try:
        generated = layout.of(document, collector)
        shared = values.Shared(document, generated, collector)
        return {
            names.SiteName(name): _fingerprint(
                values.server_context(shared, one).value(
                    one.settings.interfaces, placeholders.Filler.COMPILER
                )
                for one in site.servers.values()
            )
            for name, site in generated.sites.items()
            if all(
                one.name not in servers and one.name != key and key not in servers
                for key, one in site.servers.items()
            )
        }
    except layout.LimitError:
        return {}


def _fingerprint(interfaces: Iterable[Mapping[str, object]]) -> frozenset[str]:
    return frozenset(str(address) for one in interfaces for address in one.values())
