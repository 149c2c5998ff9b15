"""Creates, lists, renews and revokes API tokens and login tokens.

A token is shown when it is created, and only its hash is stored. Every token expires, at a fixed time or after a
lifetime without use, and has at most the role of its account. A token's scopes cannot exceed those of the token that
created it. Expired tokens are deleted when space is needed.
"""

import msgspec

from coordinator.accounts import accounts as stored_accounts
from coordinator.accounts import last_administrator, program_certificates
from coordinator.auth import accounts, scopes, sso
from coordinator.keys import relay_grants
from coordinator.request import context, permissions
from coordinator.servers import enroll
from coordinator.state import token_table
from coordinator.store import commands
from tiercast import errors
from tiercast.api import findings
from tiercast.api import people as api_people
from tiercast.common import durations, limits, wording
from tiercast_core.trust import tokens

TTL_MIN_S = 60.0
SWEPT = 100  # expired tokens that are removed with each new one


class TokenOptions(msgspec.Struct, frozen=True):
    """The properties of a new token."""

    person: accounts.PersonRecord
    kind: accounts.Kind
    ttl_s: float
    rank: accounts.Rank | None = None
    """The highest role that the token may have, or None for the role of its account."""
    scopes: accounts.Scopes = ()
    note: str = ""
    groups: tuple[str, ...] = ()
    """For a single sign-on session, the user's groups that determine the session's rights."""
    has_certificate: bool = False
    has_fixed_end: bool = True


def validate_ttl(
    seconds: float, most: float = limits.TOKEN_TTL_MAX_S, example: str = "--ttl 12h or --ttl 90d"
) -> float:
    """Validate and return a token's lifetime in seconds. Raises `UsageError` if the lifetime is below `TTL_MIN_S`
    or above `most`. `example` is the option that the error's hint suggests.
    """
    if not TTL_MIN_S <= seconds <= most:
        raise errors.UsageError(
            f"invalid token lifetime: {durations.format_duration(seconds)} "
            f"(must be between {TTL_MIN_S:.0f} s and {most / 86400:.0f} days)",
            hint=f"for example, use {example}",
        )
    return seconds


async def build_token(
    ctx: context.RequestContext, caller: context.Caller, wanted: TokenOptions
) -> tuple[accounts.TokenRecord, tokens.Token, list[commands.Operation]]:
    """Create a token, and return it with the operations that store it.

    Raises `NoSpaceError` if the system has reached its limit of tokens, and `RefusedError` if the account has
    reached its own limit.
    """
    person, wall, new = wanted.person, ctx.clock.wall(), tokens.new_token(ctx.deps.random)
    every = await accounts.tokens_of(ctx.store)
    # Single sign-on sessions come last, and are swept first because they have the lower limit.
    expired = [token for token in reversed(every) if token.is_expired(wall)][:SWEPT]
    own = sorted(
        (
            token
            for token in every
            if (token.domain, token.name) == (person.domain, person.name) and token not in expired
        ),
        key=lambda token: token.made,
    )
    repeated = [token for token in own if caller.request and token.request == caller.request]
    obsolete = [
        *expired,
        *repeated,
        *_logins_to_evict(person, [token for token in own if token not in repeated]),
    ]
    if len(every) - len(obsolete) >= limits.TOKENS:
        raise errors.NoSpaceError(f"the system has reached its limit of {limits.TOKENS} tokens")
    if wanted.kind is accounts.Kind.SSO:
        _check_sso_session_limit(every, {token.id for token in obsolete})
    cap = wanted.rank or person.rank
    record = accounts.TokenRecord(
        new.id, tokens.digest(new.text), person.name, cap, wall, person.domain, wanted.kind,
        wall + wanted.ttl_s, wanted.scopes, wanted.note, caller.name, caller.request, cap, person.sites,
        wanted.groups, wanted.has_certificate, wanted.has_fixed_end,
    )  # fmt: skip
    return (
        record,
        new,
        [*stored_accounts.delete_operations(obsolete), *stored_accounts.put_operations(record)],
    )


