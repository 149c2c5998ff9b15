"""Builds the flat document (the expanded form that servers receive) from a `tiercast/2` source document.

Each role keeps its reference to its template (`like`). If most roles of a template get the same value for a
parameter, that value stays in the template. Only the roles with a different value override it. A large file is
therefore stored and validated only once.
"""

import collections
import functools
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core import names
from tiercast_core import role as role_api
from tiercast_core.document import (
    applications,
    bandwidth,
    core_params,
    expansion,
    grants,
    maintenance_windows,
    model,
    networks,
    public_addresses,
    receivers,
    references,
    second_schema,
    site_heartbeat,
    standby,
)
from tiercast_core.document.compiler import (
    application_sources,
    companion_roles,
    counted_roles,
    defaults,
    exec_settings,
    grant_checks,
    layout,
    origins,
    parameters,
    placeholders,
    renamed_sites,
    role_templates,
    running,
    site_memo,
    source,
    type_names,
    unused_variables,
    values,
)

Path = findings.Path
_Origins = origins.Origins  # a field hides the module of its name
_ROLE_FIELDS = tuple(name for name in model.Role.__struct_fields__ if name != "params")
_NO_TEMPLATE = model.Template(type=names.RoleTypeName(""))


class Compiled(msgspec.Struct, frozen=True):
    """A flat document, with the mapping from its parts back to the source."""

    document: model.Document
    origins: _Origins
    variables: Callable[[str], Mapping[str, tuple[Any, Path]]]
    """Returns the variables that a role uses, each with its value and the place of its definition."""


def compile_source(
    document: source.SourceDocument,
    collector: findings.Findings,
    catalogue: role_api.Catalogue,
    numbers: source.Numbers | None = None,
    system: running.RunningSystemLookup | None = None,
    memo: site_memo.Memo | None = None,
) -> Compiled | None:
    """Compile a `tiercast/2` source document to a flat document, and report errors to `collector`. Return None if
    the errors prevent a flat document from being built. The defaults come from `system`. With a `memo`, only the
    changed sites are filled in.
    """
    system = system or running.RunningSystemLookup(running.NONE)
    document = renamed_sites.with_former_names(document, system)
    document = application_sources.hoist_templates(document, collector)
    written_templates, document = document.templates, role_templates.resolve(document, collector)
    document = type_names.resolve(document, catalogue, system)
    anchors, usage = companion_roles.anchor_templates(document, collector), unused_variables.Usage()
    try:
        grant_checks.check_declarations(document, collector)
        generated = layout.build(document, collector, system)
        application_sources.assign_site_variables(document, generated, collector)
        if not findings.has_errors(collector.result()):
            document = defaults.apply(document, generated, system, collector)
            of_counts = values.SharedState(document, generated, collector, numbers, system)
            document = counted_roles.expand(
                document, generated, collector, functools.partial(_evaluate_count, of_counts, usage)
            )
            companion_roles.expand(document, anchors, generated, collector)
        if findings.has_errors(collector.result()):
            return None
        shared = values.SharedState(document, generated, collector, numbers, system)
        return _Flattener(shared, catalogue, written_templates, usage).compile(memo)
    except layout.LimitError as error:
        collector.add(error.finding)
        return None


def _evaluate_count(shared: values.SharedState, usage: unused_variables.Usage, role: layout.Role) -> int:
    context = values.PlaceholderFiller(shared, role, {})
    count = context.count()
    usage.record(context.scopes, context.mentioned)
    return count


class _Shape(msgspec.Struct, eq=False):
    """The settings shared by all roles that are generated from one role definition."""

    role: model.Role
    """The role with its own parameters, whose placeholders are not filled in yet."""
    kind: str
    params: parameters.Params
    """The role's parameters, merged over those of its template."""
    leaves: tuple[parameters.PerRoleValue, ...]
    group: str | None
    enabled: bool
    size: int


class _FilledParams(msgspec.Struct, eq=False, gc=False):
    """The parameter values of a generated role, with their placeholders filled in. Equal roles share one object."""

    shape: _Shape
    values: list[Any]
    hashed: tuple[object, ...]
    """The values in a form that can be counted."""
    group: str | None
    check_has_references: bool = False


def _hashable(value: object) -> object:
    if isinstance(value, str):
        return value
    if isinstance(value, list) and all(type(item) is str for item in value):
        return tuple(value)
    return msgspec.json.encode(value, order="sorted")


