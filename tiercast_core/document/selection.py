"""Selects servers and roles of a document by site, server name, label, template and application. The module is pure.

Every command and API operation that addresses several servers uses this module, so a selector means the same
everywhere. Different selectors narrow the selection. Several values of `site`, `server` or `like` widen it.
"""

import fnmatch
from collections.abc import Collection, Mapping

import msgspec

from tiercast import errors
from tiercast.api import findings
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import applications, expansion, model, topology
from tiercast_core.support import name_lists

QUOTED_CHARACTERS = 64


class Selector(msgspec.Struct, frozen=True):
    """The selectors of a request. Each is a comma-separated list, and an empty one selects everything."""

    site: str = ""
    """Site names or shell patterns."""
    server: str = ""
    """Server names or shell patterns."""
    label: str = ""
    """Conditions that must all hold: `key=value`, `key!=value`, or `key` for a label that is set."""
    like: str = ""
    """Template names or shell patterns. A value that matches no template is matched against role names."""
    application: str = ""
    """The name of one application. `like` sees only the roles of that application."""


class Selection(msgspec.Struct, frozen=True):
    """The servers and roles that a selector matches."""

    servers: frozenset[names.ServerName]
    roles: frozenset[names.RoleName] | None
    """The selected roles, or None if every role on the selected servers is selected."""


def select(
    expanded: expansion.Expanded, selector: Selector, visible_sites: Collection[names.SiteName] | None = None
) -> Selection:
    """Return the servers and roles that a selector matches. Only the sites in `visible_sites` are searched, or all
    sites if that argument is None.

    Raises `NotFoundError` for a label or template that no visible server has. An unknown site or server gives an
    empty selection instead, because scripts may filter a list by a name that does not exist yet.
    """
    document = expanded.document
    sites = {
        server: site
        for server, site in topology.site_by_server(document).items()
        if visible_sites is None or site in visible_sites
    }
    servers = {
        server for server, site in sites.items() if matches(site, selector.site) and matches(server, selector.server)
    }
    if selector.label:
        labels = {server: _labels(document, site, server) for server, site in sites.items()}
        for condition in name_lists.split(selector.label):
            servers &= _match_label(labels, condition)
    if not (selector.like or selector.application):
        return Selection(frozenset(servers), None)
    placed = [
        (server, role.name)
        for server in sites
        for role in expanded.by_server.get(server, ())
        if not selector.application or applications.of_role(document, role.name) == selector.application
    ]
    templates = {role: document.roles[role].like or "" for _, role in placed}
    matched = (_match_template_or_name(templates, pattern) for pattern in name_lists.split(selector.like))
    roles = frozenset[names.RoleName]().union(*matched) if selector.like else frozenset(templates)
    return Selection(frozenset(server for server, role in placed if role in roles and server in servers), roles)


def matches(name: str, patterns: str) -> bool:
    """Return whether a name matches one of the comma-separated shell patterns. An empty list matches every name."""
    return not patterns or any(fnmatch.fnmatchcase(name, pattern) for pattern in name_lists.split(patterns))


def unmatched(
    document: model.Document, selector: Selector, visible_sites: Collection[names.SiteName] | None = None
) -> tuple[str, ...]:
    """Return the site and server names or patterns that match nothing, as in `site=nroth`."""
    if not selector.site and not selector.server:
        return ()
    sites = {site for site in document.sites if visible_sites is None or site in visible_sites}
    servers = [server for server, site in topology.site_by_server(document).items() if site in sites]
    return tuple(
        f"{kind}={pattern}"
        for kind, patterns, known in (("site", selector.site, sites), ("server", selector.server, servers))
        for pattern in name_lists.split(patterns)
        if not any(fnmatch.fnmatchcase(name, pattern) for name in known)
    )


def _labels(document: model.Document, site: names.SiteName, server: names.ServerName) -> Mapping[str, str]:
    """Return a server's labels. A server inherits its site's labels and can override them."""
    return {**document.sites[site].labels, **document.servers[server].labels}


def _match_label(labels: Mapping[names.ServerName, Mapping[str, str]], condition: str) -> set[names.ServerName]:
    """Return the servers that meet one label condition: `key`, `key=value` or `key!=value`.

    Raises `NotFoundError` if no server has the label or the value. This also applies to `!=`, because a misspelt
    value would otherwise select every server.
    """
    left, equals, value = condition.partition("=")
    key, negated = left.removesuffix("!").strip(), bool(equals) and left.endswith("!")
    values = {server: own[key] for server, own in labels.items() if key in own}
    if not values:
        known = sorted({name for own in labels.values() for name in own})
        otherwise = (
            f"the labels in use are {wording.listing(known)}"
            if known
            else "add `labels` to a site or server in the document"
        )
        raise errors.NotFoundError(
            f"no site or server has the label {key[:QUOTED_CHARACTERS]!r}",
            hint=findings.suggest(key, known, otherwise),
        )
    servers = {server for server, own in values.items() if not equals or own == value.strip()}
    if not servers:
        known = sorted(set(values.values()))
        raise errors.NotFoundError(
            f"no site or server has the label {key}={value[:QUOTED_CHARACTERS]}",
            hint=findings.suggest(value, known, f"the values of {key} are {wording.listing(known)}"),
        )
    return labels.keys() - servers if negated else servers


def _match_template_or_name(templates: Mapping[names.RoleName, str], pattern: str) -> list[names.RoleName]:
    """Return the roles whose template matches the pattern or, if there are none, the roles whose name matches it."""
    roles = [role for role, template in templates.items() if template and fnmatch.fnmatchcase(template, pattern)]
    roles = roles or [role for role in templates if fnmatch.fnmatchcase(role, pattern)]
    if not roles:
        known = sorted(set(templates.values()) - {""})
        otherwise = (
            f"the templates in use are {wording.listing(known)}" if known else "run `tiercast roles` to list the roles"
        )
        raise errors.NotFoundError(
            f"no template or role matches {pattern[:QUOTED_CHARACTERS]!r}",
            hint=findings.suggest(pattern, known or list(templates), otherwise),
        )
    return roles
