"""Rejects a change that a freeze forbids.

All sites share one document, so a frozen site is protected by rejecting every change that affects one of its
roles, servers or settings. Other changes are accepted. The frozen site then moves to the new revision too, but
nothing changes on its servers.
"""

from collections.abc import Iterator, Mapping

from coordinator import errors, names
from coordinator.config import model, topology
from coordinator.config.changes import diff, transition
from coordinator.mic.request import context
from coordinator.mic.state import holds
from coordinator.support import wording

NAMED = 3
_WITHOUT_EFFECT = ("schema", "requirements", "overrides", "transition", "rollout")
"""The sections of the document that no server reads, so that changing them affects no site."""


def check(ctx: context.RequestContext, plan: transition.Plan, document: model.Document) -> None:
    """Raise `RefusedError` if a freeze forbids the change."""
    reason, site = _find_blocking_freeze(ctx, plan.difference, document)
    if reason:
        thaw = f"tiercast thaw{site and f' --site {site}'}"
        raise errors.RefusedError(reason, hint=f"wait until the freeze ends, or run `{thaw}`")


def forbidden(ctx: context.RequestContext, difference: diff.Difference, document: model.Document) -> str:
    """Return why a freeze forbids the change, or an empty string if none does."""
    return _find_blocking_freeze(ctx, difference, document)[0]


def _find_blocking_freeze(
    ctx: context.RequestContext, difference: diff.Difference, document: model.Document
) -> tuple[str, str]:
    """Find a freeze that forbids the change, and return an explanation and the name of the frozen site.

    The site's name is empty for a system-wide freeze. Both strings are empty if no freeze forbids the change.
    """
    current = holds.in_force(ctx.state.holds, ctx.clock.wall(), holds.FREEZE)
    for freeze in current:
        if not freeze.site:
            return f"all changes are frozen {holds.told(freeze)}", ""
    if not current:
        return "", ""
    by_site = reached(ctx.state.document, document, difference)
    for freeze in current:
        affected = by_site.get(names.SiteName(freeze.site), by_site.get(None))
        if affected:
            items = wording.listing(affected, NAMED)
            return (
                f"site {freeze.site} is frozen {holds.told(freeze)}; this would change {items}",
                freeze.site,
            )
    return "", ""


def reached(
    old: model.Document, new: model.Document, difference: diff.Difference
) -> dict[names.SiteName | None, list[str]]:
    """Return what a change affects at each site. The key None stands for all sites."""
    result: dict[names.SiteName | None, list[str]] = {}
    for site, description in _affected_items(difference, (topology.places(old), topology.places(new))):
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
        yield from (
            (spot.site, f"role {change.role}") for spot in (change.old, change.new) if spot is not None
        )
    yield from ((names.SiteName(item.name), f"site {item.name}") for item in difference.sites)
    for item in difference.servers:
        server = names.ServerName(item.name)
        yield from ((known[server], f"server {server}") for known in places if server in known)
    for setting in difference.settings:
        if setting.path.partition(".")[0] not in _WITHOUT_EFFECT:
            yield None, f"setting {setting.path}"
