"""Finds the roles of a stored document that depend on the compatibility mode 0.1. The module is pure."""

import re
from collections.abc import Sequence

from tiercast_core import names
from tiercast_core.document import expansion, references

_BRACED = r"\{(?:files|server|address|role|site)\}"
_DIFFERING = re.compile(rf"(?<![{{$%])\{{state\}}|[$%]{_BRACED}|\{{{_BRACED}\}}")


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
