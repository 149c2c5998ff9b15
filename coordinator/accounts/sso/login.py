"""Handles logins through the identity provider, with the authorization code flow and PKCE.

A successful login yields an ordinary Tiercast token, so later requests never depend on the provider.
"""

import hmac
import re
import urllib.parse

import msgspec

from coordinator.accounts import accounts as stored_accounts
from coordinator.accounts import site_limits, tokens
from coordinator.accounts.sso import access, identities, settings, tickets, urls
from coordinator.auth import accounts, sso
from coordinator.request import authentication, context
from tiercast import errors
from tiercast.api import kv, people
from tiercast.api import sso as api
from tiercast.common import limits, wording

_COMMAND_LINE = re.compile(r"http://127\.0\.0\.1:\d+", re.ASCII)
_ERROR_CODE = re.compile(r"[a-z_]{1,40}", re.ASCII)
_SUBJECT_CHARACTERS = 100


async def get_login_offer(ctx: context.RequestContext, _caller: context.Caller, _request: kv.Nothing) -> api.Offer:
    """Tell the login page whether to offer single sign-on. The provider is not contacted."""
    current = await sso.load(ctx.store)
    return api.Offer(enabled=False) if current is None else api.Offer(True, current.display_name)


async def start(ctx: context.RequestContext, caller: context.Caller, request: api.Start) -> api.Started:
    """Start a single sign-on login, and return the address of the provider's login page. Raises `NotFoundError` if
    single sign-on is off, `UsageError` if the web UI's address is malformed, `RefusedError` if that address is not
    configured, or any error of `access.connect_to_provider`.
    """
    current, origin = await settings.require_settings(ctx), urls.origin(request.origin)
    if origin not in current.web_urls and not _COMMAND_LINE.fullmatch(origin):
        raise errors.RefusedError(
            f"single sign-on is not enabled for the address {origin}",
            hint="open the web UI at its usual address, or ask an administrator to add this address with "
            "`tiercast sso configure --web-url`",
        )
    random = ctx.deps.random
    pending = tickets.PendingLogin(
        state=random.token(16),
        nonce=random.token(16),
        verifier=random.token(32),
        redirect_uri=origin + api.CALLBACK,
        identity_source=current.identity_settings,
        expires=ctx.clock.wall() + limits.SSO_LOGIN_S,
    )
    async with access.connect_to_provider(ctx, caller, current) as provider:
        url = provider.login_page_url(pending)
    ticket = tickets.encrypt(ctx.deps.authority.secret_keys(), pending)
    return api.Started(url, pending.state, ticket, limits.SSO_LOGIN_S)


async def finish(ctx: context.RequestContext, caller: context.Caller, request: api.Finish) -> people.Issued:
    """Finish a single sign-on login, and issue a session token.

    Raises `UnauthenticatedError` if the login is invalid or has expired, `NotAllowedError` if none of the user's
    groups is mapped to a role, and `NoSpaceError` if there are too many sessions. Errors of
    `access.connect_to_provider` and of the commit are passed on.
    """
    ctx.require_writable()  # before the code is used up, so that the client can retry with the next coordinator
    ttl_s = tokens.validate_ttl(request.ttl_s, limits.LOGIN_TTL_MAX_S)
    pending = tickets.decrypt(ctx.deps.authority.secret_keys(), request.ticket)
    if pending is None or ctx.clock.wall() >= pending.expires:
        raise errors.UnauthenticatedError(
            f"this login is unknown, or was started more than {limits.SSO_LOGIN_S / 60:.0f} minutes ago",
            hint="log in again",
        )
    current = await _require_unchanged_settings(ctx, pending)
    code = _extract_authorization_code(request.query, pending, current.issuer)
    secret = await access.client_secret(ctx, current)
    async with access.connect_to_provider(ctx, caller, current) as provider:
        identity = await provider.identify(pending, code, secret, ctx.clock.wall())
    async with ctx.write_lock:
        return await _issue_session(ctx, caller, await _require_unchanged_settings(ctx, pending), identity, ttl_s)


async def _require_unchanged_settings(ctx: context.RequestContext, pending: tickets.PendingLogin) -> sso.Settings:
    current = await settings.require_settings(ctx)
    if current.identity_settings != pending.identity_source:
        raise errors.UnauthenticatedError(
            "the settings of single sign-on were changed during this login", hint="log in again"
        )
    return current


def _extract_authorization_code(query: str, pending: tickets.PendingLogin, issuer: str) -> str:
    """Return the authorization code in the provider's redirect. Raises `UnauthenticatedError` if the redirect has
    no valid code.
    """
    values = dict(urllib.parse.parse_qsl(query))
    if not hmac.compare_digest(values.get("state", "").encode(), pending.state.encode()):
        raise errors.UnauthenticatedError(
            "the identity provider's response belongs to another login", hint="log in again"
        )
    if values.get("iss", issuer) != issuer:  # RFC 9207
        raise errors.UnauthenticatedError(
            "the login response comes from another identity provider, not from the configured one",
            hint="log in again",
        )
    if "error" in values or "code" not in values:
        error = values.get("error", "")
        raise errors.UnauthenticatedError(
            "the identity provider denied the login" + (f" ({error})" if _ERROR_CODE.fullmatch(error) else ""),
            hint="log in again, or ask an administrator to check the provider's log",
        )
    return values["code"]


async def _issue_session(
    ctx: context.RequestContext,
    caller: context.Caller,
    current: sso.Settings,
    identity: identities.Identity,
    ttl_s: float,
) -> people.Issued:
    """Store a session with the rights of the user's groups. The caller must hold the write lock."""
    grant = current.grant(identity.groups)
    if grant is None:
        raise _no_role_error(identity, current)
    groups = tuple(sorted(current.groups.keys() & set(identity.groups)))
    user = accounts.PersonRecord(ctx.master_domain, identity.name, grant.rank, sites=grant.sites)
    wanted = tokens.TokenOptions(
        user, accounts.Kind.SSO, min(ttl_s, current.session_ttl_s), scopes=grant.scopes, groups=groups
    )
    caller = msgspec.structs.replace(caller, name=identity.name)
    record, token, operations = await tokens.build_token(ctx, caller, wanted)
    detail = (
        f"logged in as {grant.rank.label}{site_limits.format_suffix(grant.sites)} with token {record.id} "
        f"(subject {identity.subject[:_SUBJECT_CHARACTERS]!r}, groups: {wording.listing(groups)})"
    )
    await stored_accounts.commit(ctx, caller, operations, detail)
    return tokens.issued_response(record, token)


def _no_role_error(identity: identities.Identity, current: sso.Settings) -> authentication.DeniedError:
    if not identity.groups:
        return authentication.DeniedError(
            identity.name,
            f"{identity.name} has no role, because the identity provider sent no groups in the claim "
            f"{current.groups_claim}",
            "ask an administrator to add you to a group, or to make the provider send that claim",
        )
    groups = wording.listing(repr(group[:80]) for group in identity.groups)
    return authentication.DeniedError(
        identity.name,
        f"{identity.name} has no role, because none of these groups is mapped to a role: {groups}",
        "ask an administrator to add you to a mapped group, or to run `tiercast sso map GROUP ROLE`",
    )
