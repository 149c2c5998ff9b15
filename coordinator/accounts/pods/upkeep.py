"""Keeps the stored settings for pods current: the issuer's keys and, under the Helm chart, the chart's values. Under
the chart, it also publishes the system's CA to the namespaces of the applications.

Invariant: a failed request changes nothing, so the last settings stay in force while the Kubernetes API is unavailable.
"""

import contextlib
import math
from collections.abc import Iterator

import anyio
import msgspec

from coordinator.accounts.pods import grants, libraries
from coordinator.auth import pods
from coordinator.request import context
from tiercast import errors
from tiercast.api import base
from tiercast.common import wording
from tiercast_core.host import logs
lazy from coordinator.accounts.pods import kubernetes

PASS_S = 3.0  # a new application's pod needs about as long to start
REFRESH_S = 60.0  # for the keys and the published CA; a withdrawn key is accepted for this long
CHART = "Helm chart"
"""The name under which the audit log records changes of the chart's values."""

_LOG = logs.Log("mic")


class Upkeep:
    """What the active coordinator remembers between two passes."""

    def __init__(self) -> None:
        self.configured = anyio.Event()
        self.wants_keys = False
        """Whether a token with an unknown key has arrived since the keys were read."""
        self.warnings: list[str] = []
        self.keys_read_at = -math.inf
        self.published_at: dict[tuple[str, str], float] = {}
        """When each ConfigMap was last given each CA."""


def not_ready_error(ctx: context.RequestContext) -> errors.BusyError:
    """Return the error for a request that arrives before the first settings have been read from Kubernetes."""
    cause = "".join(f": {warning}" for warning in ctx.component(Upkeep).warnings[:1])
    return errors.BusyError(f"the coordinator has not read its settings from Kubernetes yet{cause}", hint="try again")


async def reconcile(ctx: context.RequestContext) -> float:
    """Make one pass. If there is nothing to follow, wait until an administrator names an issuer."""
    memory, current, access = ctx.component(Upkeep), await pods.load(ctx.store), ctx.deps.chart_access
    warnings: list[str] = []
    if access is not None:
        await libraries.load()
        await _follow_chart(ctx, access, warnings)
    elif current is not None and not current.is_from_chart:
        await libraries.load()
        await _follow_issuer(ctx, current, warnings)
    else:
        await memory.configured.wait()
        memory.configured = anyio.Event()
    for warning in warnings:
        if warning not in memory.warnings:
            _LOG.warning("the settings for pods may be outdated", reason=warning)
    memory.warnings = warnings
    return PASS_S


@contextlib.contextmanager
def _as_warning(warnings: list[str]) -> Iterator[None]:
    try:
        yield
    except (errors.UnreachableError, errors.ProtocolError, errors.NoSpaceError) as error:
        warnings.append(error.message)


def _are_keys_due(ctx: context.RequestContext) -> bool:
    memory = ctx.component(Upkeep)
    return memory.wants_keys or ctx.clock.monotonic() >= memory.keys_read_at + REFRESH_S


async def _store_keys(ctx: context.RequestContext, before: pods.Settings, issuer: str, keys: bytes) -> None:
    """Store the keys, unless an administrator has named another issuer since `before` was read."""
    async with ctx.lock_for_change():
        current = await pods.load(ctx.store)
        if current is not None and current.issuer == before.issuer and (current.issuer, current.keys) != (issuer, keys):
            after = msgspec.structs.replace(current, issuer=issuer, keys=keys)
            await grants.commit(ctx, _caller(context.COORDINATOR), after, f"stored the signing keys of {issuer}")
    memory = ctx.component(Upkeep)
    memory.wants_keys, memory.keys_read_at = False, ctx.clock.monotonic()


async def _follow_issuer(ctx: context.RequestContext, current: pods.Settings, warnings: list[str]) -> None:
    if _are_keys_due(ctx):
        with _as_warning(warnings):
            keys = await kubernetes.read_public_keys(current.issuer, current.ca_pem)
            await _store_keys(ctx, current, current.issuer, keys)


async def _follow_chart(ctx: context.RequestContext, access: pods.ChartAccess, warnings: list[str]) -> None:
    with _as_warning(warnings):
        chart = await kubernetes.read_chart_settings(access)
        current = await _store_chart_settings(ctx, chart, warnings)
        if _are_keys_due(ctx):
            with _as_warning(warnings):
                await _store_keys(ctx, current, *await kubernetes.read_own_issuer(access))
        published_at, ca_pem = ctx.component(Upkeep).published_at, ctx.deps.authority.ca_pem.decode()
        for name in chart.client_config_maps:
            if ctx.clock.monotonic() >= published_at.get((name, ca_pem), -math.inf) + REFRESH_S:
                with _as_warning(warnings):
                    await kubernetes.publish_ca(access, name, ca_pem)
                    published_at[name, ca_pem] = ctx.clock.monotonic()


async def _store_chart_settings(
    ctx: context.RequestContext, chart: kubernetes.ChartSettings, warnings: list[str]
) -> pods.Settings:
    granted, ignored = grants.parse_chart_scopes(chart.service_accounts)
    warnings += ignored
    async with ctx.lock_for_change():
        before = await pods.load(ctx.store) or pods.Settings()
        after = msgspec.structs.replace(
            before, audience=chart.audience, ca_pem="", is_from_chart=True, from_chart=granted
        )
        if after != before:
            grants.check_count(after)
            names = sorted(granted.keys() | before.from_chart.keys())
            changed = [name for name in names if granted.get(name) != before.from_chart.get(name)]
            detail = f"pods log in with the audience {after.audience}"
            detail += f"; changed the scopes of {wording.listing(changed)}" if changed else ""
            await grants.commit(ctx, _caller(CHART), after, detail)
    return after


def _caller(name: str) -> context.Caller:
    return context.Caller(name, "", base.Verb.POD_CONFIGURE, "")
