"""Validates the names of secrets, and checks whether the scopes of a caller's token cover a secret's name."""

import re

from coordinator import errors, role
from coordinator.apitypes import stages
from coordinator.domains import accounts, scopes
from coordinator.mic.request import context

AREA = "secrets"
_NAME = re.compile(role.SECRET_NAME)


def may_see(caller: context.Caller, name: str) -> bool:
    return scopes.can_access_key(caller.person.scopes, AREA, name.encode(), writes=False)


def check_may_change_secret(caller: context.Caller, name: str) -> None:
    """Raise `UsageError` if the name is invalid, or `NotAllowedError` if the token may not change the secret."""
    if _NAME.fullmatch(name) is None:
        raise errors.UsageError(f"invalid secret name {name[:80]!r}", hint=role.SECRET_NAME_RULE)
    person = caller.person
    is_administrator = person.rank is accounts.Rank.ADMINISTRATOR
    if not scopes.is_subset((scopes.Scope(AREA, name),), person.scopes, is_administrator=is_administrator):
        raise errors.NotAllowedError(
            f"this token has no scope for the secret {name}",
            hint=f"use a token with the scope {scopes.Scope(AREA, name[: name.rfind('/') + 1] or name)}",
        )


def check_may_override_rollout(caller: context.Caller, options: stages.Options) -> None:
    """Raise `NotAllowedError` if a caller who is not an administrator overrides the document's rollout settings."""
    overrides = options.replace or options.at_once or options.window or options.urgent
    if overrides and caller.person.rank < accounts.Rank.ADMINISTRATOR:
        raise errors.NotAllowedError("only an administrator can use --replace, --now, --urgent or --window")
