"""Compares a flat document with grants, for the revisions that have no source files. The module is pure."""

import re
from collections.abc import Mapping

from tiercast_core.document import applications, artifact_references, expansion, grants, model, secret_references

_WORD = re.compile(r"[\w.]+")
_ROLE_SETTINGS = ("enabled", "group", "node", "separate")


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
    keys = params.get("keys")
    prefixes = (*(keys if isinstance(keys, list | tuple) else ()), params.get("settings"))
    holder = _holder(placed, application, grant)
    return (
        params.get("user") in grant.users
        or any(grants.owns_name(application, name) for name in used)
        or any(
            not any(grants.violations(holder, {"keys": [prefix]}, grants.PARAMETERS))
            for prefix in (prefixes if grants.is_granted_role(placed) else ())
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


def undone_setting(
    application: str, earlier: expansion.Expanded, active: expansion.Expanded, new: expansion.Expanded
) -> str:
    """Name a setting of an application's role that has changed between `earlier` and `active`, and that `new` changes
    back, wholly or in part. Return an empty string if there is none.
    """
    for name in sorted(earlier.roles.keys() & active.roles.keys() & new.roles.keys()):
        if applications.of_role(active.document, name) != application:
            continue
        roles = earlier.roles[name], active.roles[name], new.roles[name]
        for values in (
            [one.params for one in roles],
            [{key: getattr(one, key) for key in _ROLE_SETTINGS} for one in roles],
        ):
            for key in sorted(set().union(*values)):
                if _changes_back(*(one.get(key) for one in values)):
                    return f"the `{key}` of {name}"
    return ""


def _changes_back(earlier: object, active: object, new: object) -> bool:
    """A text can combine a shared value with the team's own, so a single word that returns counts too."""
    if active in (earlier, new):
        return False
    if new == earlier:
        return True
    values = earlier, active, new
    if all(isinstance(one, Mapping | None) for one in values):
        maps = [one if isinstance(one, Mapping) else {} for one in values]
        return any(_changes_back(*(one.get(key) for one in maps)) for key in set().union(*maps))
    lists = [one for one in values if isinstance(one, list | tuple)]
    if len(lists) == len(values) and len(set(map(len, lists))) == 1:
        return any(map(_changes_back, *lists, strict=False))
    old_words, active_words, new_words = (set(_words(one)) for one in values)
    return bool((old_words - active_words) & new_words)


def _words(value: object) -> list[str]:
    if isinstance(value, list | tuple):
        return [word for item in value for word in _words(item)]
    return _WORD.findall(str(value))
