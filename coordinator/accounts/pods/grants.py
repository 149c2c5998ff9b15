"""Validates the scopes of service accounts, and stores new settings.

Invariant: the settings and their effect on the sessions are committed in one transaction, so a session never has more
rights than its service account.
"""

from collections.abc import Mapping

import msgspec

from coordinator.accounts import accounts as stored_accounts
from coordinator.accounts import tokens
from coordinator.auth import accounts, pods, scopes
from coordinator.request import context
from coordinator.store import commands
from tiercast import errors
from tiercast.common import limits, wording


def check_service_account(name: str) -> None:
    """Raise `UsageError` unless the name has the form `NAMESPACE/NAME`."""
    if not pods.SERVICE_ACCOUNT.fullmatch(name):
        raise errors.UsageError(
            f"invalid service account {name[:130]!r}",
            hint="write NAMESPACE/NAME, as in shop/web, with at most 63 characters in each part",
        )


def parse_chart_scopes(named: Mapping[str, tuple[str, ...]]) -> tuple[dict[str, accounts.Scopes], list[str]]:
    """Return the valid scopes of each service account in the chart's values, and a warning for everything else. One
    mistake thus grants nothing, and locks out no other application.
    """
    granted, warnings = {}, []
    for name, texts in named.items():
        valid: list[scopes.Scope] = []
        for text in texts:
            try:
                check_service_account(name)
                valid += tokens.parse_scopes((text,))
            except errors.UsageError as error:
                warnings.append(f"ignored a scope of {name[:130]} in the chart's values: {error.message}")
        if valid:
            granted[name] = tuple(dict.fromkeys(valid))
    return granted, warnings


def check_count(after: pods.Settings) -> None:
    """Raise `NoSpaceError` if the settings name too many service accounts."""
    if (count := len(after.from_chart.keys() | after.added.keys())) > limits.POD_SERVICE_ACCOUNTS:
        raise errors.NoSpaceError(f"too many service accounts: {count:,} (limit {limits.POD_SERVICE_ACCOUNTS:,})")


async def commit(
    ctx: context.RequestContext,
    caller: context.Caller,
    after: pods.Settings | None,
    detail: str,
    *,
    ends_sessions: bool = False,
) -> str:
    """Store the settings, or delete them if `after` is None, and give each session the current rights of its service
    account. Return the text of the audit entry. The caller must hold the write lock.
    """
    operations: list[commands.Operation] = [
        commands.delete(pods.SETTINGS) if after is None else commands.put(pods.SETTINGS, msgspec.msgpack.encode(after))
    ]
    ended = []
    for session in await pods.sessions(ctx.store):
        granted = () if after is None or ends_sessions else after.scopes_of(session.name.removeprefix(pods.NAME_PREFIX))
        if not granted:
            ended.append(session)
        elif granted != session.scopes:
            rank = pods.rank_for(granted)
            operations += stored_accounts.put_operations(
                msgspec.structs.replace(session, rank=rank, cap=rank, scopes=granted)
            )
    if active := sum(not session.is_expired(ctx.clock.wall()) for session in ended):
        detail += f"; ended {wording.count(active, 'session')}"
    await stored_accounts.commit(ctx, caller, operations + stored_accounts.delete_operations(ended), detail)
    return detail
