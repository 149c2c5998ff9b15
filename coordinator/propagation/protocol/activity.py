"""MIC's decisions which instance of a program is active, signed, for one server; and what that server answers.

Pure. Laws: a decision is for one run of a ServerShell and counts once, in the order of its number; a lease counts from a
moment that the server itself has named, so a message that a relay holds back makes it shorter, never longer.
"""

import msgspec

from coordinator import errors, names
from coordinator.propagation.protocol import orders
from coordinator.support import redaction
from coordinator.trust import signing

KIND = "activity"
"""Under the signature; no signed object of `objects.Kind` is called so."""
ACTIVE, STANDBY, STOPPED = "active", "standby", "stopped"
UNKNOWN = "unknown"
"""Of an instance that may be active."""


class Decision(msgspec.Struct, frozen=True, array_like=True):
    """What one role of the server is to do."""

    role: names.RoleName
    mode: str
    """`active`, `standby` or `stopped`; empty: as before, only its state is asked for."""
    active: str = ""
    """Address of the active instance, for a standby."""
    lease_s: float = 0.0
    """From the moment `Decisions.heard_s`; 0: until another decision."""


class Active(msgspec.Struct, frozen=True, array_like=True):
    """The active instance of a set to which programs of the server refer."""

    set: str
    server: names.ServerName
    role: names.RoleName


class Decisions(msgspec.Struct, frozen=True, array_like=True):
    """All decisions for one server."""

    server_id: names.ServerId
    boot: int
    """Of its ServerShell, as MIC knows it."""
    number: orders.Number
    heard_s: float
    """`Answer.at_s` of the last answer; 0 before the first."""
    roles: tuple[Decision, ...]
    followed: tuple[Active, ...] | None = None
    """All sets to which its programs refer; None: as before."""


class Told(msgspec.Struct, frozen=True, array_like=True):
    """What one instance does."""

    role: names.RoleName
    mode: str
    """`active`, `standby`, `stopped` or `unknown`."""
    synced_ago_s: float = -1.0
    """How long ago a standby had everything; negative for never."""
    detail: str = ""


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """The state of the roles in `Decisions`, after they were written down."""

    at_s: float
    """By the server's own clock, before it looked."""
    roles: tuple[Told, ...]
    follows: bool = False
    """Whether `Decisions.followed` is on its disk."""


def signed(signer: signing.Signer, decisions: Decisions) -> bytes:
    return signer.sign(KIND, msgspec.msgpack.encode(decisions))


class Sequence:
    """The decisions that one run of a ServerShell has taken."""

    def __init__(self) -> None:
        self._last = orders.Number()

    def taken(self, raw: bytes, keyring: signing.Keyring, server_id: names.ServerId, boot: int) -> Decisions:
        """Raises `SignatureError`, `ConflictError`."""
        payload = keyring.verify(raw, KIND)
        try:
            decisions = msgspec.msgpack.decode(payload, type=Decisions)
        except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
            raise errors.SignatureError(f"decisions cannot be read: {redaction.reason(wrong)}") from wrong
        mine = (decisions.server_id, decisions.boot) == (server_id, boot)
        if not mine or decisions.number <= self._last:
            raise errors.ConflictError("the decisions are for another server, or have come too late")
        self._last = decisions.number
        return decisions
