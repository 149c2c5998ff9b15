"""Converts errors to the gRPC status codes and messages that etcd's clients expect.

The messages are etcd's own (`api/v3rpc/rpctypes/error.go`), because clients tell errors apart by comparing their
messages.
"""

from typing import Final

import grpc

from coordinator.keyspace import ceilings
from tiercast import errors

_CODE = grpc.StatusCode


class EtcdError(errors.UsageError):
    """An error with one of etcd's statuses and messages."""

    status = _CODE.INVALID_ARGUMENT


class LeaderLostError(EtcdError):
    """A standby has no answer for its client, because the active coordinator has failed or is stepping down."""

    status = _CODE.UNAVAILABLE


class ExposedTokenError(errors.NotAllowedError):
    """A token that is not limited to keys has been sent to the plain-text port."""


def etcd_error(status: grpc.StatusCode, message: str) -> EtcdError:
    """Create an error with this gRPC status and message, for the caller to raise. etcd clients identify errors by
    these two values.
    """
    error = EtcdError(message)
    error.status = status
    return error


def unsupported_error(what: str, instead: str = "") -> EtcdError:
    """Create the error for an etcd method or request field that Tiercast does not support. A field is rejected only
    if ignoring it would change the request's meaning. `instead` tells the user what to do in Tiercast.
    """
    return etcd_error(
        _CODE.UNIMPLEMENTED, f"tiercast: {what} is not supported here{instead and '; instead: '}{instead}"
    )


KEY_MISSING: Final = "etcdserver: key is not provided"
KEY_NOT_FOUND: Final = "etcdserver: key not found"
VALUE_PROVIDED: Final = "etcdserver: value is provided"
LEASE_PROVIDED: Final = "etcdserver: lease is provided"
SORT: Final = "etcdserver: invalid sort option"
TOO_MANY_OPERATIONS: Final = "etcdserver: too many operations in txn request"
WATCH_ID: Final = "mvcc: duplicate watch ID provided on the WatchStream"
TOO_LARGE: Final = "etcdserver: request is too large"
TTL_TOO_LARGE: Final = "etcdserver: too large lease TTL"
DUPLICATE: Final = "etcdserver: duplicate key given in txn request"
COMPACTED: Final = "etcdserver: mvcc: required revision has been compacted"
FUTURE: Final = "etcdserver: mvcc: required revision is a future revision"
NO_LEASE: Final = "etcdserver: requested lease not found"
USER_EMPTY: Final = "etcdserver: user name is empty"
LOGIN_FAILED: Final = "etcdserver: authentication failed, invalid user ID or password"
NO_LEADER: Final = "etcdserver: no leader"
LEADER_CHANGED: Final = "etcdserver: leader changed"
LEADER_FAILURES: Final = frozenset({NO_LEADER, LEADER_CHANGED})
LEADER_LOST: Final = "etcdserver: request timed out, possibly due to previous leader failure"
NOT_COORDINATOR: Final = "tiercast: only a coordinator may forward the identity of a client"

_BY_CODE: Final = {
    "unauthenticated": (_CODE.UNAUTHENTICATED, "etcdserver: invalid auth token"),
    "not_allowed": (_CODE.PERMISSION_DENIED, "etcdserver: permission denied"),
    "too_large": (_CODE.INVALID_ARGUMENT, ""),
    "no_space": (_CODE.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"),
    "busy": (_CODE.RESOURCE_EXHAUSTED, "etcdserver: too many requests"),
    "no_quorum": (_CODE.UNAVAILABLE, NO_LEADER),
    "no_coordinator": (_CODE.UNAVAILABLE, LEADER_CHANGED),
    "needs_recovery": (_CODE.UNAVAILABLE, NO_LEADER),
    "unknown_outcome": (_CODE.UNAVAILABLE, "etcdserver: request timed out"),
    "timed_out": (_CODE.UNAVAILABLE, "etcdserver: request timed out"),
    "conflict": (_CODE.ABORTED, ""),
    "not_found": (_CODE.NOT_FOUND, NO_LEASE),
}


def status_and_message(error: errors.TiercastError) -> tuple[grpc.StatusCode, str]:
    """Convert a Tiercast error to a gRPC status and message. If etcd has an equivalent error that clients recognise
    by its text, etcd's text is used. Otherwise, Tiercast's message is used.
    """
    if isinstance(error, EtcdError):
        return error.status, error.message
    status, etcd_message = _BY_CODE.get(error.code, (_CODE.INVALID_ARGUMENT, ""))
    if isinstance(error, ceilings.LimitError | ExposedTokenError):  # etcd has no such rule, so its text would mislead
        etcd_message = ""
    return status, etcd_message or f"tiercast: {error.message}"


def cancel_reason(error: errors.TiercastError) -> str:
    """Format an error as the `cancel_reason` of a watch. Authentication and permission errors use etcd's exact
    format, because clients read the reason to decide whether to log in again.
    """
    status, message = status_and_message(error)
    name = {_CODE.UNAUTHENTICATED: "Unauthenticated", _CODE.PERMISSION_DENIED: "PermissionDenied"}.get(status)
    return message if name is None else f"rpc error: code = {name} desc = {message}"
