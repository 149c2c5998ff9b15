"""Adds the programs that follow a standby group to a forecast. The module is pure.

If a change removes or moves the active instance of a group, or moves its data, another instance becomes active. The
standbys and the programs that refer to the group then restart with its address, although their definitions have not
changed. The standbys also restart if the active instance itself gets another address.
"""

from collections.abc import Container, Iterator, Sequence

import msgspec

from coordinator.restarts import projection
from tiercast.api import forecast
from tiercast_core import names
from tiercast_core.document import active_references, expansion, standby
from tiercast_core.propagation.failover import departures


def follower_restarts(
    found: Sequence[projection.Restart],
    servers: Sequence[projection.Server],
    documents: tuple[Sequence[expansion.Expanded], expansion.Expanded],
    standbys: Container[tuple[names.ServerName, names.RoleName]],
) -> Iterator[projection.Restart]:
    """Yield the restarts that the handovers in `found` may cause. `documents` holds the documents that servers run,
    and the last document of the change. `standbys` are the instances that are known not to be active.
    """
    (running, final), by_name, seen = documents, {server.name: server for server in servers}, set()
    staying = {
        (one.server, one.identity): one for one in final.roles.values() if "standby" in one.params and one.running
    }
    for restart in found:
        name = restart.server.name
        for role in restart.stopped:
            current = next((one for one in running if role in one.roles and one.roles[role].server == name), None)
            if current is None or "standby" not in (placed := current.roles[role]).params:
                continue
            after = staying.get((name, placed.identity))
            address = None if after is None or departures.changes_data_directory(placed, after) else after.address
            if address == placed.address or (name, role) in standbys or (name, role) in seen:
                continue
            seen.add((name, role))
            timing = msgspec.structs.replace(restart.timing, keep=0)
            for other in _programs_referring_to(current, placed) if address is None else _standbys(current, placed):
                if (server := by_name.get(names.ServerName(other.server or ""))) is not None:
                    programs = (forecast.Program(other.name, forecast.RESTART, certain=False),)
                    yield projection.Restart(server, programs, timing, forecast.HANDOVER, None, is_changed=False)


def _standbys(expanded: expansion.Expanded, active: expansion.PlacedRole) -> Iterator[expansion.PlacedRole]:
    return (one for one in active_references.standby_instances(expanded, active) if one != active)


def _programs_referring_to(
    expanded: expansion.Expanded, leaving: expansion.PlacedRole
) -> Iterator[expansion.PlacedRole]:
    subjects = {leaving.identity, standby.identity_of(leaving)} if leaving.lease else {leaving.identity}
    for other in (*expansion.programs(expanded), *expanded.seconds):
        is_instance = bool(leaving.lease and other.lease) and other.contest == leaving.contest
        is_client = bool(other.references) and not subjects.isdisjoint(
            active_references.referenced_identities(expanded, other)
        )
        # Even the leaving instance may run as a standby until its server removes it.
        if is_instance or is_client:
            yield other
