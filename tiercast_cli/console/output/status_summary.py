"""Summarises the status of a system of any size on one screen.

Each site that has not converged is listed, together with the servers that delay it. Converged sites are only
counted, and all offline sites are named on a single line. This module only formats a response; it sends no requests
and prints nothing.
"""

import collections
from collections.abc import Iterable, Iterator, Mapping

import msgspec

from tiercast.api import base, group_states, holds
from tiercast.common import durations, wording
from tiercast_cli.console.output import condition_text, machine_text, printing, problem_text, rollouts
from tiercast_core import program
from tiercast_core.support import conditions, states

GROUPS_SHOWN = 3
SITES_SHOWN = 20  # with more sites, the converged ones become one line
NAMED = 10  # servers listed below the sites
SITE_HEAD = ("SITE", *condition_text.HEAD, "READY", "OTHERS")
SERVER_HEAD = ("SERVER", "STATE", "SITE", "FOR", "REASON")
STARTING = "starting"
_OFFLINE_STATES = frozenset({"pending", "unknown", "maintenance"})


def overall_state(view: base.StatusView) -> tuple[str, str]:
    """Return the overall state and the server counts for the first line of `tiercast status`. The counts include
    the servers that already have the revision of a staged rollout.
    """
    active, staged = view.rollout, view.next_revision
    if active is None:
        return "", ""
    counted = [one for one in (active, staged) if one is not None]
    ready, reachable, total = (sum(getattr(one, name) for one in counted) for name in ("ready", "reachable", "asked"))
    waiting, planned = (
        sum(site.waiting for site in view.sites),
        sum(site.not_installed for site in view.sites),
    )
    if total != sum(sum(site.counts.values()) for site in view.sites):  # the response covers only some sites
        waiting = planned = 0
    counts = wording.format_servers_ready(ready + waiting, reachable, total, planned)
    counts += f"; {wording.count(waiting, 'server')} with a scheduled change" if waiting else ""
    has_failed = active.state == "failed" or has_failed_server(view)
    if staged is not None and staged.asked:
        assigned = f"{wording.count(staged.asked, 'server')} assigned revision {staged.version.revision}"
        return "failed" if active.state == "failed" else f"rollout {staged.state}", f"{counts}; {assigned}"
    if has_failed:
        return "failed", counts
    return conditions.SCHEDULED if waiting and ready + waiting >= reachable else active.state, counts


def has_failed_server(view: base.StatusView) -> bool:
    """Return whether a server has failed, which the state of a rollout that is still waiting does not show."""
    return view.rollout is not None and any(server.sync == "failed" for server in view.rollout.blocking)


def is_site_offline(site: base.SiteView) -> bool:
    """Return whether all servers of a site are offline or not installed."""
    if site.presence:
        return bool(site.counts) and site.presence != conditions.ONLINE
    return bool(site.counts) and set(site.counts) <= _OFFLINE_STATES


def site_rows(view: base.StatusView, *, every: bool) -> list[tuple[str, ...]]:
    """Return a table row for each site that is online, with the worst state first. If there are more than
    `SITES_SHOWN` sites, those whose servers are all ready are omitted unless `every` is set.
    """
    sites = [site for site in view.sites if not is_site_offline(site)]
    if len(view.sites) > SITES_SHOWN and not every:
        sites = [site for site in sites if not _is_ready(site)]
    return [_site_row(site) for site in sorted(sites, key=_severity_rank)]


def _is_ready(site: base.SiteView) -> bool:
    return site.ready == sum(site.counts.values()) and not (site.download or site.old_settings)


def _severity_rank(site: base.SiteView) -> int:
    return states.severity(site.sync)


def _has_no_applying_server(site: base.SiteView) -> bool:
    """Return whether no server of a site is applying a revision, although a program may be starting again."""
    return site.progress in {conditions.CURRENT, conditions.SCHEDULED}


