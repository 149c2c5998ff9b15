"""Explains when servers will restart, for plans, `status` and bundles."""

import datetime as dt
from collections.abc import Collection, Iterable, Iterator, Mapping

from coordinator import names
from coordinator.config import maintenance_windows, model, rollout_settings
from coordinator.mic.request import context
from coordinator.mic.restarts import pending
from coordinator.mic.state import holds
from coordinator.propagation.protocol import messages, objects, restarts
from coordinator.support import wording


def of_server(ctx: context.RequestContext, server: names.ServerId) -> str:
    """Describe the restart that a server owes, as in `will start revision 4 between 22:00 and 05:00, one replica at a
    time`. Return an empty string if the server owes no restart with conditions.
    """
    return of_servers(ctx, (server,))


def of_servers(ctx: context.RequestContext, servers: Iterable[names.ServerId]) -> str:
    """Describe the restarts that the servers of one site owe. If they differ, each is preceded by its servers."""
    asked, by_text = ctx.master.convergence.asked, dict[str, list[str]]()
    for server in servers if pending.exists(ctx) else ():
        if (restart := pending.restart_of(ctx, server)) is not None:
            by_text.setdefault(_describe(ctx, restart, asked[server].site), []).append(asked[server].name)
    if len(by_text) == 1:
        return next(iter(by_text))
    return "; ".join(f"{wording.listing(sorted(listed))} {text}" for text, listed in sorted(by_text.items()))


def _describe(ctx: context.RequestContext, restart: pending.Restart, site: names.SiteName) -> str:
    owed, zone = restart.conditions, rollout_settings.zone_name(ctx.state.document, site)
    text = f"will start revision {restart.revision}"
    if until := frozen_until(ctx, owed, site):
        text += f" after the freeze (until {dt.datetime.fromtimestamp(until, dt.UTC):%Y-%m-%d %H:%M:%SZ})"
    if owed.period:
        text += f" {maintenance_windows.Window.parse(owed.period)}"
        text += "" if zone == rollout_settings.UTC else f" ({zone})"
    elif not until:
        text += " without waiting for a window"
    window = None if ctx.state.content.target is None else ctx.state.content.target.content.window
    if (
        window is not None
        and window.hold.everyone
        and not (window.hold.for_replicas or restarts.passes(owed))
    ):
        text += ", once the rollout continues"
    if owed.keep:
        text += ", one replica at a time" if owed.keep == 1 else f", keeping {owed.keep} replicas up"
    return text


def frozen_until(ctx: context.RequestContext, owed: objects.Conditions, site: names.SiteName) -> float:
    """Return the Unix time until which a freeze delays a pending restart at a site, or 0."""
    target = ctx.state.content.target
    window = None if target is None else target.content.window
    return 0.0 if window is None else restarts.frozen_until(window, owed, site)


def waiting_for_windows(ctx: context.RequestContext, digests: Collection[str] = ()) -> list[names.ServerId]:
    """Return the servers, connected or not, that would restart if their windows opened now. A server that runs a
    document with one of the `digests` is left out.
    """
    view = ctx.master.convergence
    return [
        server
        for server, restart in pending.owing(ctx).items()
        if restart.conditions.period
        and not frozen_until(ctx, restart.conditions, view.asked[server].site)
        and ((ack := view.facts[server].ack) is None or ack.digest not in digests)
    ]


def named(ctx: context.RequestContext, servers: Collection[names.ServerId]) -> str:
    """Name all these servers, however many there are, with the offline ones last."""
    view = ctx.master.convergence
    online, offline = (
        ", ".join(
            sorted(view.asked[one].name for one in servers if bool(view.facts[one].links) is is_connected)
        )
        for is_connected in (True, False)
    )
    return "; ".join(filter(None, (online, offline and f"{offline} (offline, on reconnecting)")))


def opening(ctx: context.RequestContext) -> Iterator[str]:
    """Yield the line of a plan that lists the servers which `--now` restarts, if any server waits for a window."""
    if waiting := waiting_for_windows(ctx):
        yield f"with --now, the servers that wait for the maintenance window restart now, in turn: {named(ctx, waiting)}"


