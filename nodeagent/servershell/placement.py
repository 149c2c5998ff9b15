"""Read this server's place from the accepted document: whether it has one, its nodes, and its parents. Pure.

Law: a server that the document does not name runs no node, and still has parents to connect to.
"""

from coordinator import limits
from coordinator.config import expansion, topology
from coordinator.propagation.protocol import events, objects


def is_placed(own: objects.Admission | None, expanded: expansion.Expanded | None) -> bool:
    """Whether the document names this server, and the server still has its place.

    A parked server gets no newer document. Where its disk was put back from a copy, its own one may name it still.
    """
    if own is None or expanded is None or own.state is objects.AdmissionState.PARKED:
        return False
    return topology.place(expanded.document, own.name) is not None


def nodes(own: objects.Admission | None, expanded: expansion.Expanded | None) -> tuple[topology.Node, ...]:
    """The nodes that the document wants on this server."""
    if own is None or expanded is None or not is_placed(own, expanded):
        return ()
    return tuple(topology.nodes(expanded, own.name))


def parents(
    own: objects.Admission | None, expanded: expansion.Expanded | None, joined: tuple[events.Parent, ...]
) -> tuple[events.Parent, ...]:
    """The best first: those of the document, then the addresses of the own admission, then those at which it joined."""
    result: list[events.Parent] = []
    if expanded is not None:
        placed = own is not None and is_placed(own, expanded)
        listed = (
            topology.parents(expanded, own.name)
            if placed and own is not None
            else topology.coordinator_parents(expanded)
        )
        result += [events.Parent(p.server, p.address, p.port) for p in listed]
    if own is not None:
        result += [events.Parent(p.server, p.address, p.port) for p in own.parents]
    every = [*result, *joined]
    named = {(p.address, p.port): p for p in reversed(every)}
    return tuple(dict.fromkeys(named[p.address, p.port] for p in every))


def referrals(
    own: objects.Admission | None, expanded: expansion.Expanded | None
) -> tuple[objects.ParentAddress, ...]:
    """Where a server that dials this one can get its next admission: at MIC, or at an IC of this site."""
    if own is None or expanded is None:
        return ()
    listed = (*topology.coordinator_parents(expanded), *topology.ics(expanded, own.name))
    return tuple(objects.ParentAddress(p.server, p.address, p.port) for p in listed[: limits.REFERRALS])
