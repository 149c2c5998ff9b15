"""Reads a user's name and groups from the verified claims of the identity provider. This module does no I/O."""

from collections.abc import Mapping

import msgspec

from coordinator import errors, limits
from coordinator.domains import sso


class Identity(msgspec.Struct, frozen=True):
    """A user whom the identity provider has authenticated."""

    name: str
    """The user's name in Tiercast, which is the name from the identity provider with `sso.NAME_PREFIX` in front."""
    subject: str
    """The provider's permanent id of the user."""
    groups: tuple[str, ...]


def claim(claims: Mapping[str, object], name: str) -> object:
    """Return a claim, or None if it is missing. A name such as `realm_access.roles` may refer to a nested claim."""
    if name in claims:
        return claims[name]
    value: object = claims
    for part in name.split("."):
        value = value.get(part) if isinstance(value, Mapping) else None
    return value


def is_complete(claims: Mapping[str, object], settings: sso.Settings) -> bool:
    """Return whether the claims contain both the user's name and the user's groups."""
    return all(claim(claims, name) is not None for name in (settings.username_claim, settings.groups_claim))


def identity(claims: Mapping[str, object], settings: sso.Settings) -> Identity:
    """Return the user whom the claims describe. Raises `UnauthenticatedError` if they contain no usable name."""
    name = claim(claims, settings.username_claim)
    hint = "ask an administrator to check --username-claim and --oidc-scope of `tiercast sso configure`"
    if not isinstance(name, str) or not name.strip():
        raise errors.UnauthenticatedError(
            f"the identity provider did not send your name in the claim {settings.username_claim}", hint=hint
        )
    if len(name) > limits.SSO_NAME_CHARACTERS or not name.isprintable():
        raise errors.UnauthenticatedError(
            f"the name in the claim {settings.username_claim} must be a single line of at most "
            f"{limits.SSO_NAME_CHARACTERS} characters",
            hint=hint,
        )
    if settings.username_claim == "email" and claims.get("email_verified") in (False, "false"):
        raise errors.UnauthenticatedError(
            f"the identity provider has not verified the email address {name}",
            hint="verify the address with the provider, then log in again",
        )
    groups = claim(claims, settings.groups_claim)
    listed = groups if isinstance(groups, list) else [groups]
    names = tuple(dict.fromkeys(group for group in listed if isinstance(group, str)))
    return Identity(sso.NAME_PREFIX + name, str(claims["sub"]), names)
