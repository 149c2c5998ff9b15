"""Defines the exit codes, and maps error codes and rollout states to them."""

import enum
from collections.abc import Collection


class Exit(enum.IntEnum):
    """The exit codes of all commands. Scripts may rely on these values."""

    OK = 0
    UNEXPECTED = 1
    CHANGES = 2
    """The plan contains changes. This code is returned only with `--detailed-exitcode`."""
    INVALID = 3
    CONFLICT = 4
    """The base revision has changed, or a rule rejects the change."""
    FAILED = 5
    TIMED_OUT = 6
    """The wait timed out while the operation was still in progress, or the outcome is unknown."""
    ABSENT = 7
    """The command succeeded on all reachable servers, but some servers are offline."""
    NO_COORDINATOR = 8
    NOT_ALLOWED = 9
    DAMAGED = 10
    """Local data is damaged or was written by a newer version, or the directory is in use."""
    SUPERSEDED = 11
    """Another revision became active before this one had reached all servers."""
    USAGE = 64
    INTERRUPTED = 130
    NOBODY_READS = 141
    """The reader of stdout has closed the pipe, as `| head` does."""


BY_CODE: dict[str, Exit] = {
    "usage": Exit.USAGE,
    "syntax": Exit.USAGE,
    "method": Exit.UNEXPECTED,
    "media_type": Exit.UNEXPECTED,
    "invalid": Exit.INVALID,
    "too_large": Exit.INVALID,
    "conflict": Exit.CONFLICT,
    "precondition": Exit.CONFLICT,
    "refused": Exit.CONFLICT,
    "reused_key": Exit.CONFLICT,
    "not_found": Exit.UNEXPECTED,
    "not_allowed": Exit.NOT_ALLOWED,
    "unauthenticated": Exit.NOT_ALLOWED,
    "identity": Exit.NOT_ALLOWED,
    "signature": Exit.NOT_ALLOWED,
    "clock_skew": Exit.CONFLICT,
    "no_quorum": Exit.NO_COORDINATOR,
    "no_coordinator": Exit.NO_COORDINATOR,
    "needs_recovery": Exit.NO_COORDINATOR,
    "unreachable": Exit.NO_COORDINATOR,
    "busy": Exit.NO_COORDINATOR,
    "slow": Exit.NO_COORDINATOR,
    "lost": Exit.NO_COORDINATOR,
    "timed_out": Exit.TIMED_OUT,
    "unknown_outcome": Exit.TIMED_OUT,
    "no_space": Exit.UNEXPECTED,
    "protocol": Exit.UNEXPECTED,
    "internal": Exit.UNEXPECTED,
    "damaged": Exit.DAMAGED,
    "newer": Exit.DAMAGED,
    "in_use": Exit.DAMAGED,
}
_BY_STATE = {
    "converged": Exit.OK,
    "reached": Exit.ABSENT,
    "running": Exit.TIMED_OUT,
    "failed": Exit.FAILED,
    "aborted": Exit.FAILED,
    "superseded": Exit.SUPERSEDED,
}


_BY_SYNC = {
    "converged": Exit.OK,
    **dict.fromkeys(("applying", "leaving", "held"), Exit.TIMED_OUT),
    **dict.fromkeys(("pending", "unknown", "maintenance"), Exit.ABSENT),
}
WORST_FIRST = (Exit.FAILED, Exit.TIMED_OUT, Exit.SUPERSEDED, Exit.ABSENT, Exit.OK)
"""The exit codes of rollout states, ordered from worst to best."""


def of_code(code: str) -> Exit:
    """Return the exit code for an error code."""
    return BY_CODE.get(code, Exit.UNEXPECTED)


def of_state(state: str, *, absent_matter: bool) -> Exit:
    """Return the exit code for the state of a rollout. If `absent_matter` is false, a rollout that has reached all
    servers except the offline ones counts as a success.
    """
    if state == "reached" and not absent_matter:
        return Exit.OK
    return _BY_STATE.get(state, Exit.UNEXPECTED)


def of_staged_state(state: str) -> Exit:
    """Return the exit code for an unfinished staged rollout or migration, whose state is `running`, `paused` or
    `stopped`.
    """
    return Exit.FAILED if state == "stopped" else Exit.TIMED_OUT


def worst(codes: Collection[int]) -> Exit:
    """Return the most serious of several rollout exit codes, in the order of `WORST_FIRST`."""
    return next((code for code in WORST_FIRST if code in codes), Exit.UNEXPECTED)


def of_server_state(sync: str) -> Exit:
    """Return the exit code for a server state, such as `converged`, `applying` or `failed`."""
    return _BY_SYNC.get(sync, Exit.FAILED)
