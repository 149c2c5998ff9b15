"""Supplies what a source document leaves out: the master site, the site types, the domains and the core roles.

Every default takes the place of a validation error, so no default changes a document that is valid without it. If
the running system has a value, that value is the default. Compiling a document for the system that it produced gives
the same system again.
"""

import ipaddress
import itertools
from collections.abc import Mapping

import msgspec

from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import core_params, exec_policy, initial_document, model, receivers, rollout_settings
from tiercast_core.document.compiler import core_roles, layout, listed_roles, running, source

_SECTIONS = frozenset({rollout_settings.ROLLOUT_LABEL, receivers.LABEL, *exec_policy.LABELS})
"""The labels of the master site that hold sections of the document, and therefore end with those sections."""


def apply(
    document: source.SourceDocument,
    generated: layout.Layout,
    system: running.RunningSystemLookup,
    collector: findings.Findings,
) -> source.SourceDocument:
    """Add the defaults to `generated`, and return the document with its master domain, domains and master site."""
    listings = listed_roles.place(document, generated, system, collector)
    roles = core_roles.CoreRoleCompleter(document, generated, system, listings, collector)
    master = _find_or_add_master_site(generated, system, roles)
    if master is not None and master.name not in document.sites:
        document = msgspec.structs.replace(
            document, sites={**document.sites, master.name: master.blueprint.layers[0][1]}
        )
    roles.complete(master)
    for site in generated.sites.values():
        site.type = site.type or (_master_type(site, system, roles) if site is master else "communication")
    return _with_domains(document, generated, master, system)


def _find_or_add_master_site(
    generated: layout.Layout, system: running.RunningSystemLookup, roles: core_roles.CoreRoleCompleter
) -> layout.Site | None:
    """Return the master site, and add it if the document does not describe it. Return None if the document declares
    the only candidate to be an ordinary site, which the static rules report.
    """
    sites = [site for _name, site in sorted(generated.sites.items())]
    if declared := next((site for site in sites if site.type not in {None, "communication"}), None):
        return declared
    name = system.master or initial_document.SITE
    candidates = itertools.chain(
        (site for site in sites if roles.is_declared(site, core_params.MIC)),
        (site for site in sites if site.name == name),
        (site for site in sites if site.type is None and roles.former_name(site) == name),
    )
    if site := next(candidates, None):
        return None if site.type else site
    flat = system.document.sites.get(names.SiteName(name), model.Site("master"))
    written = source.SourceSite(description=flat.description)
    site = generated.sites[name] = layout.Site(
        name, layout.ResolvedSiteTemplate(((("sites", name), written),)), carried_over_labels(flat), ()
    )
    generated.defaults.add(("sites", name))
    return site


def carried_over_labels(site: model.Site) -> dict[str, str]:
    """Return the labels that the running master site keeps if a document omits the site."""
    return {key: text for key, text in site.labels.items() if key not in _SECTIONS}


def _master_type(
    site: layout.Site, system: running.RunningSystemLookup, roles: core_roles.CoreRoleCompleter
) -> model.SiteType:
    if roles.has_non_core_roles(site):
        return "master_communication"
    return system.document.sites[names.SiteName(system.master)].type if system.master else "master"


def _with_domains(
    document: source.SourceDocument,
    generated: layout.Layout,
    master: layout.Site | None,
    system: running.RunningSystemLookup,
) -> source.SourceDocument:
    if document.general is not msgspec.UNSET:
        master_domain = document.general.master_domain
    else:
        first = master.domains[0] if master is not None and master.domains else initial_document.DOMAIN
        master_domain = system.document.general.master_domain or first
    served = {name for site in generated.sites.values() for name in site.domains or ()}
    written = dict(document.domains) or dict.fromkeys(sorted({master_domain, *served}), source.SourceDomain())
    if document.general is msgspec.UNSET:
        written.setdefault(master_domain, source.SourceDomain())
    if master is not None and master.domains is None:
        master.domains = (master_domain, *sorted(written.keys() - served - {master_domain}))

    def fqdn(name: str, parent: str) -> str:
        if (text := written.get(name, source.SourceDomain()).fqdn) is not msgspec.UNSET:
            return text
        known = system.document.domains.get(name)
        return known.fqdn if known else f"{name.replace('_', '-').rstrip('-')}.{parent}"

    root = fqdn(master_domain, initial_document.TOP_LEVEL_DOMAIN)
    domains = {
        name: model.Domain(root if name == master_domain else fqdn(name, root), domain.description)
        for name, domain in written.items()
    }
    return msgspec.structs.replace(document, general=model.General(master_domain), domains=domains)


def with_placeholder_address(
    servers: Mapping[str, model.Server], generated: layout.Layout
) -> Mapping[str, model.Server]:
    """Give an address to the server that stands for the unknown head office, if the layout has one. The address is
    unused, and is a loopback address if the other servers have such addresses (rule S14).
    """
    name = next((name for name, server in generated.servers.items() if server.is_stand_in), None)
    if name is None:
        return servers
    used = {text for other, server in servers.items() if other != name for text in server.interfaces.values()}
    is_local = any(text.startswith("127.") or text == "::1" for text in used)
    first = ipaddress.ip_address("127.0.0.1" if is_local else core_roles.STAND_IN_ADDRESS)
    address = next(text for step in itertools.count() if (text := str(first + step)) not in used)
    return {**servers, name: model.Server({layout.INTERFACE: address})}
