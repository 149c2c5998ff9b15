"""Keeps a server agent's list of parents, which consists of the configured parents and of further addresses that
those parents supply (referrals). This module does no I/O.

Referrals are needed when a server has been offline. The only coordinator that the server knows may since have moved
or become a standby, and only the active coordinator and the site relays have the server's new membership record.

A referral is not signed, so it is only an address to try. The handshake verifies a referred parent like any other
parent.

Invariants:

- A configured parent is never dropped.
- If a parent is known only through a referral, its own referrals are ignored.
"""

from collections.abc import Sequence

from tiercast.common import endpoints, limits
from tiercast_core import names
from tiercast_core.propagation.protocol import events, objects

_PORTS = range(1, 2**16)  # port 0 would name a Unix socket


class ParentList:
    """A server's list of parents. The list contains the configured parents, and the latest further addresses
    (referrals) from each configured parent.
    """

    def __init__(self, given: tuple[events.Parent, ...]) -> None:
        self.given = given
        self._endpoints = frozenset((parent.address, parent.port) for parent in given)
        addresses = dict.fromkeys(parent.address for parent in given)
        self.referrers = tuple(
            events.Parent(names.ServerName(""), address, limits.PORT_SHELL)
            for address in addresses
            if (address, limits.PORT_SHELL) not in self._endpoints
        )
        """The server agents on the machines of the configured parents. The child asks these agents for the
        addresses of other parents, but never uses them as its parent.
        """
        self._named: dict[events.Parent, tuple[events.Parent, ...]] = dict.fromkeys((*given, *self.referrers), ())

    @property
    def parents(self) -> tuple[events.Parent, ...]:
        """Return all parents, most preferred first. An address that a configured parent has supplied is listed
        before that parent.
        """
        listed: list[events.Parent] = []
        for parent in self.given:
            listed += (*self._named[parent], parent)
        for referrer in self.referrers:
            listed += self._named[referrer]
        return tuple(dict.fromkeys(listed))

    def update(self, source: events.Parent, addresses: Sequence[objects.ParentAddress]) -> bool:
        """Replace the additional parent addresses that the parent `source` has supplied, and return whether the
        addresses have changed.
        """
        if source not in self._named or not addresses:
            return False
        # A server with a public address is listed twice, and a configured address says which one applies here.
        known = {one.server for one in addresses if one.server and (one.address, one.port) in self._endpoints}
        referred_parents = tuple(
            events.Parent(referral.server, referral.address, referral.port)
            for referral in addresses[: limits.REFERRALS]
            if (endpoints.is_address(referral.address) or endpoints.is_host(referral.address))
            and referral.server not in known
            and referral.port in _PORTS
            and (referral.address, referral.port) not in self._endpoints
        )
        before, self._named[source] = self._named[source], referred_parents
        return referred_parents != before
