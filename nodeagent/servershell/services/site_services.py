"""A pure state machine that combines the reports of a site's other servers into a list of their services.

Invariants:

- A server's report replaces what this server's revision says about that server, because the two may run different
  revisions.
- A report counts for `VALID_S` after the last message from its server, whether or not the connection is still open.
  A restart of an agent, which leaves the programs running, therefore changes nothing.
- Without a valid report, none of a server's services is `ready` or `standby`.
"""

import math
from collections.abc import Iterable, Iterator, Mapping

import msgspec

from coordinator import limits, names
from coordinator.config import expansion, model, planned_services, topology
from coordinator.support import service_messages

VALID_S = limits.SILENT_S

_Services = tuple[service_messages.Service, ...]


class Peer(msgspec.Struct, frozen=True):
    """What this server's revisions say about another server of the site."""

    site: names.SiteName
    addresses: tuple[str, ...]
    """Where the peer's agent may listen. A peer without a fixed address has none."""
    planned: _Services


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
            peer = peers.get(server) or Peer(site, (), planned_services.list_for_server(expanded, server))
            address = expansion.control_address(document.servers[server])
            is_new = address not in {"", model.AUTO, *peer.addresses}
            peers[server] = msgspec.structs.replace(peer, addresses=(*peer.addresses, address)) if is_new else peer
    return peers


class _Contact(msgspec.Struct):
    peer: Peer
    reported: _Services = ()
    valid_until: float = -math.inf
    is_awaited: bool = True
    """Whether the first attempt to get a report is still in progress."""


class SiteServices:
    """The services of the other servers of a site. Times are seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._contacts: dict[names.ServerName, _Contact] = {}

    @property
    def is_settled(self) -> bool:
        """Whether every server has either reported or failed to."""
        return not any(contact.is_awaited for contact in self._contacts.values())

    def addresses(self, server: names.ServerName) -> tuple[str, ...]:
        contact = self._contacts.get(server)
        return () if contact is None else contact.peer.addresses

    def deadline(self, now: float) -> float:
        """Return when the next report expires."""
        expiries = (contact.valid_until for contact in self._contacts.values())
        return min((expiry for expiry in expiries if expiry > now), default=math.inf)

    def set_peers(self, peers: Mapping[names.ServerName, Peer], now: float) -> None:
        """Record the site's other servers. A new plan for a silent server replaces that server's last report."""
        self._contacts = {name: self._contacts.get(name) or _Contact(peer) for name, peer in peers.items()}
        for name, contact in self._contacts.items():
            if contact.peer != peers[name] and now >= contact.valid_until:
                contact.reported = ()
            contact.peer = peers[name]

    def on_report(self, server: names.ServerName, services: _Services, now: float) -> None:
        """Record a server's current services. A server can speak only for itself."""
        if (contact := self._contacts.get(server)) is not None:
            contact.reported = tuple(
                msgspec.structs.replace(service, server=server, site=contact.peer.site) for service in services
            )
            contact.valid_until, contact.is_awaited = now + VALID_S, False

    def on_heartbeat(self, server: names.ServerName, now: float) -> bool:
        """Record that a server has confirmed its last report, on the connection that carried the report. Return whether
        that report had expired.
        """
        if (contact := self._contacts.get(server)) is None:
            return False
        had_expired, contact.valid_until = now >= contact.valid_until, now + VALID_S
        return had_expired

    def on_failure(self, server: names.ServerName) -> bool:
        """Record that a server cannot be reached, or is too old to report its services. Return whether the server was
        still awaited.
        """
        if (contact := self._contacts.get(server)) is None:
            return False
        was_awaited, contact.is_awaited = contact.is_awaited, False
        return was_awaited

    def services(self, now: float) -> Iterator[service_messages.Service]:
        for contact in self._contacts.values():
            if now < contact.valid_until:
                yield from contact.reported
                continue
            last_known = {service.role: service for service in contact.peer.planned}
            for service in contact.reported:
                planned = last_known.get(service.role)
                is_disabled = planned is not None and planned.state == service.state == service_messages.DOWN
                state = service_messages.DOWN if is_disabled else service_messages.UNKNOWN
                last_known[service.role] = msgspec.structs.replace(service, state=state)
            yield from last_known.values()
