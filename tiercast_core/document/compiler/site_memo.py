"""Remembers the filled-in roles of each site, so that the next compilation can skip the sites that have not changed.

A site's roles are filled in again if the site has changed, if anything that all sites share has changed, or if the
site's roles have looked up something on another site and the names or labels on that site have changed. The memo
never changes the result of a compilation.
"""

import collections
import hashlib
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from tiercast_core.document.compiler import layout, source, unused_variables, values


class SiteResult(msgspec.Struct, eq=False):
    """The result of filling in the roles of one site."""

    roles: list[Any] = []
    """The filled-in roles, in the order of the layout."""
    account: values.SiteUsage = msgspec.field(default_factory=values.SiteUsage)
    usage: unused_variables.Usage = msgspec.field(default_factory=unused_variables.Usage)
    has_findings: bool = False


class Fingerprints(msgspec.Struct, frozen=True):
    """Digests of the inputs of a compilation."""

    shared: bytes = b""
    """The digest of everything that any site can use, such as the templates and the top-level variables."""
    sites: Mapping[str | None, bytes] = {}
    """For each site, the digest of everything that its own roles can use."""
    outlines: Mapping[str | None, bytes] = {}
    """For each site, and under None for the whole system, the digest of what the roles of other sites can look up."""


class Memo:
    """The work of the last compilation that had no errors."""

    def __init__(self) -> None:
        self._last: tuple[Fingerprints, Mapping[str | None, SiteResult]] = (Fingerprints(), {})

    def reusable_results(self, now: Fingerprints) -> dict[str | None, SiteResult]:
        """Return the work of each site whose inputs are unchanged."""
        before, sites = self._last
        return {
            name: work
            for name, work in (sites.items() if now.shared == before.shared else ())
            if now.sites.get(name) == before.sites[name]
            and all(now.outlines.get(site) == before.outlines[site] for site in work.account.consulted)
        }

    def clear(self) -> bool:
        """Forget all work, and return whether there was any."""
        last, self._last = self._last, (Fingerprints(), {})
        return bool(last[1])

    def keep(self, now: Fingerprints, sites: Mapping[str | None, SiteResult]) -> None:
        """Remember a compilation. A site with warnings is left out, so that its warnings are reported again."""
        kept = {name: work for name, work in sites.items() if name in now.sites and not work.has_findings}
        self._last = (now, kept)


def fingerprints(shared: values.SharedState, others: object) -> Fingerprints:
    """Compute the digests of a compilation's inputs. `others` holds further inputs that all sites share."""
    document, generated = shared.document, shared.layout
    by_site: dict[layout.Site | None, list[layout.Role]] = collections.defaultdict(list)
    for role in generated.roles.values():
        by_site[role.site].append(role)
    definitions = {role.definition for role in generated.roles.values()}
    visible = {one: _digest(one.key, *map(one.field, ("like", "type", "enabled"))) for one in definitions}
    complete = {one: _digest(one.layers) for one in definitions}
    numbers = _by_site(shared.numbers)
    sites, outlines = dict[str | None, bytes](), dict[str | None, bytes]()
    for name, site in generated.sites.items():
        roles = by_site[site]
        if not _is_self_contained_site(site, roles):
            return Fingerprints()
        outlines[name] = _digest(
            site.labels,
            {key: role.name for key, role in site.roles.items()},
            [(key, one.name, one.settings.labels, list(one.selected)) for key, one in site.servers.items()],
            _role_fingerprint_input(roles, visible),
        )
        scopes = (site.scopes, site.application_scopes, [server.scopes for server in site.servers.values()])
        own = b"".join([complete[role.definition] for role in roles])
        sites[name] = _digest(outlines[name], scopes, numbers.get(name), own, site.blueprint.pattern("role", ""))
    outlines[None] = _digest(outlines, _role_fingerprint_input(by_site[None], visible))
    applications = {name: (one.variables, list(one.templates)) for name, one in document.applications.items()}
    common = _digest(
        document.variables,
        applications,
        sorted(document.grants),
        [role.name for role in generated.omitted],
        document.templates,
        others,
        numbers.get(None),
    )
    return Fingerprints(common, sites, outlines)


def _role_fingerprint_input(roles: Iterable[layout.Role], visible: Mapping[layout.RoleDefinition, bytes]) -> object:
    return [(role.name, role.server and role.server.name, role.of_site, visible[role.definition]) for role in roles]


def _is_self_contained_site(site: layout.Site, roles: Iterable[layout.Role]) -> bool:
    """Return whether a site lists all its servers, and shares no server and no role with another site."""
    servers = {None, *site.servers.values()}
    placed = [role for server in site.servers.values() for role in server.roles]
    is_own = all(role.site is site for role in (*placed, *site.roles.values()))
    return is_own and all(role.server in servers for role in roles)


def _by_site(numbers: source.Numbers) -> Mapping[object, list[object]]:
    result: dict[object, list[object]] = {}
    for path, number in numbers.items():
        result.setdefault(path[1] if path[0] == "sites" else None, []).append((path, number))
    return result


def _digest(*parts: object) -> bytes:
    return hashlib.sha256(msgspec.json.encode(parts)).digest()
