"""Formats the progress line and the closing line of a rollout. Scripts read the beginning of the closing line."""

from tiercast.api import base, stages
from tiercast.common import durations, wording
from tiercast_cli.console.output import printing
from tiercast_core.support import states


def progress(view: base.RolloutView, elapsed_s: float) -> str:
    """Return a line such as `12.3 s  running: 4/6 servers ready, 1 offline; waiting for n2 (north): applying, ...`."""
    line = f"{durations.format_duration(elapsed_s)}  {view.state}: {format_counts(view)}"
    if view.interrupted:
        return line + _format_interrupted(view)
    if view.blocking and view.state != "converged":
        return f"{line}; waiting for {_format_blockers(view, 1)}"
    return line + _offline_servers_suffix(view, 1)


def short_progress(view: base.RolloutView, elapsed_s: float) -> str:
    """Return a short progress line for a terminal. The server that delays the rollout comes early in the line, so
    that it stays visible if the terminal cuts the line off.
    """
    line = f"{durations.format_duration(elapsed_s)}  {view.ready}/{view.asked} ready"
    if view.interrupted:
        return line + _format_interrupted(view)
    if view.blocking:
        first, others = view.blocking[0], wording.and_more(view.reachable - view.ready - 1)
        state = f"{states.label(first.sync)}{first.reason and f', {first.reason}'}"
        return f"{line}; {first.server} ({first.site}){others and f' {others}'}: {state}"
    names = (f"{server.server} ({server.site})" for server in view.absent)
    total = view.asked - view.reachable - view.not_installed
    offline = wording.listing(names, 1, total=total) if view.absent and total > 0 else ""
    return f"{line}, {view.state}" + (f"; {offline} offline" if offline and view.state != "converged" else "")


def closing_line(view: base.RolloutView, took_s: float | None = None) -> str:
    """Return a line such as `converged: revision 42, 2 sites, 6 servers, 11 roles, 840 ms (6/6 servers ready)`.

    For a rollout with several steps, pass its total duration as `took_s`, because `view` has only the duration of
    the last step.
    """
    took_ms = _took_ms(view) if took_s is None else took_s * 1000
    staged = f", {view.staged} more in a staged rollout" if view.staged else ""
    line = (
        f"{view.state}: revision {view.version.revision}, {printing.count(view.sites, 'site')}, "
        f"{printing.count(view.asked + view.staged, 'server')}, {printing.count(view.roles, 'role')}, {took_ms:.0f} ms "
        f"({format_counts(view)}{staged})"
    )
    if view.state in {"failed", "running", "aborted"} and view.blocking:
        line += f"; {_format_blockers(view, wording.NAMES_LISTED)}"
    if view.state == "superseded" and view.outcome not in {"", "superseded"}:
        line += f"; its last state was {view.outcome}"
    return line + _format_interrupted(view) + _offline_servers_suffix(view, wording.NAMES_LISTED)


def has_failed_later(view: base.RolloutView) -> bool:
    """Return whether the rollout has succeeded, and all failures have begun since."""
    return view.state == "failed" and view.outcome in {"converged", "reached"}


def waits_for_windows(view: base.RolloutView) -> bool:
    """Return whether the reachable servers are waiting only for their maintenance windows to open."""
    if view.change is not None:
        return not view.interrupted and view.change.state == stages.SCHEDULED
    return not view.interrupted and 0 < view.waiting_for_window == view.reachable - view.ready


def next_steps_hint(view: base.RolloutView, undo: str = "tiercast rollback", option: str = "") -> str:
    """Return a hint on what to run next if the rollout has failed or is waiting for a maintenance window.
    Otherwise return an empty string. `option` limits a command to the application of the rollout. `undo` is empty if
    the coordinator reverts the change.
    """
    if waits_for_windows(view):
        return (
            "the servers restart as scheduled; to start the waiting changes now at every site, run `tiercast rollout "
            f"resume{option} --now`; to start a change now, only where it applies, apply it with --urgent"
        )
    if view.state != "failed" or not view.blocking:
        return ""
    cause = f"see the cause with `tiercast describe {view.blocking[0].server}`"
    if has_failed_later(view):
        return cause
    if not undo:
        return f"{cause}, and follow the automatic revert with `tiercast rollout{option}`"
    return f"{cause}, or undo the change with `{undo}`"


def _took_ms(view: base.RolloutView) -> float:
    """Return the duration of the rollout. Time spent waiting for offline servers does not count."""
    reached_ms = view.reached_after_ms if "reached" in {view.state, view.outcome} else None
    known = (took_ms for took_ms in (view.converged_after_ms, reached_ms) if took_ms is not None)
    return next(known, view.elapsed_s * 1000)


def format_counts(view: base.RolloutView | base.NextRevision) -> str:
    """Return the counts of a rollout, such as `5/6 servers ready, 1 offline`."""
    not_installed = view.not_installed if isinstance(view, base.RolloutView) else 0
    return wording.format_servers_ready(view.ready, view.reachable, view.asked, not_installed)


def _format_blockers(view: base.RolloutView, limit: int) -> str:
    """Format up to `limit` of the reachable servers that are not ready, and say how many more there are. That
    number comes from the rollout's counts, because the API lists only some of the servers.
    """
    return wording.listing(map(format_blocker, view.blocking), limit, total=view.reachable - view.ready, separator="; ")


def _format_interrupted(view: base.RolloutView) -> str:
    servers = wording.listing(view.interrupted)
    return servers and f"; {servers} went offline before starting the change"


def _offline_servers_suffix(view: base.RolloutView, limit: int) -> str:
    """Return the end of a line that names up to `limit` offline servers, or an empty string."""
    total = view.asked - view.reachable - view.not_installed
    if not view.absent or total <= 0 or view.state == "converged":
        return ""
    return f"; offline: {wording.listing(map(format_offline, view.absent[:total]), limit, total=total)}"


def format_blocker(server: base.Blocking) -> str:
    """Describe a reachable server that is not ready."""
    state = ", ".join(filter(None, (states.label(server.sync), server.reason)))
    return f"{server.server} ({server.site}): {state}, {printing.format_since(server.since_s)}"


def format_offline(server: base.Blocking) -> str:
    """Describe an offline server."""
    maintenance = "in maintenance, " if server.sync == "maintenance" else ""
    return f"{server.server} ({server.site}, {maintenance}{printing.format_since(server.since_s)})"
