"""Defines the inputs from which `succession` computes a failover set's next record: what a participant knows about
the instances, and what an administrator or the document asks for. This module does no I/O.
"""

from collections.abc import Mapping

import msgspec

from tiercast_core import names
from tiercast_core.document import standby
from tiercast_core.propagation.failover import records
from tiercast_core.propagation.protocol import activity

BEHIND_S = 10.0
"""If a standby stays unsynced for this long while the lease holder is active, the standby may no longer take
over.
"""
STEADY_S = 15.0
"""After a standby has reconnected, a planned move to it waits this long, so that a flapping connection does not
cause an outage.
"""


class ObservedInstance(msgspec.Struct, frozen=True):
    """The recently reported state of one program instance in a failover set."""

    told: activity.InstanceReport
    current: bool
    """Whether this state was read after the instance had received the current failover record."""
    electable: bool
    """Whether the instance's server reaches a majority of the voters."""
    cut_off: bool
    """Whether the instance's server has lost its connection to the lease holder's server."""
    lease_left_s: float
    server_id: names.ServerId = names.ServerId("")
    has_data: bool = True
    """Whether the instance has the data that the record attributes to it."""
    saw_stop: bool = False
    """Whether the last report that the instance's server has from the lease holder's server announced a stop."""


class View(msgspec.Struct, frozen=True):
    """What one voter, or another participant in a failover vote, currently knows about the instances of a failover
    set.
    """

    seen: Mapping[standby.Instance, ObservedInstance]
    lapsed: bool = False
    """Whether a majority of the voters report that the holder's lease has expired."""
    behind: frozenset[standby.Instance] = frozenset()
    """The standbys that have been out of sync for more than `BEHIND_S` seconds, during all of which the lease
    holder was active.
    """
    handover_s: float = 0.0
    """How long ago the current handover began."""
    stopped_s: float = 0.0
    """During a handover, how long ago the lease holder was first seen to have stopped."""
    unsteady: frozenset[standby.Instance] = frozenset()
    """The instances that were unreachable, or cut off from the lease holder, during the last `STEADY_S` seconds."""
    departed: frozenset[names.ServerName] = frozenset()
    """The servers that are stopping or have stopped cleanly."""
    unwritable: frozenset[names.ServerName] = frozenset()
    """The servers that respond, but take no part because they cannot write to their disk."""

    def absence_reason(self, server: names.ServerName) -> str:
        """Return why a server does not report, as the end of a sentence."""
        return "cannot write to its disk" if server in self.unwritable else "is offline"

    def mode(self, instance: standby.Instance) -> str:
        """Return the mode that an instance has reported, or `unknown` if it has not reported recently."""
        seen = self.seen.get(instance)
        return activity.UNKNOWN if seen is None else seen.told.mode


class Request(msgspec.Struct, frozen=True):
    """An administrator's request to make another instance active."""

    to: standby.Instance
    fence: int
    """The fencing token at the time of the request. The request becomes void when another lease holder is chosen."""
    force: bool = False

    def applies_to(self, record: records.Record) -> bool:
        """Return whether this switchover request is still pending. It is pending if no new lease holder has been
        chosen since the request, and the requested instance is still in the failover set.
        """
        return self.fence == record.fence and record.member(self.to) is not None


class Intent(msgspec.Struct, frozen=True):
    """The changes that the coordinator or a server wants to make to a failover set, such as new settings or a
    switchover. Automatic failover does not need an intent.
    """

    settings: records.Settings | None = None
    request: Request | None = None
    dead: frozenset[names.ServerName] = frozenset()
    """Servers that an administrator has revoked."""
    retry: bool = False
    """Whether to retry a planned move to another instance after it has failed."""
    incumbents: tuple[standby.Instance, ...] = ()
    """For a new set, the instances that ran before the set was formed."""