def _check_sso_session_limit(every: tuple[accounts.TokenRecord, ...], deleted_ids: set[str]) -> None:
    """Raise `NoSpaceError` if there is no space for another single sign-on session."""
    sessions = [token for token in every if token.kind is accounts.Kind.SSO and token.id not in deleted_ids]
    if len(sessions) >= limits.SSO_SESSIONS:
        raise errors.NoSpaceError(
            f"too many single sign-on sessions (limit {limits.SSO_SESSIONS:,})",
            hint="try again later, or ask an administrator to end sessions with `tiercast sso revoke`",
        )


def _logins_to_evict(person: accounts.PersonRecord, own: list[accounts.TokenRecord]) -> list[accounts.TokenRecord]:
    """If the account has reached its token limit, return its oldest login token, which the new token replaces.
    Raises `RefusedError` if there is no login token to replace.
    """
    if len(own) < limits.TOKENS_PER_PERSON:
        return []
    logins = [token for token in own if token.kind in {accounts.Kind.LOGIN, accounts.Kind.SSO}]
    if not logins:
        raise errors.RefusedError(
            f"{person.name} has reached the limit of {limits.TOKENS_PER_PERSON} tokens per account",
            hint=(
                "list the tokens with `tiercast admin token list`, and revoke one with `tiercast admin token revoke ID`"
            ),
        )
    return logins[:1]


def issued_response(record: accounts.TokenRecord, token: tokens.Token) -> api_people.Issued:
    """Build the response that contains the new token. The token cannot be retrieved again."""
    return api_people.Issued(
        token=token.text,
        id=record.id,
        name=record.name,
        domain=record.domain,
        role=record.rank.label,
        expires=record.expires,
        scopes=tuple(map(str, record.scopes)),
        renewed_by_use=record.is_renewed_by_use or msgspec.UNSET,
    )


# --- the verbs --------------------------------------------------------------------------------------------------------


async def create(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.CreateToken
) -> api_people.Issued:
    """Create an API token. Raises `UsageError` for invalid properties, `NotFoundError` for an unknown account,
    `NotAllowedError` if the caller may not grant these rights, and the errors of `build_token`.
    """
    if caller.person.first and not request.name:
        raise errors.UsageError(
            "the one-time secret of `server init` does not belong to an account",
            hint="run `tiercast login` first, or specify an account name",
        )
    domain = stored_accounts.resolve_managed_domain(ctx, caller, request.domain)
    token_scopes = _scopes_for_new_token(request.scopes, caller.person)
    ttl_s = limits.TOKEN_TTL_S if request.ttl_s is msgspec.UNSET else validate_ttl(request.ttl_s)
    note = stored_accounts.validate_note(request.note)
    public = enroll.parse_csr(request.request_pem)[0] if request.request_pem else b""
    async with ctx.lock_for_change():
        added = await _missing_team_account(ctx, caller, domain, request)
        person = added or await stored_accounts.find(ctx, domain, request.name or caller.person.name)
        if (domain, person.name) != (caller.person.domain, caller.person.name):
            stored_accounts.check_token_scopes(caller, person.rank)
        rank = accounts.rank(request.role) if request.role else person.rank
        if rank > person.rank:
            raise errors.UsageError(
                f"cannot create a token with the role {rank.label}, because {person.name} only has the role "
                f"{person.rank.label}"
            )
        if request.scopes and rank is accounts.Rank.VIEWER and any(one.area == scopes.SCHEMA for one in token_scopes):
            raise errors.UsageError(
                "a token with the role viewer cannot set a schema",
                hint="name an account with the role operator, or a new account",
            )
        if not request.scopes and rank is not accounts.Rank.ADMINISTRATOR:
            token_scopes = _without_added_rights(token_scopes)
        is_fixed = request.ttl_s is not msgspec.UNSET or bool(public)  # no use can extend a certificate
        wanted = TokenOptions(person, accounts.Kind.API, ttl_s, rank, token_scopes, note, (), bool(public), is_fixed)
        record, token, operations = await build_token(ctx, caller, wanted)
        text = f"created token {record.id} for {person.name}@{domain} with the role {rank.label}"
        if added is not None:
            operations = [*stored_accounts.put_operations(added), *operations]
            text = f"added {added.name}, and {text}"
        scope_list = ", ".join(map(str, token_scopes))
        await stored_accounts.commit(
            ctx, caller, operations, f"{text}, limited to {scope_list}" if scope_list else text
        )
    answer = issued_response(record, token)
    answer = answer if added is None else msgspec.structs.replace(answer, account_added=True)
    if not public:
        return answer
    pem, ca_pem = program_certificates.issue(ctx, record, public), ctx.deps.authority.ca_pem.decode()
    return msgspec.structs.replace(answer, certificate_pem=pem, ca_pem=ca_pem)


