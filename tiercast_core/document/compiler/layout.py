"""Generates the sites, servers and roles that a `tiercast/2` source document describes, with their names and
placement.

This module only merges the roles' parameters; the module `values` fills in their placeholders. The numbers of
servers and roles are checked against the limits before anything is generated.
"""

import collections
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast.common import limits, wording
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.document.compiler import running, source

SERVER_PATTERN = "{site}-{server}"
ROLE_PATTERN = "{site}-{role}"
SELECTED_PATTERN = "{server}-{role}"
INTERFACE = "lan"
_WORD = re.compile(r"\{([^{}]*)\}")

Path = findings.Path
Scopes = tuple[tuple[Path, source.Variables], ...]
"""The variable maps that are in scope, each with its source path, starting with the most specific map."""


class RoleDefinition(msgspec.Struct, eq=False):
    """A role definition from the source document, which may be spread over several layers, such as a site and its
    site template. Many generated roles share one definition.
    """

    key: str
    """The role's key in the `roles` section of the source document."""
    layers: tuple[tuple[Path, source.SourceRole], ...]
    """The parts of the role's definition, such as those in a site and in its site template. Each part has its
    source path, and the most specific part comes first.
    """

    def field(self, name: str) -> Any:  # noqa: ANN401 any field of a role
        """Return the value of a role field. A site's own definition of the role takes precedence over the
        definitions in its site templates. Return None if no definition sets the field.
        """
        for _path, layer in self.layers:
            if (value := getattr(layer, name)) is not None:
                return value
        return None

    @property
    def follows_labels(self) -> bool:
        return isinstance(run_on := self.field("run_on"), source.Selection) and run_on != source.Selection()

    def path(self, name: str) -> Path:
        """Return the source path at which a field of the role is set. If the field is not set, return the path of
        the role itself.
        """
        paths = ((*path, name) for path, layer in self.layers if getattr(layer, name) is not None)
        return next(paths, self.layers[0][0])


class ResolvedSiteTemplate(msgspec.Struct, frozen=True, eq=False):
    """A site or site template together with everything that it inherits."""

    layers: tuple[tuple[Path, source.SiteTemplate], ...] = ()
    """The site and the site templates that it inherits from, each with its source path, starting with the most
    specific one.
    """
    roles: Mapping[str, RoleDefinition] = {}
    places: Mapping[str, tuple[str, Path]] = {}
    """For each role, the short name of its server and the path at which it is placed."""

    def field(self, name: str) -> Any:  # noqa: ANN401 any field of a site
        """Return the value of a site field. The site's own value takes precedence over the values in its site
        templates. Return None if the field is not set anywhere.
        """
        values = (getattr(layer, name) for _path, layer in self.layers)
        return next((value for value in values if value is not None), None)

    def pattern(self, kind: str, default: str) -> tuple[str, Path]:
        """Return the pattern for the names of the site's servers (`kind` is `server`) or roles (`kind` is `role`),
        and the source path at which the pattern is set.
        """
        for path, layer in self.layers:
            if (pattern := getattr(layer.names, kind)) is not None:
                return pattern, (*path, "names", kind)
        return default, ()


class Site(msgspec.Struct, eq=False):
    """A site with its generated servers and roles."""

    name: str
    blueprint: ResolvedSiteTemplate
    labels: dict[str, str]
    scopes: Scopes
    servers: dict[str, Server] = {}
    """The servers by short name. A server from the top-level section is listed under its full name."""
    roles: dict[str, Role] = {}
    """The roles that the site defines without `run_on`, by short name."""
    type: model.SiteType | None = None
    domains: tuple[str, ...] | None = None
    """The type and the domains are None until the module `defaults` has run, unless the document sets them."""
    former: tuple[names.SiteName, ...] = ()
    application_scopes: dict[str, Scopes] = {}
    """The variables that each application sets for the site."""


class Server(msgspec.Struct, eq=False):
    """A server with its merged settings and its roles."""

    name: str
    settings: source.SourceServer
    paths: tuple[Path, ...]
    """The source paths that define the server, starting with the most specific one."""
    scopes: Scopes
    site: Site | None = None
    roles: list[Role] = []
    selected: dict[str, Role] = {}
    """The roles that a `run_on` selector places on this server, keyed by their name in the source document."""
    listed_at: Path = ()
    """The source path of the server's own `roles` list."""
    is_stand_in: bool = False
    """Whether the server only stands for a head office that is not known."""


