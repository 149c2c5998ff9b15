"""Finds the CLI contexts and join tokens whose addresses become outdated after a change.

Users store contexts and join tokens outside the system. The module is pure.
"""

from collections.abc import Iterator

import msgspec

from tiercast.common import endpoints
from tiercast_core import names
from tiercast_core.document import admin_access, core_params, expansion, model, topology

_CLIENT_FACING = frozenset({core_params.MIC, core_params.WS})


def context_update_commands(old: model.Document, new: model.Document) -> Iterator[str]:
    """For each admin API address that is removed, yield the command that points a CLI context to the new address, and
    the new value of `TIERCAST_SERVER`.
    """
    before = admin_access.endpoints(_expand_client_facing(old))
    after = admin_access.endpoints(_expand_client_facing(new))
    known = {endpoint.url for endpoint in after}
    for endpoint in before:
        if endpoint.url in known or not after:
            continue
        replacement = next((one for one in after if one.role == endpoint.role), after[0])
        note = (
            " (contexts that are used before the last step are updated automatically)"
            if replacement.server == endpoint.server
            else ""
        )
        yield f"contexts with {endpoint.url}{note}: tiercast context servers {replacement.url}"
        yield f"programs with {endpoint.url}: TIERCAST_SERVER must change to {replacement.url} before their next start"


def replacement_join_address(old: model.Document, new: model.Document) -> str:
    """Return a new coordinator address if the change from `old` to `new` invalidates every address in the existing
    join tokens. A joining server must then use the new address. Return an empty string if the existing join tokens
    still work.
    """
    before = [_format_address(parent) for parent in topology.coordinators_for_site(_expand_client_facing(old), None)]
    after = [_format_address(parent) for parent in topology.coordinators_for_site(_expand_client_facing(new), None)]
    return after[0] if after and not {*before} & {*after} else ""


def _format_address(parent: topology.Parent) -> str:
    return str(endpoints.Endpoint(parent.address, parent.port))


def _expand_client_facing(document: model.Document) -> expansion.Expanded:
    """Expand only the coordinator and web roles, which are the roles that outside clients connect to. This is much
    cheaper than expanding the whole document.
    """
    kinds = {name: template.type for name, template in document.templates.items()}
    roles = {
        name: role
        for name, role in document.roles.items()
        if (role.type or kinds.get(role.like or "")) in _CLIENT_FACING
    }

    def kept(placed: tuple[names.RoleName, ...]) -> tuple[names.RoleName, ...]:
        return tuple(name for name in placed if name in roles)

    structure = {
        site: {server: kept(placed) for server, placed in servers.items() if kept(placed)}
        for site, servers in document.structure.items()
    }
    return expansion.expand(msgspec.structs.replace(document, roles=roles, structure=structure))