def next_restarts(
    ctx: context.RequestContext,
    windows: Mapping[names.SiteName, Collection[str]],
    document: model.Document,
    *,
    is_staged: bool,
) -> Iterator[str]:
    """Yield the lines of a plan that say when each site restarts next, earliest first. `windows` holds the maintenance
    windows of each site's servers, with an empty string for a server that has none.
    """
    wall, by_time = ctx.clock.wall(), dict[tuple[float, str], set[str]]()
    thaws = {hold.site: hold.until for hold in holds.in_force(ctx.state.holds, wall, holds.FREEZE)}
    for site, periods in windows.items():
        known = document if site in document.sites else ctx.state.document
        zone, earliest = rollout_settings.timezone(known, site), max(wall, thaws.get(site, wall))
        for period in periods:
            at = dt.datetime.fromtimestamp(earliest, zone)
            at = maintenance_windows.Window.parse(period).next_opening(earliest, zone) if period else at
            is_now = at.timestamp() < wall + 1
            text = "now" if is_now else f"{at:%a %Y-%m-%d %H:%M} {rollout_settings.zone_name(known, site)}"
            by_time.setdefault((0.0 if is_now else at.timestamp(), text), set()).add(site)
    for (_, text), sites in sorted(by_time.items()):
        yield f"{'earliest' if is_staged else 'next'} restart {text}: {', '.join(sorted(sites))}"


def only_windows_remain(ctx: context.RequestContext) -> bool:
    """Return whether every reachable server that is not ready waits for its maintenance window or for a thaw."""
    view, waiting = ctx.master.convergence, 0
    for server, restart in pending.owing(ctx).items():
        facts = view.facts[server]
        if (
            facts.links
            and facts.ack is not None
            and view.defers(server)
            and not view.expected.is_ahead(server)
        ):
            is_frozen = frozen_until(ctx, restart.conditions, view.asked[server].site)
            waiting += facts.ack.code == messages.WINDOW_CLOSED or bool(is_frozen)
    return 0 < waiting >= view.summary.reachable - view.summary.ready


def urgent(ctx: context.RequestContext, servers: Collection[names.ServerId]) -> Iterator[str]:
    """Yield the lines of a plan that say which waiting changes the `servers` of an urgent change take along."""
    owing, by_change = pending.owing(ctx), dict[int, list[names.ServerId]]()
    if servers:
        yield f"urgent: these servers start the change now: {named(ctx, servers)}"
    for server in servers:
        for revision in owing[server].changes if server in owing else ():
            by_change.setdefault(revision, []).append(server)
    for revision, carriers in sorted(by_change.items()):
        record = ctx.state.records.get(revision)
        message = f" ({record.message})" if record is not None and record.message else ""
        yield f"these servers take along the changes that they owe up to revision {revision}{message}: {named(ctx, carriers)}"
    if others := len(set(waiting_for_windows(ctx)).difference(servers)):
        yield f"the maintenance window stays in force for {wording.count(others, 'other server')}"
    running = ctx.state.latest_rollout.in_progress
    if running is not None and not running.activated:
        yield f"the staged rollout of revision {running.version.revision} continues under a new number, and includes this change"


def left_waiting(ctx: context.RequestContext) -> int:
    """Return how many connected servers wait for a freeze to end, or wait for an earlier change while the active
    revision does not affect them.
    """
    view, target = ctx.master.convergence, ctx.state.content.target
    is_halted = bool(target and target.content.window and target.content.window.hold.everyone)
    count = 0
    for server, restart in pending.owing(ctx).items():
        if view.facts[server].links and view.defers(server) and not view.expected.is_ahead(server):
            is_earlier = ctx.state.version.revision not in restart.changes
            is_delayed = is_earlier and bool(restart.conditions.period or is_halted)
            count += is_delayed or bool(frozen_until(ctx, restart.conditions, view.asked[server].site))
    return count
