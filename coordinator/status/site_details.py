"""Reports which releases each site runs, and the state of its maintenance window."""

import collections
from collections.abc import Collection

from coordinator.releases.artifacts import usage
from coordinator.releases.revisions import progress_views
from coordinator.request import context
from coordinator.restarts import pending, restart_status
from tiercast import errors
from tiercast.api import views
from tiercast_core import names
from tiercast_core.document import maintenance_windows, model, rollout_settings


async def for_sites(ctx: context.RequestContext, sites: Collection[str]) -> dict[str, views.SiteDetails]:
    """Return the details of these sites. A site without releases, a window or a pending restart is omitted."""
    uses = collections.defaultdict[str, list[usage.RoleUsage]](list)
    for use in await usage.role_usages(ctx, sites):
        uses[use.site].append(use)
    document, wall = ctx.state.document, ctx.clock.wall()
    details = {
        str(site): views.SiteDetails(
            tuple(usage.versions(uses[site])),
            window(document, site, wall),
            restart_status.describe_for_site(ctx, servers),
            _pending_window(ctx, site, servers),
        )
        for site, servers in progress_views.by_site(ctx).items()
        if site in sites
    }
    return {site: entry for site, entry in details.items() if entry != views.SiteDetails()}


def _pending_window(
    ctx: context.RequestContext, site: names.SiteName, servers: Collection[names.ServerId]
) -> views.SiteWindow | None:
    """Return the window for which a restart at a site waits. Of several windows, return the one that opens last."""
    document, wall = ctx.state.document, ctx.clock.wall()
    if site not in document.sites or not pending.has_pending_restarts(ctx):
        return None
    periods = {restart.conditions.period for server in servers if (restart := pending.restart_of(ctx, server))}
    windows = (_describe(one, document, site, wall) for one in sorted(periods))
    return max(filter(None, windows), key=lambda one: one.opens, default=None)


def window(document: model.Document, site: names.SiteName, wall: float) -> views.SiteWindow | None:
    """Return the state of a site's maintenance window at the Unix time `wall`, or None if the site has none."""
    return _describe(maintenance_windows.of_site(document, site), document, site, wall)


def _describe(periods: str, document: model.Document, site: names.SiteName, wall: float) -> views.SiteWindow | None:
    if not periods:
        return None
    try:
        parsed = maintenance_windows.Window.parse(periods)
    except errors.UsageError:
        return None  # a label that someone else wrote
    zone = rollout_settings.timezone(document, site)
    is_open = parsed.is_open(wall, zone)
    opens = 0.0 if is_open else parsed.next_opening(wall, zone).timestamp()
    return views.SiteWindow(periods, rollout_settings.zone_name(document, site), is_open, opens)
