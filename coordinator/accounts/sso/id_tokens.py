"""Verifies an ID token (OpenID Connect Core 1.0, section 3.1.3.7), or a pod's token. This module does no I/O.

A coordinator imports this module, and with it joserfc, only when single sign-on or the login of pods is used.
"""

import contextlib
from collections.abc import Mapping, Sequence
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


class UnknownKeyError(Exception):
    """None of the issuer's keys has signed the token."""


class MalformedError(Exception):
    """The text is not a token with an accepted signature algorithm."""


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
    try:
        claims = signed_claims(text, keys)
    except UnknownKeyError:
        raise _rejection_error("is not signed with a key that the provider publishes", "log in again") from None
    except MalformedError:
        raise _rejection_error(
            "is malformed, encrypted or not signed with a public-key algorithm",
            "configure the provider to sign ID tokens with RS256 or ES256, and not to encrypt them",
        ) from None
    if missing := next((name for name in _REQUIRED if claims.get(name) is None), None):
        raise _rejection_error(f"lacks the claim {missing}", _SETTINGS)
    expected = {"iss": settings.issuer, "aud": settings.client_id, "nonce": nonce}
    if "azp" in claims:
        expected["azp"] = settings.client_id
    if invalid := find_invalid_claim(claims, expected, wall):
        raise _rejection_error(*_CLAIM_FAULTS.get(invalid, ("has an invalid claim", _SETTINGS)))
    return claims


def signed_claims(text: str, keys: jwk.KeySet) -> dict[str, Any]:
    """Return the claims of a token that one of the keys has signed. Raises `UnknownKeyError` or `MalformedError`."""
    registry = jws.JWSRegistry(algorithms=ALGORITHMS, strict_check_header=False)
    registry.max_header_length = HEADER_BYTES
    try:
        return jwt.decode(text, keys, registry=registry).claims
    except jose_errors.BadSignatureError, jose_errors.InvalidKeyIdError:
        raise UnknownKeyError from None
    except _MALFORMED:
        raise MalformedError from None


def find_invalid_claim(claims: dict[str, Any], expected: Mapping[str, str], wall: float) -> str:
    """Return the name of a claim that is missing, differs from `expected` or excludes the time `wall`. Return an empty
    string if the claims are valid.
    """
    if missing := next((name for name in (*expected, "sub", "exp") if claims.get(name) is None), None):
        return missing
    options: dict[str, Any] = {name: {"value": value} for name, value in expected.items()}
    try:
        jwt.JWTClaimsRegistry(now=int(wall), leeway=CLOCK_SKEW_S, sub={"essential": True}, **options).validate(claims)
    except jose_errors.ClaimError as fault:
        return fault.claim
    return ""


def _rejection_error(fault: str, hint: str) -> errors.UnauthenticatedError:
    return errors.UnauthenticatedError(f"the identity provider's ID token {fault}", hint=hint)