def _site_row(site: base.SiteView) -> tuple[str, ...]:
    others = collections.Counter(site.counts)
    others.subtract({"converged": others["converged"], "held": site.waiting, "unknown": site.not_installed})
    others[condition_text.NOT_INSTALLED] = site.not_installed
    if _has_no_applying_server(site):
        others[STARTING] = others.pop("applying", 0)
    return (
        site.site,
        *condition_text.cells(site),
        f"{site.ready} of {sum(site.counts.values())}",
        "; ".join(filter(None, (states.format_counts(+others), site.download))),
    )


def server_rows(view: base.StatusView) -> list[tuple[str, str, str, str, str]]:
    """Return table rows for the servers that need attention. A server is included if it is not ready, if it has a
    warning, or if it is offline while the rest of its site is reachable, unless a problem already explains its state.
    """
    explained = problem_text.explained_servers(view)
    unchanging = {site.site for site in view.sites if _has_no_applying_server(site)}
    late = [
        (
            blocking.server,
            STARTING if blocking.sync == "applying" and blocking.site in unchanging else _state_of(blocking),
            blocking.site,
            durations.format_duration(blocking.since_s),
            blocking.reason,
        )
        for blocking in _blocking_servers(view)
        if blocking.server not in explained
    ][:NAMED]
    with_warnings = view.remarked[: NAMED - len(late)]
    return late + [
        (server.server, server.sync, server.site, _format_state_duration(server), server.reason)
        for server in with_warnings
    ]


def _state_of(server: base.Blocking) -> str:
    return conditions.SCHEDULED if server.sync == "held" else states.label(server.sync)


def _blocking_servers(view: base.StatusView) -> list[base.Blocking]:
    """Return the servers that a rollout is waiting for. The servers that delay a staged rollout come first."""
    if view.rollout is None:
        return []
    following, offline_sites = view.next_revision, {site.site for site in view.sites if is_site_offline(site)}
    early = () if following is None else (_of_revision(following, one) for one in following.blocking)
    return [
        *early,
        *view.rollout.blocking,
        *(one for one in _offline_servers(view) if one.site not in offline_sites),
    ]


def _of_revision(following: base.NextRevision, one: base.Blocking) -> base.Blocking:
    reason = f"revision {following.version.revision}{one.reason and f': {one.reason}'}"
    return msgspec.structs.replace(one, reason=reason)


def _offline_servers(view: base.StatusView) -> tuple[base.Blocking, ...]:
    """Return the offline servers that a rollout has not reached. The result covers both the staged rollout and the
    rollout of the active revision.
    """
    first = () if view.next_revision is None else view.next_revision.absent
    return (*first, *(() if view.rollout is None else view.rollout.absent))


def _format_state_duration(server: base.ServerView) -> str:
    return "" if server.since_s is None else durations.format_duration(server.since_s)


def notes(view: base.StatusView, *, every: bool) -> Iterator[str]:
    """Yield the notes that `tiercast status` prints below its tables, for example about offline sites, failed jobs
    and freezes.
    """
    yield from _omitted_site_lines(view, every=every)
    yield from _pending_restart_lines(view.sites, every=every)
    yield from _old_settings_lines(view.sites, every=every)
    if len(view.programs) > 1:
        version_counts = [
            f"{name or 'unknown'} on {wording.count(view.programs[name], 'server')}"
            for name in sorted(view.programs, key=program.sort_key)
        ]
        yield f"Tiercast versions: {wording.listing(version_counts)}; see `tiercast servers -o wide`"
    if view.staged:
        hint = "; see `tiercast rollout`" if view.rollout else ""  # a limited account may not run it
        first = view.next_revision.first_revision if view.next_revision else 0
        progress = _format_stage_progress(view.next_revision)
        yield f"staged rollout of {wording.revision(view.staged, first)}{progress}{hint}"
    for one in view.staged_settings or ():
        stage = f"stage {one.stage} of {one.stages}, waiting for {one.waits_for}"
        state = f"waiting for {one.waits_for} to try it; it can still go back" if one.is_untried else stage
        kind = "untried" if one.is_untried else "staged"
        yield f"{kind} change of the settings in {one.prefix.removeprefix('/kv/')} by {one.author}: {state}"
    if view.migration:
        yield "a migration is in progress; see `tiercast migration`"
    if view.trial:
        until, number = printing.format_time(view.trial.until), view.trial.version.revision
        yield f"revision {number} by {view.trial.author} will be reverted at {until} unless you run `tiercast confirm`"
    yield from _recovery_notes(view)
    yield from machine_text.low_disks(view)
    yield from problem_text.notes(view)
    yield from hold_lines(view.holds)
    yield from _old_worker_notes(view)
    yield from _standby_group_lines(view, every=every)
    yield from _dependent_groups(view)
    if view.left_out:
        yield f"{wording.and_more(view.left_out, 'server')}; see `tiercast servers`"
    if view.parked:
        yield f"unassigned (parked): {wording.listing([server.server for server in view.parked])}"
    if expelled_names := dict.fromkeys(one.server for one in view.expelled if one.reason != states.REPLACED):
        more = view.expelled_count - len(view.expelled)
        text = ", ".join(expelled_names) + (f" {wording.and_more(more)}" if more else "")
        yield f"expelled: {text}"


