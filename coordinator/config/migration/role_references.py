"""Keeps references to a server, or to its roles, working while the server moves to another site.

Between two steps of the move, the server belongs to no site, so such references cannot be resolved. A program that
uses `{address:redis1}` therefore gets the current address as a fixed value, and does not restart. A program with
`standby_on` runs without its standby during the move.
"""

import operator
from collections.abc import Mapping
from typing import Any

import msgspec

from coordinator import names
from coordinator.config import expansion, model, references, topology
from coordinator.config.migration import kinds


def propose(turn: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
    """Adjust the next migration step for servers that temporarily belong to no site.

    - If a reference does not resolve in the step's draft, the reference is replaced with a fixed value.
    - If `standby_on` names a server without a site, `standby_on` is removed.
    """
    has_references = any(map(operator.attrgetter("references"), turn.goal.roles.values()))
    if not (has_references or expansion.has_parameter(turn.goal, "standby_on")):
        return kinds.Proposal(draft)
    draft = model.normalise(draft, turn.active.document)
    expanded, sites = expansion.expand(draft, earlier=turn.active.document), topology.site_by_server(draft)
    roles: dict[names.RoleName, model.Role] = {}
    for placed in expansion.unresolved_programs(draft):
        unresolved = references.in_params(placed.params) - placed.references.keys()
        known = {
            reference: value
            for reference in sorted(unresolved)
            if (value := _resolve_reference(turn, placed, reference))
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


def _resolve_reference(turn: kinds.PlanInput, placed: expansion.PlacedRole, reference: str) -> str:
    """Return the address or port that a reference such as `address:redis1` resolves to in the active document. If
    the reference does not resolve there, use the migration's goal document.
    """
    values = (
        expansion.resolve_reference(expanded.roles, placed.name, reference, expanded.document)
        for expanded in (turn.active, turn.goal)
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
