"""Prepares the input that all static rules share: the document, its expanded roles and the known role types. Each
is computed only once.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast_core import names, role
from tiercast_core.document import expansion, model, topology, unknown_parts


class Scope(msgspec.Struct, frozen=True):
    """A document to validate, together with the derived data that the rules share."""

    document: model.Document
    expanded: expansion.Expanded
    places: Mapping[names.ServerName, names.SiteName]
    catalogue: role.Catalogue
    body: bytes
    """The canonical bytes of the document."""
    doubt: unknown_parts.UnknownParts
    """The parts that are unknown because of other errors. Document-wide rules do not report errors that result
    from these parts.
    """
    roles: Mapping[names.RoleName, expansion.PlacedRole]
    """The roles to check. A rule that looks up other roles uses `expanded`."""
    servers: Mapping[names.ServerName, model.Server]
    """The servers to check."""
    checks: dict[tuple[str, int], Any] = {}
    """The result of checking a map of parameters, by role type and the map's identity. Equal roles share their map."""


def build(
    document: model.Document,
    catalogue: role.Catalogue,
    lost: Sequence[findings.Path] = (),
    earlier: model.Document | None = None,
) -> Scope:
    """Build the input for the static rules. The document's keys are sorted first, so that their order in the source
    does not affect the errors and warnings. The result shares its unchanged parts with `earlier`.
    """
    ordered = model.normalise(document, earlier)
    expanded = expansion.expand(ordered, earlier=earlier)
    return Scope(
        ordered,
        expanded,
        topology.site_by_server(ordered),
        catalogue,
        model.canonical(ordered),
        unknown_parts.find(expanded, catalogue, lost),
        expanded.roles,
        ordered.servers,
    )


def narrow_to_changed_servers(scope: Scope, earlier: model.Document) -> Scope:
    """Narrow the scope to the servers that differ from `earlier` in any way, with all their roles. The roles without a
    server count as one more server.
    """
    before = expansion.expand(earlier).roles
    changed = {scope.roles[name].server for name in model.replaced_names(before, scope.roles) if name in scope.roles}
    servers = model.replaced_names(earlier.servers, scope.servers)
    changed |= servers
    return msgspec.structs.replace(
        scope,
        roles={name: placed for name, placed in scope.roles.items() if placed.server in changed},
        servers={name: server for name, server in scope.servers.items() if name in changed},
    )


def definitions(scope: Scope) -> Mapping[names.RoleName, model.Role]:
    """Return the definitions of the roles to check."""
    return {name: scope.document.roles[name] for name in scope.roles}


def enabled_roles(scope: Scope) -> Iterator[expansion.PlacedRole]:
    """Yield the roles to validate. A disabled role is neither validated nor started."""
    return (placed for placed in scope.roles.values() if placed.enabled)


def count_of_type(scope: Scope, kind: names.RoleTypeName, site: names.SiteName) -> int:
    """Return the number of enabled roles of a type on a site."""
    return sum(placed.site == site for placed in scope.expanded.by_type.get(kind, ()))


def source_path_of(scope: Scope, placed: expansion.PlacedRole, field: str, below: findings.Path = ()) -> findings.Path:
    """Return the path at which a role's value is written: in the role if the role sets the value, and otherwise
    in the role's template.
    """
    definition = scope.document.roles[placed.name]
    template = scope.document.templates.get(definition.like or "")
    own = _contains_path(getattr(definition, field), below)
    if not own and template is not None and _contains_path(getattr(template, field, None), below):
        path = findings.InheritedTemplatePath(("templates", definition.like or "", field, *below))
        path.role = placed.name
        return path
    return ("roles", placed.name, field, *below)


def locate(
    scope: Scope, origin: Callable[[findings.Path], findings.Path] | None, path: findings.Path
) -> tuple[findings.Path, findings.Subject | None]:
    """Find where to report a validation error at `path`. Return the path at which the user wrote the value, and the
    site, server or role that the value belongs to.

    This function is the `findings.Locator` for the static rules. For a compiled document, `origin` maps a path back
    to the source.
    """
    own = ("roles", path.role, *path[2:]) if isinstance(path, findings.InheritedTemplatePath) else path
    return (tuple(path) if origin is None else origin(own)), _subject(scope, own)


def _subject(scope: Scope, path: findings.Path) -> findings.Subject | None:
    section, name = (*map(str, path), "", "")[:2]
    if section == "roles" and (placed := scope.expanded.roles.get(names.RoleName(name))):
        return findings.Subject(placed.site or "", placed.server or "", name)
    if section == "servers" and name:
        return findings.Subject(scope.places.get(names.ServerName(name), ""), name)
    return findings.Subject(name) if section in {"sites", "structure"} and name else None


def _contains_path(value: Any, below: findings.Path) -> bool:  # noqa: ANN401 plain data of any shape
    for part in below:
        match (value, part):
            case (Mapping(), _) if part in value:
                value = value[part]
            case (list() | tuple(), int(index)) if index < len(value):
                value = value[index]
            case _:
                return False
    return value is not None and value != {}
