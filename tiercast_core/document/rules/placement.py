"""Static rules about sites, servers and the placement of roles: S04, S07, S09, S10, S11, S12, S14, S16, S17."""

import functools
import ipaddress
import operator
from collections.abc import Collection, Iterator, Mapping

import msgspec

from tiercast.api import findings
from tiercast.common import limits, wording
from tiercast_core import names
from tiercast_core.document import core_params, model, networks
from tiercast_core.document.rules import rule_input
from tiercast_core.support import dns_names

_MIC_COUNTS = (1, 3, 5)
_Address = ipaddress.IPv4Address | ipaddress.IPv6Address | str
"""An IP address, or a DNS name in lower case."""


def masters(document: model.Document) -> list[names.SiteName]:
    """Return the sorted names of the sites that are declared as the master site."""
    return sorted(name for name, site in document.sites.items() if site.type != "communication")


def check_one_master(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the document has exactly one master site (rule S04)."""
    master_sites = masters(judged.document)
    if not master_sites and not judged.doubt.has_unknown_field("sites", "type"):
        collector.error(
            "S04",
            ("sites",),
            "the document has no master site",
            "set `type: master_communication` on one site",
        )
    for name in master_sites[1:]:
        path = ("sites", name, "type")
        collector.error(
            "S04",
            path,
            f"the site {name} cannot be a master site, because {master_sites[0]} is already the master site",
            "a system has exactly one master site; set `type: communication` on all other sites",
        )


def check_interfaces(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that each interface that the document refers to exists on its server (rule S07)."""
    for name, server in judged.servers.items():
        interface_names = ", ".join(sorted(server.interfaces))
        if not server.interfaces:
            collector.error("S07", ("servers", name, "interfaces"), f"the server {name} has no interface")
        elif server.control is None and len(server.interfaces) > 1:
            hint = f"add `control: {min(server.interfaces)}`"
            collector.error(
                "S07",
                ("servers", name),
                f"the server {name} has several interfaces ({interface_names}), but does not set `control` to choose "
                "one for the server agent",
                hint,
            )
        elif server.control is not None and server.control not in server.interfaces:
            hint = collector.suggest(
                server.control, server.interfaces, f"the server's interfaces are {interface_names}"
            )
            collector.error(
                "S07",
                ("servers", name, "control"),
                f"the server {name} has no interface named {server.control!r}",
                hint,
            )
        for alias in server.former.keys() - server.interfaces.keys():
            hint = collector.suggest(alias, server.interfaces)
            collector.error(
                "S07",
                ("servers", name, "former", alias),
                f"the server {name} has no interface named {alias!r}",
                hint,
            )
    for placed in rule_input.enabled_roles(judged):
        server_definition = judged.document.servers.get(placed.server) if placed.server else None
        if (
            server_definition
            and server_definition.interfaces
            and placed.interface not in server_definition.interfaces
            and placed.interface != server_definition.control
        ):
            hint = collector.suggest(
                placed.interface,
                server_definition.interfaces,
                f"the server's interfaces are {', '.join(sorted(server_definition.interfaces))}",
            )
            path = rule_input.source_path_of(judged, placed, "interface")
            collector.error(
                "S07", path, f"the server {placed.server} has no interface named {placed.interface!r}", hint
            )


def check_mics(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the coordinator runs only on the master site, with a number of instances that allows a majority
    (rule S09).
    """
    allowed = masters(judged.document)[:1]
    coordinators = judged.expanded.by_type.get(core_params.MIC, ())
    for placed in coordinators:
        if allowed and placed.site in judged.document.sites and placed.site not in allowed:
            hint = f"place the coordinator on a server of the site {allowed[0]}"
            collector.error(
                "S09",
                _placement_path(judged, placed.name),
                f"the coordinator {placed.name} must run on the master site",
                hint,
            )
    if len(coordinators) not in _MIC_COUNTS and not judged.doubt.sites.intersection(allowed or judged.document.sites):
        hint = (
            (
                "add or remove a coordinator; an even number of coordinators tolerates no more failures than the next "
                "lower odd number"
            )
            if coordinators
            else "add a role of type mic"
        )
        path = ("roles", max(placed.name for placed in coordinators)) if coordinators else ("roles",)
        missing = findings.Finding(
            "S09",
            "error",
            path,
            f"the document has {wording.count(len(coordinators), 'coordinator')} (role type mic), but "
            "must have 1, 3 or 5",
            hint,
        )
        collector.add(_missing_role_finding(judged, core_params.MIC, missing))


def check_ics(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that every site has a site relay, unless the only site is of type `master` (rule S10)."""
    sites = judged.document.sites
    if len(sites) == 1 and all(site.type == "master" for site in sites.values()):
        return
    with_ic = {placed.site for placed in judged.expanded.by_type.get(core_params.IC, ())}
    for name in sites.keys() - with_ic - judged.doubt.sites:
        hint = "add a role of type ic and place it on one of the site's servers"
        missing = findings.Finding(
            "S10", "error", ("sites", name), f"the site {name} has no site relay (role type ic)", hint
        )
        collector.add(_missing_role_finding(judged, core_params.IC, missing, name))


def check_dcs(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the master site has a domain centre (rule S11)."""
    for name in masters(judged.document)[:1]:
        if name not in judged.doubt.sites and not rule_input.count_of_type(judged, core_params.DC, name):
            message = f"the master site {name} has no domain centre (role type dc)"
            hint = "add a role of type dc"
            missing = findings.Finding("S11", "error", ("sites", name), message, hint)
            collector.add(_missing_role_finding(judged, core_params.DC, missing, name))


def _missing_role_finding(
    scope: rule_input.Scope,
    kind: names.RoleTypeName,
    missing: findings.Finding,
    site: names.SiteName | None = None,
) -> findings.Finding:
    """Return the error that reports a missing role of the required type `kind`. If a role's type looks like a
    misspelling of `kind`, the error points to that role.
    """
    for placed in scope.doubt.misspelt.get(kind, ()):
        if site in {None, placed.site}:
            path = rule_input.source_path_of(scope, placed, "type")
            message = f"the role type {placed.type!r} is unknown, and {missing.message}"
            return msgspec.structs.replace(missing, path=path, message=message, hint=f"did you mean {kind!r}?")
    return missing


def check_orders(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that no two roles of a group have the same `order` (rule S12)."""
    owner: dict[tuple[str, str, str, int], str] = {}
    for placed in rule_input.enabled_roles(judged):
        if placed.order is None or placed.site is None:
            continue
        key = (placed.site, placed.type, placed.group or "", placed.order)
        if owner.setdefault(key, placed.name) != placed.name:
            message = (
                f"order {placed.order} is already used by {owner[key]}, another {placed.type} role on "
                f"the site {placed.site}"
            )
            collector.error("S12", ("roles", placed.name, "order"), message)


def check_addresses(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that each address is valid and belongs to only one server (rule S14). Also check that loopback
    addresses are not mixed with other addresses.
    """
    if _are_addresses_plain_unique(judged.document):
        return  # the usual case, which takes a fraction of the time of the search below
    owner: dict[tuple[str, _Address], str] = {}
    private = networks.private_servers(judged.document)
    valid = list(_addresses(judged.document, collector))
    mixed = 0 < sum(not isinstance(one, str) and one.is_loopback for _, one in valid) < len(valid)
    for path, address in valid:
        where = f"{path[1]} ({path[3]})"
        key = (private.get(names.ServerName(str(path[1])), networks.ROUTED), address)
        if owner.setdefault(key, where) != where:
            collector.error("S14", path, f"the address {address} is already used by {owner[key]}")
        if isinstance(address, str):
            continue
        if mixed and address.is_loopback:
            hint = (
                "give this server an address that the others can reach; to try Tiercast on one machine, use loopback "
                "addresses for all servers"
            )
            collector.error("S14", path, f"{address} is a loopback address, so the other servers cannot reach it", hint)
        elif address.is_unspecified or address.is_multicast:
            collector.error(
                "S14", path, f"{address} is a wildcard or multicast address, which cannot identify a server"
            )


def _are_addresses_plain_unique(document: model.Document) -> bool:
    private, servers = networks.private_servers(document), document.servers
    current = [
        (private.get(name), _normalise_address(text))
        for name, server in servers.items()
        for text in server.interfaces.values()
        if text != model.AUTO
    ]
    former = [text for server in servers.values() if server.former for some in server.former.values() for text in some]
    return (
        all(map(operator.itemgetter(1), current))
        and len(set(current)) == len(current)
        and all(map(_normalise_address, former))
    )


@functools.lru_cache(3 * limits.SERVERS)  # a migration has two for each server
def _normalise_address(text: str) -> str:
    """Return the standard notation of an address. Return an empty string for an invalid or special address."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return "" if dns_names.find_problem(text) else text.lower()
    return "" if address.is_loopback or address.is_unspecified or address.is_multicast else str(address)


def _addresses(document: model.Document, collector: findings.Findings) -> Iterator[tuple[findings.Path, _Address]]:
    for name, server in document.servers.items():
        for alias, text in server.interfaces.items():
            path = ("servers", name, "interfaces", alias)
            if text != model.AUTO and (address := _address(text, path, collector)) is not None:
                yield path, address
        for alias, texts in server.former.items():
            for index, text in enumerate(texts):
                _address(text, ("servers", name, "former", alias, index), collector)


def _address(text: str, path: findings.Path, collector: findings.Findings) -> _Address | None:
    if problem := dns_names.find_problem(text):
        collector.error("S14", path, problem, "write an address such as 10.1.0.11, fd00::11 or hq.acme.example")
        return None
    return text.lower() if dns_names.is_name(text) else ipaddress.ip_address(text)


def check_domains(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that sites serve only existing domains, that every domain is served, and that only the master site
    serves the master domain (rule S16).
    """
    document = judged.document
    known, master_sites = document.domains, masters(document)[:1]
    master = known.get(document.general.master_domain)
    above_master = set(_with_parent_domains(master.fqdn)) if master and master_sites else set()
    served = set()
    all_known = not judged.doubt.has_unknown_field("sites", "domains")
    for site, definition in document.sites.items():
        for index, domain in enumerate(definition.domains):
            path = ("sites", site, "domains", index)
            if domain not in known:
                hint = collector.suggest(domain, known, "define the domain under `domains`")
                collector.error("S16", path, f"there is no domain named {domain!r}", hint)
                all_known = False
                continue
            served.add(known[domain].fqdn.lower())
            if site not in master_sites and known[domain].fqdn.lower() in above_master:
                collector.error(
                    "S16",
                    path,
                    f"only the master site may serve the domain {domain}, because it is the master domain or a parent "
                    "of the master domain",
                )
    _check_domains_served(known, served if all_known else {""}, collector)


def _check_domains_served(
    known: Mapping[str, model.Domain], served: Collection[str], collector: findings.Findings
) -> None:
    """Check that every domain is served by a site and has a unique `fqdn` (rule S16). A site that serves the root
    domain serves all domains.
    """
    owner: dict[str, str] = {}
    for name, domain in known.items():
        fqdn = domain.fqdn.lower()
        if not any(above in served for above in _with_parent_domains(fqdn)):
            hint = "list the domain in a site's `domains`"
            collector.error("S16", ("domains", name), f"no site serves the domain {name}", hint)
        if owner.setdefault(fqdn, name) != name:
            collector.error(
                "S16",
                ("domains", name, "fqdn"),
                f"the fqdn {fqdn} is already used by the domain {owner[fqdn]}",
            )


def _with_parent_domains(fqdn: str) -> Iterator[str]:
    """Yield a domain name followed by each of its parent domains. A site that serves any of these domains also
    serves the given domain.
    """
    labels = fqdn.lower().split(".")
    return (".".join(labels[start:]) for start in range(len(labels) + 1))


def check_requirements(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that each communication site has the role types that the document requires (rule S17)."""
    required = judged.document.requirements.every_communication_site
    present = {(kind, placed.site) for kind in required for placed in judged.expanded.by_type.get(kind, ())}
    for name, site in judged.document.sites.items():
        for kind in required:
            if site.type == "master" or name in judged.doubt.sites:
                continue
            if (kind, name) not in present:
                collector.error(
                    "S17",
                    ("sites", name),
                    f"the site {name} has no role of type {kind}, but `requirements` says that every communication "
                    "site must have one",
                )


def _placement_path(scope: rule_input.Scope, name: names.RoleName) -> findings.Path:
    placed = scope.expanded.roles[name]
    assert placed.site is not None
    assert placed.server is not None
    listed = scope.document.structure[placed.site][placed.server]
    return ("structure", placed.site, placed.server, listed.index(name))
