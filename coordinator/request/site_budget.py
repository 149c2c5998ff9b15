"""Makes the leader's transfers wait for the bandwidth budget of a site."""

from coordinator.request import context
from tiercast_core import names
from tiercast_core.document import bandwidth, topology
from tiercast_core.hop import site_lines
from tiercast_core.support import pacing


def bytes_per_s(ctx: context.RequestContext, site: names.SiteName) -> float | None:
    """Return the limit for the traffic with a site. The traffic within the leader's own site has no limit."""
    document = ctx.state.document
    limit = bandwidth.bytes_per_s(document, site)
    return None if limit is None or topology.site_by_server(document).get(ctx.deps.server) == site else limit


async def send(ctx: context.RequestContext, site: names.SiteName, piece: pacing.PendingChunk) -> None:
    """Wait until a piece may be sent to a site."""
    lines = ctx.component(site_lines.SiteBudgets)
    await lines.wait(site, site_lines.Direction.TO_SITE, piece, bytes_per_s(ctx, site))


async def wait_to_receive(ctx: context.RequestContext, site: names.SiteName, piece: pacing.PendingChunk) -> None:
    """Wait until a piece may be requested from a site."""
    lines = ctx.component(site_lines.SiteBudgets)
    await lines.wait(site, site_lines.Direction.FROM_SITE, piece, bytes_per_s(ctx, site))