async def _missing_team_account(
    ctx: context.RequestContext, caller: context.Caller, domain: str, request: api_people.CreateToken
) -> accounts.PersonRecord | None:
    """Return a new service account, if a token with the scope `deploy`, `schema` or `reveal` names an account that does
    not exist. Raises `UsageError` if the accounts of the domain could not use the scope.
    """
    requested = parse_scopes(request.scopes)
    areas = {scope.area for scope in requested} & {scopes.DEPLOY, scopes.SCHEMA, scopes.REVEAL}
    if not areas:
        return None
    if domain != ctx.master_domain and areas != {scopes.SCHEMA}:
        action = "deploy applications" if scopes.DEPLOY in areas else "read secrets"
        raise errors.UsageError(f"only accounts of the master domain {ctx.master_domain} can {action}")
    writes_keys = areas != {scopes.DEPLOY} and scopes.can_access(requested, "kv", writes=True)
    name = request.name
    if not name or name.startswith(sso.NAME_PREFIX) or await accounts.find(ctx.store, domain, name):
        return None
    await stored_accounts.check_account_limit(ctx, domain)
    return accounts.PersonRecord(
        domain,
        stored_accounts.validate_name(name),
        accounts.Rank.OPERATOR if writes_keys else accounts.Rank.VIEWER,
        made=ctx.clock.wall(),
        by=caller.name,
    )


def parse_scopes(texts: tuple[str, ...], inherited: accounts.Scopes = ()) -> accounts.Scopes:
    """Parse and validate a list of scopes. `inherited` applies if the list is empty. Raises `UsageError` if the
    list is invalid. The scope `deploy:NAME` brings `cfg:r` along, without which no command can follow a rollout, and
    `schema:PREFIX` brings `kv:PREFIX:rw`.
    """
    if len(texts) > limits.SCOPES_PER_TOKEN:
        raise errors.UsageError(f"too many scopes: {len(texts)} (limit {limits.SCOPES_PER_TOKEN})")
    token_scopes = tuple(scopes.parse(text) for text in texts) or inherited
    for scope in token_scopes:
        if scope.area not in permissions.AREAS:
            fallback_hint = f"use one of these scopes: {', '.join(sorted(permissions.AREAS))}"
            hint = findings.suggest(scope.area, permissions.AREAS, fallback_hint)
            raise errors.UsageError(f"unknown scope {scope.area!r}", hint=hint)
        if scope.area in scopes.RANKED and scope.writes and not scope.prefix:
            examples = ", ".join(f"{scope.area}:{rank}" for rank in scopes.RANKED[scope.area])
            raise errors.UsageError(
                f"the scope {str(scope)!r} must specify the highest role that the token may grant",
                hint=f"use {examples}; or use {scope.area}:r for read-only access",
            )
    for scope in token_scopes if texts else ():
        if scope.area == scopes.SCHEMA and not scopes.is_subset(
            keys := (scopes.Scope("kv", scope.prefix),), token_scopes
        ):
            token_scopes += keys
    if (
        texts
        and scopes.deployed_applications(token_scopes)
        and not scopes.can_access(token_scopes, "cfg", writes=False)
    ):
        return (scopes.Scope("cfg", writes=False), *token_scopes)
    return token_scopes


def _scopes_for_new_token(texts: tuple[str, ...], person: accounts.Person) -> accounts.Scopes:
    """Return the scopes for a new token that `person` creates. Raises `UsageError` if the requested scopes are
    invalid, and `NotAllowedError` if they are wider than the creator's own scopes.
    """
    token_scopes = parse_scopes(texts, person.scopes)
    if not scopes.is_subset(token_scopes, person.scopes):
        raise errors.NotAllowedError(
            f"a token cannot create a token with wider scopes than its own ({', '.join(map(str, person.scopes))})"
        )
    return token_scopes


