"""Explains when servers will restart, for `status` and bundles."""

import re
from collections.abc import Collection, Iterable

import msgspec

from coordinator.request import context, release_names, tracks
from coordinator.restarts import pending
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import maintenance_windows, rollout_settings
from tiercast_core.propagation import restart_gate
from tiercast_core.propagation.protocol import messages, objects, restarts

_NOT_DUE = frozenset({restarts.Reason.FREEZE, restarts.Reason.WINDOW, restarts.Reason.ROLLOUT})


def describe_for_server(ctx: context.RequestContext, server: names.ServerId) -> str:
    """Describe the restart that a server owes, as in `will start revision 4 between 22:00 and 05:00, one replica at a
    time`. Return an empty string if the server owes no restart with conditions.
    """
    return describe_for_site(ctx, (server,))


def with_release_name(ctx: context.RequestContext, server: names.ServerId, reason: str) -> str:
    """Rewrite a server's own account of a wait, so that it names the awaited release instead of a later revision."""
    ack = ctx.convergence.facts[server].ack
    if ack is None or not (awaited := restarts.awaited_revision(ack)):
        return reason
    name = _name_of_awaited(ctx, pending.restart_of(ctx, server), awaited)
    return reason if name == awaited else re.sub(rf"\brevision {awaited}\b", f"revision {name}", reason)


def _name_of_awaited(ctx: context.RequestContext, restart: pending.Restart | None, revision: int) -> int:
    return release_names.name_of_awaited(ctx, revision, restart.changes if restart else ())


def describe_for_site(
    ctx: context.RequestContext, servers: Iterable[names.ServerId], *, is_delivered: bool = False
) -> str:
    """Describe the restarts that the servers of one site owe. If they differ, each is preceded by its servers.
    `is_delivered` assumes that even the offline servers have the current instructions, as after the import of a bundle.
    """
    targets, by_text = ctx.convergence.targets, dict[str, list[str]]()
    for server in servers if pending.has_pending_restarts(ctx) else ():
        if (restart := pending.restart_of(ctx, server)) is not None:
            name = _name_of_awaited(ctx, restart, restart.revision)
            text = f"will start revision {name}{_describe_timing(ctx, restart, server)}"
            if not (is_delivered or ctx.convergence.facts[server].links):
                text = _describe_undelivered(ctx, server, restart) or text
            if restart.fix:
                text += f"; the urgent revision {restart.fix} starts first, without a window"
            by_text.setdefault(text, []).append(targets[server].name)
    if len(by_text) == 1:
        return next(iter(by_text))
    return "; ".join(f"{wording.listing(sorted(listed))} {text}" for text, listed in sorted(by_text.items()))


def _describe_undelivered(ctx: context.RequestContext, server: names.ServerId, restart: pending.Restart) -> str:
    """Describe the restart of an offline server whose last ack shows that it lacks the revision or its conditions.
    Return an empty string if the server has both, and will therefore restart without reconnecting.
    """
    ack = ctx.convergence.facts[server].ack
    awaited = 0 if ack is None else restarts.awaited_revision(ack)
    when = _describe_timing(ctx, restart, server)
    name, known = (_name_of_awaited(ctx, restart, revision) for revision in (restart.revision, awaited))
    if ack is None or awaited != restart.revision:
        missing = "the latest revision" if known == name else f"revision {name}"
        text = f"had not received {missing} when last seen; once it arrives, it starts{when}"
        return text + (f"; until then, the waiting revision {known} keeps its schedule" if awaited else "")
    is_frozen = restarts.Reason.FREEZE in _delay_reasons(ctx, restart, server)
    is_opened = ack.code == messages.WINDOW_CLOSED and not restart.conditions.period
    if is_opened or is_frozen != (restarts.wait_reason(ack) is restarts.Reason.FREEZE):
        return f"keeps its earlier schedule until it reconnects, and will then start revision {name}{when}"
    return ""


def _describe_timing(ctx: context.RequestContext, restart: pending.Restart, server: names.ServerId) -> str:
    owed, situation = restart.conditions, _situation(ctx, restart, server)
    text = ""
    if until := situation.frozen_until:
        text += f" after the freeze (until {wording.format_time(until)})"
    if owed.period:
        text += f" {maintenance_windows.Window.parse(owed.period)}"
        if ctx.convergence.targets[server].site not in ctx.state.document.sites:
            text += " (in the time zone of the removed site)"
        elif situation.zone != rollout_settings.UTC:
            text += f" ({situation.zone})"
    elif not until:
        text += " without waiting for a window"
    if situation.is_halted:
        text += ", once the rollout continues"
    if owed.keep:
        text += ", one replica at a time" if owed.keep == 1 else f", keeping {owed.keep} replicas up"
    return text


