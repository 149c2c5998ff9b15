"""Takes the changes of an aborted migration out of the active document while the first step back has to wait. The
module is pure.

The first step of a migration contains every change that needs no further step, such as a new release. Without this
module, a server whose window opens during the wait would start that release.
"""

import msgspec

from tiercast_core.document import expansion, model, references, topology
from tiercast_core.document.migration import edits

_STANDBY, _STANDBY_ON = "standby", "standby_on"


def document(active: expansion.Expanded, goal: expansion.Expanded) -> model.Document:
    """Return the active document with the programs of `goal`. Addresses, sites, core roles, moved roles and the
    instances of standby groups stay where they are, because only the steps of a migration may change them.
    """
    draft = msgspec.structs.replace(active.document, templates={**active.document.templates, **goal.document.templates})
    places = topology.site_by_server(active.document)
    for name in sorted(active.roles.keys() | goal.roles.keys()):
        current, wanted = active.roles.get(name), goal.roles.get(name)
        if any(placed is not None and placed.type in model.CORE_TYPES for placed in (current, wanted)):
            continue
        if wanted is None:
            if current is not None and _STANDBY not in current.params:
                draft = edits.without_role(draft, name)
        elif not _references_resolve(wanted, active, goal):
            continue
        elif current is not None:
            draft = edits.with_role(draft, name, _with_current_standby(current, goal.document.roles[name]))
        elif _STANDBY not in wanted.params and wanted.server and wanted.site == places.get(wanted.server):
            assert wanted.site is not None
            draft = edits.with_role(draft, name, goal.document.roles[name])
            draft = edits.place_role(draft, name, (wanted.site, wanted.server), goal.document)
    return draft


def _references_resolve(role: expansion.PlacedRole, active: expansion.Expanded, goal: expansion.Expanded) -> bool:
    """Return whether the roles to which `role` refers have a server. A server that changes its site has no roles."""
    referred = (active.roles.get(name) or goal.roles.get(name) for name in map(references.role_of, role.references))
    return all(placed is None or placed.server for placed in referred)


def _with_current_standby(current: expansion.PlacedRole, wanted: model.Role) -> model.Role:
    """Return the `wanted` definition of a role, with the second instance that the role has now."""
    params = {key: value for key, value in wanted.params.items() if key != _STANDBY_ON}
    if _STANDBY_ON in current.params:
        params[_STANDBY_ON] = current.params[_STANDBY_ON]
    return msgspec.structs.replace(wanted, params=params)
