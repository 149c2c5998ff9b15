"""Ensures that at least one administrator of the master domain can always log in.

An administrator with a password meets this requirement. So does the one-time secret of `server init`, while that
secret exists. Other tokens do not meet it, because they expire.
"""

from collections.abc import Sequence

from coordinator.auth import accounts
from coordinator.request import context
from tiercast import errors


async def check_not_last_admin(
    ctx: context.RequestContext, person: accounts.PersonRecord, after: accounts.PersonRecord | None
) -> None:
    """Reject a change to an account if it would lock out all administrators of the master domain, by raising
    `RefusedError`. `after` is the changed account, or None if the account is removed.
    """
    if not _is_admin_with_password(ctx, person) or (after is not None and _is_admin_with_password(ctx, after)):
        return
    others = [
        account for account in await accounts.list_accounts(ctx.store, person.domain) if account.name != person.name
    ]
    if any(_is_admin_with_password(ctx, account) for account in others) or await bootstrap_tokens(ctx):
        return
    raise errors.RefusedError(
        f"{person.name} is the last administrator of {person.domain} who can log in",
        hint="add another administrator first with `tiercast admin add NAME --role administrator`",
    )


def _is_admin_with_password(ctx: context.RequestContext, person: accounts.PersonRecord) -> bool:
    """Return whether the account is an administrator of the master domain and has a password. Such an account can
    always log in, whereas tokens expire.
    """
    administrates = person.rank is accounts.Rank.ADMINISTRATOR and person.domain == ctx.master_domain
    return administrates and bool(person.password)


async def check_import(ctx: context.RequestContext, domain: str, new: Sequence[accounts.PersonRecord]) -> None:
    """Raise `RefusedError` if importing the accounts in `new` would leave no administrator who can log in."""
    after = {person.name: person for person in (*await accounts.list_accounts(ctx.store, domain), *new)}
    if (
        domain == ctx.master_domain
        and not any(_is_admin_with_password(ctx, person) for person in after.values())
        and not await bootstrap_tokens(ctx)
    ):
        raise errors.RefusedError(f"after this import, no administrator could log in to domain {domain}")


async def check_login_possible(ctx: context.RequestContext) -> None:
    """Raise `RefusedError` if no administrator of the master domain has a password."""
    if not any(
        _is_admin_with_password(ctx, person) for person in await accounts.list_accounts(ctx.store, ctx.master_domain)
    ):
        raise errors.RefusedError(
            "the one-time secret cannot be revoked, because no other administrator of the master domain can log in",
            hint="run `tiercast login` first: it uses the one-time secret to create an administrator account",
        )


async def bootstrap_tokens(ctx: context.RequestContext) -> tuple[accounts.TokenRecord, ...]:
    """Return the token records of the one-time secret of `server init`. The result is empty after an
    administrator's first login.
    """
    return tuple(token for token in await accounts.tokens_of(ctx.store) if token.kind is accounts.Kind.FIRST)
