"""Defines the signed message in which the coordinator tells one server which program instances are active, and the
server's response. This module does no I/O.

A message names the server agents that it is for, and becomes invalid for an agent that restarts. An agent accepts each
message at most once, and only in ascending order of message number.

A message carries the reports of `failover.voting`.
"""

import msgspec

from tiercast_core import names
from tiercast_core.document import standby
from tiercast_core.propagation.protocol import orders

KIND = "activity"
"""The object kind under which the coordinator's failover message is signed. It differs from every `objects.Kind`."""
ACTIVE, STANDBY, STOPPED = "active", "standby", "stopped"
UNKNOWN = "unknown"
"""The mode that is reported for an instance whose real mode is not known. Such an instance may be active."""
SYNCED_S = 5.0
"""A standby counts as synced for this long after its `synced` command last succeeded."""

MEMBER, OUTSIDE, PLAIN, ABSENT = "member", "outside", "plain", "absent"
"""What the revision that a server runs says about an instance of a failover set.

MEMBER: the instance belongs to the set.
OUTSIDE: the role has a `standby` command, but does not belong to the set.
PLAIN: the role has no `standby` command, so it runs whether or not it has a lease.
ABSENT: the server does not run the role.
"""


class ModeDecision(msgspec.Struct, frozen=True, array_like=True):
    """The type of the reserved field `Decisions.roles`."""

    role: names.RoleName
    mode: str
    active: str = ""
    lease_s: float = 0.0


class ActiveInstanceNotice(msgspec.Struct, frozen=True, array_like=True):
    """Tells a server which instance of a failover set is active. A server needs this information if its programs
    refer to the set.
    """

    set: str
    server: names.ServerName
    role: names.RoleName
    fence: int = 0
    address: str = ""
    roles: tuple[names.RoleName, ...] = ()
    """The roles of the set, or nothing if the set has been dissolved."""


class Decisions(msgspec.Struct, frozen=True, array_like=True):
    """The coordinator's signed failover message for one server."""

    server_id: names.ServerId
    boot: int
    """The boot counter of the server agent, as the coordinator knows it."""
    number: orders.CommandSequenceNumber
    heard_s: float
    roles: tuple[ModeDecision, ...]
    """This field and the one before it are reserved."""
    followed: tuple[ActiveInstanceNotice, ...] | None = None
    """The active instance of every failover set that the server's programs refer to. None tells the server to keep
    the values that it has.
    """
    reports: bytes | None = None
    """The coordinator's `failover.records.Report` for each failover set."""
    others: tuple[tuple[names.ServerId, int], ...] = ()
    """The id and the boot counter of each further server agent for which the message is valid. The servers of a set
    thus share one signature.
    """


class InstanceReport(msgspec.Struct, frozen=True, array_like=True):
    """The state of one program instance in a failover set, as its server reports it."""

    role: names.RoleName
    mode: str
    """The current mode of the instance: `active`, `standby`, `stopped` or `unknown`."""
    synced_ago_s: float = -1.0
    """How long ago a standby was last synced; negative if it never was."""
    detail: str = ""
    crashed: bool = False
    """Whether the active instance has crashed and has not been restarted yet."""
    stop_problem: str = ""
    """Why the instance did not stop cleanly when it was last active, or an empty string if it stopped cleanly."""
    position: int | None = None
    """The output of the `position` command, if it is needed. The value is negative if the position is unknown,
    and None if the role has no such command.
    """
    was_active: bool = False
    """Whether the program's data was last used by an active instance."""
    follows: str = ""
    """For a standby, the address of the active instance that it replicates from."""
    marker: standby.Marker | None = None
    """The marker that is stored with the instance's data."""
    has_run: bool | None = None
    """Whether the program has ever run on this machine."""
    planned: bool = False
    """Whether the instance was stopped on request while it was active, and has not been ready since. If so,
    `stop_problem` and `position` describe that stop.
    """
    starting: bool = False
    """Whether the active program has not been ready since its last start, or is being stopped because it hangs."""
    failing: bool = False
    """Whether the active program keeps crashing, or cannot be started."""
    placement: str = ""
    """What the server's running revision says about the instance, such as `MEMBER`."""
    lease_s: float = 0.0
    """The lease that the running revision specifies. The value 0 stands for an indefinite lease."""
    revision: int = 0
    secrets: int = 0
    """A checksum of the names and versions of the role's secrets."""
    unchecked: bool = False
    """Whether the role has no `synced` command."""
    size_bytes: int = 0
    """A positive number if the program has files."""
    setback_s: float = 0.0
    """How far the files of a stopped instance have gone back in time. Infinity means that the data is certainly
    outdated.
    """
    heirs: tuple[standby.Instance, ...] = ()
    """If the server is waiting to start a revision that dissolves or shrinks the set, the instances that remain."""
    address: str = ""
    """The instance's address in the running revision."""
    is_home: bool = False
    """Whether the running revision places the role on this server, rather than only its `standby_on` instance."""
    declares_data: bool = True
    """Unused. The field keeps its position in the array."""

    @property
    def is_synced(self) -> bool:
        """Return whether the instance is a standby whose `synced` command has succeeded recently."""
        return self.mode == STANDBY and 0 <= self.synced_ago_s < SYNCED_S


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """A server's response to the coordinator's failover message (`Decisions`)."""

    at_s: float
    roles: tuple[InstanceReport, ...]
    """This field and the one before it are reserved."""
    follows: bool = False
    """Whether the server has stored `Decisions.followed`."""
    reports: bytes | None = None
    """The server's `failover.records.Report` for each set, or None if the message had no reports."""