def _omitted_site_lines(view: base.StatusView, *, every: bool) -> Iterator[str]:
    if len(view.sites) > SITES_SHOWN and not every:
        for title, is_converged in (("converged", True), ("ready, with a scheduled change", False)):
            sites = [one for one in view.sites if _is_ready(one) and (one.sync == "converged") is is_converged]
            if sites:
                count = sum(sum(site.counts.values()) for site in sites)
                yield f"{title}: {printing.count(len(sites), 'site')}, {printing.count(count, 'server')}"
    planned = [site.site for site in view.sites if is_site_offline(site) and site.presence == conditions.NOT_INSTALLED]
    if offline_sites := [
        site for site in view.sites if is_site_offline(site) and site.presence != conditions.NOT_INSTALLED
    ]:
        order = [one.site for one in _offline_servers(view)]  # servers that have not joined come last
        offline_sites.sort(key=lambda site: order.index(site.site) if site.site in order else len(order))
        yield f"offline: {wording.listing([_format_offline_site(view, site) for site in offline_sites])}"
    if planned:
        yield f"{condition_text.NOT_INSTALLED}: {wording.listing(planned)}"


def _pending_restart_lines(sites: Iterable[base.SiteView], *, every: bool) -> Iterator[str]:
    offline_sites = (site for site in sites if site.presence == conditions.OFFLINE)
    lines = [f"{site.site}: offline; {site.owes}" for site in offline_sites if site.owes]
    yield from lines if every else lines[:NAMED]
    if not every and len(lines) > NAMED:
        yield (
            f"{wording.and_more(len(lines) - NAMED, 'offline site')} with a pending restart; see `tiercast status "
            "--not-converged`"
        )


def _old_settings_lines(sites: Iterable[base.SiteView], *, every: bool) -> Iterator[str]:
    lines = [f"{site.site}: {'; '.join(site.old_settings)}" for site in sites if site.old_settings]
    yield from lines if every else lines[:NAMED]
    if not every and len(lines) > NAMED:
        yield f"{wording.and_more(len(lines) - NAMED, 'site')} with old settings; see `tiercast status -o wide`"


def _format_stage_progress(following: base.NextRevision | None) -> str:
    if following is None:
        return ""
    if not following.asked:  # no server runs the revision yet, for example because a window is closed
        return f": {following.state}, {following.reason or 'no server has been updated yet'}"
    return f": {following.state}, {rollouts.format_counts(following)}"


def newer_sites(sites: Mapping[str, int]) -> str:
    """Name the sites that keep a newer revision than a recovery has found."""
    listed = wording.listing(f"{site} (revision {revision})" for site, revision in sites.items())
    return f"newer than the recovered revision: {listed}"


