"""Finds the roles of a stored document that behave differently than under 0.12.0. The module is pure."""

import re
from collections.abc import Iterable, Sequence

from tiercast_core import names, program
from tiercast_core.document import core_params, expansion, references

_BRACED = r"\{(?:files|server|address|role|site)\}"
_DIFFERING = re.compile(rf"(?<![{{$%])\{{state\}}|[$%]{_BRACED}|\{{{_BRACED}\}}")


def is_earlier_release(version: str) -> bool:
    """Return whether a version of Tiercast has the earlier behaviour."""
    return program.sort_key(version) < program.sort_key("0.13")


def programs_of_first_release(node: Sequence[expansion.PlacedRole]) -> dict[names.RoleName, str]:
    """Return the roles of one worker process that depend on the compatibility mode 0.1, each with what changes. In that
    mode, the programs of a worker process shared a directory, and five placeholders were replaced even after `$`.
    """
    sharing = [role.name for role in node if role.type == references.PROCESS and not role.params.get("user")]
    result = {}
    for role in node:
        texts = references.referencing_strings(role.params) if role.type == references.PROCESS else ()
        placeholders = {match[0] for _path, text in texts for match in _DIFFERING.finditer(text)}
        placeholders.update(f"{{{reference}}}" for reference in role.references)
        changes = [f"the meaning of {', '.join(sorted(placeholders))} changes"] if placeholders else []
        if role.name in sharing and len(sharing) > 1:
            changes.append("it no longer shares its working directory")
        if changes:
            result[role.name] = ", and ".join(changes)
    return result


def standbys_without_synced(roles: Iterable[expansion.PlacedRole]) -> list[names.RoleName]:
    """Return the roles whose standby no longer takes over by itself."""
    return [role.name for role in roles if role.lease and not role.second and not role.params.get("synced")]


def relays_without_scopes(roles: Iterable[expansion.PlacedRole]) -> list[names.RoleName]:
    """Return the relays whose etcd clients may lose keys, because the scopes of their tokens now apply."""
    relays = (role for role in roles if role.type == core_params.IC and "etcd_scopes" not in role.params)
    return [role.name for role in relays if role.params.get("etcd_port") and role.params.get("etcd_tokens")]


def turns_without_probe(roles: Iterable[expansion.PlacedRole]) -> list[names.RoleName]:
    """Return the roles that 0.12.0 rejects, because it requires a probe with `settings_turns: true`."""
    asking = (role for role in roles if role.type == references.PROCESS and role.params.get("settings_turns"))
    return [role.name for role in asking if (role.params.get("ready") or {"after": "10s"}).get("after")]
