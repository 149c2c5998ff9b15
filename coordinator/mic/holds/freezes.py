"""Refuses a change that a freeze forbids.

The document is one for the whole system, so a frozen site is protected by refusing what would change something there; a
change that concerns other sites alone is made, and the frozen site takes its number without any effect. Law: while a site
is frozen, no role, server or setting of it differs from what it was.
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
"""Sections that no server reads."""


def check(ctx: context.RequestContext, made: transition.Plan, document: model.Document) -> None:
    """Raises `RefusedError` where a freeze forbids the change."""
    reason, site = _found(ctx, made.difference, document)
    if reason:
        thaw = f"tiercast thaw{site and f' --site {site}'}"
        raise errors.RefusedError(reason, hint=f"wait until the freeze ends, or run `{thaw}`")


def forbidden(ctx: context.RequestContext, difference: diff.Difference, document: model.Document) -> str:
    """Why a freeze forbids the change to this document; empty where none does."""
    return _found(ctx, difference, document)[0]


def _found(
    ctx: context.RequestContext, difference: diff.Difference, document: model.Document
) -> tuple[str, str]:
    """The reason, and the frozen site; both are empty where nothing forbids it, the site where everything is frozen."""
    current = holds.in_force(ctx.state.holds, ctx.clock.wall(), holds.FREEZE)
    for one in current:
        if not one.site:
            return f"all changes are frozen {holds.told(one)}", ""
    if not current:
        return "", ""
    found = reached(ctx.state.document, document, difference)
    for one in current:
        what = found.get(names.SiteName(one.site), found.get(None))
        if what:
            told = wording.listing(what, NAMED)
            return f"site {one.site} is frozen {holds.told(one)}; this would change {told}", one.site
    return "", ""


def reached(
    old: model.Document, new: model.Document, difference: diff.Difference
) -> dict[names.SiteName | None, list[str]]:
    """By site, what a change concerns there; None: every site."""
    result: dict[names.SiteName | None, list[str]] = {}
    for site, what in _concerned(difference, (topology.places(old), topology.places(new))):
        told = result.setdefault(site, [])
        if what not in told:
            told.append(what)
    return result


def _concerned(
    difference: diff.Difference, places: tuple[Mapping[names.ServerName, names.SiteName], ...]
) -> Iterator[tuple[names.SiteName | None, str]]:
    """`places` are those before and after."""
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
