"""Handles the requests that list, add and remove accounts and that change their roles and passwords.

An administrator of the master domain manages the accounts of every domain. Any other administrator manages only
the accounts of their own domain. A change to an account and its effects on the account's tokens are committed in
one transaction.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec

from coordinator.accounts import last_administrator, site_limits
from coordinator.auth import accounts, password_workers, scopes, sso
from coordinator.request import context
from coordinator.store import commands
from tiercast import errors
from tiercast.api import people as api_people
from tiercast.common import durations, limits, wording
from tiercast_core.trust import passwords

AREA = "people"
_NAME = re.compile(rf"[A-Za-z][A-Za-z0-9_.-]{{0,{limits.NAME_CHARACTERS - 1}}}", re.ASCII)


# --- arguments and permissions ----------------------------------------------------------------------------------------


def resolve_managed_domain(ctx: context.RequestContext, caller: context.Caller, domain: str) -> str:
    """Return the requested domain, or the caller's domain if none was requested. Raises `NotAllowedError` if the
    caller may not manage the domain, and `NotFoundError` if the document does not define it.
    """
    own, master = caller.person.domain, ctx.master_domain
    selected = domain or own
    if own not in {selected, master}:
        raise errors.NotAllowedError(
            f"you cannot manage domain {selected[:64]!r}: your account is in {own}, and only accounts in {master} can "
            "manage other domains",
            hint=f"ask an administrator of {master}",
        )
    if selected not in {master, *ctx.state.document.domains}:
        domain_list = ", ".join(sorted(ctx.state.document.domains))
        raise errors.NotFoundError(
            f"domain {selected[:64]!r} is not defined in the document; the defined domains are {domain_list}"
        )
    return selected


def resolve_domain(ctx: context.RequestContext, caller: context.Caller, domain: str) -> str:
    """Return the domain that a request refers to, or the caller's domain if the request names none.

    Unlike `resolve_managed_domain`, this function lets an account of the master domain name a domain that is no longer
    in the document, so that the domain's data can be cleaned up.
    """
    if caller.person.domain == ctx.master_domain and domain:
        return domain
    return resolve_managed_domain(ctx, caller, domain)


def check_token_scopes(caller: context.Caller, *ranks: accounts.Rank) -> None:
    """Check that the scopes of the caller's token allow managing accounts with the roles in `ranks`. Raises
    `NotAllowedError` otherwise.

    The check is needed because a caller who sets an account's password gains all rights of that account.
    """
    highest_rank = scopes.highest_rank(caller.person.scopes, AREA)
    if max(ranks, default=0) > highest_rank:
        needed = max(ranks).label
        scope_list = ", ".join(map(str, caller.person.scopes))
        raise errors.NotAllowedError(
            f"this token cannot manage accounts with the role {needed}; its scopes are {scope_list}",
            hint=f"use a token with the scope {AREA}:{needed}, or a token without scopes",
        )


def validate_name(name: str, what: str = "an account") -> str:
    """Validate the name of an account, entity or role, and return the name. `what` says which of these it is, for
    the error message. Raises `UsageError` if the name is invalid.
    """
    if not _NAME.fullmatch(name):
        raise errors.UsageError(
            f"{name[:80]!r} is not a valid name for {what}",
            hint=(
                "a name must start with a letter, contain only letters, digits, '.', '-' and '_', and "
                "have at most 63 characters"
            ),
        )
    return name


def safe_account_label(name: str, domain: str) -> str:
    """Return `name@domain`, which identifies an account in messages and in the counts of login attempts. An invalid
    name is never shown, because it may be a password typed into the wrong field.
    """
    if not _NAME.fullmatch(name) or not _NAME.fullmatch(domain):
        return "no name"
    return f"{name}@{domain}"


def validate_note(note: str) -> str:
    """Validate the free-text note of an account, token or entity, and return the note. Raises `UsageError` if the
    note is too long or not one printable line.
    """
    if len(note) > limits.NOTE_CHARACTERS or not note.isprintable():
        raise errors.UsageError(
            "the note is too long or contains unprintable characters: it must be a single line of at most "
            f"{limits.NOTE_CHARACTERS} characters"
        )
    return note


async def find(ctx: context.RequestContext, domain: str, name: str) -> accounts.PersonRecord:
    """Return the account. Raises `NotFoundError` if it does not exist."""
    if name.startswith(sso.NAME_PREFIX):
        raise errors.NotFoundError(
            f"{name[:130]!r} logs in through single sign-on, and has no account, password or API tokens",
            hint="manage such users with `tiercast sso`; for an API token, name an account from `tiercast admin list`",
        )
    person = await accounts.find(ctx.store, domain, name)
    if person is None:
        raise errors.NotFoundError(
            f"account {name[:64]!r} does not exist in domain {domain}",
            hint="run `tiercast admin list` to see the existing accounts",
        )
    return person


async def check_account_limit(ctx: context.RequestContext, domain: str) -> None:
    """Raise `NoSpaceError` if a domain has no room for another account."""
    if len(await accounts.list_accounts(ctx.store, domain)) >= limits.PEOPLE_PER_DOMAIN:
        raise errors.NoSpaceError(f"domain {domain} has reached its limit of {limits.PEOPLE_PER_DOMAIN} accounts")


async def commit(
    ctx: context.RequestContext, caller: context.Caller, operations: Iterable[commands.Operation], detail: str
) -> None:
    """Commit the operations with an audit entry. The caller must hold the write lock."""
    await ctx.commit(context.Change(tuple(operations), ctx.state, caller=caller, detail=detail))


def put_operations(
    *records: accounts.PersonRecord | accounts.TokenRecord | accounts.EntityRecord,
) -> list[commands.Operation]:
    return [commands.put(record.key, msgspec.msgpack.encode(record)) for record in records]


async def token_updates(
    ctx: context.RequestContext, domain: str, changed: Sequence[accounts.PersonRecord]
) -> list[commands.Operation]:
    """Return the writes that copy the new roles and site limits of the `changed` accounts to their tokens."""
    rights = {person.name: (person.rank, person.sites) for person in changed}
    domain_tokens = await accounts.tokens_of(ctx.store, domain)
    own = (token for token in domain_tokens if token.name in rights and token.kind is not accounts.Kind.FIRST)
    return put_operations(*(token.with_rights(*rights[token.name]) for token in own))


async def check_no_escalation(
    ctx: context.RequestContext, caller: context.Caller, domain: str, changed: Sequence[accounts.PersonRecord]
) -> None:
    """Raise `NotAllowedError` if changing these accounts would restore the added rights of one of their tokens, or
    extend them to other sites, and the caller's own token lacks those rights.
    """
    by_name = {person.name: person for person in changed}
    for token in await accounts.tokens_of(ctx.store, domain):
        if (person := by_name.get(token.name)) is None or token.is_expired(ctx.clock.wall()):
            continue
        after, added = token.with_rights(person.rank, person.sites), scopes.additive_scopes(token.scopes)
        gains = after.rank > token.rank or (token.sites is not None and after.sites != token.sites)
        if gains and added and not scopes.is_subset(added, caller.person.scopes):
            listed_scopes = ", ".join(map(str, added))
            raise errors.NotAllowedError(
                f"this change would extend the token {token.id} of {token.name}, which has rights that your token "
                f"lacks: {listed_scopes}",
                hint="use a token with those scopes or without scopes, or revoke that token first",
            )


def delete_operations(
    records: Iterable[accounts.TokenRecord | accounts.PersonRecord],
) -> list[commands.Operation]:
    return [commands.delete(record.key) for record in records]


# --- the verbs --------------------------------------------------------------------------------------------------------


async def list_accounts(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.ListPeople
) -> api_people.PeopleView:
    """List the accounts that the caller may see, sorted by domain and name."""
    everywhere = caller.person.domain == ctx.master_domain and not request.domain
    domain = "" if everywhere else resolve_managed_domain(ctx, caller, request.domain)
    tokens = await accounts.tokens_of(ctx.store, domain)
    token_counts = Counter((token.domain, token.name) for token in tokens if token.kind is not accounts.Kind.FIRST)
    return api_people.PeopleView(
        tuple(
            api_people.PersonView(
                person.name, person.domain, person.rank.label, bool(person.password),
                token_counts[person.domain, person.name], person.note,
                person.made, person.by, site_limits.view(person.sites),
            )
            for person in await accounts.list_accounts(ctx.store, domain)
        )
    )  # fmt: skip


async def add(ctx: context.RequestContext, caller: context.Caller, request: api_people.AddPerson) -> api_people.Done:
    """Add an account. Raises `UsageError` for an invalid name, role or password, `NotAllowedError` if the caller
    may not create the account, `TooManyAttemptsError` if too many passwords are waiting to be hashed, and
    `ConflictError` if the name is taken.
    """
    domain, name = resolve_managed_domain(ctx, caller, request.domain), validate_name(request.name)
    rank, note = accounts.rank(request.role), validate_note(request.note)
    check_token_scopes(caller, rank)
    sites = site_limits.parse_requested(ctx, request.sites)
    site_limits.reject_limited_admin(name, rank, sites)
    plain = passwords.validate(request.password, name) if request.password else b""
    ctx.require_writable()
    stored = await ctx.password_workers.hash(plain) if plain else ""
    async with ctx.write_lock:
        existing = await accounts.find(ctx.store, domain, name)
        if existing is not None:
            if caller.request and (existing.request, existing.by, existing.rank) == (
                caller.request,
                caller.name,
                rank,
            ):
                return api_people.Done(f"added {name} to domain {domain} with the role {rank.label}", unchanged=True)
            raise errors.ConflictError(
                f"account {name} already exists in domain {domain}",
                hint="run `tiercast admin list` to see the existing accounts",
            )
        await check_account_limit(ctx, domain)
        record = accounts.PersonRecord(
            domain, name, rank, stored, note, ctx.clock.wall(), caller.name, caller.request, sites
        )
        await commit(
            ctx,
            caller,
            put_operations(record),
            f"added {name}@{domain} as {rank.label}{site_limits.format_suffix(sites)}",
        )
    return api_people.Done(
        f"added {name} to domain {domain} with the role {rank.label}{site_limits.format_suffix(sites)}"
    )


async def remove(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.RemovePerson
) -> api_people.Done:
    """Remove an account and all its tokens. Raises `NotFoundError` if it does not exist, `RefusedError` if it is
    the last administrator, and `NotAllowedError` if the caller may not manage it.
    """
    domain = resolve_domain(ctx, caller, request.domain)
    async with ctx.lock_for_change():
        person = await find(ctx, domain, request.name)
        check_token_scopes(caller, person.rank)
        await last_administrator.check_not_last_admin(ctx, person, None)
        tokens = await accounts.tokens_of(ctx.store, domain, person.name)
        await commit(ctx, caller, delete_operations((person, *tokens)), f"removed {person.name}@{domain}")
    return api_people.Done(
        f"removed {person.name} from domain {domain} and revoked {wording.count(len(tokens), 'token')}"
    )


async def set_role(ctx: context.RequestContext, caller: context.Caller, request: api_people.SetRole) -> api_people.Done:
    """Change an account's role. The change applies immediately to all of its tokens. Raises `UsageError` for an
    invalid role or site limit, and otherwise the same errors as `remove`.
    """
    domain, rank = resolve_managed_domain(ctx, caller, request.domain), accounts.rank(request.role)
    async with ctx.lock_for_change():
        person = await find(ctx, domain, request.name)
        check_token_scopes(caller, rank, person.rank)
        sites = person.sites if request.sites is None else site_limits.parse_requested(ctx, request.sites)
        site_limits.reject_limited_admin(person.name, rank, sites)
        text = f"{person.name}@{domain} has the role {rank.label}{site_limits.format_suffix(sites)}"
        after = msgspec.structs.replace(person, rank=rank, sites=sites)
        if after == person:
            return api_people.Done(text, unchanged=True)
        await last_administrator.check_not_last_admin(ctx, person, after)
        await check_no_escalation(ctx, caller, domain, [after])
        operations = put_operations(after) + await token_updates(ctx, domain, [after])
        await commit(
            ctx,
            caller,
            operations,
            f"{text} (previously {person.rank.label}{site_limits.format_suffix(person.sites)})",
        )
    return api_people.Done(text)


async def set_password(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.SetPassword
) -> api_people.Done:
    """Set an account's password, and end the account's other logins.

    Users change their own password by giving the current one; only an administrator can set another user's.
    Raises `UsageError` for an unacceptable password, `NotAllowedError` if the caller may not set it,
    `NotFoundError` for an unknown account, and the errors of `verify_password`.
    """
    domain, name = resolve_managed_domain(ctx, caller, request.domain), request.name or caller.person.name
    own = (domain, name) == (caller.person.domain, caller.person.name)
    if not own and caller.person.rank < accounts.Rank.ADMINISTRATOR:
        raise errors.NotAllowedError(
            f"only an administrator can set another user's password; your role is {caller.person.rank.label}"
        )
    ctx.require_writable()
    person = await find(ctx, domain, name)
    if own and not person.password and caller.person.rank < accounts.Rank.ADMINISTRATOR:
        raise errors.NotAllowedError(
            f"{name} has no password, and a token cannot be used to set the first password",
            hint="ask an administrator to set the password",
        )
    if not (own and person.password):
        check_token_scopes(caller, person.rank)
    plain = passwords.validate(request.password, name)
    if own and person.password:
        await verify_password(ctx, caller, person, request.present)
    stored = await ctx.password_workers.hash(plain)
    async with ctx.write_lock:
        current = await find(ctx, domain, name)
        if not own:
            check_token_scopes(caller, current.rank)
        elif current.password != person.password:  # the password was changed by another request meanwhile
            raise errors.UnauthenticatedError(f"wrong name or password (for {safe_account_label(name, domain)!r})")
        ended = [
            token
            for token in await accounts.tokens_of(ctx.store, domain, name)
            if token.kind is accounts.Kind.LOGIN and token.id != caller.person.token
        ]
        after = msgspec.structs.replace(current, password=stored)
        await commit(
            ctx,
            caller,
            put_operations(after) + delete_operations(ended),
            f"set the password of {name}@{domain}",
        )
    return api_people.Done(f"set the password of {name}@{domain} and ended {wording.count(len(ended), 'other login')}")


async def verify_password(
    ctx: context.RequestContext,
    caller: context.Caller,
    person: accounts.PersonRecord | None,
    password: str,
    tried: str = "",
) -> None:
    """Verify an account's password, subject to the limits on login attempts.

    `person` is None if the account does not exist; the check then takes just as long, and `tried` is the name that
    the caller gave. Raises `UnauthenticatedError` if the name or password is wrong, and `TooManyAttemptsError` after
    too many attempts.
    """
    if person is not None:
        tried = safe_account_label(person.name, person.domain)
    wait_s = ctx.password_workers.tries.take(tried, caller.source, ctx.clock.monotonic())
    if wait_s > 0:
        raise password_workers.TooManyAttemptsError(
            f"too many login attempts for {tried!r} from {caller.source or 'this address'}",
            hint=f"try again in {durations.format_duration(wait_s)}",
        )
    if not await ctx.password_workers.matches(password, "" if person is None else person.password):
        raise errors.UnauthenticatedError(
            f"wrong name or password (for {tried!r})",
            hint="if you forgot the password, an administrator can set a new one with `tiercast admin passwd NAME`",
        )
    ctx.password_workers.tries.record_success(tried, caller.source, ctx.clock.monotonic())
