"""Compares a flat document with grants, for the revisions that have no source files. The module is pure."""

from collections.abc import Mapping

from coordinator.config import applications, artifact_references, expansion, grants, model, secret_references


def uncontradicted(declared: grants.Grants, document: expansion.Expanded) -> grants.Grants:
    """Return those grants of an earlier source with which `document` could have been compiled. Any other grant has been
    changed or removed since.
    """
    return {name: grant for name, grant in declared.items() if _fits(document, name, grant)}


def _fits(document: expansion.Expanded, application: str, grant: grants.Grant) -> bool:
    flat = document.document
    for template in flat.applications[application].templates if application in flat.applications else ():
        environment = flat.templates[template].params.get("environment")
        if not isinstance(environment, Mapping) or model.NO_NEW_PRIVILEGES_VARIABLE not in environment:
            return False
    return not any(
        forbidden_parameter(placed, application, grant)
        if applications.of_role(flat, placed.name) == application
        else _uses_grant(placed, application, grant)
        for placed in document.roles.values()
    )


def _holder(placed: expansion.PlacedRole, application: str, grant: grants.Grant) -> grants.Holder:
    return grants.Holder(application, grant, placed.site or "{site}", placed.server or "{server}")


def _uses_grant(placed: expansion.PlacedRole, application: str, grant: grants.Grant) -> bool:
    """Return whether a role of another application uses something that the grant reserves."""
    params = placed.params
    artifacts = params.get(artifact_references.PARAMETER)
    used = [name for _key, name, _pin in secret_references.entries(params)]
    used += map(str, artifacts.values() if isinstance(artifacts, Mapping) else ())
    keys = params.get("keys") if grants.is_granted_role(placed) else None
    holder = _holder(placed, application, grant)
    return (
        params.get("user") in grant.users
        or any(grants.owns_name(application, name) for name in used)
        or any(
            not any(grants.violations(holder, {"keys": [prefix]}, grants.PARAMETERS))
            for prefix in (keys if isinstance(keys, list | tuple) else ())
        )
    )


def forbidden_parameter(placed: expansion.PlacedRole, application: str, grant: grants.Grant) -> str:
    """Return the first parameter with which an enabled role exceeds its grant, or an empty string."""
    if not placed.enabled:
        return ""
    if "user" not in placed.params:
        return "user"
    if not grants.is_granted_role(placed):
        return "sandbox"
    found = grants.violations(_holder(placed, application, grant), placed.params, grants.PARAMETERS)
    return next((str(one.path[0]) for one in found if one.path[0] not in grants.PLATFORM_PARAMETERS), "")


def placements(document: expansion.Expanded, application: str) -> Mapping[str, object]:
    """Return the settings of an application's roles that the part outside its section may have decided."""
    return {
        name: (one.type, one.server, one.interface, *map(one.params.get, grants.PLATFORM_PARAMETERS))
        for name, one in document.roles.items()
        if applications.of_role(document.document, name) == application
    }
