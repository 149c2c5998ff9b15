"""Limits the coordinator's calls to the identity provider, so that a slow provider delays nothing else.

Every call has a timeout. Only a few calls may run at the same time, because each call occupies one of a web role's
limited request slots. Callers must not hold the write lock.
"""

import contextlib
import importlib
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

import anyio
import anyio.to_thread

from coordinator.auth import login_limits, password_workers, sso
from coordinator.request import context
from coordinator.secrets import records, revisions
from tiercast import errors
from tiercast.common import decoding, limits
from tiercast_core.support import rate_limit
from tiercast_core.trust import secret_values

if TYPE_CHECKING:
    from coordinator.accounts.sso import provider as provider_client

_PACE = rate_limit.RateLimit(limits.SSO_CALLS_BURST, limits.SSO_CALL_S)


class _ProviderCallCounter:
    """Counts the calls to the identity provider that are in progress, and the recent calls for each client address."""

    def __init__(self) -> None:
        self.running = 0
        self.by_source = rate_limit.Buckets()


@contextlib.asynccontextmanager
async def connect_to_provider(
    ctx: context.RequestContext, caller: context.Caller, settings: sso.Settings
) -> AsyncIterator[provider_client.Provider]:
    """Connect to the identity provider for the duration of one request. Raises `TooManyAttemptsError` if there are too
    many calls to the provider, or any error of `connect_to_provider.discover`.
    """
    calls = ctx.component(_ProviderCallCounter)
    if not calls.by_source.try_acquire(login_limits.source_key_of(caller.source), _PACE, ctx.clock.monotonic()):
        raise password_workers.TooManyAttemptsError(
            f"too many single sign-on requests from {caller.source or 'this address'}",
            hint="try again in a minute",
        )
    if calls.running >= limits.SSO_CALLS_IN_FLIGHT:
        raise password_workers.TooManyAttemptsError(
            f"too many logins are waiting for the identity provider (limit {limits.SSO_CALLS_IN_FLIGHT})",
            hint="try again shortly; local accounts can still log in with a password",
        )
    calls.running += 1
    try:
        # The first import takes long enough to delay heartbeats, so it runs in a thread.
        client = await anyio.to_thread.run_sync(importlib.import_module, "coordinator.accounts.sso.provider")
        with anyio.move_on_after(limits.SSO_PROVIDER_S) as deadline:
            yield await client.discover(settings)
        if deadline.cancelled_caught:
            raise client.transport.unavailable_error(
                settings.issuer, f"the provider sent no response within {limits.SSO_PROVIDER_S:g} s"
            )
    finally:
        calls.running -= 1


async def client_secret(ctx: context.RequestContext, settings: sso.Settings) -> str:
    """Return the current value of the client secret, or an empty string for a public client. Raises `NotFoundError`
    if the secret is not stored, and `UsageError` if its value is not text.

    The errors omit the secret's name, because a user may have entered the secret's value as its name by mistake.
    """
    if not settings.secret_name:
        return ""
    secret, pinned = await records.get(ctx, settings.secret_name), revisions.active_pins(ctx)
    payload = None
    if secret is not None:
        version = (
            secret.version_by_pin(pinned[secret.name].pin) if secret.name in pinned else secret.version(secret.current)
        )
        payload = None if version is None else await records.read_decrypted_payload(ctx, version.pin)
    if payload is None:
        raise missing_secret_error()
    try:
        return decoding.document(secret_values.value_of(payload)).strip()
    except decoding.NotTextError:
        raise errors.UsageError(
            "the stored client secret contains binary data, but must be text",
            hint="store the client secret again with `tiercast secret put`",
        ) from None


def missing_secret_error() -> errors.NotFoundError:
    """Return the error for a client secret that is not stored."""
    return errors.NotFoundError(
        "the client secret is missing: no secret is stored under the configured name",
        hint="store the value with `tiercast secret put sso/client`, and use --secret-name sso/client",
    )
