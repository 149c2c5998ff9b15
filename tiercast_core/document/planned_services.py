"""Lists the services that a document places on a server. The module is pure."""

from collections.abc import Collection, Container

from tiercast.api import findings, service_messages
from tiercast_core import names
from tiercast_core.document import expansion, model, references, standby, topology
from tiercast_core.support import service_tracker


def look_up_name(name: str, templates: Collection[str], roles: Container[str]) -> service_messages.NameLookup:
    """Look up a name among the templates and the roles of a document. Only a template is suggested, because the
    caller may not be allowed to see the roles of other sites.
    """
    if name in templates or name in roles:
        return service_messages.NameLookup(is_defined=True)
    return service_messages.NameLookup(similar_template=findings.nearest(name, templates))


def list_for_server(expanded: expansion.Expanded, server: names.ServerName) -> tuple[service_messages.Service, ...]:
    """Return a server's programs. A disabled program is `down`, and the state of any other is `unknown`."""
    placement = topology.placement_of(expanded.document, server)
    if placement is None:
        return ()
    # A program on an `auto` interface listens on all addresses, including that of the control interface.
    control_address = "" if placement.control_address == model.AUTO else placement.control_address
    return tuple(
        service_messages.Service(
            placed.name,
            expanded.document.roles[placed.name].like or "",
            server,
            control_address if placed.address == expansion.ANY_ADDRESS else placed.address,
            references.port(placed.type, placed.params),
            service_messages.UNKNOWN if placed.enabled else service_messages.DOWN,
            placement.site,
        )
        for placed in expanded.by_server.get(server, ())
        if placed.type == references.PROCESS
    )


def plan_for_server(
    expanded: expansion.Expanded, server: names.ServerName, site: names.SiteName
) -> service_tracker.Plan:
    """Return a server's programs with their standby groups."""
    groups: dict[str, str] = {
        placed.name: standby.name_of(placed) for placed in expanded.by_server.get(server, ()) if placed.lease
    }
    return service_tracker.Plan(site, list_for_server(expanded, server), groups)
