"""Exchanges the token of a pod's service account for a session.

A pod has one session, which all of its processes share and which each login extends. The secret of the session's token
is derived from the system's key, so a repeated login returns the same token although only its hash is stored.

Invariant: a login uses only the store, so it works while the Kubernetes API is unavailable.
"""

import collections
import hashlib
import hmac

import msgspec

from coordinator.accounts import accounts as stored_accounts
from coordinator.accounts import tokens as stored_tokens
from coordinator.accounts.pods import libraries, settings, upkeep
from coordinator.auth import accounts, pods
from coordinator.request import authentication, context
from tiercast import errors
from tiercast.api import people
from tiercast.api import pods as api
from tiercast.common import limits
from tiercast_core.trust import tokens
lazy from coordinator.accounts.pods import identities
lazy from coordinator.accounts.sso import id_tokens

EXTEND_S = 60.0  # a pod that runs many commands causes one write in this time


async def log_in(ctx: context.RequestContext, caller: context.Caller, request: api.Login) -> people.Issued:
    """Start or extend the session of a pod.

    Raises `NotFoundError` if the login of pods is off, `BusyError` until the cluster's keys have been read for the
    first time, `UnauthenticatedError` if the token is invalid, and `NotAllowedError` if the service account has no
    scopes.
    """
    current = await settings.require_settings(ctx)
    if not current.keys:
        raise upkeep.not_ready_error(ctx)
    await libraries.load()
    try:
        pod = identities.verify(request.service_account_token.strip(), current, ctx.clock.wall())
    except id_tokens.UnknownKeyError:
        ctx.component(upkeep.Upkeep).wants_keys = True
        raise errors.UnauthenticatedError(
            f"the service account token is not signed with a known key of the issuer {current.issuer}",
            hint="check that the pod runs in the cluster that `tiercast admin pods show` names",
        ) from None
    async with ctx.lock_for_change():
        latest = await settings.require_settings(ctx)
        if (latest.issuer, latest.audience, latest.keys) != (current.issuer, current.audience, current.keys):
            raise errors.BusyError("the settings for pods were changed during this login", hint="try again")
        if not (granted := latest.scopes_of(pod.service_account)):
            raise authentication.DeniedError(
                pods.NAME_PREFIX + pod.service_account,
                f"the service account {pod.service_account} has no scopes",
                "add it to `apps` in the values of the Helm chart, or ask an administrator to run "
                f"`tiercast admin pods allow {pod.service_account} --scope SCOPE`",
            )
        record = await _extend_session(ctx, pod) or await _start_session(ctx, caller, pod, granted)
    return stored_tokens.issued_response(record, _derive_token(ctx, record.id, record.created))


def _session_id(pod: identities.Pod) -> str:
    return hashlib.sha256(f"{pod.service_account} {pod.uid}".encode()).digest()[: tokens.ID_BYTES].hex()


def _derive_token(ctx: context.RequestContext, identifier: str, created: float) -> tokens.Token:
    """The time of creation gives a pod another token after its session was revoked."""
    purpose = f"tiercast/1 pod session {identifier} {created!r}".encode()
    secret = hmac.digest(ctx.deps.authority.secret_keys()[0], purpose, "sha256")
    return tokens.Token(identifier, f"tca_{identifier}_{secret.hex()}")


async def _extend_session(ctx: context.RequestContext, pod: identities.Pod) -> accounts.TokenRecord | None:
    """Return the pod's extended session, or None if it has none that this coordinator's key can reproduce."""
    record, wall = await accounts.find_token(ctx.store, _session_id(pod)), ctx.clock.wall()
    if record is None:
        return None
    if record.name != pods.NAME_PREFIX + pod.service_account:
        raise errors.ConflictError(f"the token ID {record.id} belongs to {record.name}", hint="replace the pod")
    if record.is_expired(wall) or not tokens.matches(_derive_token(ctx, record.id, record.created).text, record.digest):
        return None
    if wall >= record.made + EXTEND_S:
        record = record.renewed(wall)
        await ctx.commit(context.Change(tuple(stored_accounts.put_operations(record)), ctx.state))
    return record


async def _start_session(
    ctx: context.RequestContext, caller: context.Caller, pod: identities.Pod, granted: accounts.Scopes
) -> accounts.TokenRecord:
    name, rank, wall = pods.NAME_PREFIX + pod.service_account, pods.rank_for(granted), ctx.clock.wall()
    token = _derive_token(ctx, _session_id(pod), wall)
    others = [one for one in await accounts.tokens_of(ctx.store) if one.id != token.id]
    ended = sessions_to_end([one for one in others if pods.is_session(one)], wall)
    if len(others) - len(ended) >= limits.TOKENS:
        raise errors.NoSpaceError(f"the system has reached its limit of {limits.TOKENS} tokens")
    holder = f"pod {pod.name[: limits.NAME_CHARACTERS]}" if pod.name else "no pod"
    record = accounts.TokenRecord(
        token.id, tokens.digest(token.text), name, rank, wall, ctx.master_domain, accounts.Kind.API,
        wall + limits.POD_SESSION_S, granted, holder, name, cap=rank, has_certificate=False, has_fixed_end=True,
        created=wall,
    )  # fmt: skip
    operations = [*stored_accounts.delete_operations(ended), *stored_accounts.put_operations(record)]
    detail = f"logged in with token {record.id} ({holder}), limited to {', '.join(map(str, granted))}"
    await stored_accounts.commit(ctx, msgspec.structs.replace(caller, name=name), operations, detail)
    return record


def sessions_to_end(sessions: list[accounts.TokenRecord], wall: float) -> list[accounts.TokenRecord]:
    """Return the sessions that make room for a new one: the expired ones or else, at the limit, the least recently
    extended session of the service account that has the most. A job with many short pods thus displaces only itself.
    """
    expired = [one for one in sessions if one.is_expired(wall)][: stored_tokens.SWEPT]
    if expired or len(sessions) < limits.POD_SESSIONS:
        return expired
    [(largest, _count)] = collections.Counter(one.name for one in sessions).most_common(1)
    return [min((one for one in sessions if one.name == largest), key=lambda one: one.made)]
