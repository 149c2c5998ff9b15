"""Defines the record that tracks a move of the store to other servers.

- The record is written before the new members start copying the store.
- The record is marked as decided in the same transaction as the revision that places the coordinator (`mic`) on the
  new members. From then on, any coordinator that finds the record shuts down the old Raft group, and no revision is
  issued until the new group runs.
- The record is deleted after all new members have copied the data and the former members have deleted their copies.
"""

from typing import Protocol

import msgspec

from coordinator.store import membership
from tiercast_core import names


class StoreMove(msgspec.Struct, frozen=True, array_like=True):
    members: tuple[str, ...]
    """The ids of the store's members after the move. An id consists of a server and an address, or only of a server
    if the store is in etcd.
    """
    former: tuple[names.ServerId, ...]
    """The servers that must delete their copy of the store: the members that leave, and the servers of an abandoned
    earlier move.
    """
    decided: bool = False
    external: bool = False
    """Whether the store is in etcd, in which case only the leadership moves."""

    @property
    def new_members(self) -> tuple[membership.MemberId, ...]:
        return membership.parse_members(self.members)

    def has_begun(self, members: tuple[str, ...]) -> bool:
        """Return whether the store is already running with the new members of this move. `members` lists the ids of
        the store's current members.
        """
        return set(members) == set(self.members)


MOVE = msgspec.msgpack.Decoder(StoreMove)


class CopyProgress(Protocol):
    """The most recent progress report of a server that is copying the store."""

    @property
    def behind(self) -> int:
        """Return how many log entries the server has yet to copy, or a negative number if it has not received the
        whole snapshot yet.
        """
        ...

    @property
    def whole(self) -> bool:
        """Return whether the server has copied all of the store's data to its disk."""
        ...

    @property
    def trouble(self) -> str: ...


class Copies(Protocol):
    """The interface through which this coordinator sends copies of the store to the store's future members."""

    def progress_of(self, server: names.ServerId) -> CopyProgress | None:
        """Return a server's progress in copying the store, or None if the server has not reported recently."""
        ...

    async def accept_probes(self, address: str) -> None:
        """Accept the new members' connectivity checks at this member's address. Raises `UnreachableError` if this
        member cannot listen there.
        """
        ...
