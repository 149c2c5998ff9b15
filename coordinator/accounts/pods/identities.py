"""Verifies a projected service account token, and returns the pod that it identifies. This module does no I/O.

Import the module through `libraries`, because it loads joserfc.
"""

import functools
from typing import Any

import msgspec
from joserfc import jwk

from coordinator.accounts.sso import id_tokens, identities
from coordinator.auth import pods
from coordinator.request import authentication

_SUBJECT_PREFIX = "system:serviceaccount:"
_PROJECTION = "mount a projected `serviceAccountToken` with the audience that `tiercast admin pods show` prints"


class Pod(msgspec.Struct, frozen=True):
    """The holder of a valid token. The token of `kubectl create token` belongs to no pod, so it has no name."""

    service_account: str
    name: str
    uid: str


def verify(text: str, settings: pods.Settings, wall: float) -> Pod:
    """Return the pod of a valid token. Raises `id_tokens.UnknownKeyError`, and `RejectedProofError` otherwise."""
    try:
        claims = id_tokens.signed_claims(text, _key_set(settings.keys))
    except id_tokens.MalformedError:
        raise _rejection_error("", "is malformed or not signed with a public-key algorithm", _PROJECTION) from None
    subject = str(claims.get("sub"))
    account = subject.removeprefix(_SUBJECT_PREFIX).replace(":", "/")
    if not (subject.startswith(_SUBJECT_PREFIX) and pods.SERVICE_ACCOUNT.fullmatch(account)):
        raise _rejection_error("", "names no service account of at most 63 characters", _PROJECTION)
    invalid = id_tokens.find_invalid_claim(claims, {"iss": settings.issuer, "aud": settings.audience}, wall)
    # The kubelet replaces a token minutes before its end, so the end needs no allowance for the clocks.
    if invalid or wall >= claims["exp"]:
        raise _claim_error(account, invalid or "exp", settings)
    pod: Any = identities.claim(claims, "kubernetes.io") or {}
    name, uid = (str(identities.claim(pod, f"pod.{field}") or "") for field in ("name", "uid"))
    return Pod(account, name, uid)


@functools.lru_cache(maxsize=1)
def _key_set(stored: bytes) -> jwk.KeySet:
    return id_tokens.signing_keys(msgspec.json.decode(stored))


def _claim_error(account: str, claim: str, settings: pods.Settings) -> authentication.RejectedProofError:
    clocks = "check the clocks of the coordinator and of the Kubernetes control plane"
    fault, hint = {
        "iss": (f"does not come from the issuer {settings.issuer}", "see `tiercast admin pods show`"),
        "aud": (f"does not have the audience {settings.audience}", _PROJECTION),
        "exp": ("has expired", "check that the kubelet reaches the Kubernetes API, and that the mount has no subPath"),
    }.get(claim, ("is not valid yet", clocks))
    return _rejection_error(account, fault, hint)


def _rejection_error(account: str, fault: str, hint: str) -> authentication.RejectedProofError:
    name = pods.NAME_PREFIX + account if account else ""
    return authentication.RejectedProofError(name, f"the service account token {fault}", hint)
