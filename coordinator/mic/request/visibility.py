"""The part of the system that accounts of other domains see: the sites that serve their domain.

A site serves the domains that it lists; a domain that no site lists is served by the sites that list its nearest
parent domain (rule S16). Of other sites these accounts see neither names nor counts, hence no rollout, whose counts
include all sites, and no parked server. Law: whatever they see is on a site that serves their domain; a hidden item
is answered as not found.
"""

from coordinator import names
from coordinator.config import model
from coordinator.domains import accounts
from coordinator.mic.request import context


def sites(ctx: context.RequestContext, person: accounts.Person) -> frozenset[names.SiteName] | None:
    """The sites that this account sees; None for all."""
    if person.domain == ctx.master_domain or person == accounts.NOBODY:
        return None
    return serving(ctx.state.document, person.domain)


def serving(document: model.Document, domain: str) -> frozenset[names.SiteName]:
    """Sites that serve a domain."""
    known = document.domains.get(domain)
    by_fqdn = {item.fqdn.lower(): name for name, item in document.domains.items()}
    fqdn = "" if known is None else known.fqdn.lower()
    while fqdn:
        near = by_fqdn.get(fqdn)
        result = frozenset(name for name, site in document.sites.items() if near in site.domains)
        if result:
            return result
        fqdn = fqdn.partition(".")[2]
    return frozenset()
