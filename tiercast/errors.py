"""Defines the exceptions for operational errors. An invalid document produces validation errors (`api.findings`)
instead of an exception, and a bug fails an assertion.

Every class has a stable `code`, from which `api` derives the HTTP status and the CLI the exit code. A message starts
in lower case and has no full stop. The message says what is wrong, then gives the value and the limit. The hint
says what to do.
"""

import errno
from typing import ClassVar


class TiercastError(Exception):
    """The base class of all errors. An error has a message and a `hint` that tells the user what to do."""

    code: ClassVar[str] = "internal"

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint


class UsageError(TiercastError):
    """An argument or parameter is invalid."""

    code = "usage"


class ConflictError(TiercastError):
    """Another change was made first, so the request is based on an outdated state."""

    code = "conflict"


class ReusedKeyError(TiercastError):
    """A request id is used again for a different request."""

    code = "reused_key"


class RefusedError(TiercastError):
    """A rule forbids the change. The hint describes how to make the change manually."""

    code = "refused"


class NotFoundError(TiercastError):
    """The revision, draft, rollout, server or operation does not exist."""

    code = "not_found"


class NotAllowedError(TiercastError):
    """The caller is authenticated, but does not have permission for the operation."""

    code = "not_allowed"


class UnauthenticatedError(TiercastError):
    """The caller presented no credentials, or unknown ones."""

    code = "unauthenticated"


class TooLargeError(TiercastError):
    """The input exceeds a size limit."""

    code = "too_large"


class NoSpaceError(TiercastError):
    """A disk or a quota is full. Nothing was changed, and the request will succeed once there is space."""

    code = "no_space"


class NoQuorumError(TiercastError):
    """The store cannot currently reach a majority of its members."""

    code = "no_quorum"


class NoCoordinatorError(TiercastError):
    """No active coordinator is reachable."""

    code = "no_coordinator"


class NeedsRecoveryError(TiercastError):
    """The coordinator's store is outdated: some servers already have newer revisions than the store has. The
    coordinator makes no changes until an administrator has run `store recover`.
    """

    code = "needs_recovery"


class UnknownOutcomeError(TiercastError):
    """The change may or may not have been made. Repeat the request with the same request id."""

    code = "unknown_outcome"


class TimedOutError(TiercastError):
    """The operation was still running when the timeout expired."""

    code = "timed_out"


class DamagedError(TiercastError):
    """Local data failed its integrity check. The data is moved aside and is never used."""

    code = "damaged"


class NewerError(TiercastError):
    """Local data is intact, but was written by a newer version of Tiercast. The data is left unchanged."""

    code = "newer"


class InUseError(TiercastError):
    """A directory cannot be used, because another process is using it or because it is not empty."""

    code = "in_use"


class UnreachableError(TiercastError):
    """The peer does not respond."""

    code = "unreachable"


class BusyError(TiercastError):
    """Too many requests are in progress. Nothing was done, and the request can be repeated."""

    code = "busy"


class ProtocolError(TiercastError):
    """A peer violated the protocol, and the connection was closed."""

    code = "protocol"


class SignatureError(TiercastError):
    """A signed object was altered, belongs to another cluster, or was signed by an untrusted key."""

    code = "signature"


class IdentityError(TiercastError):
    """The peer's identity is not the expected one."""

    code = "identity"


class ClockSkewError(TiercastError):
    """Two clocks differ so much that their times cannot be compared."""

    code = "clock_skew"


OUTAGE = frozenset({"no_coordinator", "no_quorum", "unreachable", "lost", "timed_out"})
"""The codes which mean that a component on the way of the request is down or has not responded."""
TEMPORARY = OUTAGE | {"busy", "slow", "unknown_outcome"}
"""The codes of temporary errors, after which the same request may succeed. A request that changes something must be
repeated with the same request id.
"""
RECOVERABLE = TEMPORARY | {NeedsRecoveryError.code}
"""The codes after which a client keeps trying if it should also outlast a recovery of the store."""

LACKS = {
    **dict.fromkeys((errno.ENOSPC, errno.EDQUOT, errno.EFBIG), "disk_full"),
    **dict.fromkeys((errno.EMFILE, errno.ENFILE), "no_descriptors"),
    errno.ENOMEM: "no_memory",
    errno.EROFS: "disk_read_only",
}
"""The resources that a machine can temporarily run out of, by errno. These errors never endanger acknowledged
data.
"""


def lacking(problem: BaseException) -> str:
    """If an exhausted resource caused the exception, return a code such as `disk_full` or `no_memory`. Otherwise,
    return an empty string.
    """
    return LACKS.get(problem.errno or 0, "") if isinstance(problem, OSError) else ""
