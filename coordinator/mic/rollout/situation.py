"""Collects the facts about the running system that `policy.resolve` needs."""

from coordinator.config import maintenance_windows, model, topology
from coordinator.config.changes import diff
from coordinator.mic.request import context
from coordinator.mic.request import rollout as history
from coordinator.mic.restarts import pending
from coordinator.mic.rollout import owed_releases, policy, scopes


def undone_keep(ctx: context.RequestContext, since: int) -> policy.Keep:
    """Return how many replicas stay up while the revisions after `since` are undone. The numbers come from the rollouts
    of those revisions, or else from the changes that servers still owe, or else from the active document.
    """
    undone = (entry for entry in ctx.state.rollouts.values() if entry.version.revision > since)
    owed = (one.change.conditions for one in pending.outstanding(ctx, pending.of(ctx, ctx.state)))
    for changes in (undone, owed):
        keeps = (policy.Keep(change.keep, change.keep_per) for change in changes if change.keep)
        if strictest := max(keeps, key=lambda keep: keep.replicas, default=None):
            return strictest
    return policy.keep_of(ctx.state.document, implied=history.implies_keep(ctx))


async def restores_untried(ctx: context.RequestContext, restored: int) -> bool:
    """Return whether a revision contains a release that waits for its window, and that no server has started."""
    view = ctx.master.convergence
    for record in ctx.state.latest_rollout.unfinished:
        if (
            record.activated
            and record.policy.window
            and not record.ignores_window
            and record.own_revision <= restored
        ):
            scope = await scopes.of_revision(ctx, record.own_revision)
            if scope is not None and scope.servers.isdisjoint(owed_releases.started_servers(view, record)):
                return True
    return False


def site_windows(
    ctx: context.RequestContext, document: model.Document, difference: diff.Difference
) -> frozenset[str]:
    """Return the windows of the sites that a change affects, or nothing if no site has a window of its own."""
    active = ctx.state.document
    if not any(map(maintenance_windows.has_site_windows, (document, active))):
        return frozenset()
    places = topology.places(active)
    sites = {places[server] for server in difference.affected_servers if server in places}
    return frozenset(maintenance_windows.of_change(active, document, site) for site in sites)
