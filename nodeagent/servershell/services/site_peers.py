"""Finds the other servers of a site, whose reports make up the list of services. The module is pure."""

from collections.abc import Iterable

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, model, planned_services, topology
from tiercast_core.support import service_tracker


class Peer(msgspec.Struct, frozen=True):
    """What this server's revisions say about another server of the site."""

    addresses: tuple[str, ...]
    """Where the peer's agent may listen. A peer without a fixed address has none."""
    plan: service_tracker.Plan


def find_own_plan(revisions: Iterable[expansion.Expanded], own: names.ServerName) -> service_tracker.Plan | None:
    """Return this server's plan in the first revision that places it."""
    for expanded in revisions:
        if (placement := topology.placement_of(expanded.document, own)) is not None:
            return planned_services.plan_for_server(expanded, own, placement.site)
    return None


def find_peers(revisions: Iterable[expansion.Expanded], own: names.ServerName) -> dict[names.ServerName, Peer]:
    """Return the other servers of this server's site. The first revision that places a server supplies its services."""
    peers: dict[names.ServerName, Peer] = {}
    site: names.SiteName | None = None
    for expanded in revisions:
        document = expanded.document
        if (placement := topology.placement_of(document, own)) is None:
            continue
        site = site or placement.site  # a later revision may rename the site
        for server in topology.servers_of(document, placement.site):
            if server == own:
                continue
            peer = peers.get(server) or Peer((), planned_services.plan_for_server(expanded, server, site))
            address = expansion.control_address(document.servers[server])
            is_new = address not in {"", model.AUTO, *peer.addresses}
            peers[server] = msgspec.structs.replace(peer, addresses=(*peer.addresses, address)) if is_new else peer
    return peers