class _Flattener:
    """Compiles one `tiercast/2` source document to a flat document."""

    def __init__(
        self,
        shared: values.SharedState,
        catalogue: role_api.Catalogue,
        written_templates: role_templates.Templates,
        usage: unused_variables.Usage,
    ) -> None:
        self._shared = shared
        self._catalogue = catalogue
        self._source = shared.document
        self._templates = {name: role_templates.to_flat(template) for name, template in self._source.templates.items()}
        self._origins = origins.Origins(
            msgspec.structs.replace(self._source, templates=written_templates), shared.layout
        )
        self._shapes: dict[layout.RoleDefinition, _Shape] = {}
        self._shapes_by_content: dict[bytes, _Shape] = {}
        self._distinct: dict[object, _FilledParams] = {}
        self._flat: dict[_FilledParams, tuple[model.Role, int]] = {}
        self._implied = dict(self._create_implied_templates())
        self._common: dict[tuple[str | None, parameters.Keys], Any] = {}
        self._size = 0
        self._usage = usage

    def compile(self, memo: site_memo.Memo | None) -> Compiled:
        generated = self._shared.layout
        declared = applications.of_document(self._source)
        receivers.check(self._source.notify, generated.sites, self._shared.collector, declared)
        filled = self._filled_roles(memo)
        templates = self._flat_templates(filled)
        commands = exec_settings.labels(self._source, generated, self._shared.collector)
        sections = {name: getattr(self._source, name) for name in model.Document.__struct_fields__}
        sections |= {
            "templates": templates,
            "sites": {name: self._site(site, commands.get(name, {})) for name, site in generated.sites.items()},
            "servers": defaults.with_placeholder_address(
                {name: self._server(server) for name, server in generated.servers.items()}, generated
            ),
            "roles": {
                role.name: self._flat_role(role, item, templates)
                for role, item in zip(generated.roles.values(), filled, strict=True)
            },
            "structure": self._flat_structure(),
            "applications": application_sources.flat_section(self._source, templates),
        }
        document = model.Document(**sections)
        if not findings.has_errors(self._shared.collector.result()):
            self._record_omitted_roles()
            self._usage.warn(self._source, generated, self._shared.collector)
            companion_roles.check_standbys(document, self._source, generated, self._shared.collector)
            _check_data_stays_in_place(document, generated, self._shared.collector)
            if self._source.grants:
                grant_checks.Checker(document, self._shared, self._origins, self._catalogue).check()
                document = grant_checks.force_no_new_privileges(document, self._source.grants)
        schema = model.SOURCE_SCHEMA if any(second_schema.paths_requiring_schema_2(document)) else model.SCHEMA
        return Compiled(msgspec.structs.replace(document, schema=schema), self._origins, self._variables)

    def _record_omitted_roles(self) -> None:
        """Count the variables as used that a role would use if its `count` were not 0."""
        for role in self._shared.layout.omitted:
            shape = self._shared_settings(role.definition)
            context = values.PlaceholderFiller(self._shared, role, shape.params, shape.kind, quiet=True)
            for leaf in shape.leaves:
                self._evaluate_parameter(context, shape, leaf)
            self._usage.record(context.scopes, context.mentioned)

    def _filled_roles(self, memo: site_memo.Memo | None) -> list[_FilledParams]:
        """Fill in all roles of the layout, or take them from `memo` if their site is unchanged."""
        shared, collector = self._shared, self._shared.collector
        inputs = (
            site_memo.fingerprints(shared, (list(self._implied.items()), sorted(self._catalogue)))
            if memo
            else site_memo.Fingerprints()
        )
        sites = collections.defaultdict(site_memo.SiteResult, memo.reusable_results(inputs) if memo else {})
        reused = {name: iter(work.roles) for name, work in sites.items()}
        for work in sites.values():
            shared.add(work.account)
        result = []
        for role in shared.layout.roles.values():
            site = role.site.name if role.site else None
            if site in reused:
                result.append(next(reused[site]))
                continue
            work, reports = sites[site], collector.reports
            shared.account = work.account
            work.roles.append(self._fill_within_share(role, work.usage))
            work.has_findings |= collector.reports != reports
            result.append(work.roles[-1])
        shared.account = values.SiteUsage()
        for work in sites.values():
            self._usage.add(work.usage)
        if memo and not findings.has_errors(collector.result()):
            memo.keep(inputs, sites)
        return result

    def _fill_within_share(self, role: layout.Role, usage: unused_variables.Usage) -> _FilledParams:
        """Fill in a role, and charge the work to its application if that has a grant."""
        shared, owner = self._shared, self._granted_owner(role.definition.field("like"))
        if owner is None:
            return self._fill_params(role, usage)
        steps, filled_values = shared.template_steps + shared.sample_steps, shared.account.values
        result = self._fill_params(role, usage)
        work = {
            (owner, "steps"): shared.template_steps + shared.sample_steps - steps,
            (owner, "values"): shared.account.values - filled_values,
        }
        shared.account.granted_work.update(work)
        total = shared.granted_work
        total.update(work)
        path = source.template_path(self._source, role.definition.field("like"))
        grant_checks.check_work(owner, total[owner, "steps"], total[owner, "values"], path)
        return result

    def _granted_owner(self, template: str | None) -> str | None:
        """Return the application of a template, if that application has a grant."""
        owner = source.template_owners(self._source).get(template) if self._source.grants else None
        return owner if owner in self._source.grants else None

    def _create_implied_templates(self) -> Iterator[tuple[Path, str]]:
        """Create role templates automatically, and yield the source path and the name of each. All roles from one
        definition then share a single copy of their parameters.

        A definition gets a template if it can generate many roles, has parameters, and does not already use a
        template (`like`).
        """
        used = collections.Counter(role.definition for role in self._shared.layout.roles.values())
        repeated = {definition.layers[-1][0] for definition, count in used.items() if count > 1}
        bases = {d.layers[-1][0]: d.layers[-1][1] for d in used if d.field("like") is None}
        for path in sorted(bases):
            role = bases[path]
            if (
                role.params
                and role.type
                and (path[0] == "site_templates" or role.run_on is not None or path in repeated)
            ):
                name, number = str(path[-1]), 1
                while name in self._templates:
                    if owner := self._granted_owner(name):
                        message = (
                            f"the grant of {owner} does not allow the template name {name}, which "
                            f"{findings.format_path(path)} already uses"
                        )
                        own = source.template_path(self._source, name)
                        self._shared.collector.error(grants.RULE, own, message, "rename the template")
                    number += 1
                    name = f"{path[-1]}-{number}"
                self._templates[name] = model.Template(role.type, params=parameters.with_file_templates(role.params))
                self._origins.templates[name] = path
                yield path, name

    def _shared_settings(self, definition: layout.RoleDefinition) -> _Shape:
        if definition not in self._shapes:
            fields = {name: definition.field(name) for name in _ROLE_FIELDS}
            layers = [layer.params for _path, layer in definition.layers]
            if fields["like"] is None and definition.layers[-1][0] in self._implied:
                fields["like"], layers = self._implied[definition.layers[-1][0]], layers[:-1]
            content = msgspec.json.encode((fields, layers))
            if content not in self._shapes_by_content:
                self._shapes_by_content[content] = self._build_shared_settings(fields, layers)
            self._shapes[definition] = self._shapes_by_content[content]
            self._check_run_on(definition, self._shapes[definition])
        return self._shapes[definition]

    def _build_shared_settings(self, fields: Mapping[str, Any], layers: Sequence[parameters.Params]) -> _Shape:
        own: parameters.Params = {}
        for layer in reversed(layers):
            own = parameters.overlay(own, parameters.with_file_templates(layer))
        template = self._templates.get(fields["like"] or "", _NO_TEMPLATE)
        if len(layers) > 1:
            own = _drop_unneeded_nulls(own, template.params)
        kind = fields["type"] or template.type
        return _Shape(
            model.Role(**fields, params=own),
            kind,
            expansion.merge_params(template.params, own),
            self._shared.scanner.per_role_values(kind, template.params, own),
            template.group if fields["group"] is None else fields["group"],
            (template.enabled if fields["enabled"] is None else fields["enabled"]) is not False,
            sum(_size(value) for _keys, value in parameters.walk(own)),
        )

    def _check_run_on(self, definition: layout.RoleDefinition, shape: _Shape) -> None:
        if definition.follows_labels and shape.enabled and self._is_stateful(shape):
            self._shared.collector.error(
                "S05",
                definition.path("run_on"),
                f"the role {definition.key} is stateful, so `run_on` must not select its servers by label: "
                "a changed label would move the role without its data",
                "remove `run_on`, and place the role on a server in `structure`",
            )

    def _is_stateful(self, shape: _Shape) -> bool:
        if shape.kind in core_params.STATEFUL or shape.kind == core_params.MIC:
            return True
        role_type = self._catalogue.get(names.RoleTypeName(shape.kind))
        try:
            if role_type is not None:
                return role_type.stateful(role_type.read(shape.params))
        except msgspec.ValidationError:
            pass  # a parameter is still a placeholder, or is reported by the static rules
        return bool(shape.params.get("stateful")) or "standby" in shape.params

    def _fill_params(self, role: layout.Role, usage: unused_variables.Usage) -> _FilledParams:
        shape, filled, group, refers = self._shared_settings(role.definition), [], None, False
        if shape.leaves or shape.group is not None:
            context = self._context(role, shape)
            filled = [self._evaluate_parameter(context, shape, leaf) for leaf in shape.leaves]
            group, refers = self._group(context, shape), context.check_has_references
            if context.mentioned:
                usage.record(context.scopes, context.mentioned)
        hashed = tuple(map(_hashable, filled))
        return self._distinct.setdefault(
            (shape, hashed, group, refers), _FilledParams(shape, filled, hashed, group, refers)
        )

    def _context(self, role: layout.Role, shape: _Shape) -> values.PlaceholderFiller:
        return values.PlaceholderFiller(self._shared, role, shape.params, shape.kind, quiet=not shape.enabled)

    def _evaluate_parameter(
        self, context: values.PlaceholderFiller, shape: _Shape, leaf: parameters.PerRoleValue
    ) -> Any:  # noqa: ANN401 plain data
        context.path = functools.partial(self._origins.role_value_path, context.role, ("params", *leaf.keys))
        context.is_rendered = isinstance(leaf.value, parameters.FileTemplate)
        if context.is_rendered:
            from tiercast_core.document.compiler import file_templates  # noqa: PLC0415 Jinja takes 30 ms to import

            return file_templates.render_file(context, leaf)
        typed = leaf.filler is placeholders.FillingComponent.COMPILER or (
            isinstance(leaf.value, str) and (len(leaf.keys) == 1 or leaf.keys[0] == references.RESTART_CHECK)
        )
        value = context.value(leaf.value, leaf.filler, typed=typed)
        if shape.kind in parameters.PROGRAM_TYPES and _is_indexed_probe_port(leaf, value):
            return int(value)
        return context.expand_short_names(leaf.keys[0], value) if shape.kind in parameters.PROGRAM_TYPES else value

    def _group(self, context: values.PlaceholderFiller, shape: _Shape) -> str | None:
        """Return the name of the role's group in the flat document, or None if the name in the source stays as it
        is.

        The names of standby groups are global. A standby group that a site defines therefore needs a different
        name on each site.
        """
        role, group = context.role, shape.group
        if group is not None and "{" in group:
            context.path = functools.partial(self._origins.role_value_path, role, ("group",))
            return values.as_text(context.text(group, placeholders.FillingComponent.COMPILER))
        if group is not None and role.of_site and role.site is not None and "standby" in shape.params:
            pattern = role.site.blueprint.pattern("role", layout.ROLE_PATTERN)[0]
            return layout.format_name(
                pattern if "{site}" in pattern else layout.ROLE_PATTERN, site=role.site.name, role=group
            )
        return None

    def _variables(self, name: str) -> Mapping[str, tuple[Any, Path]]:
        role = self._shared.layout.roles[name]
        shape = self._shared_settings(role.definition)
        context = self._context(role, shape)
        for leaf in shape.leaves:
            self._evaluate_parameter(context, shape, leaf)
        return {
            variable: (context.variable(variable, placeholders.FillingComponent.SERVER), path)
            for variable, path in sorted(context.used.items())
        }

    def _flat_templates(self, filled: list[_FilledParams]) -> dict[str, model.Template]:
        """Return the role templates of the flat document. If more than half of a template's roles have the same
        value for a parameter, the template gets that value.
        """
        votes: dict[tuple[str | None, parameters.Keys], dict[object, list[Any]]] = collections.defaultdict(dict)
        for item, roles in collections.Counter(filled).items():
            for leaf, value, hashed in zip(item.shape.leaves, item.values, item.hashed, strict=True):
                if leaf.inherited:
                    votes[item.shape.role.like, leaf.keys].setdefault(hashed, [0, value])[0] += roles
        for key, candidates in votes.items():
            count, winner = max(candidates.values(), key=lambda candidate: candidate[0])
            total = sum(roles for roles, _value in candidates.values())
            self._common[key] = winner if 2 * count > total else msgspec.UNSET
        by_template: dict[str | None, list[tuple[parameters.Keys, Any]]] = collections.defaultdict(list)
        for (like, keys), value in self._common.items():
            by_template[like].append((keys, value))
        dispensable = {template.like for template in self._source.templates.values()}
        dispensable |= self._templates_of_omitted_roles()
        if self._source.grants:
            dispensable |= self._unused_shared_templates(filled, dispensable)
        dispensable -= {item.shape.role.like for item in filled} if any(dispensable) else set()
        return {
            name: _flat_template(template, by_template[name])
            for name, template in self._templates.items()
            if name not in dispensable
        }

    def _templates_of_omitted_roles(self) -> set[str | None]:
        """Return the templates that a `count` of 0 may leave without roles, which is no reason for a warning."""
        templates, owners = self._source.templates, source.template_owners(self._source)
        omitted = {role.definition.field("like") for role in self._shared.layout.omitted}
        concerned = {owners[name] for name in omitted if name in owners}
        return omitted | {name for name, one in templates.items() if one.runs_with and owners[name] in concerned}

    def _unused_shared_templates(self, filled: list[_FilledParams], extended: set[str | None]) -> set[str]:
        """Return the top-level templates that nothing uses, and warn about them. A document with grants omits them, or
        else a team would change the shared part by extending one.
        """
        used = {item.shape.role.like for item in filled} | extended
        unused = {name for name in self._source.templates if name not in used} - set(
            source.template_owners(self._source)
        )
        for name in sorted(unused):
            self._shared.collector.warn("S06", ("templates", name), f"no role uses the template {name}")
        return unused

    def _flat_role(self, role: layout.Role, item: _FilledParams, templates: Mapping[str, model.Template]) -> model.Role:
        if item not in self._flat:
            self._flat[item] = self._with_own_values(item, templates)
        flat, size = self._flat[item]
        self._size += size
        if self._size > limits.DOCUMENT_BYTES:
            raise values.too_large_error(role.definition.layers[-1][0])
        return flat if role.order is None else msgspec.structs.replace(flat, order=role.order)

    def _with_own_values(self, item: _FilledParams, templates: Mapping[str, model.Template]) -> tuple[model.Role, int]:
        """Return a flat role with the values that differ from its template, and a lower bound of its size."""
        shape, role = item.shape, item.shape.role
        params, size = role.params, shape.size
        for leaf, value in zip(shape.leaves, item.values, strict=True):
            if not leaf.inherited or _differs(self._common[role.like, leaf.keys], value):
                params = parameters.with_value(params, leaf.keys, value)
                size += _size(value) - (0 if leaf.inherited else _size(leaf.value))
        if item.check_has_references:
            params = parameters.with_value(params, (references.RESTART_CHECK, "references"), value=True)
        if (
            role.params
            and role.like
            and role.like in templates
            and templates[role.like] is not self._templates[role.like]
        ):
            params = _drop_unneeded_nulls(params, templates[role.like].params)
        if params is role.params and item.group is None:
            return role, size
        return msgspec.structs.replace(role, params=params, group=item.group or role.group), size

    def _site(self, site: layout.Site, commands: dict[str, str]) -> model.Site:
        blueprint = site.blueprint
        private = {networks.LABEL: networks.PRIVATE} if blueprint.field("network") == networks.PRIVATE else {}
        heartbeat = {site_heartbeat.LABEL: text} if (text := blueprint.field("heartbeat")) else {}
        uplink = {bandwidth.UPLINK_LABEL: text} if (text := blueprint.field("uplink")) else {}
        periods = maintenance_windows.as_text(blueprint.field("window") or "")
        window = {maintenance_windows.LABEL: periods} if periods else {}
        assert site.type is not None
        notify = {} if site.type == "communication" else receivers.label(self._source.notify)
        return model.Site(
            type=site.type,
            domains=site.domains or (),
            description=blueprint.field("description") or "",
            labels=site.labels | private | heartbeat | uplink | window | commands | notify,
            former=site.former,
            timezone=blueprint.field("timezone") or "",
            bandwidth=blueprint.field("bandwidth") or "",
            cluster_address=blueprint.field("cluster_address") or "",
        )

    def _server(self, server: layout.Server) -> model.Server:
        fields = {name: getattr(server.settings, name) for name in model.Server.__struct_fields__}
        fields["interfaces"] = self._addresses(server, "interfaces", server.settings.interfaces)
        if (public := server.settings.public) is not None:
            public = source.PublicAddress(public) if isinstance(public, str) else public
            address = self._addresses(server, "public", {"address": public.address})["address"]
            label = public_addresses.label(str(address), msgspec.to_builtins(public.ports))
            fields["labels"] = {**server.settings.labels, public_addresses.LABEL: label}
        return model.Server(**fields)

    def _addresses(self, server: layout.Server, key: str, addresses: Mapping[str, str]) -> Mapping[str, str]:
        """Replace the variables in the addresses that a server has under `key`."""
        if not any("{" in address for address in addresses.values()):
            return addresses
        context = values.server_context(self._shared, server)
        context.path = functools.partial(self._origins.server_value_path, server, (key,))
        result: Mapping[str, str] = context.value(addresses, placeholders.FillingComponent.COMPILER)
        self._usage.record(context.scopes, context.mentioned)
        return result

    def _flat_structure(self) -> dict[str, dict[str, tuple[str, ...]]]:
        """Return the flat document's `structure` section: the entries from the source, plus the placements of the
        generated servers and roles. The entries from the source stay unchanged, so that the static rules can check
        them.
        """
        result: dict[str, dict[str, tuple[str, ...]]] = {
            site: dict(servers.items()) for site, servers in self._source.structure.items()
        }
        for server in self._shared.layout.servers.values():
            if server.site is not None:
                servers = result.setdefault(server.site.name, {})
                generated = sorted(role.name for role in server.roles if role.placed_at[0] != "structure")
                servers[server.name] = (*servers.get(server.name, ()), *generated)
        return result


