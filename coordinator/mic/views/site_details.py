"""Reports which releases each site runs, and the state of its maintenance window."""

import collections
from collections.abc import Collection

from coordinator import errors, names
from coordinator.apitypes import views
from coordinator.config import maintenance_windows, model, rollout_settings
from coordinator.mic.artifacts import usage
from coordinator.mic.request import context
from coordinator.mic.restarts import restart_status
from coordinator.mic.views import status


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
        )
        for site, servers in status.by_site(ctx).items()
        if site in sites
    }
    return {site: entry for site, entry in details.items() if entry != views.SiteDetails()}


def window(document: model.Document, site: names.SiteName, wall: float) -> views.SiteWindow | None:
    """Return the state of a site's maintenance window at the Unix time `wall`, or None if the site has none."""
    if not (periods := maintenance_windows.of_site(document, site)):
        return None
    try:
        parsed = maintenance_windows.Window.parse(periods)
    except errors.UsageError:
        return None  # a label that someone else wrote
    zone = rollout_settings.timezone(document, site)
    is_open = parsed.is_open(wall, zone)
    opens = 0.0 if is_open else parsed.next_opening(wall, zone).timestamp()
    return views.SiteWindow(periods, rollout_settings.zone_name(document, site), is_open, opens)