def _without_added_rights(inherited: accounts.Scopes) -> accounts.Scopes:
    """Return the creator's scopes as far as they only restrict a token. A right must be added explicitly."""
    kept = tuple(
        msgspec.structs.replace(scope, writes=False) if scope.area in scopes.ADDING else scope
        for scope in inherited
        if scope.area in scopes.KEYED or not scope.adds_rights
    )
    assert kept or not inherited  # the creator has a scope for accounts
    return kept


async def list_tokens(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.ListTokens
) -> api_people.TokensView:
    """List the tokens without their secrets, sorted by domain, name and age."""
    everywhere = caller.person.domain == ctx.master_domain and not request.domain
    domain = "" if everywhere else stored_accounts.resolve_managed_domain(ctx, caller, request.domain)
    wall = ctx.clock.wall()
    result = await accounts.tokens_of(ctx.store, domain, request.name)
    ordered = sorted(result, key=lambda token: (token.domain, token.name, token.created or token.made))
    return api_people.TokensView(tuple(_view(token, wall) for token in ordered))


def _view(token: accounts.TokenRecord, wall: float) -> api_people.TokenView:
    return api_people.TokenView(
        token.id, token.name, token.domain, token.rank.label, str(token.kind), tuple(map(str, token.scopes)),
        _note(token), token.created or token.made, token.by, token.expires, token.is_expired(wall),
    )  # fmt: skip


def _note(token: accounts.TokenRecord) -> str:
    return f"groups: {wording.listing(token.groups)}" if token.groups else token.note


async def _find_managed(ctx: context.RequestContext, caller: context.Caller, identifier: str) -> accounts.TokenRecord:
    """Return a token that the caller may manage. Raises `NotFoundError` or `NotAllowedError`."""
    own_domain = caller.person.domain
    every = await accounts.tokens_of(ctx.store, "" if own_domain == ctx.master_domain else own_domain)
    record = next((token for token in every if token.id == identifier), None)
    if record is None:
        raise errors.NotFoundError(
            f"token {identifier[:64]!r} does not exist",
            hint="run `tiercast admin token list` to see the existing tokens",
        )
    if (record.domain, record.name) != (own_domain, caller.person.name):
        stored_accounts.check_token_scopes(caller, record.rank)
    return record


async def extend(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.ExtendToken
) -> api_people.TokenView:
    """Make an API token valid for its original lifetime again. Raises `NotFoundError` if the token does not exist,
    `NotAllowedError` unless the caller could create such a token, and `RefusedError` if it cannot be renewed this way.
    """
    async with ctx.lock_for_change():
        record, wall = await _find_managed(ctx, caller, request.token), ctx.clock.wall()
        if not scopes.is_subset(record.scopes, caller.person.scopes):
            raise errors.NotAllowedError("a token cannot renew a token with wider scopes than its own")
        if record.kind is not accounts.Kind.API:
            raise errors.RefusedError(f"token {record.id} is not an API token", hint="run `tiercast login`")
        if record.is_expired(wall):
            raise errors.RefusedError(
                f"token {record.id} has expired", hint="create a new token with `tiercast admin token create`"
            )
        listed = relay_grants.listed_tokens(ctx.state.expanded)
        if ctx.component(token_table.TokenTable).has_certificate(record, listed):
            raise errors.RefusedError(
                f"token {record.id} must be renewed together with its client certificate",
                hint="run `tiercast admin token renew DIR` with the directory of the certificate",
            )
        record, text = record.renewed(wall), f"renewed token {record.id} of {record.name}@{record.domain}"
        await stored_accounts.commit(ctx, caller, stored_accounts.put_operations(record), text)
    return _view(record, wall)


async def revoke(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.RevokeToken
) -> api_people.Done:
    """Revoke a token with immediate effect. Raises `NotFoundError` if the token does not exist. Raises
    `RefusedError` if the token is the one-time secret of `server init` and no administrator has a password yet.
    """
    async with ctx.lock_for_change():
        record = await _find_managed(ctx, caller, request.token)
        if record.kind is accounts.Kind.FIRST:
            await last_administrator.check_login_possible(ctx)
        text = f"revoked token {record.id} of {record.name}@{record.domain}"
        await stored_accounts.commit(ctx, caller, stored_accounts.delete_operations((record,)), text)
    return api_people.Done(text)
