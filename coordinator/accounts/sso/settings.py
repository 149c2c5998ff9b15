"""Handles the requests that configure single sign-on, map groups to roles and end sessions.

A change and its effects on existing sessions are committed in one transaction, so a session never has more rights
than its groups currently grant. Whoever controls the settings can log in with any role, so every change requires a
token that may manage administrators.
"""

import re

import msgspec

from coordinator.accounts import accounts as stored_accounts
from coordinator.accounts import site_limits, tokens
from coordinator.accounts.sso import access, urls
from coordinator.auth import accounts, sso
from coordinator.request import context
from coordinator.secrets import access as secret_access
from coordinator.store import commands
from tiercast import errors
from tiercast.api import findings, kv, people
from tiercast.api import sso as api
from tiercast.common import limits, wording
from tiercast_core import role

TEXT_CHARACTERS = 255  # of a client ID, a claim's name or a group's name
LISTED = 32  # addresses of the web UI, and scopes to request
_OIDC_SCOPE = re.compile(r"[\x21\x23-\x5b\x5d-\x7e]{1,255}", re.ASCII)  # RFC 6749, section 3.3


async def require_settings(ctx: context.RequestContext) -> sso.Settings:
    """Return the single sign-on settings. Raises `NotFoundError` if single sign-on is off."""
    current = await sso.load(ctx.store)
    if current is None:
        raise errors.NotFoundError(
            "single sign-on is not configured",
            hint="ask an administrator to set up single sign-on with `tiercast sso configure`",
        )
    return current


async def show(ctx: context.RequestContext, _caller: context.Caller, _request: kv.Nothing) -> api.SettingsView:
    """Return the single sign-on settings and the group mappings. Raises `NotFoundError` if single sign-on is off."""
    current, wall = await require_settings(ctx), ctx.clock.wall()
    groups = tuple(
        api.GroupView(group, grant.rank.label, site_limits.view(grant.sites), tuple(map(str, grant.scopes)))
        for group, grant in sorted(current.groups.items())
    )
    sessions = sum(not session.is_expired(wall) for session in await accounts.sso_sessions(ctx.store))
    return api.SettingsView(**{**msgspec.structs.asdict(current), "groups": groups, "sessions": sessions})


async def configure(ctx: context.RequestContext, caller: context.Caller, request: api.Configure) -> people.Done:
    """Check new single sign-on settings by contacting the identity provider, and store the settings.

    Raises `UsageError` for an invalid setting, `NotAllowedError` if the caller may not change the settings,
    `NotFoundError` if the client secret is not stored, `ConflictError` after a concurrent change, or any error of
    `access.connect_to_provider`.
    """
    stored_accounts.check_token_scopes(caller, accounts.Rank.ADMINISTRATOR)
    ctx.require_writable()
    before = await sso.load(ctx.store)
    changes = {name: value for name, value in msgspec.structs.asdict(request).items() if value is not None}
    after = _validate(msgspec.structs.replace(before or sso.Settings(), **changes))
    if after.secret_name:
        if not re.fullmatch(role.SECRET_NAME, after.secret_name):
            raise access.missing_secret_error()
        await access.client_secret(ctx, after)
        secret_access.check_may_change_secret(
            caller, after.secret_name
        )  # the secret is sent to the issuer that the caller names
    async with access.connect_to_provider(ctx, caller, after) as provider:
        await provider.check_keys()
    detail = f"single sign-on uses {after.issuer} with the client ID {after.client_id}"
    if after.secret_name:
        detail += f" and the secret {after.secret_name}"
    async with ctx.write_lock:
        if await sso.load(ctx.store) != before:
            raise errors.ConflictError("another request changed the settings of single sign-on", hint="try again")
        if after == before:
            return people.Done(detail, unchanged=True)
        same_users = before is None or before.identity_settings == after.identity_settings
        ended = () if same_users else await accounts.sso_sessions(ctx.store)
        return await _commit_and_end_sessions(ctx, caller, [_put(after)], ended, detail)