def _recovery_notes(view: base.StatusView) -> Iterator[str]:
    if view.isolated:
        yield "isolated copy of a backup: it never contacts the system, runs no programs and sends no notifications"
    if view.newer_sites:
        yield f"{newer_sites(view.newer_sites)}; run `tiercast recovery adopt` or `tiercast recovery overwrite`"
    if view.lacks_source:
        yield (
            "source files that the coordinator lacks: those of the active revision; apply your whole document while "
            "no release is staged"
        )
    if view.lost_secrets:
        yield f"secrets that must be set again: {', '.join(view.lost_secrets)}; run `tiercast secret put NAME`"
    if view.missing_artifacts:
        yield (
            f"artifacts that the coordinator lacks: {wording.listing(view.missing_artifacts)}; they are fetched "
            "from a site relay that has them, or you can upload them again"
        )


def _standby_group_lines(view: base.StatusView, *, every: bool) -> Iterator[str]:
    """Yield a line for each standby group that needs attention, and count the others. If there are only a few
    groups, each of them gets a line.
    """
    is_short = every or len(view.groups) <= GROUPS_SHOWN
    notable = (group_states.NO_ACTIVE, group_states.UNPROTECTED)
    shown = view.groups if is_short else [one for one in view.groups if one.state in notable][:NAMED]
    for group in shown:
        yield f"group {group.group}: {group.summary}"
    if len(shown) < sum(view.group_counts.values()):
        counts = ((group_states.Group("", state).label, number) for state, number in view.group_counts.items())
        listed = ", ".join(f"{label}: {number}" for label, number in counts)
        yield f"standby groups: {listed}; see `tiercast status -o wide`"


def _dependent_groups(view: base.StatusView) -> Iterator[str]:
    if view.dependent_groups:
        groups = (f"{name} ({reason})" for name, reason in view.dependent_groups.items())
        yield f"groups that stop without the coordinator: {wording.listing(groups, separator='; ')}"


def _old_worker_notes(view: base.StatusView) -> Iterator[str]:
    if view.old_workers:
        servers = wording.count(view.old_workers_count, "server")
        named = wording.listing(view.old_workers) if view.old_workers_count == len(view.old_workers) else servers
        yield (
            f"worker processes of an older version run on {named}; `tiercast upgrade refresh` restarts "
            "them with their programs"
        )


def hold_lines(held: Iterable[holds.Hold]) -> Iterator[str]:
    """Yield a line for each maintenance period and freeze."""
    for one in held:
        subject = one.server or (f"site {one.site}" if one.site else "everything")
        reason = f": {one.message}" if one.message else ""
        yield f"{one.kind}: {subject} until {printing.format_time(one.until)} by {one.author}{reason}"


def omitted_servers_line(view: base.StatusView) -> str:
    """Return a line that counts the servers that have problems but did not fit into the status table. Servers at
    offline sites are not counted.

    An account that is limited to some sites receives no table of servers. For such an account, the line suggests
    `tiercast status --not-converged` instead.
    """
    if view.rollout is None and any(site.sync != "converged" and not is_site_offline(site) for site in view.sites):
        # a limited account
        return "to list the servers that have not converged, with the reasons, run `tiercast status --not-converged`"
    counted = [one for one in (view.rollout, view.next_revision) if one is not None]
    late = sum(one.asked - one.ready for one in counted) if view.rollout else 0
    offline_count = sum(sum(site.counts.values()) for site in view.sites if is_site_offline(site)) if late else 0
    explained = len(problem_text.explained_servers(view))
    more = late - offline_count - explained + view.remarked_count - len(server_rows(view))
    return f"{wording.and_more(more)}; see `tiercast status --not-converged`" if more > 0 else ""


def _format_offline_site(view: base.StatusView, site: base.SiteView) -> str:
    """Format an offline site, as in `north (3 servers, for 4 m)`. The duration and the reason are shown only if
    the response lists all of the site's servers.
    """
    total = sum(site.counts.values())
    lines = [printing.count(total, "server")]
    offline_servers = [blocking for blocking in _offline_servers(view) if blocking.site == site.site]
    if len(offline_servers) == total:
        lines.append(printing.format_since(min(blocking.since_s for blocking in offline_servers)))
        reasons = {blocking.reason for blocking in offline_servers}
        lines += reasons if len(reasons) == 1 and not site.owes else ()
    return f"{site.site} ({', '.join(part for part in lines if part)})"
