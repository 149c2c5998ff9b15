"""Administration of accounts: list, add, remove, roles, passwords.

An administrator of the master domain manages the accounts of every domain, any other administrator those of the own
domain. Law: a change of an account and its effects on the account's tokens are one transaction.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec

from coordinator import errors, limits
from coordinator.apitypes import people as apitypes_people
from coordinator.domains import accounts, password_workers, scopes
from coordinator.host import durations
from coordinator.mic.people import last_administrator
from coordinator.mic.request import context
from coordinator.store import commands
from coordinator.trust import passwords

AREA = "people"
_NAME = re.compile(rf"[A-Za-z][A-Za-z0-9_.-]{{0,{limits.NAME_CHARACTERS - 1}}}", re.ASCII)


# --- arguments and permissions ----------------------------------------------------------------------------------------


def domain_meant(ctx: context.RequestContext, caller: context.Caller, domain: str) -> str:
    """The requested domain, else the caller's own. Raises `NotAllowedError`, `NotFoundError`."""
    own, master = caller.person.domain, ctx.master_domain
    meant = domain or own
    if own not in {meant, master}:
        raise errors.NotAllowedError(
            f"{meant[:64]!r} is kept by its own administrators and those of the master domain (got {own}, have {master})",
            hint=f"ask an administrator of {master}",
        )
    if meant not in {master, *ctx.state.document.domains}:
        have = ", ".join(sorted(ctx.state.document.domains))
        raise errors.NotFoundError(f"there is no domain {meant[:64]!r} in the document (have {have})")
    return meant


def domain_kept(ctx: context.RequestContext, caller: context.Caller, domain: str) -> str:
    """As `domain_meant`; accounts of the master domain may also clean up a domain that the document no longer has."""
    if caller.person.domain == ctx.master_domain and domain:
        return domain
    return domain_meant(ctx, caller, domain)


def check_reach(caller: context.Caller, *ranks: accounts.Rank) -> None:
    """Check that a token with scopes may manage these ranks, because with a password they could do all that their
    rank allows.

    Raises `NotAllowedError`.
    """
    most = scopes.highest(caller.person.scopes, AREA)
    if max(ranks, default=0) > most:
        needed = max(ranks).word
        held = ", ".join(map(str, caller.person.scopes))
        raise errors.NotAllowedError(
            f"this token does not keep people of that role (got {needed}, have {held})",
            hint=f"a token with the scope {AREA}:{needed}, or without scopes",
        )


def name_meant(name: str, what: str = "a person or program") -> str:
    """Raises `UsageError`."""
    if not _NAME.fullmatch(name):
        raise errors.UsageError(
            f"this is no name for {what} (got {name[:80]!r})",
            hint="a letter, then letters, digits, dots, - and _; at most 63",
        )
    return name


def account(name: str, domain: str) -> str:
    """The account's path for messages and login limits. An invalid name may be a password typed in the wrong place,
    so it is never shown.
    """
    if not _NAME.fullmatch(name) or not _NAME.fullmatch(domain):
        return "no name"
    return f"{name}@{domain}"


def note_meant(note: str) -> str:
    """Raises `UsageError`."""
    if len(note) > limits.NOTE_CHARACTERS or not note.isprintable():
        raise errors.UsageError(f"a note is one line of at most {limits.NOTE_CHARACTERS} characters")
    return note


async def find(ctx: context.RequestContext, domain: str, name: str) -> accounts.PersonRecord:
    """Raises `NotFoundError`."""
    person = await accounts.find(ctx.store, domain, name)
    if person is None:
        raise errors.NotFoundError(f"there is no {name[:64]!r} in {domain}", hint="tiercast admin list")
    return person


async def commit(
    ctx: context.RequestContext, caller: context.Caller, operations: Iterable[commands.Operation], detail: str
) -> None:
    """`turn` must be held. Raises what `RequestContext.commit` raises."""
    await ctx.commit(context.Change(tuple(operations), ctx.state, caller=caller, detail=detail))


def puts(
    *records: accounts.PersonRecord | accounts.TokenRecord | accounts.EntityRecord,
) -> list[commands.Operation]:
    return [commands.put(entity.key, msgspec.msgpack.encode(entity)) for entity in records]


