"""Checks a document against its grants (rule S20), and forces `no_new_privileges` on the granted roles.

A team writes only its application's section. The roles are checked as the servers will see them, so no variable,
template or alias can hide a value. The templates are also checked on their own, with each of the team's sets of
variables, so that a forbidden value cannot lie in wait until an administrator adds a role or a site.
"""

import re
from collections.abc import Iterator, Mapping

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core import role as role_api
from tiercast_core.document import (
    admin_access,
    applications,
    artifact_references,
    core_params,
    document_pair,
    expansion,
    grants,
    model,
    references,
    secret_references,
    upward_keys,
)
from tiercast_core.document.compiler import layout, origins, parameters, placeholders, source, values

Path = findings.Path
_NAME = re.compile(rf"[A-Za-z][A-Za-z0-9_-]{{0,{limits.NAME_CHARACTERS - 1}}}")
_UNFILLED = "{var:"
_SHOWN_CHARACTERS = 80


def check_declarations(document: source.SourceDocument, collector: findings.Findings) -> None:
    """Check the section `grants`, and that no two grants share a user or a key. Raises `LimitError` if the section of
    a granted application is too large.
    """
    users, prefixes = dict[str, str](), list[tuple[str, str]]()
    for name, grant in sorted(document.grants.items()):
        if name == applications.DEFAULT or not _NAME.fullmatch(name):
            message = f"{name[:80]!r} cannot be the name of an application, so it cannot have a grant"
            collector.error(grants.RULE, ("grants", name), message, "name an entry of `applications`")
        elif name not in document.applications:
            hint = findings.suggest(name, document.applications, "add the application, or remove the grant")
            collector.warn(
                "S06", ("grants", name), f"the document has a grant for {name}, but no such application", hint
            )
        else:
            _check_section_size(name, document.applications[name])
        for index, user in enumerate(grant.users):
            path = ("grants", name, "users", index)
            if user == "root" or user.isdigit():
                message = f"the grant of {name} cannot have the user {user!r}"
                hint = "name an unprivileged user; a number could stand for any user"
                collector.error(grants.RULE, path, message, hint)
            elif users.setdefault(user, name) != name:
                message = f"the user {user!r} is in the grants of both {users[user]} and {name}"
                collector.error(grants.RULE, path, message, "give each application its own users")
        for index, prefix in enumerate(grant.keys):
            for owner, other in prefixes:
                if upward_keys.overlap(upward_keys.absolute(prefix), upward_keys.absolute(other)):
                    message = f"the prefix {prefix!r} in the grant of {name} overlaps {other!r} in the grant of {owner}"
                    hint = "give each application its own prefixes; {site} and {server} can stand for any name"
                    collector.error(grants.RULE, ("grants", name, "keys", index), message, hint)
        prefixes += [(name, prefix) for prefix in grant.keys]


