"""Validates the names of secrets, and checks whether the scopes of a caller's token cover a secret's name."""

import re

from coordinator.auth import accounts, scopes
from coordinator.request import context
from tiercast import errors
from tiercast.api import stages
from tiercast_core import role
from tiercast_core.document import grants

AREA = "secrets"
_NAME = re.compile(role.SECRET_NAME)


def may_see(caller: context.Caller, name: str) -> bool:
    own = caller.person.scopes
    deployed = scopes.deployed_applications(own) if caller.team is None else caller.team.applications
    return scopes.can_access_key(own, AREA, name.encode(), writes=False) or _is_owned(deployed, name)


def _is_owned(applications: frozenset[str], name: str) -> bool:
    return any(grants.owns_name(application, name) for application in applications)


def has_secrets_scope(person: accounts.Person, name: str) -> bool:
    """Return whether an account's role or one of its `secrets` scopes lets it change a secret."""
    is_administrator = person.rank is accounts.Rank.ADMINISTRATOR
    return scopes.is_subset((scopes.Scope(AREA, name),), person.scopes, is_administrator=is_administrator)


def check_may_change_secret(caller: context.Caller, name: str) -> None:
    """Raise `UsageError` if the name is invalid, or `NotAllowedError` if the token may not change the secret."""
    if _NAME.fullmatch(name) is None:
        raise errors.UsageError(f"invalid secret name {name[:80]!r}", hint=role.SECRET_NAME_RULE)
    team = caller.team
    if not (has_secrets_scope(caller.person, name) if team is None else _is_owned(team.applications, name)):
        raise errors.NotAllowedError(
            f"this token has no scope for the secret {name}",
            hint=f"use a token with the scope {scopes.Scope(AREA, name[: name.rfind('/') + 1] or name)}",
        )


def check_may_override_rollout(caller: context.Caller, options: stages.Options) -> None:
    """Raise `NotAllowedError` if a caller who is not an administrator overrides the document's rollout settings. A
    team may override them for its own application.
    """
    overrides = options.replace or options.at_once or options.window or options.urgent
    if overrides and caller.team is None and caller.person.rank < accounts.Rank.ADMINISTRATOR:
        raise errors.NotAllowedError("only an administrator can use --replace, --now, --urgent or --window")
