"""Handles the requests that name the trusted Kubernetes cluster and give scopes to its service accounts.

Whoever controls these settings can obtain any scope, so every change requires a token that may manage administrators.
"""

import collections

import msgspec

from coordinator.accounts import accounts as stored_accounts
from coordinator.accounts import tokens
from coordinator.accounts.pods import grants, libraries, upkeep
from coordinator.accounts.sso import urls
from coordinator.auth import accounts, pods, scopes
from coordinator.request import context
from tiercast import errors
from tiercast.api import findings, kv, people
from tiercast.api import pods as api
lazy from coordinator.accounts.pods import kubernetes

AUDIENCE_CHARACTERS = 255
_CHANGE_THE_VALUES = "change the values of the Helm chart, and run `helm upgrade`"


async def require_settings(ctx: context.RequestContext) -> pods.Settings:
    """Return the settings. Raises `NotFoundError` if the login of pods is off, and `BusyError` if the chart's settings
    have not been read yet.
    """
    current = await pods.load(ctx.store)
    if current is None and ctx.deps.chart_access is not None:
        raise upkeep.not_ready_error(ctx)
    if current is None:
        raise errors.NotFoundError(
            "the login of pods is not configured",
            hint="ask an administrator to name the Kubernetes cluster with `tiercast admin pods configure`",
        )
    return current


async def show(ctx: context.RequestContext, _caller: context.Caller, _request: kv.Nothing) -> api.SettingsView:
    """Return the trusted cluster and its service accounts. Raises the errors of `require_settings`."""
    current, wall = await require_settings(ctx), ctx.clock.wall()
    sessions = collections.Counter(one.name for one in await pods.sessions(ctx.store) if not one.is_expired(wall))
    listed = tuple(
        api.ServiceAccountView(
            name,
            pods.rank_for(current.scopes_of(name)).label,
            tuple(map(str, current.from_chart.get(name, ()))),
            tuple(map(str, current.added.get(name, ()))),
            sessions[pods.NAME_PREFIX + name],
        )
        for name in sorted(current.from_chart.keys() | current.added.keys())
    )
    warnings = tuple(ctx.component(upkeep.Upkeep).warnings)
    if current.is_from_chart and ctx.deps.chart_access is None:
        warnings = ("this coordinator does not run under the Helm chart, so the keys and scopes are not updated",)
    return api.SettingsView(
        issuer=current.issuer,
        audience=current.audience,
        from_chart=current.is_from_chart,
        signing_keys=len(msgspec.json.decode(current.keys or b"[]")),
        service_accounts=listed,
        warnings=warnings,
    )


def _check_may_choose_cluster(ctx: context.RequestContext, caller: context.Caller) -> None:
    stored_accounts.check_token_scopes(caller, accounts.Rank.ADMINISTRATOR)
    if ctx.deps.chart_access is not None:
        raise errors.RefusedError("the Helm chart configures the login of pods", hint=_CHANGE_THE_VALUES)


def _check_holds_scopes(caller: context.Caller, granted: accounts.Scopes) -> None:
    if not scopes.is_subset(granted, caller.person.scopes):
        own = ", ".join(map(str, caller.person.scopes))
        raise errors.NotAllowedError(f"a token cannot give pods wider scopes than its own ({own})")


async def configure(ctx: context.RequestContext, caller: context.Caller, request: api.Configure) -> people.Done:
    """Read the keys of a cluster's issuer, and trust that cluster. Another issuer or audience ends all sessions.

    Raises `UsageError` for an invalid setting, `NotAllowedError` if the caller may not change the settings,
    `RefusedError` under the Helm chart, and the errors of `kubernetes`.
    """
    _check_may_choose_cluster(ctx, caller)
    urls.check_issuer(request.issuer)
    audience = request.audience
    if not 0 < len(audience) <= AUDIENCE_CHARACTERS or not audience.isprintable() or " " in audience:
        raise errors.UsageError(f"the audience must have 1 to {AUDIENCE_CHARACTERS} characters, without spaces")
    ctx.require_writable()
    await libraries.load()
    keys = await kubernetes.read_public_keys(request.issuer, request.ca_pem)
    detail = f"pods log in with tokens from {request.issuer} that have the audience {audience}"
    async with ctx.lock_for_change():
        before = await pods.load(ctx.store) or pods.Settings()
        after = pods.Settings(request.issuer, audience, request.ca_pem, keys, added=before.added)
        for granted in after.added.values():  # whoever chooses the issuer can log in as any service account
            _check_holds_scopes(caller, granted)
        if after == before:
            return people.Done(detail, unchanged=True)
        has_other_users = (before.issuer, before.audience) != (after.issuer, after.audience)
        detail = await grants.commit(ctx, caller, after, detail, ends_sessions=has_other_users)
    ctx.component(upkeep.Upkeep).configured.set()
    return people.Done(detail)


async def disable(ctx: context.RequestContext, caller: context.Caller, _request: api.Disable) -> people.Done:
    """Remove the settings and end all sessions. Raises `NotAllowedError`, and `RefusedError` under the Helm chart."""
    _check_may_choose_cluster(ctx, caller)
    async with ctx.lock_for_change():
        if await pods.load(ctx.store) is None:
            return people.Done("the login of pods is already off", unchanged=True)
        return people.Done(await grants.commit(ctx, caller, None, "turned the login of pods off"))


async def allow(ctx: context.RequestContext, caller: context.Caller, request: api.Allow) -> people.Done:
    """Give scopes to a service account. Raises `UsageError` for an invalid name or scope, `NotAllowedError` if the
    caller may not grant the scopes, `NoSpaceError` at the limit, and the errors of `require_settings`.
    """
    stored_accounts.check_token_scopes(caller, accounts.Rank.ADMINISTRATOR)
    name = request.service_account
    grants.check_service_account(name)
    if not (granted := tokens.parse_scopes(request.scopes)):
        raise errors.UsageError("a service account needs at least one scope", hint="use --scope kv:shop/:r")
    _check_holds_scopes(caller, granted)
    async with ctx.lock_for_change():
        before = await require_settings(ctx)
        after = msgspec.structs.replace(before, added={**before.added, name: granted})
        detail = f"the pods of {name} have the scopes {', '.join(map(str, after.scopes_of(name)))}"
        if after == before:
            return people.Done(detail, unchanged=True)
        grants.check_count(after)
        return people.Done(await grants.commit(ctx, caller, after, detail))


async def remove(ctx: context.RequestContext, caller: context.Caller, request: api.Remove) -> people.Done:
    """Take away the scopes that an administrator has given. Raises `NotAllowedError`, `RefusedError` if all scopes of
    the service account come from the chart, and `NotFoundError` if it has none.
    """
    stored_accounts.check_token_scopes(caller, accounts.Rank.ADMINISTRATOR)
    name = request.service_account
    grants.check_service_account(name)
    async with ctx.lock_for_change():
        before = await require_settings(ctx)
        if name not in before.added and name in before.from_chart:
            raise errors.RefusedError(f"the scopes of {name} come from the Helm chart", hint=_CHANGE_THE_VALUES)
        if name not in before.added:
            hint = findings.suggest(name, before.added, "run `tiercast admin pods show` to see the service accounts")
            raise errors.NotFoundError(f"the service account {name} has no scopes", hint=hint)
        after = msgspec.structs.replace(before, added={key: one for key, one in before.added.items() if key != name})
        detail = f"removed the scopes of {name}"
        if kept := after.scopes_of(name):
            detail += f", except those from the Helm chart: {', '.join(map(str, kept))}"
        return people.Done(await grants.commit(ctx, caller, after, detail))
