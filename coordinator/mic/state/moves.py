"""The record that the store keeps while it is being moved to other members.

The record is written before the new members start copying. It is marked as decided in the same transaction as the
revision that places `mic` on the new members. From then on, any coordinator that finds the record shuts down the
old group, and nothing is issued until the new group runs. The record is deleted after all new members have copied
the data and the former members have deleted their copies.
"""

from typing import Protocol

import msgspec

from coordinator import names
from coordinator.store import membership


class Move(msgspec.Struct, frozen=True, array_like=True):
    members: tuple[str, ...]
    """The member ids of the new group, each containing a server and an address. With etcd as the store, they
    contain only the server.
    """
    former: tuple[names.ServerId, ...]
    """The servers that must delete their data, because they leave the group or have copied the store for another
    move.
    """
    decided: bool = False
    external: bool = False
    """Whether the store is in etcd, in which case only the leadership moves."""

    @property
    def seats(self) -> tuple[membership.Seat, ...]:
        return membership.seats(self.members)

    def begun(self, members: tuple[str, ...]) -> bool:
        """Return whether the store already runs with the members that this move leads to. `members` lists the
        store's current member ids.
        """
        return set(members) == set(self.members)


MOVE = msgspec.msgpack.Decoder(Move)


class Progress(Protocol):
    """The most recent progress report of a server that is copying the store."""

    @property
    def behind(self) -> int:
        """Return how many log entries the server has yet to copy, or a negative number if it has not received the
        whole snapshot yet.
        """
        ...

    @property
    def whole(self) -> bool:
        """Return whether all data is on the server's disk."""
        ...

    @property
    def trouble(self) -> str: ...


class Copies(Protocol):
    """The interface to the transfers that copy the store from this coordinator to its future members."""

    def taking(self, server: names.ServerId) -> Progress | None:
        """Return a server's progress in copying the store, or None if the server has not reported recently."""
        ...

    async def answer_knocks(self, address: str) -> None:
        """Accept the new members' connectivity checks at this member's address. Raises `UnreachableError` if this
        member cannot listen there.
        """
        ...
