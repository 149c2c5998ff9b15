"""Rejects a change that a freeze forbids.

All sites share one document, so a frozen site is protected by rejecting every change that affects one of its
roles, servers or settings. Other changes are accepted. The frozen site then moves to the new revision too, but
nothing changes on its servers. With `--skip-frozen`, the change is accepted, and the servers of the frozen site
start it after the freeze.
"""

from collections.abc import Iterator, Mapping

from coordinator.request import context
from coordinator.state import holds
from tiercast import errors
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import core_params, model, topology
from tiercast_core.document.changes import diff, transition

NAMED = 3
_WITHOUT_EFFECT = ("schema", "requirements", "overrides", "transition", "rollout")
"""The sections of the document that no server reads, so that changing them affects no site."""


def check(
    ctx: context.RequestContext,
    plan: transition.Plan,
    document: model.Document,
    *,
    skips_sites: bool = False,
    has_skip_option: bool = False,
) -> None:
    """Raise `RefusedError` if a freeze forbids the change. With `skips_sites`, a frozen site forbids the change only
    if the site cannot start it later than the other sites. `has_skip_option` means that the caller could repeat the
    command with `--skip-frozen`.
    """
    difference = _changes_not_deferrable(ctx, plan.difference) if skips_sites else plan.difference
    reason, site = _find_blocking_freeze(ctx, difference, document)
    if reason:
        hint = f"wait until the freeze ends, or run `tiercast thaw{site and f' --site {site}'}`"
        if (
            site
            and has_skip_option
            and not plan.refusals
            and not rejection_reason(ctx, _changes_not_deferrable(ctx, plan.difference), document)
        ):
            hint += "; to change the other sites first, add `--skip-frozen`"
        raise errors.RefusedError(reason, hint=hint)


def indivisible_changes(ctx: context.RequestContext, difference: diff.Difference) -> diff.Difference:
    """Return the parts of a change that several servers must start together: moved roles and coordinators."""
    active = ctx.state.expanded.roles  # lacks a role that a passing change adds and a staged release removes
    roles = (
        change
        for change in difference.roles
        if change.action is diff.RoleAction.MOVE
        or ((placed := change.placed or active.get(change.role)) and placed.type == core_params.MIC)
    )
    return diff.Difference(roles=tuple(roles))


def _changes_not_deferrable(ctx: context.RequestContext, difference: diff.Difference) -> diff.Difference:
    """Return the parts of a change that a frozen site cannot start later. A server that moves to another site follows
    the freezes of that site as soon as the revision is active.
    """
    renamed = dict(difference.renamed_sites)
    relocated = (
        change
        for change in difference.roles
        if change.old and change.new and change.new.site != renamed.get(change.old.site, change.old.site)
    )
    return diff.Difference(roles=(*indivisible_changes(ctx, difference).roles, *relocated))


def frozen_sites(ctx: context.RequestContext) -> frozenset[str]:
    """Return the sites that have a freeze of their own."""
    return frozenset(
        hold.site for hold in holds.unexpired_holds(ctx.state.holds, ctx.clock.wall(), holds.FREEZE) if hold.site
    )


def rejection_reason(ctx: context.RequestContext, difference: diff.Difference, document: model.Document) -> str:
    """Return why a freeze forbids the change, or an empty string if none does."""
    return _find_blocking_freeze(ctx, difference, document)[0]


def _find_blocking_freeze(
    ctx: context.RequestContext, difference: diff.Difference, document: model.Document
) -> tuple[str, str]:
    """Find a freeze that forbids the change, and return an explanation and the name of the frozen site.

    The site's name is empty for a system-wide freeze. Both strings are empty if no freeze forbids the change.
    """
    current = holds.unexpired_holds(ctx.state.holds, ctx.clock.wall(), holds.FREEZE)
    for freeze in current:
        if not freeze.site:
            return f"all changes are frozen {holds.format_hold(freeze)}", ""
    if not current:
        return "", ""
    by_site = affected_by_site(ctx.state.document, document, difference)
    for freeze in current:
        affected = by_site.get(names.SiteName(freeze.site), by_site.get(None))
        if affected:
            items = wording.listing(affected, NAMED)
            return (
                f"site {freeze.site} is frozen {holds.format_hold(freeze)}; this would change {items}",
                freeze.site,
            )
    return "", ""


def affected_by_site(
    old: model.Document, new: model.Document, difference: diff.Difference
) -> dict[names.SiteName | None, list[str]]:
    """Return what a change affects at each site. The key None stands for all sites."""
    result: dict[names.SiteName | None, list[str]] = {}
    for site, description in _affected_items(difference, (topology.site_by_server(old), topology.site_by_server(new))):
        items = result.setdefault(site, [])
        if description not in items:
            items.append(description)
    return result


def _affected_items(
    difference: diff.Difference, places: tuple[Mapping[names.ServerName, names.SiteName], ...]
) -> Iterator[tuple[names.SiteName | None, str]]:
    """Yield a (site, description) pair for each role, site, server and setting that a change affects. `places` maps
    the servers to their sites, before and after the change.
    """
    for change in difference.roles:
        yield from ((location.site, f"role {change.role}") for location in change.locations)
    yield from ((names.SiteName(item.name), f"site {item.name}") for item in difference.sites)
    for item in difference.servers:
        server = names.ServerName(item.name)
        yield from ((known[server], f"server {server}") for known in places if server in known)
    for setting in difference.settings:
        if setting.path.partition(".")[0] not in _WITHOUT_EFFECT:
            yield None, f"setting {setting.path}"