class Role(msgspec.Struct, eq=False):
    """One generated role, as it will appear in the flat document."""

    name: str
    definition: RoleDefinition
    site: Site | None = None
    server: Server | None = None
    placed_at: Path = ()
    """The place in the source that puts the role on its server."""
    of_site: bool = False
    """Whether a site or site template defines the role."""
    order: int | None = None
    """The default `order`, if the role gets one."""
    index: int = 0
    """The number of this copy of a role that has a `count`."""
    copies: int = 0
    anchor: RoleDefinition | None = None
    """The role beside which `runs_with` has placed this one."""


class Layout(msgspec.Struct, frozen=True):
    """All sites, servers and roles that a source document generates, keyed by their full names."""

    sites: dict[str, Site] = {}
    servers: dict[str, Server] = {}
    roles: dict[str, Role] = {}
    defaults: set[Path] = set()
    """The source paths that stand for default values, and at which nothing is written."""
    omitted: list[Role] = []
    """The roles whose `count` is 0."""
    short_names: dict[Role, Sequence[Mapping[str, Role]]] = {}
    """The further names that `runs_with` lets each role use, starting with the nearest roles."""

    def break_cycles(self) -> None:
        """Break the reference cycles between sites, servers and roles, so that their memory is freed without a full
        garbage collection. The layout must not be used afterwards.
        """
        for site in self.sites.values():
            site.servers, site.roles = {}, {}
        for server in self.servers.values():
            server.roles, server.selected = [], {}


