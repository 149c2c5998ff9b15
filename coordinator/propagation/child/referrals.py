"""Keeps a server agent's list of parents: the configured parents, and further addresses that those parents supply
(referrals). This module does no I/O.

A server that was offline may only know a coordinator that has since moved or become a standby, and only the
active coordinator and the site relays have the server's new membership record. A referral is unsigned, so it is
only an address to dial: the handshake verifies that parent like any other.

Invariants: a configured parent is never dropped. Referrals from a parent that is itself a referral are ignored.
"""

from collections.abc import Sequence

from coordinator import limits, names
from coordinator.propagation.protocol import events, objects
from coordinator.support import endpoints

_PORTS = range(1, 2**16)  # port 0 would name a Unix socket


class Referrals:
    """The configured parents and the latest referrals from each of them."""

    def __init__(self, given: tuple[events.Parent, ...]) -> None:
        self.given = given
        self._places = frozenset((parent.address, parent.port) for parent in given)
        addresses = dict.fromkeys(parent.address for parent in given)
        self.referrers = tuple(
            events.Parent(names.ServerName(""), address, limits.PORT_SHELL)
            for address in addresses
            if (address, limits.PORT_SHELL) not in self._places
        )
        """The server agents on the configured parents' machines. They are asked for referrals but never become
        the parent.
        """
        self._named: dict[events.Parent, tuple[events.Parent, ...]] = dict.fromkeys(
            (*given, *self.referrers), ()
        )

    @property
    def parents(self) -> tuple[events.Parent, ...]:
        """Return all parents, best first. A referral comes before the parent that supplied it."""
        listed: list[events.Parent] = []
        for parent in self.given:
            listed += (*self._named[parent], parent)
        for referrer in self.referrers:
            listed += self._named[referrer]
        return tuple(dict.fromkeys(listed))

    def take(self, source: events.Parent, addresses: Sequence[objects.ParentAddress]) -> bool:
        """Replace the addresses that the parent `source` has referred this server to, and return whether they
        have changed.
        """
        if source not in self._named or not addresses:
            return False
        named = tuple(
            events.Parent(one.server, one.address, one.port)
            for one in addresses[: limits.REFERRALS]
            if endpoints.is_address(one.address)
            and one.port in _PORTS
            and (one.address, one.port) not in self._places
        )
        before, self._named[source] = self._named[source], named
        return named != before