def _validate(new: sso.Settings) -> sso.Settings:
    """Return the settings with their addresses in canonical form. Raises `UsageError` if a setting is invalid."""
    if not (new.issuer and new.client_id):
        raise errors.UsageError(
            "single sign-on needs an issuer and a client ID", hint="use --issuer URL and --client-id ID"
        )
    urls.check_issuer(new.issuer)
    if new.proxy:
        urls.check_proxy(new.proxy)
    _check_text("the client ID", new.client_id)
    _check_text("the username claim", new.username_claim)
    _check_text("the groups claim", new.groups_claim)
    if new.display_name:
        _check_text("the display name", new.display_name)
    for kind, items in (("web addresses", new.web_urls), ("OpenID Connect scopes", new.oidc_scopes)):
        if len(items) > LISTED:
            raise errors.UsageError(f"too many {kind}: {len(items)} (limit {LISTED})")
    for scope in new.oidc_scopes:
        if not _OIDC_SCOPE.fullmatch(scope):
            raise errors.UsageError(
                f"invalid OpenID Connect scope {scope[:80]!r}", hint="give each scope its own --oidc-scope"
            )
    tokens.validate_ttl(new.session_ttl_s, limits.LOGIN_TTL_MAX_S, "--session-ttl 12h")
    return msgspec.structs.replace(new, web_urls=tuple(dict.fromkeys(map(urls.origin, new.web_urls))))


def _check_text(label: str, text: str) -> None:
    if not text or len(text) > TEXT_CHARACTERS or not text.isprintable() or text != text.strip():
        raise errors.UsageError(
            f"{label} is invalid: it must be a single line of 1 to {TEXT_CHARACTERS} characters, "
            "without surrounding spaces"
        )


async def disable(ctx: context.RequestContext, caller: context.Caller, _request: api.Disable) -> people.Done:
    """Turn single sign-on off by removing its settings and ending all of its sessions. Raises `NotAllowedError`
    unless the caller's token may manage administrators.
    """
    stored_accounts.check_token_scopes(caller, accounts.Rank.ADMINISTRATOR)
    async with ctx.lock_for_change():
        if await sso.load(ctx.store) is None:
            return people.Done("single sign-on is already off", unchanged=True)
        ended = await accounts.sso_sessions(ctx.store)
        return await _commit_and_end_sessions(
            ctx, caller, [commands.delete(sso.SETTINGS)], ended, "turned single sign-on off"
        )


async def map_group(ctx: context.RequestContext, caller: context.Caller, request: api.MapGroup) -> people.Done:
    """Map a group of the identity provider to a Tiercast role.

    Raises `UsageError` for an invalid mapping, `NotAllowedError` unless the caller's token may manage
    administrators, `NotFoundError` if single sign-on is off or a site is unknown, and `NoSpaceError` if too many
    groups are mapped.
    """
    stored_accounts.check_token_scopes(caller, accounts.Rank.ADMINISTRATOR)
    _check_text("the name of a group", request.group)
    grant = sso.Grant(
        accounts.rank(request.role),
        site_limits.parse_requested(ctx, request.sites),
        tokens.parse_scopes(request.scopes),
    )
    if grant.sites is not None and grant.rank is accounts.Rank.ADMINISTRATOR:
        raise errors.UsageError(
            "administrators cannot be limited to sites",
            hint="use the role operator, or omit --site and --label",
        )
    detail = f"members of {request.group} have the role {grant.rank.label}{site_limits.format_suffix(grant.sites)}"
    if grant.scopes:
        detail += f", with the scopes {', '.join(map(str, grant.scopes))}"
    async with ctx.lock_for_change():
        current = await require_settings(ctx)
        if current.groups.get(request.group) == grant:
            return people.Done(detail, unchanged=True)
        groups = {**current.groups, request.group: grant}
        if len(groups) > limits.SSO_GROUPS:
            raise errors.NoSpaceError(
                f"too many mapped groups: {len(groups):,} (limit {limits.SSO_GROUPS:,})",
                hint="remove a mapping with `tiercast sso unmap GROUP`",
            )
        return await _store_group_mappings(ctx, caller, msgspec.structs.replace(current, groups=groups), detail)