class LimitError(Exception):
    """The document expands beyond a limit, so compilation stops."""

    def __init__(self, path: Path, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.finding = findings.Finding("S19", "error", path, message, hint)


def build(
    document: source.SourceDocument,
    collector: findings.Findings,
    system: running.RunningSystemLookup | None = None,
) -> Layout:
    """Generate the sites, servers and roles of a source document, and report errors to `collector`. Raises
    `LimitError` if the document expands beyond a limit.
    """
    return _Builder(document, collector, system or running.RunningSystemLookup(running.NONE)).build()


def format_name(pattern: str, **words: str) -> str:
    """Replace placeholders such as `{site}` in a naming pattern with the given values. An unknown placeholder is
    left unchanged.
    """
    for word, value in words.items():
        pattern = pattern.replace(f"{{{word}}}", value)
    return pattern


def _variable_scopes(layers: Iterable[tuple[Path, Any]]) -> Scopes:
    return tuple(((*path, "variables"), layer.variables) for path, layer in layers if layer.variables)


def scopes_of(role: Role, document: source.SourceDocument) -> Scopes:
    """Return the variables that are in scope for a role, starting with the most specific ones."""
    owner = source.template_owners(document).get(role.definition.field("like"))
    return (
        *_variable_scopes((role.anchor or role.definition).layers),
        *(role.server.scopes if role.server else ()),
        *(role.site.application_scopes.get(owner, ()) if role.site and owner is not None else ()),
        *(role.site.scopes if role.site else ()),
        *(() if owner is None else _variable_scopes([(("applications", owner), document.applications[owner])])),
        (("variables",), document.variables),
    )


def check_count(things: str, number: int, limit: int, path: Path) -> None:
    """Raise `LimitError` if the document expands to more than `limit` things."""
    if number > limit:
        raise LimitError(path, f"the document expands to too many {things}: at least {number:,} (limit {limit:,})")


def _inherited_settings_bytes(layer: source.SiteTemplate) -> int:
    """Return how many bytes of settings, not counting roles, each site inherits from this site template."""
    servers = [
        server if isinstance(server, str | None) else msgspec.structs.replace(server, variables={})
        for server in layer.servers.values()
    ]
    return len(msgspec.json.encode((layer.labels, layer.description, layer.domains, servers)))


class _Builder:
    """Generates the sites, servers and roles of one source document."""

    def __init__(
        self,
        document: source.SourceDocument,
        collector: findings.Findings,
        system: running.RunningSystemLookup,
    ) -> None:
        self._document = document
        self._system = system
        self._collector = collector
        self._layout = Layout()
        self._blueprints: dict[str, ResolvedSiteTemplate | None] = {}
        self._inherited = 0

    def build(self) -> Layout:
        document = self._document
        check_count("sites", len(document.sites), limits.SITES, ("sites",))
        blueprints = self._site_blueprints()
        for server_name, settings in document.servers.items():
            path = ("servers", server_name)
            self._layout.servers[server_name] = Server(
                server_name,
                self._with_interface(path, settings),
                (path,),
                _variable_scopes([(path, settings)]),
            )
        definitions = [RoleDefinition(name, ((("roles", name), role),)) for name, role in document.roles.items()]
        for definition in definitions:
            self._add_top_level_role(definition)
        for name, blueprint in blueprints.items():
            self._site(name, blueprint)
        self._place_top_level_structure()
        for site in self._layout.sites.values():
            self._generate_run_on_roles(site.blueprint.roles.values(), site.servers.values(), of_site=True)
        self._generate_run_on_roles(definitions, [s for s in self._layout.servers.values() if s.site], of_site=False)
        self._warn_of_unused_templates()
        return self._layout

    def _site_blueprints(self) -> dict[str, ResolvedSiteTemplate]:
        result: dict[str, ResolvedSiteTemplate] = {}
        roles = servers = size = 0
        sizes: dict[Path, int] = {}
        for name, site in self._document.sites.items():
            blueprint = self._blueprint(("sites", name), site, ())
            if blueprint is not None:
                result[name] = blueprint
                roles += len(blueprint.roles)
                servers += len({key for _path, layer in blueprint.layers for key in layer.servers})
                check_count("roles", roles, limits.ROLES, ("sites", name))
                check_count("servers", servers, limits.SERVERS, ("sites", name))
                sizes |= {
                    path: _inherited_settings_bytes(layer) for path, layer in blueprint.layers if path not in sizes
                }
                size += sum(sizes[path] for path, _layer in blueprint.layers)
                check_count("bytes", size, limits.DOCUMENT_BYTES, ("sites", name))
        return result

    def _warn_of_unused_templates(self) -> None:
        for name in sorted(self._document.site_templates.keys() - self._blueprints.keys()):
            path = ("site_templates", name)
            self._collector.warn("S06", path, f"no site uses the site template {name}")
        for name in sorted(self._document.site_templates):
            self._resolve_site_template(name, (), ())

    def _resolve_site_template(self, name: str, path: Path, chain: tuple[str, ...]) -> ResolvedSiteTemplate | None:
        """Return a site template together with everything that it inherits. If the template does not exist or
        inherits from itself, report an error and return None.
        """
        templates = self._document.site_templates
        if name not in templates:
            hint = self._collector.suggest(name, templates, "define the site template under `site_templates`")
            self._collector.error("S08", path, f"there is no site template named {name!r}", hint)
            return None
        if name in chain:
            cycle = " -> ".join((*chain[chain.index(name) :], name))
            self._collector.error("S08", path, f"site templates inherit from each other in a cycle: {cycle}")
            return None
        if name not in self._blueprints:
            self._check_depth(len(chain), path)
            self._blueprints[name] = self._blueprint(("site_templates", name), templates[name], (*chain, name))
        return self._blueprints[name]

    def _check_depth(self, depth: int, path: Path) -> None:
        if depth > limits.NESTING:
            raise LimitError(
                path,
                f"the inheritance chain of site templates is too long (limit {limits.NESTING})",
            )

    def _blueprint(self, path: Path, layer: source.SiteTemplate, chain: tuple[str, ...]) -> ResolvedSiteTemplate | None:
        base = (
            ResolvedSiteTemplate()
            if layer.like is None
            else self._resolve_site_template(layer.like, (*path, "like"), chain)
        )
        if base is None:
            return None
        self._check_depth(len(base.layers), path)
        self._check_removed_servers(path, layer, base)
        layers = ((path, layer), *base.layers)
        if not layer.roles and not layer.structure:
            return ResolvedSiteTemplate(layers, base.roles, base.places)
        self._inherited += len(base.roles) if chain else 0
        check_count("roles", self._inherited, limits.ROLES, path)
        roles = self._roles(path, layer, base)
        places = {key: place for key, place in base.places.items() if key in roles}
        return ResolvedSiteTemplate(layers, roles, places | dict(self._placements(path, layer, roles)))

    def _check_removed_servers(self, path: Path, layer: source.SiteTemplate, base: ResolvedSiteTemplate) -> None:
        for key in (key for key, server in layer.servers.items() if server is None):
            inherited = {name for _path, below in base.layers for name in (*below.servers, *below.structure)}
            if key not in inherited:
                hint = self._collector.suggest(key, inherited, "to add a server, give it an address")
                message = f"there is no inherited server named {key!r} to remove"
                self._collector.error("S08", (*path, "servers", key), message, hint)

    def _roles(self, path: Path, layer: source.SiteTemplate, base: ResolvedSiteTemplate) -> dict[str, RoleDefinition]:
        roles = dict(base.roles)
        for key, role in layer.roles.items():
            inherited, role_path = roles.get(key), (*path, "roles", key)
            if inherited is None and (role is None or (role.type is None and role.like is None)):
                hint = self._collector.suggest(key, base.roles, "to add a role, give it a `type` or `like`")
                message = f"there is no inherited role named {key!r} to change or remove"
                self._collector.error("S08", role_path, message if base.layers else f"the role {key} has no type", hint)
            if role is None:
                roles.pop(key, None)
            else:
                roles[key] = RoleDefinition(key, ((role_path, role), *(inherited.layers if inherited else ())))
        return roles

    def _placements(
        self, path: Path, layer: source.SiteTemplate, roles: Mapping[str, RoleDefinition]
    ) -> Iterator[tuple[str, tuple[str, Path]]]:
        servers: dict[str, str] = {}
        for server, keys in sorted(layer.structure.items()):
            for index, key in enumerate(keys):
                place = (*path, "structure", server, index)
                if key not in roles:
                    hint = self._collector.suggest(key, roles, f"add the role to the `roles` of {path[1]}")
                    self._collector.error("S05", place, f"{path[1]} has no role named {key!r}", hint)
                elif key in servers:
                    self._collector.error("S05", place, f"the role {key} is already on server {servers[key]}")
                elif roles[key].field("run_on") is not None:
                    self._report_double_placement(key, place)
                else:
                    servers[key] = server
                    yield key, (server, place)

    def _report_double_placement(self, key: str, path: Path) -> None:
        message = f"the role {key} has `run_on`, so it must not be listed in `structure`"
        self._collector.error(
            "S05", path, message, "remove `run_on` from the role, or remove the role from `structure`"
        )

    def _add_top_level_role(self, definition: RoleDefinition) -> None:
        if definition.field("run_on") is not None:
            return
        if definition.field("name") is not None:
            message = (
                "this role cannot have `name`, because `name` applies only to roles that a site "
                "defines and to roles with `run_on`"
            )
            self._collector.error(
                "S03",
                definition.path("name"),
                message,
                "remove `name`, and change the role's key under `roles` instead",
            )
        self._layout.roles[definition.key] = Role(definition.key, definition)

    def _site(self, name: str, blueprint: ResolvedSiteTemplate) -> None:
        labels = {key: text for _path, layer in reversed(blueprint.layers) for key, text in layer.labels.items()}
        site = self._layout.sites[name] = Site(name, blueprint, labels, _variable_scopes(blueprint.layers))
        site.type, site.domains = blueprint.field("type"), blueprint.field("domains")
        site.former = self._document.sites[names.SiteName(name)].former
        entries = {key: entry for _path, layer in reversed(blueprint.layers) for key, entry in layer.servers.items()}
        for key, entry in entries.items():
            if entry is not None:
                self._server(site, key)
        default = blueprint.pattern("role", ROLE_PATTERN)
        for key, definition in blueprint.roles.items():
            if definition.field("run_on") is None:
                own = definition.field("name")
                pattern = default if own is None else (own, definition.path("name"))
                role = Role(self._name(pattern, site=name, role=key), definition, site, of_site=True)
                site.roles[key] = role
                self._add_role(role)
        self._assign_roles(site)

    def _assign_roles(self, site: Site) -> None:
        missing: dict[str, list[str]] = collections.defaultdict(list)
        for key, (server_key, path) in site.blueprint.places.items():
            role, server = site.roles.get(key), site.servers.get(server_key)
            if role is not None and server is not None:
                role.server, role.placed_at = server, path
                server.roles.append(role)
            elif role is not None and role.definition.field("enabled") is not False:
                missing[server_key].append(key)
        for server_key, keys in missing.items():
            path = site.blueprint.places[keys[0]][1][:-1]
            layers = site.blueprint.layers
            if removed_at := next((at for at, layer in layers if server_key in layer.servers), None):
                self._collector.error(
                    "S05",
                    (*removed_at, "servers", server_key),
                    f"the server {server_key} is removed, but `structure` still places "
                    f"{wording.listing(keys)} on that server",
                    f"place these roles on another server, or remove them too, as in `roles: {{{keys[0]}: null}}`",
                    subject=findings.Subject(site.name),
                )
                continue
            users = sum(server_key in other.servers for other in self._document.sites.values())
            self._collector.error(
                "S05",
                ("sites", site.name, "servers") if users and path[0] != "sites" else path,
                f"the site {site.name} has no server {server_key!r}, but `structure` places "
                f"{wording.listing(keys)} on that server",
                f"add `{server_key}: ADDRESS` to the site's `servers`, or place these roles on another server",
                subject=findings.Subject(site.name),
            )

    def _server(self, site: Site, key: str) -> None:
        entries = [
            ((*path, "servers", key), layer.servers[key])
            for path, layer in site.blueprint.layers
            if key in layer.servers
        ]
        layers = []
        for path, entry in entries:
            if entry is None:  # the layers below it were removed
                break
            layers.append(
                (
                    path,
                    source.SiteServer(interfaces={INTERFACE: entry})
                    if isinstance(entry, str)
                    else self._with_interface(path, entry),
                )
            )
        patterns = ((layer.name, (*path, "name")) for path, layer in layers if layer.name is not None)
        pattern = next(patterns, None) or site.blueprint.pattern("server", SERVER_PATTERN)
        settings = layers[0][1] if len(layers) == 1 else _merged_server([layer for _path, layer in layers])
        is_plain = not pattern[1] and self._has_plain_name(site, key, settings)
        pattern_used = ("{server}", ()) if is_plain else pattern
        name = self._name(pattern_used, site=self._site_name_for_server(site, pattern_used[0], key), server=key)
        server = site.servers[key] = Server(
            name, settings, tuple(path for path, _ in layers), _variable_scopes(layers), site
        )
        server.listed_at = next(((*path, "roles") for path, layer in layers if layer.roles is not None), ())
        other = self._layout.servers.setdefault(name, server)
        if other is not server:
            self._report_name_collision("server", name, (pattern[1] or server.paths[0], other.paths[0]), site)

    def _site_name_for_server(self, site: Site, pattern: str, key: str) -> str:
        """Return the site name from which a server's name is generated. A machine joins under its name, so the servers
        of a renamed site keep theirs, and the site lists the old name in `former`.
        """
        if "{site}" not in pattern:
            return site.name
        known = self._system.untracked_document
        for current in (names.SiteName(site.name), *site.former):
            former = known.sites[current].former if current in known.sites else ()
            for name in (current, *former):
                if format_name(pattern, site=name, server=key) in known.structure.get(current, ()):
                    if name != site.name:
                        site.former = tuple(one for one in dict.fromkeys((*site.former, *former)) if one != site.name)
                        self._system.is_consulted = True
                    return name
        return site.name

    def _with_interface[Settings: source.SourceServer](self, path: Path, settings: Settings) -> Settings:
        """Turn a server's `address` into an interface."""
        if settings.address is None:
            return settings
        if INTERFACE in settings.interfaces:
            message = f"the server has both `address` and the interface {INTERFACE}, which mean the same"
            self._collector.error("S07", (*path, "address"), message, "remove one of the two")
        return msgspec.structs.replace(settings, interfaces={**settings.interfaces, INTERFACE: settings.address})

    def _has_plain_name(self, site: Site, key: str, settings: source.SiteServer) -> bool:
        """Return whether a server without a naming pattern is named `key` instead of `{site}-{key}`.

        That is the default on a site without `type` and `like`. A server of the running system keeps its name, except
        in a document that uses no short form.
        """
        if (
            site.type
            and self._document.general is not msgspec.UNSET
            and settings.address is None
            and settings.roles is None
        ):
            return False
        if format_name(SERVER_PATTERN, site=site.name, server=key) in self._system.site_of:
            return False
        return self._system.site_of.get(key) in {site.name, *site.former} or (
            not site.type and len(site.blueprint.layers) == 1
        )

    def _name(self, pattern: tuple[str, Path], **words: str) -> str:
        name = format_name(pattern[0], **words)
        if len(name) > limits.NODE_NAME_CHARACTERS:  # rule S03 reports names that are only a little too long
            message = f"the generated name {name[:40]!r}... is too long (limit {limits.NAME_CHARACTERS} characters)"
            raise LimitError(pattern[1] or ("sites", words["site"]), message)
        if "{" in name and (unknown := _WORD.search(name)):
            message = f"the placeholder {unknown[0]} is not available in this naming pattern"
            hint = f"use {' and '.join(f'{{{word}}}' for word in words)}"
            self._collector.add(findings.WordFinding("S03", "error", pattern[1], message, hint, word=unknown[0]))
        return name

    def _add_role(self, role: Role) -> None:
        other = self._layout.roles.setdefault(role.name, role)
        if other is not role:
            self._report_name_collision(
                "role", role.name, (role.definition.path("name"), other.definition.layers[0][0]), role.site
            )

    def _report_name_collision(self, thing: str, name: str, paths: tuple[Path, Path], site: Site | None) -> None:
        if "{" in name:  # the pattern itself has been reported
            return
        self._collector.error(
            "S03",
            paths[0],
            f"the generated {thing} name {name} is already used by {findings.format_path(paths[1])}",
            f"rename one of the two {thing}s, or choose a naming pattern that gives each {thing} a unique name",
            subject=findings.Subject(site.name if site else ""),
        )

    def _place_top_level_structure(self) -> None:
        """Place the servers and roles that the top-level `structure` lists. The static rules report unknown
        names.
        """
        for site_name, servers in sorted(self._document.structure.items()):
            site = self._layout.sites.get(site_name)
            for server_name, listed in sorted(servers.items()):
                server = self._layout.servers.get(server_name)
                if site is not None and server is not None and server.site is None:
                    server.site = site
                    site.servers.setdefault(server_name, server)
                for index, name in enumerate(listed):
                    role, path = self._layout.roles.get(name), ("structure", site_name, server_name, index)
                    if role is None and name in self._document.roles:
                        self._report_double_placement(name, path)
                    elif role is not None and role.server is None and server is not None:
                        role.site, role.server, role.placed_at = site, server, path
                        server.roles.append(role)

    def _generate_run_on_roles(
        self, definitions: Iterable[RoleDefinition], servers: Iterable[Server], *, of_site: bool
    ) -> None:
        """For each role definition with `run_on`, generate one role on every server that `run_on` selects. If a
        site and the top level define a role with the same name, the site's definition is used.
        """
        selecting = sorted((d for d in definitions if d.field("run_on") is not None), key=lambda d: d.key)
        if not selecting:
            return
        index = _LabelIndex(list(servers))
        selections, total = [], len(self._layout.roles)
        for definition in selecting:
            selected = index.select(definition.field("run_on"))
            total += len(selected)
            check_count("roles", total, limits.ROLES, definition.path("run_on"))
            selections.append((definition, selected))
            if not selected and not of_site:
                message = f"`run_on` of the role {definition.key} selects no server"
                self._collector.warn(
                    "S06",
                    definition.path("run_on"),
                    message,
                    "check that the labels in `run_on` match the labels of a site or server",
                )
        for definition, selected in selections:
            pattern = (definition.field("name") or SELECTED_PATTERN, definition.path("name"))
            placed_at = definition.path("run_on")
            for server in selected:
                assert server.site is not None
                if definition.key not in server.selected:
                    name = self._name(pattern, site=server.site.name, server=server.name, role=definition.key)
                    role = server.selected[definition.key] = Role(
                        name, definition, server.site, server, placed_at, of_site
                    )
                    server.roles.append(role)
                    self._add_role(role)


def _merged_server(layers: Sequence[source.SiteServer]) -> source.SiteServer:
    """Merge the definitions that a site and its site templates give for one server. The definition that takes
    precedence must come first.
    """
    fields: dict[str, Any] = {}
    for layer in reversed(layers):
        for name, value in msgspec.structs.asdict(layer).items():
            if isinstance(value, dict):
                fields[name] = {**fields.get(name, {}), **value}
            elif value is not None:
                fields[name] = value
    return source.SiteServer(**fields)


class _LabelIndex:
    """An index that finds servers by server labels and site labels. The index avoids scanning all servers for each
    role.
    """

    def __init__(self, servers: Sequence[Server]) -> None:
        self._servers = servers
        self._by_label: dict[tuple[str, str, str], set[int]] = collections.defaultdict(set)
        for position, server in enumerate(servers):
            for owner, labels in (
                ("site", server.site.labels if server.site else {}),
                ("server", server.settings.labels),
            ):
                for key, value in labels.items():
                    self._by_label[owner, key, value].add(position)

    def select(self, run_on: str | source.Selection) -> Sequence[Server]:
        if isinstance(run_on, str):
            return self._servers
        wanted = [("site", *label) for label in run_on.site_labels.items()]
        wanted += [("server", *label) for label in run_on.server_labels.items()]
        if not wanted:
            return self._servers
        smallest, *others = sorted((self._by_label[label] for label in wanted), key=len)
        return [self._servers[position] for position in sorted(smallest.intersection(*others))]
