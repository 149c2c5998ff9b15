"""Handles password logins, the first login with the secret of `server init`, logouts, and the local reset of an
administrator's password.

An unknown name and a wrong password produce the same response after the same time. The one-time secret is deleted
in the same transaction as the first login of an administrator of the master domain.
"""

import msgspec

from coordinator.accounts import accounts as stored_accounts
from coordinator.accounts import last_administrator, tokens
from coordinator.auth import accounts
from coordinator.request import context
from tiercast import errors
from tiercast.api import people as api_people
from tiercast.common import limits, wording
from tiercast_core.trust import passwords


async def login(ctx: context.RequestContext, caller: context.Caller, request: api_people.Login) -> api_people.Issued:
    """Verify a password and issue a login token. Raises `UnauthenticatedError` if the name or password is wrong,
    `TooManyAttemptsError` after too many attempts, `UsageError` for an invalid token lifetime, or the error of a failed
    commit.
    """
    ctx.require_writable()
    ttl_s = tokens.validate_ttl(request.ttl_s, limits.LOGIN_TTL_MAX_S)
    domain = request.domain or ctx.master_domain
    account = stored_accounts.safe_account_label(request.name, domain)
    person = await accounts.find(ctx.store, domain, request.name)
    if person is not None and domain not in ctx.state.document.domains:
        person = None
    await stored_accounts.verify_password(ctx, caller, person, request.password, account)
    assert person is not None
    async with ctx.write_lock:
        current = await accounts.find(ctx.store, domain, request.name)
        if current is None or current.password != person.password:
            raise errors.UnauthenticatedError(f"wrong name or password (for {account!r})")
        authenticated = _authenticated_caller(ctx, caller, current)
        record, token, operations = await tokens.build_token(
            ctx, authenticated, tokens.TokenOptions(current, accounts.Kind.LOGIN, ttl_s)
        )
        operations += stored_accounts.delete_operations(await _one_time_secrets_to_revoke(ctx, current))
        await stored_accounts.commit(ctx, authenticated, operations, f"{account} logged in")
    return tokens.issued_response(record, token)


def _authenticated_caller(
    ctx: context.RequestContext, caller: context.Caller, person: accounts.PersonRecord
) -> context.Caller:
    """Return a copy of `caller` that carries the identity of the account that has just been authenticated."""
    result = accounts.Person(person.name, person.rank, "", person.domain)
    return msgspec.structs.replace(caller, name=result.qualified_name(ctx.master_domain), person=result)


async def _one_time_secrets_to_revoke(
    ctx: context.RequestContext, person: accounts.PersonRecord
) -> tuple[accounts.TokenRecord, ...]:
    """Return the token records to revoke when this account logs in. The login of an administrator of the master
    domain revokes the one-time secret of `server init`; other logins revoke nothing.
    """
    if person.domain != ctx.master_domain or person.rank is not accounts.Rank.ADMINISTRATOR:
        return ()
    return await last_administrator.bootstrap_tokens(ctx)


async def create_first_admin(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.Claim
) -> api_people.Issued:
    """Create the first administrator with the one-time secret, and invalidate the secret. Raises
    `NotAllowedError` if the caller does not have the secret, `ConflictError` if the account exists, and
    `UsageError` for an invalid name or password.
    """
    if not caller.person.first:
        raise errors.NotAllowedError(
            "only the one-time secret of `server init` can create the first account",
            hint="log in with a name and password",
        )
    name = stored_accounts.validate_name(request.name)
    ttl_s = tokens.validate_ttl(request.ttl_s, limits.LOGIN_TTL_MAX_S)
    plain = passwords.validate(request.password, name)
    ctx.require_writable()
    stored = await ctx.password_workers.hash(plain)
    domain = ctx.master_domain
    async with ctx.write_lock:
        if await accounts.find(ctx.store, domain, name) is not None:
            raise errors.ConflictError(
                f"account {name} already exists in domain {domain}",
                hint=f"choose another name or, if the account is yours, run `tiercast login {name}@{domain}`",
            )
        if not await last_administrator.bootstrap_tokens(ctx):
            raise errors.NotAllowedError(
                "the one-time secret was just used by another login", hint="log in with a name and password"
            )
        wall = ctx.clock.wall()
        person = accounts.PersonRecord(
            domain,
            name,
            accounts.Rank.ADMINISTRATOR,
            stored,
            "created with the one-time secret",
            wall,
            caller.name,
        )
        authenticated = _authenticated_caller(ctx, caller, person)
        record, token, operations = await tokens.build_token(
            ctx, authenticated, tokens.TokenOptions(person, accounts.Kind.LOGIN, ttl_s)
        )
        operations += [
            *stored_accounts.put_operations(person),
            *stored_accounts.delete_operations(await last_administrator.bootstrap_tokens(ctx)),
        ]
        await stored_accounts.commit(
            ctx,
            authenticated,
            operations,
            f"created {name}@{domain} with the one-time secret of `server init`",
        )
    return tokens.issued_response(record, token)


async def logout(ctx: context.RequestContext, caller: context.Caller, _request: api_people.Logout) -> api_people.Done:
    """Revoke the token with which the request was sent. Raises `RefusedError` if that token is the one-time secret
    of `server init`.
    """
    if caller.person.first:
        raise errors.RefusedError(
            "logging out would destroy the one-time secret of `server init`",
            hint="run `tiercast login` first to create an account with the secret",
        )
    async with ctx.lock_for_change():
        account_tokens = await accounts.tokens_of(ctx.store, caller.person.domain, caller.person.name)
        own = [token for token in account_tokens if token.id == caller.person.token]
        await stored_accounts.commit(ctx, caller, stored_accounts.delete_operations(own), f"{caller.name} logged out")
    return api_people.Done(f"{caller.name} is logged out")


async def reset_administrator(ctx: context.RequestContext, name: str, password: str) -> api_people.Done:
    """Create or reset an administrator of the master domain, on behalf of root on the coordinator's machine.

    All tokens of the account are revoked, and so is the one-time secret. Raises `UsageError` for an invalid name or
    password, `NeedsRecoveryError` if the store needs recovery, or the error of a failed commit.
    """
    stored_accounts.validate_name(name)
    plain = passwords.validate(password, name)
    ctx.require_writable()
    stored = await ctx.password_workers.hash(plain)
    caller = context.Caller("root", "this machine", "server.reset-admin", "")
    domain = ctx.master_domain
    async with ctx.write_lock:
        existing = await accounts.find(ctx.store, domain, name)
        person = existing or accounts.PersonRecord(
            domain, name, accounts.Rank.ADMINISTRATOR, "", "", ctx.clock.wall(), "root"
        )
        after = msgspec.structs.replace(person, rank=accounts.Rank.ADMINISTRATOR, password=stored, sites=None)
        ended = (
            *await accounts.tokens_of(ctx.store, domain, name),
            *await last_administrator.bootstrap_tokens(ctx),
        )
        operations = stored_accounts.put_operations(after) + stored_accounts.delete_operations(
            {token.id: token for token in ended}.values()
        )
        text = f"{name}@{domain} is now an administrator with a new password"
        await stored_accounts.commit(ctx, caller, operations, text)
    return api_people.Done(f"{text}; revoked {wording.count(len(ended), 'token')}")
