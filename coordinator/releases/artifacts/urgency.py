"""Decides how soon a site needs an artifact: urgent changes come first, then canaries, and then the sites whose windows
open next.
"""

from coordinator.releases.artifacts import site_access
from coordinator.request import context
from coordinator.restarts import pending, restart_status
from coordinator.state import rollout_record
from tiercast_core import names
from tiercast_core.artifacts import admission
from tiercast_core.document import maintenance_windows, rollout_settings
from tiercast_core.propagation.protocol import objects, restarts


class _Cache:
    """The servers and the stage of each site, under one target and one record of the rollout."""

    def __init__(self) -> None:
        self.target: object = None
        self.record: object = None
        self.servers: dict[names.SiteName, list[names.ServerId]] = {}
        self.stages: dict[names.SiteName, int] = {}


def rank(ctx: context.RequestContext, site: names.SiteName, digest: str) -> admission.Rank:
    """Return the rank of the transfer of an artifact to a site."""
    record = next((one for one in ctx.state.rollouts_in_progress if not one.activated), None)
    now = ctx.clock.wall()
    cache = _cache(ctx, record)
    if record is not None and site in cache.stages and not site_access.is_active(ctx, site, digest):
        period = record.policy.window
        if period and record.policy.from_document:
            period = maintenance_windows.of_site(ctx.state.document, site)
        return admission.Rank(cache.stages[site], _earliest_restart(ctx, site, objects.RestartConditions(period), now))
    owed = filter(None, (pending.restart_of(ctx, server) for server in cache.servers.get(site, ())))
    return admission.Rank(0, min((_earliest_restart(ctx, site, one.conditions, now) for one in owed), default=0.0))


async def is_urgent(ctx: context.RequestContext, site: names.SiteName, digest: str) -> bool:
    """Return whether an urgent change or a rollback that is still pending brings an artifact to a site."""
    for owed in pending.changes_of(ctx, ctx.state):
        revision = owed.change.revision
        if (
            owed.change.conditions.kind == restarts.URGENT
            and await site_access.is_named(ctx, revision, site, digest)
            and not await site_access.is_named(ctx, revision - 1, site, digest)
        ):
            return True
    return False


def _cache(ctx: context.RequestContext, record: rollout_record.Record | None) -> _Cache:
    cache, targets = ctx.component(_Cache), ctx.convergence.targets
    if cache.target is not ctx.state.content.target or cache.record is not record:
        cache.target, cache.record, cache.servers, cache.stages = ctx.state.content.target, record, {}, {}
        for server, entry in targets.items():
            cache.servers.setdefault(entry.site, []).append(server)
        if record is not None and record.in_progress and not record.activated:
            for index, step in enumerate(record.steps):
                for server in filter(targets.__contains__, step.servers):
                    cache.stages.setdefault(targets[server].site, max(0, index - record.step))
    return cache


def _earliest_restart(
    ctx: context.RequestContext, site: names.SiteName, owed: objects.RestartConditions, now: float
) -> float:
    """Return the Unix time from which a site may restart under these conditions, or 0 if it may do so now."""
    start = max(now, restart_status.frozen_until(ctx, owed, site))
    if owed.period:
        window = maintenance_windows.Window.parse(owed.period)
        zone = rollout_settings.timezone(ctx.state.document, site)
        if not window.is_open(start, zone):
            start = window.next_opening(start, zone).timestamp()
    return start if start > now else 0.0
