"""Determines which sites an account can see. An account sees the sites that serve its domain. If the account is
limited to certain sites, that limit applies as well.

- A site serves the domains that it lists. A domain that no site lists is served by the sites that list its nearest
  parent domain (rule S16).
- A restricted account sees neither names nor counts from other sites. It therefore cannot see rollouts, because
  their counts include all sites. It cannot see unassigned servers either.
- A hidden item is reported as not found.
"""

from collections.abc import Mapping

from coordinator.auth import accounts
from coordinator.request import context
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import admin_access, model, selection, topology


def sites(ctx: context.RequestContext, person: accounts.Person) -> frozenset[names.SiteName] | None:
    """Return the sites that this account may see, or None for all sites."""
    document = ctx.state.document
    limited = None if person.sites is None else sites_within(document, person.sites)
    if person.domain == ctx.master_domain or person == accounts.NOBODY:
        return limited
    served = sites_serving(document, person.domain)
    return served if limited is None else served & limited


def check_may_act(
    ctx: context.RequestContext, person: accounts.Person, server: names.ServerName | None, role: str = ""
) -> None:
    """Raise `NotAllowedError` unless the account may act on a server or, if `role` is given, on just that role of it.

    An account that is limited to sites must not act on anything that serves the whole system. A command reaches the
    whole machine, with the keys and tokens that such a role holds there.
    """
    if person.sites is None:
        return
    expanded, hint = ctx.state.expanded, "use an account without a site limit, or ask an administrator"
    limit = f"your account is limited to the sites {person.sites}"
    if server is not None and topology.site_by_server(expanded.document).get(server) not in (sites(ctx, person) or ()):
        raise errors.NotAllowedError(f"{server} is at another site, but {limit}", hint=hint)
    if role:
        reached = [expanded.roles[names.RoleName(role)]] if role in expanded.roles else []
    else:
        reached = [] if server is None else list(expanded.by_server.get(server, ()))
    for placed in reached:
        if admin_access.is_system_wide_role(expanded, placed):
            subject = placed.name if role else f"{server} runs {placed.name}, which"
            raise errors.NotAllowedError(f"{subject} serves the whole system, but {limit}", hint=hint)


def sites_within(document: model.Document, limit: accounts.Sites) -> frozenset[names.SiteName]:
    """Return the sites that an account's site limit selects. A label in the limit is matched against the labels
    of sites, not those of servers.
    """
    return frozenset(
        name
        for patterns, labels in limit.choices
        for name, site in document.sites.items()
        if selection.matches(name, patterns)
        and (not labels or all(_meets_label_condition(site.labels, condition) for condition in labels.split(",")))
    )


def _meets_label_condition(labels: Mapping[str, str], condition: str) -> bool:
    key, equals, value = condition.partition("=")
    if not equals:
        return key in labels
    return labels.get(key[:-1]) != value if key.endswith("!") else labels.get(key) == value


def sites_serving(document: model.Document, domain: str) -> frozenset[names.SiteName]:
    """Return the sites that serve a domain."""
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
