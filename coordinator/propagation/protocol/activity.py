"""Defines the coordinator's signed message that tells one server which instances are active, and the server's
response. This module does no I/O.

A message is valid for one run of a server agent. The agent accepts each message at most once, and only in
ascending order of number. A message carries both the reports of `failover.voting` and, for agents of release
0.2.0, plain decisions. The lease in such a decision counts from a time that the server itself has reported, so a
delayed message shortens the lease and never extends it.
"""

import msgspec

from coordinator import errors, names
from coordinator.propagation.protocol import orders
from coordinator.support import redaction
from coordinator.trust import signing

KIND = "activity"
"""The object kind that the message's signature covers. It differs from every `objects.Kind`."""
ACTIVE, STANDBY, STOPPED = "active", "standby", "stopped"
UNKNOWN = "unknown"
"""The state of an instance whose mode is not known, so that it may be active."""


class Decision(msgspec.Struct, frozen=True, array_like=True):
    """What one role of the server is to do."""

    role: names.RoleName
    mode: str
    """The mode that the instance must be in: `active`, `standby` or `stopped`. If it is empty, the instance
    continues as it is and only reports its state.
    """
    active: str = ""
    """For a standby, the address of the active instance."""
    lease_s: float = 0.0
    """The length of the lease, counted from `Decisions.heard_s`. If it is 0, the lease lasts until the next
    decision.
    """


class Active(msgspec.Struct, frozen=True, array_like=True):
    """The active instance of a failover set that the server's programs refer to."""

    set: str
    server: names.ServerName
    role: names.RoleName
    fence: int = 0


class Decisions(msgspec.Struct, frozen=True, array_like=True):
    """All decisions for one server."""

    server_id: names.ServerId
    boot: int
    """The boot counter of the server agent, as the coordinator knows it."""
    number: orders.Number
    heard_s: float
    """The `Answer.at_s` of the server's last response, or 0 if the server has not responded yet."""
    roles: tuple[Decision, ...]
    followed: tuple[Active, ...] | None = None
    """The active instance of every set that the server's programs refer to. None leaves them unchanged."""
    reports: bytes | None = None
    """The coordinator's `failover.records.Report` for each failover set. A server agent that supports these
    reports ignores `roles`.
    """


class Told(msgspec.Struct, frozen=True, array_like=True):
    """The reported state of one instance."""

    role: names.RoleName
    mode: str
    """The current mode of the instance: `active`, `standby`, `stopped` or `unknown`."""
    synced_ago_s: float = -1.0
    """How long ago a standby was last synced; negative if it never was."""
    detail: str = ""
    crashed: bool = False
    """Whether the active instance has crashed and has not been restarted yet."""
    stop_problem: str = ""
    """What was wrong with the last stop of an active instance."""
    position: int | None = None
    """The output of the `position` command during a handover. The value is negative if the position is unknown,
    and None if the role has no such command.
    """
    was_active: bool = False
    """Whether the program's data was last used by an active instance."""
    follows: str = ""
    """The address that a standby follows, if its server's Tiercast release reports the address."""


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """The server's response: the state of the roles in `Decisions`, read after the server has stored the
    decisions.
    """

    at_s: float
    """The time on the server's own clock just before the server read the states."""
    roles: tuple[Told, ...]
    follows: bool = False
    """Whether the server has stored `Decisions.followed`."""
    reports: bytes | None = None
    """The server's `failover.records.Report` for each set; None from an agent of release 0.2.0."""


def signed(signer: signing.Signer, decisions: Decisions) -> bytes:
    return signer.sign(KIND, msgspec.msgpack.encode(decisions))


class Sequence:
    """Checks that one run of a server agent accepts each message once and in order."""

    def __init__(self) -> None:
        self._last = orders.Number()

    def taken(self, raw: bytes, keyring: signing.Keyring, server_id: names.ServerId, boot: int) -> Decisions:
        """Verify and decode a message. Raises `SignatureError` if it is invalid, and `ConflictError` if it is out
        of date or meant for another server.
        """
        payload = keyring.verify(raw, KIND)
        try:
            decisions = msgspec.msgpack.decode(payload, type=Decisions)
        except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
            raise errors.SignatureError(
                f"the coordinator's failover message cannot be read: {redaction.reason(wrong)}"
            ) from wrong
        mine = (decisions.server_id, decisions.boot) == (server_id, boot)
        if not mine or decisions.number <= self._last:
            raise errors.ConflictError(
                "the coordinator's failover message is out of date or was meant for another server"
            )
        self._last = decisions.number
        return decisions