async def followed(
    ctx: context.RequestContext, domain: str, changed: Sequence[accounts.PersonRecord]
) -> list[commands.Operation]:
    """The changes of tokens that follow from a new rank of these accounts."""
    ranks = {person.name: person.rank for person in changed}
    held = await accounts.tokens_of(ctx.store, domain)
    own = (token for token in held if token.name in ranks and token.kind is not accounts.Kind.FIRST)
    return puts(*(token.of(ranks[token.name]) for token in own))


def drops(records: Iterable[accounts.TokenRecord | accounts.PersonRecord]) -> list[commands.Operation]:
    return [commands.delete(person.key) for person in records]


# --- the verbs --------------------------------------------------------------------------------------------------------


async def listed(
    ctx: context.RequestContext, caller: context.Caller, request: apitypes_people.ListPeople
) -> apitypes_people.PeopleView:
    """The accounts that the caller may see, by domain and name."""
    everywhere = caller.person.domain == ctx.master_domain and not request.domain
    domain = "" if everywhere else domain_meant(ctx, caller, request.domain)
    tokens = await accounts.tokens_of(ctx.store, domain)
    held = Counter((token.domain, token.name) for token in tokens if token.kind is not accounts.Kind.FIRST)
    return apitypes_people.PeopleView(
        tuple(
            apitypes_people.PersonView(
                person.name, person.domain, person.rank.word, bool(person.password), held[person.domain, person.name], person.note,
                person.made, person.by,
            )
            for person in await accounts.known(ctx.store, domain)
        )
    )  # fmt: skip


async def add(
    ctx: context.RequestContext, caller: context.Caller, request: apitypes_people.AddPerson
) -> apitypes_people.Done:
    """Raises `UsageError`, `ConflictError` on a name that is taken, `NotAllowedError`, `CrowdedError`."""
    domain, name = domain_meant(ctx, caller, request.domain), name_meant(request.name)
    rank, note = accounts.rank(request.role), note_meant(request.note)
    check_reach(caller, rank)
    plain = passwords.checked(request.password, name) if request.password else b""
    ctx.may_change()
    stored = await ctx.password_workers.hashed(plain) if plain else ""
    async with ctx.write_lock:
        there = await accounts.find(ctx.store, domain, name)
        if there is not None:
            if caller.request and (there.request, there.by, there.rank) == (
                caller.request,
                caller.name,
                rank,
            ):
                return apitypes_people.Done(f"{name} of {domain} was added, {rank.word}", unchanged=True)
            raise errors.ConflictError(f"there is {name} in {domain} already", hint="tiercast admin list")
        if len(await accounts.known(ctx.store, domain)) >= limits.PEOPLE_PER_DOMAIN:
            raise errors.NoSpaceError(
                f"{domain} has as many people as are kept (have {limits.PEOPLE_PER_DOMAIN})"
            )
        made = accounts.PersonRecord(
            domain, name, rank, stored, note, ctx.clock.wall(), caller.name, caller.request
        )
        await commit(ctx, caller, puts(made), f"{name} of {domain} added, {rank.word}")
    return apitypes_people.Done(f"{name} of {domain} was added, {rank.word}")


async def remove(
    ctx: context.RequestContext, caller: context.Caller, request: apitypes_people.RemovePerson
) -> apitypes_people.Done:
    """Remove the account with all its tokens. Raises `NotFoundError`, `RefusedError` for the last administrator,
    `NotAllowedError`.
    """
    domain = domain_kept(ctx, caller, request.domain)
    async with ctx.write_lock:
        ctx.may_change()
        person = await find(ctx, domain, request.name)
        check_reach(caller, person.rank)
        await last_administrator.not_the_last(ctx, person, None)
        tokens = await accounts.tokens_of(ctx.store, domain, person.name)
        await commit(ctx, caller, drops((person, *tokens)), f"{person.name} of {domain} removed")
    return apitypes_people.Done(
        f"{person.name} of {domain} was removed, and {counted(len(tokens), 'token')} with them"
    )