def _is_indexed_probe_port(leaf: parameters.PerRoleValue, value: object) -> bool:
    """Return whether a value is the port of a probe that was written with `{index}`, and therefore as text."""
    is_port = leaf.keys[0] in references.PROBES and leaf.keys[1:] in {("tcp",), ("http", "port")}
    return is_port and "{index}" in str(leaf.value) and re.fullmatch(r"[0-9]{1,9}", str(value)) is not None


def _differs(common: object, value: object) -> bool:
    return type(common) is not type(value) or common != value


def _flat_template(template: model.Template, common: list[tuple[parameters.Keys, Any]]) -> model.Template:
    params = template.params
    unused = [
        (keys, msgspec.UNSET) for keys, value in parameters.walk(params) if isinstance(value, parameters.FileTemplate)
    ]
    for keys, value in (*unused, *common):
        params = parameters.with_value(params, keys, value)
    group = None if template.group is not None and "{" in template.group else template.group
    if params is template.params and group == template.group:
        return template
    return msgspec.structs.replace(template, params=params, group=group)


def _drop_unneeded_nulls(own: parameters.Params, template: object) -> parameters.Params:
    """Remove unnecessary `null` values from a role's parameters. A `null` deletes a key that the role inherits from
    its template, so it is unnecessary if the template does not have that key.
    """
    below = template if isinstance(template, dict) else {}
    return {
        key: _drop_unneeded_nulls(value, below.get(key)) if isinstance(value, dict) else value
        for key, value in own.items()
        if value is not None or key in below
    }


def _size(value: object) -> int:
    """Return a lower bound of the bytes that a value takes in the flat document."""
    if isinstance(value, str):
        return len(value) + 2
    if isinstance(value, list):
        return sum(map(_size, value)) + 2
    if isinstance(value, dict):
        return sum(len(key) + _size(item) for key, item in value.items()) + 2
    return 1


def _check_data_stays_in_place(flat: model.Document, generated: layout.Layout, collector: findings.Findings) -> None:
    """Check that no label selects the server of a program that is stateful because of its `data_directory`."""
    selected = [role for role in generated.roles.values() if (role.anchor or role.definition).follows_labels]
    roles = expansion.expand(flat, referring=False).roles if selected else {}
    for role in selected:
        placed = roles[names.RoleName(role.name)]
        if placed.enabled and placed.type == references.PROCESS and standby.implies_data(placed.params):
            message = "a role with `data_directory` is stateful, so a label must not select its servers"
            hint = "place the role in `structure`, or set `stateful: false` if its data may stay behind"
            path = (role.anchor or role.definition).path("run_on")
            collector.add(
                findings.Finding("S05", findings.IF_CHANGED, path, message, hint), values.error_subject_of(role)
            )
