"""Adds the core roles that a source document does not define, and gives core roles their default `order`.

A running core role that the document leaves out keeps its name, server and settings. If the role cannot stay on its
server, the result is an error instead of a move. Only a site without such a role gets a new one.
"""

import collections
import itertools
from collections.abc import Iterable, Sequence

import msgspec

from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import core_params, expansion, model, references, taken_addresses
from tiercast_core.document.compiler import layout, listed_roles, placeholders, running, source, type_names, values

STAND_IN = "head-office"
"""The server that runs the coordinator if neither the document nor a running system names one."""
STAND_IN_ADDRESS = "192.0.2.1"  # reserved for documentation
_WORDS: dict[str, str] = {kind: word for word, kind in type_names.CORE_TYPES.items()}
_NOUNS = {"mic": "coordinator", "ic": "site relay", "dc": "domain centre", "ws": "web role"}
_SITE_CHARACTERS = 50  # leaves room for `-relay` and a number within the limit for names


class CoreRoleCompleter:
    """Completes the core roles of one layout."""

    def __init__(
        self,
        document: source.SourceDocument,
        generated: layout.Layout,
        system: running.RunningSystemLookup,
        listings: listed_roles.CoreListings,
        collector: findings.Findings,
    ) -> None:
        self._document = document
        self._layout = generated
        self._system = system
        self._listings = listings
        self._collector = collector
        self._types: dict[layout.RoleDefinition, str] = {}
        self._placed: dict[tuple[str, str], list[layout.Role]] = collections.defaultdict(list)
        self._added: set[layout.Role] = set()
        for role in generated.roles.values():
            if role.server and role.site and (kind := self._type(role)) in model.CORE_TYPES:
                self._placed[role.site.name, kind].append(role)

    def is_declared(self, site: layout.Site, kind: str) -> bool:
        """Return whether the document places a role of a core type on the site, even a disabled one."""
        return bool(self._placed.get((site.name, kind)) or self._listings.get((site.name, kind)))

    def has_non_core_roles(self, site: layout.Site) -> bool:
        """Return whether the site has a role that is not a core role."""
        roles = (role for server in site.servers.values() for role in server.roles)
        return any(self._type(role) not in model.CORE_TYPES for role in roles)

    def former_name(self, site: layout.Site) -> str:
        """Return the site's name in the running system. A new site is a renamed site if it has a server with a core
        role from a site that the document no longer has.
        """
        if site.name in self._system.document.sites:
            return site.name
        servers = {server.name for server in site.servers.values()}
        sources = {self._system.site_of.get(server, site.name) for server in servers} - self._layout.sites.keys()
        kept = (
            name
            for kind in model.CORE_TYPES
            for name in sorted(sources)
            for role in self._system.core_roles(name, kind)
            if role.server in servers
        )
        return next(kept, site.name)

    def complete(self, master: layout.Site | None) -> None:
        """Add the missing core roles of all sites."""
        sites = [site for _name, site in sorted(self._layout.sites.items())]
        is_short = (  # a web role and `order` are optional, so a complete document gets neither by default
            self._document.general is msgspec.UNSET
            or any(site.type is None for site in sites)
            or not all(self._placed.get((master.name, kind)) for kind in ("mic", "dc") if master)
        )
        for site in sites:
            is_alone = site is master and len(sites) == 1 and self._needs_no_relay(site)
            for kind in (core_params.MIC, core_params.DC, core_params.WS, core_params.IC):
                is_needed = not is_alone if kind == core_params.IC else site is master
                if listings := self._listings.get((site.name, kind)):
                    self._add_listed(site, kind, listings, self._running_roles(site, kind, master))
                elif is_needed and not self.is_declared(site, kind) and (is_short or kind != core_params.WS):
                    self._add_default(site, kind, master)
                self._assign_order(site, kind, master, is_short=is_short)

    def _needs_no_relay(self, site: layout.Site) -> bool:
        """Return whether the only site of a system does without a relay (rule S10)."""
        if site.type is not None:
            return site.type == "master"
        old = self._system.document.sites.values()
        has_relay = self._system.core_roles(self._system.master, core_params.IC)
        return not self.has_non_core_roles(site) and not has_relay and all(one.type == "master" for one in old)

    def _type(self, role: layout.Role) -> str:
        definition = role.definition
        if definition not in self._types:
            template = self._document.templates.get(definition.field("like") or "")
            self._types[definition] = definition.field("type") or (template.type if template else "")
        return self._types[definition]

    def _running_roles(self, site: layout.Site, kind: str, master: layout.Site | None) -> Sequence[running.CoreRole]:
        follows_master = site is master and kind != core_params.IC
        return self._system.core_roles(self._system.master if follows_master else self.former_name(site), kind)

    def _add_listed(
        self,
        site: layout.Site,
        kind: str,
        listings: Sequence[listed_roles.Listing],
        old: Sequence[running.CoreRole],
    ) -> None:
        """Add a core role on each server that lists it. A running role that is not listed moves to such a server."""
        free = {role.server: role for role in old if self._is_name_available(role.name, kind)}
        listed = {server.name for server, _path in listings}
        leaving = (role for server, role in free.items() if server not in listed)
        for server, path in listings:
            self._add_role(site, kind, server, free.get(server.name) or next(leaving, None)).placed_at = path

    def _add_default(self, site: layout.Site, kind: str, master: layout.Site | None) -> None:
        lost = []
        for role in self._running_roles(site, kind, master):
            server = self._layout.servers.get(role.server)
            if server is None and site is master and role.site == self.former_name(site):
                server = self._carry_over_server(site, role.server)
            if server is not None and server.site is site:
                self._add_role(site, kind, server, role)
            elif role.server not in self._system.absent:
                lost.append(role)
        if self.is_declared(site, kind):
            return
        if lost and kind != core_params.DC:  # the domain centre follows a coordinator that the document moves
            self._report_lost_server(site, kind, lost[0])
        elif kind == core_params.WS and any(key[1] == kind for key in (*self._placed, *self._listings)):
            return
        elif site.servers or (site is master and self._system.master is None):
            self._add_role(site, kind, self._default_server(site, kind), None)

    def _report_lost_server(self, site: layout.Site, kind: str, role: running.CoreRole) -> None:
        noun, word = _NOUNS[kind], _WORDS[kind]
        hint = f"keep {role.server} on the site; or, to move the {noun}, add `{word}` to the `roles` of another server"
        if kind == core_params.IC and (successor := self._successor(site, role.server)):
            hint = taken_addresses.keep_name_advice(role.server)
            if self._keeps_no_data(role.server):
                hint += f"; or expel {role.server}, apply this document, and join {successor} as a new server"
        self._collector.error(
            {"mic": "S09", "ic": "S10"}.get(kind, "S05"),
            ("sites", site.name),
            f"the {noun} {role.name} runs on {role.server}, which is not a server of the site "
            f"{site.name} in this document",
            hint,
        )

    def _keeps_no_data(self, server: str) -> bool:
        """Return whether a running server has only a relay and programs that may move without their data."""
        placed = expansion.expand(self._system.document, referring=False).by_server.get(names.ServerName(server), ())
        return all(
            one.type in {core_params.IC, *references.PROGRAMS}
            and not any(map(one.params.get, ("stateful", "standby", "data_directory")))
            for one in placed
        )

    def _successor(self, site: layout.Site, removed: str) -> str:
        """Return the new server of a site that has an address of a removed server, or an empty string."""
        if removed in self._layout.servers:
            return ""
        running_servers = self._system.document.servers
        taken = set(running_servers[names.ServerName(removed)].interfaces.values()) - {model.AUTO}
        shared = values.SharedState(self._document, self._layout, findings.Findings())
        for server in site.servers.values():
            context = values.server_context(shared, server)
            context.quiet = True  # the errors in the addresses are reported later
            addresses = context.value(server.settings.interfaces, placeholders.FillingComponent.COMPILER)
            if server.name not in running_servers and not taken.isdisjoint(addresses.values()):
                return server.name
        return ""

    def _default_server(self, site: layout.Site, kind: str) -> layout.Server:
        """Return the server for a new core role: the first by name that has a fixed address."""
        coordinators = [role.server for role in self._placed.get((site.name, "mic"), ()) if role.server]
        servers = list(site.servers.values()) if kind == core_params.IC or not coordinators else coordinators
        if servers:
            return min(servers, key=lambda one: (model.AUTO in one.settings.interfaces.values(), one.name))
        name = next(name for name in _candidate_names(STAND_IN) if name not in self._layout.servers)
        server = self._add_server(site, name, source.SourceServer({layout.INTERFACE: STAND_IN_ADDRESS}))
        server.is_stand_in = True
        return server

    def _carry_over_server(self, site: layout.Site, name: str) -> layout.Server:
        flat = self._system.document.servers[names.ServerName(name)]
        return self._add_server(site, name, source.SourceServer(**msgspec.structs.asdict(flat)))

    def _add_server(self, site: layout.Site, name: str, settings: source.SourceServer) -> layout.Server:
        server = layout.Server(name, settings, (("servers", name),), (), site)
        site.servers.setdefault(name, server)
        written = dict(self._layout.servers)
        self._layout.servers.clear()
        self._layout.servers.update({name: server} | written)  # rule S14 points to the later of two servers
        self._layout.defaults.add(server.paths[0])
        return server

    def _is_name_available(self, name: str, kind: str) -> bool:
        """Return whether a core role can have this name. The document may define the role without placing it."""
        role = self._layout.roles.get(name)
        return role is None or (role.server is None and self._type(role) == kind)

    def _add_role(
        self, site: layout.Site, kind: str, server: layout.Server, old: running.CoreRole | None
    ) -> layout.Role:
        name = old.name if old and self._is_name_available(old.name, kind) else self._new_name(site, kind)
        role = self._layout.roles.get(name)
        if role is None:
            written = old.definition if old else source.SourceRole(type=names.RoleTypeName(kind))
            definition = layout.RoleDefinition(name, ((("roles", name), msgspec.structs.replace(written, order=None)),))
            role = self._layout.roles[name] = layout.Role(name, definition)
            self._layout.defaults.add(("roles", name))
        role.site, role.server, role.placed_at = site, server, ("roles", name, "server")
        self._layout.defaults.add(role.placed_at)
        server.roles.append(role)
        self._placed[site.name, kind].append(role)
        self._added.add(role)
        return role

    def _new_name(self, site: layout.Site, kind: str) -> str:
        candidates: Iterable[str] = (f"{kind}{number}" for number in itertools.count(1))
        if kind == core_params.IC or not (kind == core_params.MIC or self.is_declared(site, core_params.MIC)):
            pattern = site.blueprint.pattern("role", layout.ROLE_PATTERN)[0]
            pattern = pattern if "{site}" in pattern else layout.ROLE_PATTERN
            candidates = _candidate_names(
                layout.format_name(pattern, site=site.name[:_SITE_CHARACTERS], role=_WORDS.get(kind, kind))
            )
        return next(
            name for name in candidates if self._is_name_available(name, kind) and name not in self._system.server_of
        )

    def _assign_order(self, site: layout.Site, kind: str, master: layout.Site | None, *, is_short: bool) -> None:
        """Give each role without `order` the number that it runs with. A new role comes after all others."""
        roles = sorted(self._placed.get((site.name, kind), ()), key=lambda role: role.name)
        open_roles = [r for r in roles if r.definition.field("order") is None and (is_short or r in self._added)]
        if not open_roles:
            return
        used = {role.definition.field("order") for role in roles} - {None}
        old = {role.name: role.definition.order for role in self._running_roles(site, kind, master)}
        last = max((order for order in (*used, *old.values()) if order is not None), default=0)
        for role in open_roles:
            if role.name in old and old[role.name] not in used:
                role.order = old[role.name]
            else:
                role.order = last = last + 1
            used |= {role.order} - {None}
            self._layout.defaults.add((*role.definition.layers[0][0], "order"))


def _candidate_names(name: str) -> Iterable[str]:
    return itertools.chain([name], (f"{name}{number}" for number in itertools.count(2)))
