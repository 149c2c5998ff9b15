"""Determines from the accepted document which worker processes this server runs and which parents it connects to.
The module is pure.

A server that the document does not list runs no worker process, but still has parents to connect to.
"""

from tiercast.common import limits
from tiercast_core.document import expansion, rollout_settings, topology
from tiercast_core.propagation.protocol import events, objects


def is_placed(own: objects.Admission | None, expanded: expansion.Expanded | None) -> bool:
    """Return whether this server is assigned, according to both the configuration document and the server's
    membership record.

    The document alone is not enough, because an unassigned server receives no newer document. If the server's disk
    was restored from a backup, the restored document may still list the server.
    """
    if own is None or expanded is None or own.state is objects.AdmissionState.PARKED:
        return False
    return topology.placement_of(expanded.document, own.name) is not None


def desired_workers(own: objects.Admission | None, expanded: expansion.Expanded | None) -> tuple[topology.Node, ...]:
    """Return the worker processes that the document wants on this server."""
    if own is None or expanded is None or not is_placed(own, expanded):
        return ()
    return tuple(topology.nodes(expanded, own.name))


def timezone(own: objects.Admission | None, expanded: expansion.Expanded | None) -> str:
    """Return the name of the time zone in which this server's jobs are scheduled, or an empty string if it
    is unknown.
    """
    place = None if own is None or expanded is None else topology.placement_of(expanded.document, own.name)
    return "" if place is None or expanded is None else rollout_settings.zone_name(expanded.document, place.site)


def parents(
    own: objects.Admission | None, expanded: expansion.Expanded | None, joined: tuple[events.Parent, ...]
) -> tuple[events.Parent, ...]:
    """Return this server's possible parents in order of preference: first those in the document, then those in
    the membership record, and last the addresses through which the server joined.
    """
    result: list[events.Parent] = []
    if expanded is not None:
        placed = own is not None and is_placed(own, expanded)
        listed = (
            topology.parents(expanded, own.name)
            if placed and own is not None
            else topology.coordinators_for_site(expanded, None)
        )
        result += [events.Parent(p.server, p.address, p.port) for p in listed]
    if own is not None:
        result += [events.Parent(p.server, p.address, p.port) for p in own.parents]
    candidates = [*result, *joined]
    by_address = {(p.address, p.port): p for p in reversed(candidates)}
    return tuple(dict.fromkeys(by_address[p.address, p.port] for p in candidates))


def stream_parents(
    own: objects.Admission | None, expanded: expansion.Expanded | None
) -> tuple[tuple[events.Parent, ...], tuple[events.Parent, ...]]:
    """Return the relays of this server's site, and the coordinators."""
    if own is None or expanded is None:
        return (), ()
    relays, coordinators = (
        tuple(events.Parent(p.server, p.address, p.port) for p in listed)
        for listed in (
            topology.site_relays(expanded, own.name),
            topology.coordinators_for_server(expanded, own.name),
        )
    )
    return relays, coordinators


def referrals(own: objects.Admission | None, expanded: expansion.Expanded | None) -> tuple[objects.ParentAddress, ...]:
    """Return the addresses of the coordinators and of this site's relays. When another server connects, this server
    sends it these addresses. The other server then knows where to get its next membership record.
    """
    if own is None or expanded is None:
        return ()
    listed = (*topology.coordinators_for_site(expanded, None), *topology.site_relays(expanded, own.name))
    return tuple(objects.ParentAddress(p.server, p.address, p.port) for p in listed[: limits.REFERRALS])
