"""Static rules about sites, servers and the placement of roles: S04, S07, S09, S10, S11, S12, S14, S16, S17."""

import ipaddress
from collections.abc import Collection, Iterator, Mapping

import msgspec

from coordinator import names
from coordinator.config import core_params, findings, model, networks
from coordinator.config.rules import rule_input

_MIC_COUNTS = (1, 3, 5)
_Address = ipaddress.IPv4Address | ipaddress.IPv6Address


def masters(document: model.Document) -> list[names.SiteName]:
    """Sites of type `master`, sorted."""
    return sorted(name for name, site in document.sites.items() if site.type != "communication")


def one_master(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """S04: exactly one master site."""
    have = masters(judged.document)
    if not have and not judged.doubt.fields("sites", "type"):
        collector.error(
            "S04", ("sites",), "no site is the master site", "give one the type master_communication"
        )
    for name in have[1:]:
        path = ("sites", name, "type")
        collector.error("S04", path, f"{have[0]} is the master site already", "there is exactly one")


def interfaces(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """S07: named interfaces exist on their server."""
    for name, server in judged.document.servers.items():
        have = ", ".join(sorted(server.interfaces))
        if not server.interfaces:
            collector.error("S07", ("servers", name, "interfaces"), f"the server {name} has no interface")
        elif server.control is None and len(server.interfaces) > 1:
            hint = f"add control: {min(server.interfaces)}"
            collector.error("S07", ("servers", name), f"which interface is its control? (have {have})", hint)
        elif server.control is not None and server.control not in server.interfaces:
            hint = collector.near(server.control, server.interfaces, f"it has {have}")
            collector.error(
                "S07", ("servers", name, "control"), f"no interface is called {server.control!r}", hint
            )
        for alias in server.former.keys() - server.interfaces.keys():
            hint = collector.near(alias, server.interfaces)
            collector.error(
                "S07", ("servers", name, "former", alias), f"no interface is called {alias!r}", hint
            )
    for placed in rule_input.enabled(judged):
        known = judged.document.servers.get(placed.server) if placed.server else None
        if (
            known
            and known.interfaces
            and placed.interface not in known.interfaces
            and placed.interface != known.control
        ):
            hint = collector.near(
                placed.interface, known.interfaces, f"it has {', '.join(sorted(known.interfaces))}"
            )
            path = rule_input.written_at(judged, placed, "interface")
            collector.error(
                "S07", path, f"the server {placed.server} has no interface {placed.interface!r}", hint
            )


def mics(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """S09: mic runs on the master site only, with a number of instances that allows a majority."""
    allowed = masters(judged.document)[:1]
    have = judged.expanded.by_type.get(core_params.MIC, ())
    for placed in have:
        if allowed and placed.site in judged.document.sites and placed.site not in allowed:
            hint = f"place it on {allowed[0]}"
            collector.error(
                "S09", _spot(judged, placed.name), f"{placed.name} is a mic away from the master site", hint
            )
    if len(have) not in _MIC_COUNTS and not judged.doubt.sites.intersection(allowed or judged.document.sites):
        hint = "an even number of them survives no more than one less" if have else "add a role of type mic"
        path = ("roles", max(placed.name for placed in have)) if have else ("roles",)
        missing = findings.Finding(
            "S09", "error", path, f"mic runs as 1, 3 or 5 instances (got {len(have)})", hint
        )
        collector.add(_or_misspelt(judged, core_params.MIC, missing))


def ics(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """S10: every site has an ic, unless the system has only mic."""
    sites = judged.document.sites
    if len(sites) == 1 and all(site.type == "master" for site in sites.values()):
        return
    with_ic = {placed.site for placed in judged.expanded.by_type.get(core_params.IC, ())}
    for name in sites.keys() - with_ic - judged.doubt.sites:
        hint = "add a role of type ic and place it on one of its servers"
        missing = findings.Finding("S10", "error", ("sites", name), f"the site {name} has no ic", hint)
        collector.add(_or_misspelt(judged, core_params.IC, missing, name))


def dcs(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """S11: the master site has a dc."""
    for name in masters(judged.document)[:1]:
        if name not in judged.doubt.sites and not rule_input.of_type(judged, core_params.DC, name):
            message, hint = f"the master site {name} has no dc", "add a role of type dc"
            missing = findings.Finding("S11", "error", ("sites", name), message, hint)
            collector.add(_or_misspelt(judged, core_params.DC, missing, name))


def _or_misspelt(
    judged: rule_input.Scope,
    kind: names.RoleTypeName,
    missing: findings.Finding,
    site: names.SiteName | None = None,
) -> findings.Finding:
    """The finding that a type is missing (on a site); placed at a role with a misspelt type, if there is one."""
    for placed in judged.doubt.misspelt.get(kind, ()):
        if site in {None, placed.site}:
            path = rule_input.written_at(judged, placed, "type")
            message = f"no role type {placed.type!r} is known, and {missing.message}"
            return msgspec.structs.replace(
                missing, path=path, message=message, hint=f"did you mean {kind!r}?"
            )
    return missing


def orders(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """S12: `order` is unique within its group."""
    owner: dict[tuple[str, str, str, int], str] = {}
    for placed in rule_input.enabled(judged):
        if placed.order is None or placed.site is None:
            continue
        key = (placed.site, placed.type, placed.group or "", placed.order)
        if owner.setdefault(key, placed.name) != placed.name:
            message = f"order {placed.order} is that of {owner[key]} already ({placed.type} on {placed.site})"
            collector.error("S12", ("roles", placed.name, "order"), message)


def addresses(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """S14: addresses are valid, belong to one server each, and are loopback addresses for all servers or none."""
    owner: dict[tuple[str, _Address], str] = {}
    private = networks.private_servers(judged.document)
    valid = list(_addresses(judged.document, collector))
    mixed = 0 < sum(address.is_loopback for _, address in valid) < len(valid)
    for path, address in valid:
        where = f"{path[1]} ({path[3]})"
        key = (private.get(names.ServerName(str(path[1])), networks.ROUTED), address)
        if owner.setdefault(key, where) != where:
            collector.error("S14", path, f"the address {address} is already used by {owner[key]}")
        if mixed and address.is_loopback:
            hint = "loopback is for trying out, and then for every server"
            collector.error("S14", path, f"{address} is loopback and others are not", hint)
        elif address.is_unspecified or address.is_multicast:
            collector.error("S14", path, f"{address} is no address of one server")


def _addresses(
    document: model.Document, collector: findings.Findings
) -> Iterator[tuple[findings.Path, _Address]]:
    for name, server in document.servers.items():
        for alias, text in server.interfaces.items():
            path = ("servers", name, "interfaces", alias)
            if (address := _address(text, path, collector)) is not None:
                yield path, address
        for alias, texts in server.former.items():
            for index, text in enumerate(texts):
                _address(text, ("servers", name, "former", alias, index), collector)


def _address(text: str, path: findings.Path, collector: findings.Findings) -> _Address | None:
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        collector.error(
            "S14", path, f"{text[:80]!r} is not an address", "write it as numbers: 10.1.0.11 or fd00::11"
        )
        return None


def domains(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """S16: sites serve existing domains, every domain is served, and only the master site serves the master domain."""
    document = judged.document
    known, master_sites = document.domains, masters(document)[:1]
    master = known.get(document.general.master_domain)
    above_master = set(_upwards(master.fqdn)) if master and master_sites else set()
    served = set()
    whole = not judged.doubt.fields("sites", "domains")
    for site, described in document.sites.items():
        for index, domain in enumerate(described.domains):
            path = ("sites", site, "domains", index)
            if domain not in known:
                hint = collector.near(domain, known, "add it to `domains`")
                collector.error("S16", path, f"no domain is called {domain!r}", hint)
                whole = False
                continue
            served.add(known[domain].fqdn.lower())
            if site not in master_sites and known[domain].fqdn.lower() in above_master:
                collector.error(
                    "S16", path, f"{domain} holds the master domain, which the master site serves alone"
                )
    _served(known, served if whole else {""}, collector)


def _served(known: Mapping[str, model.Domain], served: Collection[str], collector: findings.Findings) -> None:
    """S16: every domain is served once; where `served` is incomplete, the master domain stands for the missing names."""
    owner: dict[str, str] = {}
    for name, domain in known.items():
        fqdn = domain.fqdn.lower()
        if not any(above in served for above in _upwards(fqdn)):
            hint = "list it in a site's `domains`"
            collector.error("S16", ("domains", name), f"no site serves the domain {name}", hint)
        if owner.setdefault(fqdn, name) != name:
            collector.error("S16", ("domains", name, "fqdn"), f"{fqdn} is the domain {owner[fqdn]} already")


def _upwards(fqdn: str) -> Iterator[str]:
    """The name and its parent domains: a site that serves a domain also serves those below it."""
    labels = fqdn.lower().split(".")
    return (".".join(labels[start:]) for start in range(len(labels) + 1))


def requirements(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """S17: communication sites have the role types that the document requires."""
    for name, site in judged.document.sites.items():
        for kind in judged.document.requirements.every_communication_site:
            if site.type == "master" or name in judged.doubt.sites:
                continue
            if not rule_input.of_type(judged, kind, name):
                collector.error(
                    "S17", ("sites", name), f"the site {name} has no {kind}, which every one must have"
                )


def _spot(judged: rule_input.Scope, name: names.RoleName) -> findings.Path:
    placed = judged.expanded.roles[name]
    assert placed.site is not None
    assert placed.server is not None
    listed = judged.document.structure[placed.site][placed.server]
    return ("structure", placed.site, placed.server, listed.index(name))
