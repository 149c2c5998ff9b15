"""Explains when servers will restart, for `status` and bundles."""

import datetime as dt
from collections.abc import Iterable

from coordinator import names
from coordinator.config import maintenance_windows, rollout_settings
from coordinator.mic.request import context
from coordinator.mic.restarts import pending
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


def waiting_for_windows(ctx: context.RequestContext) -> list[names.ServerId]:
    """Return the servers, connected or not, that would restart if their windows opened now."""
    asked = ctx.master.convergence.asked
    return [
        server
        for server, restart in pending.owing(ctx).items()
        if restart.conditions.period and not frozen_until(ctx, restart.conditions, asked[server].site)
    ]


def scheduled(ctx: context.RequestContext) -> int:
    """Return how many connected servers have stored the active revision, and wait for their window or for a thaw."""
    view, count = ctx.master.convergence, 0
    for server, restart in pending.owing(ctx).items():
        facts, owed = view.facts[server], restart.conditions
        is_counted = facts.links and server not in view.excused and not view.expected.is_ahead(server)
        if is_counted and facts.ack is not None and restarts.awaited_revision(facts.ack) == restart.revision:
            is_closed = owed.period and facts.ack.code == messages.WINDOW_CLOSED
            count += bool(is_closed or frozen_until(ctx, owed, view.asked[server].site))
    return count


def only_windows_remain(ctx: context.RequestContext) -> bool:
    """Return whether every reachable server that is not ready waits for its maintenance window or for a thaw."""
    summary = ctx.master.convergence.summary
    return 0 < scheduled(ctx) >= summary.reachable - summary.ready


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