async def set_role(
    ctx: context.RequestContext, caller: context.Caller, request: apitypes_people.SetRole
) -> apitypes_people.Done:
    """Takes effect at once, for every token. Raises as `remove`, and `UsageError`."""
    domain, rank = domain_meant(ctx, caller, request.domain), accounts.rank(request.role)
    async with ctx.write_lock:
        ctx.may_change()
        person = await find(ctx, domain, request.name)
        check_reach(caller, rank, person.rank)
        text = f"{person.name} of {domain} is {rank.word}"
        if person.rank is rank:
            return apitypes_people.Done(text, unchanged=True)
        after = msgspec.structs.replace(person, rank=rank)
        await last_administrator.not_the_last(ctx, person, after)
        operations = puts(after) + await followed(ctx, domain, [after])
        await commit(ctx, caller, operations, f"{text}, was {person.rank.word}")
    return apitypes_people.Done(text)


async def set_password(
    ctx: context.RequestContext, caller: context.Caller, request: apitypes_people.SetPassword
) -> apitypes_people.Done:
    """One's own with the present password, that of others as an administrator; every other login of the account ends.

    Raises `UsageError`, `NotAllowedError`, `NotFoundError`, `UnauthenticatedError`, `CrowdedError`.
    """
    domain, name = domain_meant(ctx, caller, request.domain), request.name or caller.person.name
    own = (domain, name) == (caller.person.domain, caller.person.name)
    if not own and caller.person.rank < accounts.Rank.ADMINISTRATOR:
        raise errors.NotAllowedError(
            f"the password of another is set by an administrator (got {caller.person.rank.word})"
        )
    ctx.may_change()
    person = await find(ctx, domain, name)
    if own and not person.password and caller.person.rank < accounts.Rank.ADMINISTRATOR:
        raise errors.NotAllowedError(
            f"{name} has no password, and a token makes none", hint="an administrator sets it"
        )
    if not (own and person.password):
        check_reach(caller, person.rank)
    plain = passwords.checked(request.password, name)
    if own and person.password:
        await proven(ctx, caller, person, request.present)
    stored = await ctx.password_workers.hashed(plain)
    async with ctx.write_lock:
        now = await find(ctx, domain, name)
        if not own:
            check_reach(caller, now.rank)
        elif now.password != person.password:  # the password was changed by another request meanwhile
            raise errors.UnauthenticatedError(f"wrong name or password (for {account(name, domain)!r})")
        ended = [
            token
            for token in await accounts.tokens_of(ctx.store, domain, name)
            if token.kind is accounts.Kind.LOGIN and token.id != caller.person.token
        ]
        after = msgspec.structs.replace(now, password=stored)
        await commit(ctx, caller, puts(after) + drops(ended), f"password of {name} of {domain} set")
    return apitypes_people.Done(
        f"the password of {name} of {domain} was set; {len(ended)} other logins ended"
    )


async def proven(
    ctx: context.RequestContext,
    caller: context.Caller,
    person: accounts.PersonRecord | None,
    password: str,
    tried: str = "",
) -> None:
    """Check an account's password within the limits on attempts; without an account (None) it takes as long.

    Raises `UnauthenticatedError`, `CrowdedError`.
    """
    if person is not None:
        tried = account(person.name, person.domain)
    wait_s = ctx.password_workers.tries.take(tried, caller.source, ctx.clock.monotonic())
    if wait_s > 0:
        raise password_workers.CrowdedError(
            f"too many tries from {caller.source or 'there'} (for {tried!r})",
            hint=f"try again in {durations.written(wait_s)}",
        )
    if not await ctx.password_workers.matches(password, "" if person is None else person.password):
        raise errors.UnauthenticatedError(
            f"wrong name or password (for {tried!r})",
            hint="forgotten: an administrator sets another, `tiercast admin passwd NAME`",
        )
    ctx.password_workers.tries.entered(tried, caller.source, ctx.clock.monotonic())


def counted(number: int, thing: str) -> str:
    """A number with its unit: `1 token`, `2 tokens`."""
    return f"{number} {thing}" if number == 1 else f"{number} {thing}s"