def _check_section_size(name: str, section: source.SourceApplication) -> None:
    path = ("applications", name)
    check_share(name, "bytes", len(msgspec.json.encode(section)), limits.DOCUMENT_BYTES // grants.SHARE, path)
    texts = {
        value
        for template in section.templates.values()
        for _keys, value in parameters.walk(parameters.with_file_templates(template.params))
        if isinstance(value, parameters.FileTemplate)
    }
    check_share(name, "file templates", len(texts), grants.FILE_TEMPLATES, path)
    size = sum(map(len, texts))
    check_share(name, "characters of file templates", size, grants.FILE_TEMPLATE_CHARACTERS, path)


def check_share(application: str, things: str, number: int, limit: int, path: Path) -> None:
    """Raise `LimitError` if a granted application uses more than `limit` things."""
    if number > limit:
        message = (
            f"the application {application} needs too many {things}: at least {number:,} (limit {limit:,} for an "
            "application with a grant)"
        )
        raise layout.LimitError(path, message)


def check_work(application: str, steps: int, filled_values: int, path: Path) -> None:
    """Raise `LimitError` if a granted application has used more than its share of the compiler's work."""
    check_share(application, "placeholders and list items", filled_values, values.VALUES // grants.SHARE, path)
    if steps:
        from tiercast_core.document.compiler import sandbox  # noqa: PLC0415 Jinja takes 30 ms to import

        limit = sandbox.STEPS_PER_DOCUMENT // grants.SHARE
        check_share(application, "evaluation steps in file templates", steps, limit, path)


class _SectionFiller(values.PlaceholderFiller):
    """Fills in a template with only the variables of its application's section."""

    def __init__(self, shared: values.SharedState, site: layout.Site | None, scopes: layout.Scopes) -> None:
        super().__init__(shared, layout.Role("{role}", layout.RoleDefinition("", ()), site), {}, quiet=True)
        self._scopes = scopes


class Checker:
    """Checks one compiled document against the grants of its source."""

    def __init__(
        self,
        flat: model.Document,
        shared: values.SharedState,
        source_paths: origins.Origins,
        catalogue: role_api.Catalogue,
    ) -> None:
        self._flat, self._shared, self._origins = flat, shared, source_paths
        self._source, self._collector = shared.document, shared.collector
        self._grants = shared.document.grants
        self._owner_of_user = {user: name for name, one in self._grants.items() for user in one.users}
        self._types = {
            references.PROCESS,
            references.BUILTIN_JOB,
            references.builtin_job_type_name(catalogue),
        }
        self._expanded = expansion.expand(flat, referring=False)
        self._type_names = {*catalogue, *model.CORE_TYPES, *self._expanded.by_type}
        self._reported_for_roles: set[Path] = set()

    def check(self) -> None:
        """Report every violation. Raises `LimitError` if an application exceeds its share of a limit."""
        sizes, passed = dict.fromkeys(self._grants, 0), set[object]()
        for placed in self._expanded.roles.values():
            name = applications.of_role(self._flat, placed.name)
            if name in self._grants:
                sizes[name] += len(msgspec.json.encode(self._flat.roles[placed.name]))
            definition = self._shared.layout.roles[placed.name].definition
            has_prefixes = "keys" in placed.params or "settings" in placed.params
            key = (definition, id(placed.params), has_prefixes and placed.server)
            reports = self._collector.reports
            if key not in passed:
                if name in self._grants:
                    self._check_granted_role(name, placed)
                else:
                    self._check_other_role(placed)
                passed |= {key} if reports == self._collector.reports else set()
        for name in sorted(self._grants.keys() & self._source.applications.keys()):
            self._check_section(name)
            size = sum(
                len(msgspec.json.encode(self._flat.templates[one])) for one in self._flat.applications[name].templates
            )
            limit = limits.DOCUMENT_BYTES // grants.SHARE
            check_share(name, "bytes", sizes[name] + size, limit, ("applications", name))
        self._check_servers()
        self._check_shared_settings()

    def _check_granted_role(self, name: str, placed: expansion.PlacedRole) -> None:
        role = self._shared.layout.roles[placed.name]
        holder = grants.Holder(name, self._grants[name], placed.site or "{site}", placed.server or "{server}")
        context = values.PlaceholderFiller(self._shared, role, {}, quiet=True)
        if placed.type not in self._types:
            self._reject_type(name, placed.type, self._origins.role_value_path(role, ("type",)))
            return
        if "user" not in placed.params:
            path = self._origins.role_value_path(role, ("params", "user"))
            message = (
                f"the grant of {name} requires `user`, because the program would otherwise run as the server agent"
            )
            self._collector.error(
                grants.RULE, path, message, grants.user_hint(holder), subject=values.error_subject_of(role)
            )
        for violation in grants.violations(holder, placed.params, grants.PARAMETERS):
            path = self._origins.role_value_path(role, ("params", *violation.path))
            is_platform_value = (
                violation.path[0] in grants.PLATFORM_PARAMETERS
                and path[0] not in {"applications", "templates"}
                and _UNFILLED not in str(self._origins.nearest_value(path))
            )
            if not is_platform_value and (placed.enabled or not _is_unfilled(violation)):
                self._reject(name, violation, path, context)

    def _check_section(self, name: str) -> None:
        section, holder = self._source.applications[name], grants.Holder(name, self._grants[name])
        written = msgspec.to_builtins(msgspec.structs.replace(section, templates={}))
        for violation in grants.violations(holder, written, grants.SECTION_KEYS):
            self._reject(name, violation, ("applications", name, *violation.path))
        common: layout.Scopes = ((("applications", name, "variables"), section.variables),)
        sites = [site for site in self._shared.layout.sites.values() if name in site.application_scopes]
        shared = values.SharedState(self._source, self._shared.layout, self._collector)
        for key in section.templates:
            template = self._source.templates[key]
            if key in self._type_names:  # its roles would count as replicas of that type; see `replica_sets`
                message = f"the grant of {name} does not allow the template name {key}, which is a role type"
                path = source.template_path(self._source, key)
                self._collector.error(grants.RULE, path, message, "rename the template")
            for field, value in msgspec.structs.asdict(template).items():
                if value is not None and not grants.TEMPLATE_KEYS.get(field):
                    hint = "remove it; an administrator can set it in the role's own definition"
                    self._reject(
                        name,
                        grants.Violation((field,), value, hint),
                        self._origins.template_value_path(key, (field,)),
                    )
            if template.type not in self._types:
                self._reject_type(name, template.type, self._origins.template_value_path(key, ("type",)))
                continue
            for site in (None, *sites):
                scopes = (*site.application_scopes[name], *common) if site else common
                self._check_template(holder, key, _SectionFiller(shared, site, scopes))
                check_work(name, 0, shared.account.values, source.template_path(self._source, key))

    def _check_template(self, holder: grants.Holder, key: str, context: values.PlaceholderFiller) -> None:
        written, site = expansion.merge_params({}, self._source.templates[key].params), context.role.site
        if site is not None:
            holder = holder._replace(site=site.name)
        filled = {name: _fill(context, name, value) for name, value in written.items()}
        params = expansion.replace_aliases(filled, self._source.aliases.paths)
        for violation in grants.violations(holder, params, grants.PARAMETERS):
            path = self._origins.template_value_path(key, ("params", *violation.path))
            if not _is_unfilled(violation) and path not in self._reported_for_roles:
                self._reject(holder.application, violation, path, context)

    def _reject_type(self, name: str, kind: str, path: Path) -> None:
        self._reject(name, grants.Violation(("type",), kind, "use the built-in type process or job"), path)

    def _reject(
        self,
        name: str,
        violation: grants.Violation,
        path: Path,
        context: values.PlaceholderFiller | None = None,
    ) -> None:
        message = f"the grant of {name} does not allow {_describe(violation.path, violation.value)}"
        is_role = context is not None and not isinstance(context, _SectionFiller)
        if is_role:
            self._reported_for_roles.add(path)
        if context is not None and (variables := self._variables_at(context, path)):
            message += f", which comes from {' and '.join(map(findings.format_path, variables))}"
        subject = values.error_subject_of(context.role) if context and is_role else None
        self._collector.error(grants.RULE, path, message, violation.hint, subject=subject)

    def _variables_at(self, context: values.PlaceholderFiller, path: Path) -> list[Path]:
        """Return where the variables are defined that the value at a source path uses."""
        written = self._origins.nearest_value(path)
        fresh = _SectionFiller(context.shared, context.role.site, context.scopes)
        if isinstance(written, str):
            fresh.text(written, placeholders.FillingComponent.COMPILER, typed=True)
        return sorted(fresh.used.values(), key=findings.format_path)[:3]

    def _check_other_role(self, placed: expansion.PlacedRole) -> None:
        """Check that a role outside the granted applications uses nothing that a team controls."""
        role, params = self._shared.layout.roles[placed.name], placed.params
        subject = values.error_subject_of(role)
        for below, user in _users(placed):
            path = self._origins.role_value_path(role, ("params", *below))
            self._check_foreign_user(path, below, user, subject)
        used: list[tuple[Path, str]] = [
            ((secret_references.PARAMETER, key, secret_references.SOURCE), name)
            for key, name, _pin in secret_references.entries(params)
        ]
        artifacts = params.get(artifact_references.PARAMETER) if placed.type in artifact_references.TYPES else None
        for key, name in artifacts.items() if isinstance(artifacts, Mapping) else ():
            used.append(((artifact_references.PARAMETER, key), str(name)))
        for below, name in used:
            if owner := self._owner_of_name(name):
                path = self._origins.role_value_path(role, ("params", *below))
                self._reject_foreign_use(owner, path, _describe(below, name), subject)

    def _check_foreign_user(self, path: Path, below: Path, user: str, subject: findings.Subject | None = None) -> None:
        if owner := self._owner_of_user.get(user):
            self._reject_foreign_use(owner, path, _describe(below, user), subject)
        elif user.isdigit() and user.strip("0"):
            message = (
                f"the user {user[:_SHOWN_CHARACTERS]} is a number, so it is not known whether a grant has the same user"
            )
            self._collector.add(
                findings.Finding(grants.RULE, "warning", path, message, "write the user's name"), subject
            )

    def _owner_of_name(self, name: str) -> str:
        owner, slash, _rest = name.partition("/")
        return owner if slash and owner in self._grants else ""

    def _reject_foreign_use(self, owner: str, path: Path, value: str, subject: findings.Subject | None = None) -> None:
        message = f"{value} belongs to the grant of {owner}, so nothing outside that application may use it"
        self._collector.error(grants.RULE, path, message, "use a name that no grant covers", subject=subject)

    def _check_shared_settings(self) -> None:
        """Check that `exec` and the receivers of notifications use nothing that a team controls."""
        document = self._source
        settings: list[tuple[Path, object]] = [(("exec",), document.exec)]
        for section in ("site_templates", "sites"):
            settings += [((section, key, "exec"), one.exec) for key, one in getattr(document, section).items()]
        for path, setting in settings:
            if isinstance(setting, source.Exec):
                self._check_foreign_user((*path, "user"), ("exec", "user"), setting.user)
        for name, receiver in document.notify.items():
            if owner := self._owner_of_name(receiver.secret):
                path = ("notify", name, "url", "secret")
                self._reject_foreign_use(owner, path, _describe(path[2:], receiver.secret))

    def _check_servers(self) -> None:
        """Check that no granted role runs on a server that holds the keys of the whole system."""
        expanded, master = self._expanded, document_pair.master_site(self._expanded)
        uses = {
            one.server: "the administration API"
            for one in expanded.by_type.get(core_params.WS, ())
            if admin_access.serves_admin_api(one, master)
        }
        uses |= {one.server: "the coordinator" for one in expanded.by_type.get(core_params.MIC, ())}
        for server, use in uses.items():
            assert server is not None
            for placed in expanded.by_server.get(server, ()):
                name = applications.of_role(self._flat, placed.name)
                role = self._shared.layout.roles[placed.name]
                if placed.enabled and name in self._grants and role.anchor is None:
                    message = f"the grant of {name} does not allow {placed.name} on {server}, which runs {use}"
                    self._collector.error(grants.RULE, role.placed_at, message, "place the role on another server")


def _fill(context: values.PlaceholderFiller, name: str, value: object) -> object:
    """Fill in the variables of a parameter, except in the texts of files, which a grant does not restrict."""
    if name == "files" and isinstance(value, dict):
        return value
    return context.value(value, placeholders.FillingComponent.COMPILER, typed=True)


def _is_unfilled(violation: grants.Violation) -> bool:
    """Return whether a value still has a variable, and may therefore be allowed once a role defines that variable."""
    is_text = isinstance(violation.value, str) and _UNFILLED in violation.value
    return is_text and grants.depends_on_value(violation.path)


def _describe(path: Path, value: object) -> str:
    text = value if isinstance(value, str) and value.isprintable() and value else msgspec.json.encode(value).decode()
    shown = text if len(text) <= _SHOWN_CHARACTERS else f"{text[:_SHOWN_CHARACTERS]}..."
    return f"`{findings.format_path(path)[:_SHOWN_CHARACTERS]}: {shown}`"


def _users(placed: expansion.PlacedRole) -> Iterator[tuple[Path, str]]:
    """Yield the user of a program and the owners of its files, each with its path."""
    if placed.type not in references.PROGRAMS:
        return
    files = placed.params.get("files")
    candidates: list[tuple[Path, object]] = [(("user",), placed.params.get("user"))]
    for name, file in files.items() if isinstance(files, Mapping) else ():
        if isinstance(file, Mapping):
            candidates.append((("files", name, "owner"), file.get("owner")))
    yield from ((path, user) for path, user in candidates if isinstance(user, str))


def force_no_new_privileges(flat: model.Document, granted: grants.Grants) -> model.Document:
    """Give every granted role the variable with which a server sets `no_new_privileges`."""
    variable = model.NO_NEW_PRIVILEGES_VARIABLE
    templates, roles = dict(flat.templates), dict(flat.roles)
    owned = {one for name in granted.keys() & flat.applications.keys() for one in flat.applications[name].templates}
    for name in owned:
        if isinstance(templates[name].params.get("environment"), dict | None):  # otherwise, rule S18 rejects its roles
            params = parameters.with_value(templates[name].params, ("environment", variable), "1")
            templates[name] = msgspec.structs.replace(templates[name], params=params)
    for name, role in flat.roles.items():
        if role.like in owned and "environment" in role.params:
            inherited, own = templates[role.like].params.get("environment"), role.params["environment"]
            if own is None:
                own = dict.fromkeys(inherited) if isinstance(inherited, dict) else {}
            if isinstance(own, dict):
                params = {**role.params, "environment": {**own, variable: "1"}}
                roles[name] = msgspec.structs.replace(role, params=params)
    return msgspec.structs.replace(flat, templates=templates, roles=roles)