def _restart_policy(ctx: context.RequestContext) -> objects.RestartPolicy | None:
    """Return the restart policy with the freezes, which the target of the whole system lists by application."""
    target = (ctx if ctx.applications else tracks.context_for_track(ctx, tracks.JOINT)).state.content.target
    return None if target is None else target.content.restart_policy


def _situation(ctx: context.RequestContext, restart: pending.Restart, server: names.ServerId) -> restart_gate.Situation:
    restart_policy, site = _restart_policy(ctx), ctx.convergence.targets[server].site
    restart_policy = restart_policy and msgspec.structs.replace(
        restart_policy, hold=restart_policy.hold.union(tracks.held_by_other_track(ctx))
    )
    return restart_gate.situation(restart_policy, restart.conditions, server, (site,), ctx.state.document)


def _delay_reasons(
    ctx: context.RequestContext, restart: pending.Restart, server: names.ServerId
) -> set[restarts.Reason]:
    """Return why the gate delays a restart, apart from the window and the other replicas."""
    entry = ctx.convergence.targets[server]
    gated = restart_gate.Restart(entry.name, entry.site, restart.conditions)
    return {wait.reason for wait in restart_gate.unmet_conditions(gated, _situation(ctx, restart, server))}


def frozen_until(ctx: context.RequestContext, owed: objects.RestartConditions, site: names.SiteName) -> float:
    """Return the Unix time until which a freeze delays a pending restart at a site, or 0."""
    restart_policy = _restart_policy(ctx)
    return 0.0 if restart_policy is None else restarts.frozen_until(restart_policy, owed, site)


def waiting_for_windows(ctx: context.RequestContext, digests: Collection[str] = ()) -> list[names.ServerId]:
    """Return the servers, connected or not, that would restart if their windows opened now. A server that runs a
    document with one of the `digests` is left out.
    """
    facts = ctx.convergence.facts
    return [
        server
        for server, restart in pending.restarts_by_server(ctx).items()
        if restart.conditions.period
        and restarts.Reason.FREEZE not in _delay_reasons(ctx, restart, server)
        and ((ack := facts[server].ack) is None or ack.digest not in digests)
    ]


def count_scheduled(ctx: context.RequestContext) -> int:
    """Return how many connected servers have stored the active revision, and wait for their window or for a thaw."""
    view, count = ctx.convergence, 0
    for server, restart in pending.restarts_by_server(ctx).items():
        facts, owed = view.facts[server], restart.conditions
        is_counted = (
            facts.links and server not in view.in_maintenance and not view.expected.is_reached_by_staged_rollout(server)
        )
        if is_counted and facts.ack is not None and restarts.awaited_revision(facts.ack) == restart.revision:
            is_closed = owed.period and facts.ack.code == messages.WINDOW_CLOSED
            count += bool(is_closed) or restarts.Reason.FREEZE in _delay_reasons(ctx, restart, server)
    return count


def all_wait_for_windows(ctx: context.RequestContext) -> bool:
    """Return whether every reachable server that is not ready waits for its maintenance window or for a thaw."""
    summary = ctx.convergence.summary
    return 0 < count_scheduled(ctx) >= summary.reachable - summary.ready


def count_waiting_on_others(ctx: context.RequestContext) -> int:
    """Return how many connected servers wait for a freeze to end, or wait for an earlier change while the active
    revision does not affect them.
    """
    view, count = ctx.convergence, 0
    for server, restart in pending.restarts_by_server(ctx).items():
        if (
            view.facts[server].links
            and view.is_waiting_for_window(server)
            and not view.expected.is_reached_by_staged_rollout(server)
        ):
            is_earlier = ctx.state.last_change.revision not in restart.changes
            reasons = _delay_reasons(ctx, restart, server)
            count += (is_earlier and bool(restart.conditions.period or reasons)) or restarts.Reason.FREEZE in reasons
    return count


def interrupted_servers(ctx: context.RequestContext) -> list[names.ServerName]:
    """Return the offline servers that were connected during the active rollout, and whose restart was due when they
    disconnected. A server that was offline from the start, or that waits for a window or a thaw, is not among them.
    """
    view, result = ctx.convergence, []
    for server, restart in pending.restarts_by_server(ctx).items():
        facts, owed = view.facts[server], restart.conditions
        if facts.links or facts.ack is None or not view.is_waiting_for_window(server):
            continue
        if server in view.in_maintenance or view.expected.is_reached_by_staged_rollout(server):
            continue
        has_revision = restarts.awaited_revision(facts.ack) == restart.revision
        # A new coordinator knows only from the ack that the server was connected after the activation.
        was_connected = not facts.silent and (has_revision or facts.since >= view.activated)
        is_in_window = not owed.period or (has_revision and restarts.wait_reason(facts.ack) not in _NOT_DUE)
        if was_connected and is_in_window and not _delay_reasons(ctx, restart, server):
            result.append(view.targets[server].name)
    return sorted(result)
