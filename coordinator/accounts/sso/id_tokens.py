"""Verifies an ID token (OpenID Connect Core 1.0, section 3.1.3.7). This module does no I/O.

Only `provider` imports this module, so a coordinator loads joserfc only when single sign-on is used.
"""

import contextlib
from collections.abc import Sequence
from typing import Any

from joserfc import errors as jose_errors
from joserfc import jwk, jws, jwt

from coordinator.auth import sso
from tiercast import errors

ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "Ed25519", "EdDSA")
"""The accepted signature algorithms. Unsigned tokens and tokens signed with a shared secret are rejected."""
CLOCK_SKEW_S = 60
HEADER_BYTES = 16 * 1024  # a header may contain a certificate chain; joserfc's default is 512 bytes

_CLOCKS = "check the clocks of the coordinator and of the provider"
_SETTINGS = "ask an administrator to compare `tiercast sso show` with the provider's settings"
_CLAIM_FAULTS = {
    "iss": ("comes from another issuer", _SETTINGS),
    "aud": ("was issued for another client", _SETTINGS),
    "azp": ("was issued for another client", _SETTINGS),
    "nonce": ("belongs to another login", "log in again"),
    "exp": ("has expired", _CLOCKS),
    "iat": ("is not valid yet", _CLOCKS),
    "nbf": ("is not valid yet", _CLOCKS),
    "sub": ("does not identify a user", _SETTINGS),
}
_REQUIRED = ("iss", "sub", "aud", "exp", "iat", "nonce")
_MALFORMED = (jose_errors.JoseError, ValueError, TypeError, KeyError, RecursionError)


def signing_keys(published: Sequence[dict[str, Any]]) -> jwk.KeySet:
    """Return the usable keys among those that the provider publishes. Raises `ProtocolError` if there are none."""
    keys: list[jwk.Key] = []
    for key in published:
        if key.get("kty") != "oct" and key.get("use", "sig") == "sig":
            with contextlib.suppress(*_MALFORMED):
                keys.append(jwk.import_key(key))
    if not keys:
        raise errors.ProtocolError(
            "the identity provider publishes no usable signing key",
            hint="configure the provider to sign ID tokens with RS256 or ES256",
        )
    return jwk.KeySet(keys)


def verify(text: str, keys: jwk.KeySet, settings: sso.Settings, nonce: str, wall: float) -> dict[str, Any]:
    """Return the claims of a valid ID token. Raises `UnauthenticatedError` if the token is invalid."""
    claims = _signed_claims(text, keys)
    if missing := next((name for name in _REQUIRED if claims.get(name) is None), None):
        raise _rejection_error(f"lacks the claim {missing}", _SETTINGS)
    expected = jwt.JWTClaimsRegistry(
        now=int(wall),
        leeway=CLOCK_SKEW_S,
        iss={"value": settings.issuer},
        aud={"value": settings.client_id},
        azp={"value": settings.client_id},
        nonce={"value": nonce},
        sub={"essential": True},
    )
    try:
        expected.validate(claims)
    except jose_errors.ClaimError as fault:
        raise _rejection_error(*_CLAIM_FAULTS.get(fault.claim, ("has an invalid claim", _SETTINGS))) from None
    return claims


def _signed_claims(text: str, keys: jwk.KeySet) -> dict[str, Any]:
    registry = jws.JWSRegistry(algorithms=ALGORITHMS, strict_check_header=False)
    registry.max_header_length = HEADER_BYTES
    try:
        return jwt.decode(text, keys, registry=registry).claims
    except jose_errors.BadSignatureError, jose_errors.InvalidKeyIdError:
        raise _rejection_error("is not signed with a key that the provider publishes", "log in again") from None
    except _MALFORMED:
        raise _rejection_error(
            "is malformed, encrypted or not signed with a public-key algorithm",
            "configure the provider to sign ID tokens with RS256 or ES256, and not to encrypt them",
        ) from None


def _rejection_error(fault: str, hint: str) -> errors.UnauthenticatedError:
    return errors.UnauthenticatedError(f"the identity provider's ID token {fault}", hint=hint)
