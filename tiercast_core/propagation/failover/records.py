"""Defines the data on which the voters of a failover set agree, and the report that they exchange. This module
does no I/O.
"""

import math

import msgspec

from tiercast_core import names
from tiercast_core.document import standby
from tiercast_core.propagation.protocol import activity

COORDINATOR = names.ServerName("")
"""The name under which the coordinator votes. No server has this name."""
INDEFINITE = math.inf
"""The duration of a lease that never expires."""
FIRST, FORCED = "first start", "forced switchover"
"""The two causes for which an instance becomes the holder whatever data it has."""

Era = tuple[int, str]
Version = tuple[Era, int]
Ballot = tuple[int, str]
"""Identifies a Paxos round by its number and the participant that started it."""
NO_BALLOT: Ballot = (0, "")
Stamp = tuple[int, float]
"""A timestamp that stays ordered across restarts of a participant's process. It consists of a counter that
increases with every start, and a time on the process's own clock.
"""


class Member(msgspec.Struct, frozen=True, array_like=True):
    """One program instance of a failover set."""

    instance: standby.Instance
    address: str
    moves_to: standby.Instance | None = None
    """The instance to which this instance hands over as soon as a handover is safe."""


class Contact(msgspec.Struct, frozen=True, array_like=True):
    """The name, id and address of a server that exchanges failover reports with other servers."""

    server: names.ServerName
    server_id: names.ServerId
    address: str


class DataCopy(msgspec.Struct, frozen=True, array_like=True):
    """The data that an instance had when it was last known to be active or synced."""

    instance: standby.Instance
    server_id: names.ServerId
    """The machine on which the data was."""
    marker: standby.Marker | None
    """The data's marker, or None if the server's release keeps no markers."""


class Settings(msgspec.Struct, frozen=True, array_like=True):
    """The settings of a failover set, which the coordinator derives from the document. They are part of the set's
    `Record`.
    """

    members: tuple[Member, ...] = ()
    """The instances of the set, with the preferred instance first."""
    contacts: tuple[Contact, ...] = ()
    voters: tuple[names.ServerName, ...] = (COORDINATOR,)
    lease_s: float = INDEFINITE


class Record(msgspec.Struct, frozen=True, array_like=True):
    """The state of one failover set, as its voters have agreed on it. The voters listed in one record decide the
    next record.
    """

    name: str
    era: Era = (0, "")
    """A counter that increases when a record is forced without a majority of the voters, for example in a forced
    switchover. A record with a higher era replaces all records with a lower era.
    """
    serial: int = 0
    settings: Settings = Settings()
    terms: int = 0
    """A counter that increases whenever the voters or the length of the lease change."""
    former_lease_s: float = 0.0
    """After the lease duration has been shortened, the previous duration, and otherwise 0. The lease holder may
    still have a lease of that length until it confirms the new duration.
    """
    holder: standby.Instance | None = None
    """The only instance that may be active."""
    fence: int = 0
    """The fencing token, which increases whenever a lease holder is chosen."""
    cause: str = ""
    """Why the lease holder was chosen."""
    alone: bool = False
    """Whether all earlier lease holders are known to have stopped. If so, the new holder need not wait for their
    leases to expire.
    """
    started: bool = False
    """Whether the lease holder has been seen active."""
    synced: tuple[standby.Instance, ...] = ()
    """The standbys that may take over."""
    successor: standby.Instance | None = None
    """The instance that takes over once the lease holder has stopped."""
    verify: bool = False
    """Whether the instance that takes over (`successor`) must first prove that it has the lease holder's last
    write.
    """
    failure: str = ""
    """Why the last handover was abandoned. A planned move to another instance is not retried while this is set."""
    copies: tuple[DataCopy, ...] | None = None
    """The data of the lease holder and of the synced standbys."""
    motive: str = ""
    """Why `successor` takes over, unless the handover is a switchover or a move."""

    @property
    def version(self) -> Version:
        return self.era, self.serial

    @property
    def lease_validity_key(self) -> tuple[Era, int, int]:
        """Return a value that changes whenever the lease holder, the voters or the lease duration change. A lease
        is valid only while this value stays the same.
        """
        return self.era, self.fence, self.terms

    @property
    def is_voted_by_site_servers(self) -> bool:
        """Return whether the site's servers vote on failovers. If they do not, the coordinator decides alone."""
        return self.settings.voters != (COORDINATOR,)

    @property
    def instances(self) -> list[standby.Instance]:
        """Return the instances of the failover set. The lease holder is included even if the document no longer
        lists it.
        """
        members = [member.instance for member in self.settings.members]
        return members if self.holder is None or self.holder in members else [*members, self.holder]

    def member(self, instance: standby.Instance | None) -> Member | None:
        """Return the `Member` entry of an instance, or None if the instance does not belong to the failover set."""
        for member in self.settings.members:
            if member.instance == instance:
                return member
        return None

    def announced_holder(self) -> activity.ActiveInstanceNotice | None:
        """Return the lease holder as it is announced to the programs that refer to the set."""
        if self.holder is None:
            return None
        member, roles = self.member(self.holder), tuple(dict.fromkeys(one.role for one in self.instances))
        address = "" if member is None else member.address
        return activity.ActiveInstanceNotice(
            self.name, self.holder.server, self.holder.role, self.fence, address, roles
        )

    def recorded_data_of(self, instance: standby.Instance) -> DataCopy | None:
        """Return the data that is recorded for an instance, if any."""
        return next((copy for copy in self.copies or () if copy.instance == instance), None)


class Vote(msgspec.Struct, frozen=True, array_like=True):
    """The durable state of one participant in a failover vote: the last agreed record of the failover set, and the
    Paxos state for the next record.
    """

    record: Record
    promised: Ballot = NO_BALLOT
    accepted: Ballot = NO_BALLOT
    proposal: Record | None = None


class Report(msgspec.Struct, frozen=True, array_like=True):
    """The complete state of one participant in a failover vote. This is the only message type of the voting
    protocol.
    """

    vote: Vote
    stamp: Stamp
    instances: tuple[activity.InstanceReport, ...] = ()
    """The state of the instances on the sender's server."""
    current: bool = False
    """Whether the states in `instances` are up to date, which means that the sender read them after it had applied
    `vote.record` to its instances.
    """
    hears: tuple[names.ServerName, ...] = ()
    """The participants with which the sender has had recent contact."""
    in_sync: tuple[standby.Instance, ...] = ()
    """The standbys that have recently reported to the sender that they are synced."""
    cut_off: bool = False
    """Whether the sender had a connection to the lease holder's server and has lost it."""
    bound: bool = True
    """Whether the sender has granted the holder a lease that may not have expired yet."""
    backs: Stamp | None = None
    """The start time of the latest lease that the sender has granted, on the lease holder's clock."""
    lease_left_s: float = 0.0
    """The remaining time of the lease, if the lease holder runs on the sender's server and has been given the
    lease.
    """
    departed: tuple[names.ServerName, ...] = ()
    """The servers that are stopping or have stopped cleanly, as far as the sender knows. The sender lists itself
    while it stops.
    """


_REPORTS = msgspec.msgpack.Decoder(tuple[Report, ...])
VOTE = msgspec.msgpack.Decoder(Vote)


def encode(reports: tuple[Report, ...]) -> bytes:
    """Encode failover reports as msgpack, so that they can be sent to another participant."""
    return msgspec.msgpack.encode(reports)


def decode(data: bytes) -> tuple[Report, ...]:
    """Decode failover reports. If the data is unreadable, return no reports, as if the message had been lost."""
    try:
        return _REPORTS.decode(data)
    except msgspec.DecodeError:
        return ()
