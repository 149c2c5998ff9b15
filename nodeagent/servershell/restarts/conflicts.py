"""Keeps an application from starting a revision whose roles need something that another application's roles still hold
on this server: a port, a name, an identity or a worker process. The module is pure.

Every revision is valid as a whole, but the applications of a server can run different revisions. Applications that wait
only for each other switch together.
"""

from collections.abc import Collection, Iterable, Mapping

from tiercast_core import names
from tiercast_core.document import references, topology

Claims = Mapping[str, names.RoleName]
"""The role that holds each resource, by a description of the resource."""


def held_resources(nodes: Iterable[topology.Node]) -> Claims:
    """Return the resources that the roles of these worker processes hold."""
    result = {}
    for node in nodes:
        for role in node.roles:
            if port := references.port(role.type, role.params):
                result[f"the port {role.address}:{port}"] = role.name
            result |= {f"the name {name}": role.name for name in (role.name, role.identity)}
        result[f"the worker process {node.name}"] = node.roles[0].name
    return result


def blocked_applications(current: Mapping[str, Claims], wanted: Mapping[str, Claims]) -> dict[str, str]:
    """Return the reason for each application in `wanted` that must not switch yet. The others can switch together."""
    reasons: dict[str, str] = {}
    while found := _first_conflict(current, wanted, reasons):
        reasons[found[0]] = found[1]
    return reasons


def _first_conflict(
    current: Mapping[str, Claims], wanted: Mapping[str, Claims], staying: Collection[str]
) -> tuple[str, str] | None:
    moving = {name: needed for name, needed in wanted.items() if name not in staying}
    after = {**current, **moving}
    for name, needed in sorted(moving.items(), reverse=True):
        for resource in (one for one in needed if one not in current[name]):
            for other, held in after.items():
                if other != name and resource in held:
                    holder = f"{held[resource]} of the application {other}"
                    return name, f"{needed[resource]} needs {resource}, which {holder} still uses"
    return None
