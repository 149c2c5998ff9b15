"""Reads a user's name and groups from the verified claims of the identity provider. This module does no I/O."""

from collections.abc import Mapping

import msgspec

from coordinator.auth import sso
from coordinator.request import authentication
from tiercast import errors
from tiercast.common import limits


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


def has_required_claims(claims: Mapping[str, object], settings: sso.Settings) -> bool:
    """Return whether the claims contain the user's name and the user's groups. If the name is an email address, the
    claims must also say whether the address is verified.
    """
    needed = [settings.username_claim, settings.groups_claim]
    if settings.username_claim == "email":
        needed.append("email_verified")
    return all(claim(claims, name) is not None for name in needed)


def identity(claims: Mapping[str, object], settings: sso.Settings) -> Identity:
    """Return the user whom the claims describe. Raises `UnauthenticatedError` if they contain no usable name,
    and `DeniedError` if the provider has left out the groups.
    """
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
            hint="verify the address with the provider, then log in again; if the provider marks every address as "
            "unverified, as authentik does by default, an administrator must change that or choose another "
            "--username-claim",
        )
    groups, elsewhere = claim(claims, settings.groups_claim), claims.get("_claim_names")
    if groups is None and isinstance(elsewhere, Mapping) and settings.groups_claim in elsewhere:
        raise authentication.DeniedError(
            sso.NAME_PREFIX + name,
            f"the identity provider left out the groups of {name}, because they are too many for a token",
            "ask an administrator to make the provider send only the groups that are assigned to the application, "
            "or to use app roles with --groups-claim roles",
        )
    listed = groups if isinstance(groups, list) else [groups]
    names = tuple(dict.fromkeys(group for group in listed if isinstance(group, str)))
    return Identity(sso.NAME_PREFIX + name, str(claims["sub"]), names)
