"""Checks that nothing ties the roles of two applications together, because each application restarts on its own
(rule S08). References to addresses and ports may cross the boundary.
"""

from collections.abc import Hashable, Iterable, Iterator
from typing import NamedTuple

from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import applications, expansion, model, references, secret_references, topology
from tiercast_core.document.rules import rule_input

_Role = expansion.PlacedRole
_SAME_APPLICATION = "move both templates into one application"


class _DependencySource(NamedTuple):
    """A role, and the value in it that makes a tie. Without a field, the place is the role's template or the role."""

    role: _Role
    field: str = ""
    below: findings.Path = ()


class _RoleDependency(NamedTuple):
    one: _DependencySource
    other: _DependencySource
    verb: str
    """What the role of `one` does with the role of `other`."""
    remedy: str


def check_independent(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that no application has a core role, and that no two applications depend on each other (rule S08)."""
    document = scope.document
    if not document.applications:
        return
    _check_templates(document, collector)
    _check_core_roles(scope, collector)
    reported = set()
    for tie in (
        *_shared_worker_dependencies(scope),
        *_standby_group_dependencies(scope),
        *_shared_secret_dependencies(scope),
        *_start_order_dependencies(scope),
    ):
        own, other = (applications.of_role(document, place.role.name) for place in tie[:2])
        if own == other:
            continue
        path, other_place = _path(scope, tie.one), collector.source_path(_path(scope, tie.other))
        if (key := (collector.source_path(path), other_place)) not in reported:
            reported.add(key)
            message = (
                f"{tie.one.role.name} of the application {own} {tie.verb} {tie.other.role.name} of the application "
                f"{other} (see {findings.format_path(other_place)}), so the two could not be released independently"
            )
            collector.error("S08", path, message, f"{tie.remedy}, or {_SAME_APPLICATION}")


def _check_templates(document: model.Document, collector: findings.Findings) -> None:
    """Check the lists of templates, which can be wrong only in a document that was combined from two revisions."""
    for name, application in document.applications.items():
        for template in application.templates:
            if template not in document.templates:
                collector.error("S08", ("applications", name), f"there is no template named {template!r}")
            elif (other := applications.of_template(document, template)) != name:
                message = f"the template {template} belongs to both the applications {name} and {other}"
                collector.error("S08", ("applications", name), message)


def _check_core_roles(scope: rule_input.Scope, collector: findings.Findings) -> None:
    for kind in model.CORE_TYPES:
        for role in scope.expanded.by_type.get(names.RoleTypeName(kind), ()):
            if (name := applications.of_role(scope.document, role.name)) != applications.DEFAULT:
                template = findings.format_path(collector.source_path(_path(scope, _DependencySource(role))))
                message = (
                    f"{role.name} is a core role of type {kind}, so it cannot belong to the "
                    f"application {name} (see {template})"
                )
                hint = "move the template to the top-level section `templates`"
                collector.error("S08", ("roles", role.name, "like"), message, hint)


def _path(scope: rule_input.Scope, place: _DependencySource) -> findings.Path:
    if place.field:
        return rule_input.source_path_of(scope, place.role, place.field, place.below)
    like = scope.document.roles[place.role.name].like
    return ("roles", place.role.name) if like is None else ("templates", like)


def _sharing_pairs(
    users: Iterable[tuple[Hashable, _DependencySource]],
) -> Iterator[tuple[_DependencySource, _DependencySource]]:
    """Pair each user of a thing with the first user of that thing."""
    first: dict[Hashable, _DependencySource] = {}
    return ((place, other) for thing, place in users if (other := first.setdefault(thing, place)) is not place)


def _roles_with_parameter(scope: rule_input.Scope, name: str) -> Iterator[_Role]:
    roles = rule_input.enabled_roles(scope) if expansion.has_parameter(scope.expanded, name) else ()
    return (role for role in roles if name in role.params)


def _shared_worker_dependencies(scope: rule_input.Scope) -> Iterator[_RoleDependency]:
    """Yield the roles with the same `node`. Without that field, only core roles share a worker process."""
    if b'"node":' not in scope.body:
        return
    for server in scope.places:
        for _name, roles in topology.roles_by_node(scope.expanded, server):
            for role in roles[1:] if roles[0].node is not None else ():
                places = _DependencySource(role, "node"), _DependencySource(roles[0], "node")
                yield _RoleDependency(*places, "shares a worker process with", "give the roles different `node` names")


def _standby_group_dependencies(scope: rule_input.Scope) -> Iterator[_RoleDependency]:
    members = (role for role in _roles_with_parameter(scope, "standby") if role.type == references.PROCESS)
    for places in _sharing_pairs((role.group, _DependencySource(role, "group")) for role in members if role.group):
        yield _RoleDependency(*places, "shares a standby group with", "give the roles different `group` names")


def _shared_secret_dependencies(scope: rule_input.Scope) -> Iterator[_RoleDependency]:
    users = (
        (
            name,
            _DependencySource(role, "params", (secret_references.PARAMETER, key, secret_references.SOURCE)),
        )
        for role in _roles_with_parameter(scope, secret_references.PARAMETER)
        if secret_references.uses_secrets(scope.catalogue, role.type)
        for key, name, _pin in secret_references.entries(role.params)
    )
    for places in _sharing_pairs(users):
        yield _RoleDependency(*places, "shares a secret with", "give each application its own secret")


def _start_order_dependencies(scope: rule_input.Scope) -> Iterator[_RoleDependency]:
    expanded = scope.expanded
    for role in _roles_with_parameter(scope, "start_after"):
        listed = role.params["start_after"]
        for name in listed if role.type in references.PROGRAMS and isinstance(listed, list) else ():
            if isinstance(name, str) and (other := expanded.roles.get(names.RoleName(name))):
                place = _DependencySource(role, "params", ("start_after",))
                yield _RoleDependency(
                    place, _DependencySource(other), "starts after", "remove the role from `start_after`"
                )
    for job in _roles_with_parameter(scope, "follows"):
        name = job.params["follows"]
        if job.type in references.JOBS and job.server and isinstance(name, str):
            for other in expanded.by_server.get(job.server, ()):
                if other.type == references.PROCESS and expansion.belongs_to(other, name, expanded.roles):
                    yield _RoleDependency(
                        _DependencySource(job, "params", ("follows",)),
                        _DependencySource(other),
                        "follows",
                        "remove `follows`",
                    )
