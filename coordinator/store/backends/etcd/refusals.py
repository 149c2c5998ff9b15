"""Maps etcd's errors to Tiercast's errors, and decides whether the failed request may have been executed. This
module does no I/O.

etcd's error codes alone are ambiguous, so the module matches the message texts. Those texts are constants in etcd's
client library.

Invariant: the outcome is `UNKNOWN` unless it is certain that nothing was executed.
"""

import enum
from collections.abc import Mapping
from typing import Final

import msgspec

from coordinator import errors
from coordinator.store.backends.etcd import messages


class Fate(enum.Enum):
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


class Refused(msgspec.Struct, frozen=True):
    fate: Fate
    kind: type[errors.TiercastError]
    hint: str = ""


_F = Fate
_TEXTS: Final[Mapping[str, Refused]] = {
    "etcdserver: no leader": Refused(_F.NOT_NOW, errors.NoQuorumError),
    "etcdserver: not leader": Refused(_F.NOT_NOW, errors.NoQuorumError),
    "etcdserver: too many requests": Refused(_F.NOT_NOW, errors.NoQuorumError),
    "etcdserver: unhealthy cluster": Refused(_F.NOT_NOW, errors.NoQuorumError),
    "etcdserver: rpc not supported for learner": Refused(_F.NOT_NOW, errors.NoQuorumError),
    "etcdserver: invalid auth token": Refused(_F.LOGIN, errors.UnauthenticatedError),
    "etcdserver: revision of auth store is old": Refused(_F.LOGIN, errors.UnauthenticatedError),
    "etcdserver: user name is empty": Refused(
        _F.REFUSED,
        errors.UnauthenticatedError,
        "etcd requires a user; pass a file with the credentials to --store-user-file",
    ),
    "etcdserver: user name not found": Refused(
        _F.REFUSED, errors.UnauthenticatedError, "run `etcdctl user list` to see the existing etcd users"
    ),
    "etcdserver: authentication failed, invalid user ID or password": Refused(
        _F.REFUSED,
        errors.UnauthenticatedError,
        "correct the file given to --store-user-file, or change the password with `etcdctl user passwd`",
    ),
    "etcdserver: authentication is not enabled": Refused(
        _F.REFUSED,
        errors.NotAllowedError,
        "this etcd does not use passwords; run `etcdctl auth enable`, or omit --store-user-file",
    ),
    "etcdserver: permission denied": Refused(
        _F.REFUSED,
        errors.NotAllowedError,
        "grant the etcd user the readwrite permission on the whole key prefix",
    ),
    "etcdserver: mvcc: database space exceeded": Refused(
        _F.REFUSED, errors.NoSpaceError, "compact and defragment etcd, then run `etcdctl alarm disarm`"
    ),
    "etcdserver: corrupt cluster": Refused(
        _F.REFUSED, errors.DamagedError, "etcd found that its members have different data; see etcd's log"
    ),
    "etcdserver: request is too large": Refused(_F.REFUSED, errors.TooLargeError),
    "etcdserver: too many operations in txn request": Refused(_F.REFUSED, errors.TooLargeError),
    "etcdserver: duplicate key given in txn request": Refused(_F.REFUSED, errors.UsageError),
    "etcdserver: key is not provided": Refused(_F.REFUSED, errors.UsageError),
    "etcdserver: requested lease not found": Refused(_F.REFUSED, errors.NotFoundError),
    "etcdserver: lease already exists": Refused(_F.REFUSED, errors.InUseError),
    "etcdserver: mvcc: required revision has been compacted": Refused(_F.REFUSED, errors.ConflictError),
    "etcdserver: mvcc: required revision is a future revision": Refused(_F.REFUSED, errors.ConflictError),
    "etcdserver: key not found": Refused(_F.REFUSED, errors.ConflictError),
}
_CODES: Final[Mapping[int, Refused]] = {
    7: Refused(_F.REFUSED, errors.NotAllowedError),
    12: Refused(
        _F.REFUSED,
        errors.RefusedError,
        "check whether a proxy is in front of etcd, or whether etcd's gRPC gateway is disabled",
    ),
    16: Refused(_F.LOGIN, errors.UnauthenticatedError),
}
_OTHER: Final = Refused(_F.UNKNOWN, errors.NoQuorumError)
_OWN_CERTIFICATE: Final = Refused(
    _F.NOT_NOW,
    errors.NoQuorumError,
    "etcd rejects the certificate of its own gRPC gateway; give the gateway a client certificate with "
    "`etcd --client-cert-file`",
)


_HINTS: Final[Mapping[str, str]] = {
    messages.COMPACT: "only a user with the root role can compact etcd; use `etcd "
    "--auto-compaction-retention` instead"
}
"""The hints for permission errors that do not concern keys, by API path."""


def classify(refusal: messages.Refusal) -> Refused:
    if "remote error: tls" in refusal.text:
        return _OWN_CERTIFICATE
    return _TEXTS.get(refusal.text) or _CODES.get(refusal.number) or _OTHER


def needs_login(reason: str) -> bool:
    """Return whether etcd cancelled a watch because the auth token is no longer valid. `reason` is the cancellation
    reason that etcd sent.
    """
    text = reason.rpartition(" desc = ")[2]
    return classify(messages.Refusal(message=text)).fate is Fate.LOGIN


def error(refusal: messages.Refusal, endpoint: str, path: str = "") -> errors.TiercastError:
    """Convert etcd's error response to a `TiercastError`. `path` is the API path that was called."""
    verdict = classify(refusal)
    text = refusal.text.removeprefix("etcdserver: ").removeprefix("mvcc: ")
    hint = _HINTS.get(path, verdict.hint) if verdict.kind is errors.NotAllowedError else verdict.hint
    return verdict.kind(f"etcd at {endpoint} rejected the request: {text[:300]}", hint=hint)
