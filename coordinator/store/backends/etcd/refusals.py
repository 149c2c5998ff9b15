"""Maps etcd's errors to Tiercast's errors, and decides whether the failed request may have been executed. This
module does no I/O.

etcd's error codes alone are ambiguous, so the module matches the message texts. Those texts are constants in etcd's
client library.

Invariant: the outcome is `UNKNOWN` unless it is certain that nothing was executed. The only exception is a full
database, which etcd may report after it has executed the request (see `space.check_rejected`).
"""

import enum
from collections.abc import Mapping
from typing import Final

import msgspec

from coordinator.store.backends.etcd import messages
from tiercast import errors
from tiercast.common import wording


class ErrorOutcome(enum.Enum):
    """Says whether a request for which etcd returned an error may have been executed, and whether a retry can
    succeed.
    """

    REFUSED = "refused"
    """Nothing was executed, and a retry would be refused too."""
    NOT_NOW = "not now"
    """Nothing was executed; a retry at another member, or later, can succeed."""
    LOGIN = "login"
    """Nothing was executed; a retry with a new token can succeed."""
    UNKNOWN = "unknown"
    """The request may have been executed, or may still be executed later."""


class FutureRevisionError(errors.ConflictError):
    """A request has named a revision that etcd has not reached."""


class Classification(msgspec.Struct, frozen=True):
    fate: ErrorOutcome
    kind: type[errors.TiercastError]
    hint: str = ""


_F = ErrorOutcome
_TEXTS: Final[Mapping[str, Classification]] = {
    "etcdserver: no leader": Classification(_F.NOT_NOW, errors.NoQuorumError),
    "etcdserver: not leader": Classification(_F.NOT_NOW, errors.NoQuorumError),
    "etcdserver: too many requests": Classification(_F.NOT_NOW, errors.NoQuorumError),
    "etcdserver: unhealthy cluster": Classification(_F.NOT_NOW, errors.NoQuorumError),
    "etcdserver: rpc not supported for learner": Classification(_F.NOT_NOW, errors.NoQuorumError),
    "etcdserver: invalid auth token": Classification(_F.LOGIN, errors.UnauthenticatedError),
    "etcdserver: revision of auth store is old": Classification(_F.LOGIN, errors.UnauthenticatedError),
    "etcdserver: user name is empty": Classification(
        _F.REFUSED,
        errors.UnauthenticatedError,
        "etcd requires a user; pass a file with the credentials to --store-user-file",
    ),
    "etcdserver: user name not found": Classification(
        _F.REFUSED, errors.UnauthenticatedError, "run `etcdctl user list` to see the existing etcd users"
    ),
    "etcdserver: authentication failed, invalid user ID or password": Classification(
        _F.REFUSED,
        errors.UnauthenticatedError,
        "correct the file given to --store-user-file, or change the password with `etcdctl user passwd`",
    ),
    "etcdserver: authentication is not enabled": Classification(
        _F.REFUSED,
        errors.NotAllowedError,
        "this etcd does not use passwords; run `etcdctl auth enable`, or omit --store-user-file",
    ),
    "etcdserver: permission denied": Classification(
        _F.REFUSED,
        errors.NotAllowedError,
        "grant the etcd user the readwrite permission on the whole key prefix",
    ),
    "etcdserver: mvcc: database space exceeded": Classification(
        _F.REFUSED, errors.NoSpaceError, "compact and defragment etcd, then run `etcdctl alarm disarm`"
    ),
    "etcdserver: corrupt cluster": Classification(
        _F.REFUSED, errors.DamagedError, "etcd found that its members have different data; see etcd's log"
    ),
    "etcdserver: request is too large": Classification(_F.REFUSED, errors.TooLargeError),
    "etcdserver: too many operations in txn request": Classification(_F.REFUSED, errors.TooLargeError),
    "etcdserver: duplicate key given in txn request": Classification(_F.REFUSED, errors.UsageError),
    "etcdserver: key is not provided": Classification(_F.REFUSED, errors.UsageError),
    "etcdserver: requested lease not found": Classification(_F.REFUSED, errors.NotFoundError),
    "etcdserver: lease already exists": Classification(_F.REFUSED, errors.InUseError),
    "etcdserver: mvcc: required revision has been compacted": Classification(_F.REFUSED, errors.ConflictError),
    "etcdserver: mvcc: required revision is a future revision": Classification(_F.REFUSED, FutureRevisionError),
    "etcdserver: key not found": Classification(_F.REFUSED, errors.ConflictError),
}
_CODES: Final[Mapping[int, Classification]] = {
    7: Classification(_F.REFUSED, errors.NotAllowedError),
    12: Classification(
        _F.REFUSED,
        errors.RefusedError,
        "check whether a proxy is in front of etcd, or whether etcd's gRPC gateway is disabled",
    ),
    16: Classification(_F.LOGIN, errors.UnauthenticatedError),
}
_OTHER: Final = Classification(_F.UNKNOWN, errors.NoQuorumError)
_OWN_CERTIFICATE: Final = Classification(
    _F.NOT_NOW,
    errors.NoQuorumError,
    "etcd rejects the certificate of its own gRPC gateway; give the gateway a client certificate with "
    "`etcd --client-cert-file`",
)


_HINTS: Final[Mapping[str, str]] = {
    messages.COMPACT: "only a user with the root role can compact etcd; use `etcd --auto-compaction-retention` instead"
}
"""The hints for permission errors that do not concern keys, by API path."""


def classify(refusal: messages.ErrorResponse) -> Classification:
    # Any other TLS alert can also end a connection that has already carried the request.
    if "remote error: tls" in refusal.text and ("certificate" in refusal.text or "handshake" in refusal.text):
        return _OWN_CERTIFICATE
    return _TEXTS.get(refusal.text) or _CODES.get(refusal.grpc_status) or _OTHER


def needs_login(reason: str) -> bool:
    """Return whether etcd cancelled a watch because the auth token is no longer valid. `reason` is the cancellation
    reason that etcd sent.
    """
    text = reason.rpartition(" desc = ")[2]
    return classify(messages.ErrorResponse(message=text)).fate is ErrorOutcome.LOGIN


def to_error(refusal: messages.ErrorResponse, endpoint: str, path: str = "") -> errors.TiercastError:
    """Convert etcd's error response to a `TiercastError`. `path` is the API path that was called."""
    verdict = classify(refusal)
    text = refusal.text.removeprefix("etcdserver: ").removeprefix("mvcc: ")
    hint = _HINTS.get(path, verdict.hint) if verdict.kind is errors.NotAllowedError else verdict.hint
    return verdict.kind(f"etcd at {endpoint} rejected the request: {wording.shorten(text, 300)}", hint=hint)
