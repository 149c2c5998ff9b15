"""Checks that a role's ports are free before a migration step starts the role on another server. The module is
pure.

If a Tiercast role already uses a port on that server, the port is not checked. Otherwise, a new role could wait for
a port that its own predecessor holds.
"""

from collections.abc import Iterator, Mapping

import msgspec

from tiercast.common import endpoints
from tiercast_core import names, role
from tiercast_core.document import core_params, expansion
from tiercast_core.document.migration import kinds

Places = Mapping[names.ServerName, frozenset[endpoints.Endpoint]]


def listen_error_fact_key(server: names.ServerName, place: endpoints.Endpoint) -> str:
    """Return a key for `ObservedState.facts`. The value under this key explains why the server cannot listen on the
    address and port `place`.
    """
    return f"ports.{server}={place}"


def needed_ports(active: expansion.Expanded, new: expansion.Expanded, catalogue: role.Catalogue) -> Places:
    """Return, for each server, the addresses and ports on which its new roles will listen. Ports that an existing
    role on that server already uses are omitted.

    The coordinator's ports are omitted too, because the store checks those ports itself.
    """
    result: dict[names.ServerName, frozenset[endpoints.Endpoint]] = {}
    if active.document.structure == new.document.structure and not (active.seconds or new.seconds):
        return result
    for server, placed in new.by_server.items():
        before = active.by_server.get(server, ())
        names_before = {one.name for one in before}
        if all(one.name in names_before for one in placed):
            continue
        used_ports = {place.port for one in before for place in _listen_endpoints(one, catalogue)}
        fresh = {place for one in placed if one.name not in names_before for place in _listen_endpoints(one, catalogue)}
        wanted = frozenset(place for place in fresh if place.port not in used_ports)
        if wanted:
            result[server] = wanted
    return result


def _listen_endpoints(placed: expansion.PlacedRole, catalogue: role.Catalogue) -> Iterator[endpoints.Endpoint]:
    role_type = catalogue.get(placed.type)
    if role_type is None or not placed.running or placed.type == core_params.MIC or not placed.address:
        return
    try:
        ports = role_type.ports(role_type.read(placed.running_params))
    except msgspec.ValidationError:  # found when the document was read
        return
    for port in ports:
        yield endpoints.Endpoint(placed.address, port)


def busy_port_preconditions(places: Places, observed: kinds.ObservedState) -> tuple[kinds.Precondition, ...]:
    """Return an unmet precondition for each port that a migration step needs but that is in use. The result
    reflects the last check of the servers.
    """
    observations = (
        (server, place, observed.facts.get(listen_error_fact_key(server, place), ""))
        for server, server_places in sorted(places.items())
        for place in sorted(server_places, key=str)
    )
    return tuple(
        kinds.Precondition(f"{server} can listen on {place}", closed=reason)
        for server, place, reason in observations
        if reason
    )
