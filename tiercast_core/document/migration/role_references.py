"""Keeps references working while a server moves to another site, and when a change is merged with a role's rename.

Between two steps of a move, the server belongs to no site, so such references cannot be resolved. A program that
uses `{address:redis1}` therefore gets the current address as a fixed value, and does not restart. A program with
`standby_on` runs without its standby during the move.
"""

import operator
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, model, references, topology
from tiercast_core.document.migration import kinds


def propose(plan_input: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
    """Adjust the next migration step for servers that temporarily belong to no site.

    - If a reference does not resolve in the step's draft, the reference is replaced with a fixed value.
    - If `standby_on` names a server without a site, `standby_on` is removed.
    """
    has_references = any(map(operator.attrgetter("references"), plan_input.goal.roles.values()))
    if not (has_references or expansion.has_parameter(plan_input.goal, "standby_on")):
        return kinds.Proposal(draft)
    draft = model.normalise(draft, plan_input.active.document)
    expanded = expansion.expand(draft, earlier=plan_input.active.document)
    sites = topology.site_by_server(draft)
    roles: dict[names.RoleName, model.Role] = {}
    for placed in expansion.unresolved_programs(draft):
        unresolved = references.in_params(placed.params) - placed.references.keys()
        known = {
            reference: value
            for reference in sorted(unresolved)
            if (value := _resolve_reference(plan_input, placed, reference))
        }
        if known:
            filled = references.fill(placed.params, known)
            roles[placed.name] = _write_params(draft.roles[placed.name], placed.params, filled)
    for name, placed in expanded.roles.items():
        second_server = placed.params.get("standby_on", "")
        if second_server != "" and second_server not in sites and placed.type in references.PROGRAMS:
            role = roles.get(name, draft.roles[name])
            params = {**role.params, "standby_on": None}  # a template may have it
            roles[name] = msgspec.structs.replace(role, params=params)
    return kinds.Proposal(msgspec.structs.replace(draft, roles={**draft.roles, **roles}) if roles else draft)


def follow_renames(merged: model.Document, origins: Sequence[model.Document]) -> model.Document:
    """Return a merged document in which references use the names that their roles have in that document. One of the
    `origins` may have renamed a role while another has added or restored a reference to it. A reference that does not
    resolve in an origin either stays as it is.
    """
    expanded = expansion.expand(merged, earlier=origins[0])  # reuses the roles that the merge has left alone
    if not (broken := _unresolved_references(merged)):
        return merged
    new_names = renamed_roles(merged, origins)
    broken = broken.difference(*map(_unresolved_references, origins))
    replacements: dict[names.RoleName, dict[str, str]] = {}
    for name, reference in sorted(broken):
        if target := new_names.get(references.role_of(reference)):
            replacements.setdefault(name, {})[reference] = f"{{{reference.partition(':')[0]}:{target}}}"
    roles = dict(merged.roles)
    for name, values in replacements.items():
        params = expanded.roles[name].params
        roles[name] = _write_params(roles[name], params, references.fill(params, values))
    return msgspec.structs.replace(merged, roles=roles) if replacements else merged


def renamed_roles(document: model.Document, origins: Sequence[model.Document]) -> dict[names.RoleName, names.RoleName]:
    """Return the name in `document` of each role that has another name in one of the `origins`."""
    current = {one.identity: name for name, one in expansion.expand(document).roles.items() if one.server}
    return {
        name: current[one.identity]
        for origin in origins
        for name, one in expansion.expand(origin).roles.items()
        if one.server and current.get(one.identity, name) != name
    }


def renamed_by_both(common: model.Document, one: model.Document, other: model.Document) -> list[names.RoleName]:
    """Return the names in `one` of the roles that have another name in each of the three documents, on the same server.
    A merge would contain such a role twice.
    """
    if one.roles.keys() <= common.roles.keys() or other.roles.keys() <= common.roles.keys():
        return []
    first, second, third = (
        {(role.identity, role.server): name for name, role in expansion.expand(document).roles.items() if role.server}
        for document in (common, one, other)
    )
    return sorted(
        second[key]
        for key in first.keys() & second.keys() & third.keys()
        if second[key] not in common.roles
        and second[key] not in other.roles
        and third[key] not in common.roles
        and third[key] not in one.roles
    )


def without_roles(document: model.Document, removed: Collection[names.RoleName]) -> model.Document:
    """Return a document without some roles and their placements."""
    if not removed:
        return document
    gone = frozenset(removed)
    structure = {
        site: {server: tuple(name for name in listed if name not in gone) for server, listed in servers.items()}
        for site, servers in document.structure.items()
    }
    roles = {name: role for name, role in document.roles.items() if name not in gone}
    return msgspec.structs.replace(document, roles=roles, structure=structure)


def _unresolved_references(document: model.Document) -> set[tuple[names.RoleName, str]]:
    return {
        (placed.name, reference)
        for placed in expansion.unresolved_programs(document)
        if placed.server
        for reference in references.in_params(placed.params) - placed.references.keys()
    }


def _resolve_reference(plan_input: kinds.PlanInput, placed: expansion.PlacedRole, reference: str) -> str:
    """Return the address or port that a reference such as `address:redis1` resolves to in the active document. If
    the reference does not resolve there, use the migration's goal document.
    """
    values = (
        expansion.resolve_reference(expanded.roles, placed.name, reference, expanded.document)
        for expanded in (plan_input.active, plan_input.goal)
    )
    return next((value for value in values if value), "")


def _write_params(role: model.Role, before: Mapping[str, Any], after: Mapping[str, Any]) -> model.Role:
    """Return the role with its parameters changed from `before` to `after`. The changed values are written into the
    role's own `params`, so that they override the role's template.
    """
    params = dict(role.params)
    for key, value in after.items():
        if value == before[key]:
            continue
        if isinstance(value, Mapping):
            differing = {name: one for name, one in value.items() if one != before[key][name]}
            params[key] = {**(params.get(key) or {}), **differing}
        else:
            params[key] = value
    return msgspec.structs.replace(role, params=params)