async def unmap_group(ctx: context.RequestContext, caller: context.Caller, request: api.UnmapGroup) -> people.Done:
    """Remove the mapping of an identity provider's group to a role. Raises `NotAllowedError` unless the caller's
    token may manage administrators, and `NotFoundError` if the group is not mapped.
    """
    stored_accounts.check_token_scopes(caller, accounts.Rank.ADMINISTRATOR)
    async with ctx.lock_for_change():
        current, unknown = await require_settings(ctx), request.group[:80]
        if request.group not in current.groups:
            hint = findings.suggest(unknown, current.groups, "run `tiercast sso show` to see the mapped groups")
            raise errors.NotFoundError(f"the group {unknown!r} is not mapped", hint=hint)
        groups = {group: grant for group, grant in current.groups.items() if group != request.group}
        after = msgspec.structs.replace(current, groups=groups)
        return await _store_group_mappings(ctx, caller, after, f"removed the mapping of {request.group}")


async def _store_group_mappings(
    ctx: context.RequestContext, caller: context.Caller, after: sso.Settings, detail: str
) -> people.Done:
    """Store new group mappings, and update each single sign-on session to the rights that its groups now grant. A
    session whose groups no longer grant a role is ended.
    """
    operations, ended = [_put(after)], []
    for session in await accounts.sso_sessions(ctx.store):
        grant = after.grant(session.groups)
        if grant is None:
            ended.append(session)
        elif grant != sso.Grant(session.rank, session.sites, session.scopes):
            operations += stored_accounts.put_operations(
                msgspec.structs.replace(
                    session, rank=grant.rank, cap=grant.rank, sites=grant.sites, scopes=grant.scopes
                )
            )
    return await _commit_and_end_sessions(ctx, caller, operations, tuple(ended), detail)


async def revoke(ctx: context.RequestContext, caller: context.Caller, request: api.Revoke) -> people.Done:
    """End the single sign-on sessions of one user or of all users. Raises `UsageError` unless the request selects
    exactly one of these two, `NotAllowedError` if the caller may not manage the users, and `NotFoundError` if the
    named user has no session.
    """
    if bool(request.name) == request.everyone:
        raise errors.UsageError("specify either a user's name or --all")
    names = {request.name, sso.NAME_PREFIX + request.name}
    async with ctx.lock_for_change():
        sessions = await accounts.sso_sessions(ctx.store)
        ended = tuple(session for session in sessions if request.everyone or session.name in names)
        if not ended and request.everyone:
            return people.Done("there are no single sign-on sessions", unchanged=True)
        if not ended:
            raise errors.NotFoundError(
                f"{request.name[:130]!r} has no single sign-on session",
                hint="run `tiercast admin token list` to see the sessions",
            )
        stored_accounts.check_token_scopes(caller, *(session.rank for session in ended))
        user = "all single sign-on users" if request.everyone else ended[0].name
        return await _commit_and_end_sessions(ctx, caller, [], ended, f"logged out {user}")


def _put(new: sso.Settings) -> commands.Operation:
    return commands.put(sso.SETTINGS, msgspec.msgpack.encode(new))


async def _commit_and_end_sessions(
    ctx: context.RequestContext,
    caller: context.Caller,
    operations: list[commands.Operation],
    ended: tuple[accounts.TokenRecord, ...],
    detail: str,
) -> people.Done:
    """Commit the operations, and delete the `ended` sessions in the same transaction."""
    wall = ctx.clock.wall()
    if active := sum(not session.is_expired(wall) for session in ended):
        detail += f"; ended {wording.count(active, 'session')}"
    await stored_accounts.commit(ctx, caller, operations + stored_accounts.delete_operations(ended), detail)
    return people.Done(detail)
