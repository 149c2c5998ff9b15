"""Builds the responses to `status` and `describe` from the state in memory.

The size of a response is limited by the size of the configuration document. A server that is offline or not ready
is listed by name and is never shown as healthy.
"""

import collections
from collections.abc import Iterable

import msgspec

from coordinator.keys.outbox import backlogs, untaken
from coordinator.releases.artifacts import usage
from coordinator.releases.backup import export, losses
from coordinator.releases.holds import verbs
from coordinator.releases.revisions import progress_views, redundancy_warnings
from coordinator.request import context, health, long_poll, other_names, release_names, server_requests, tracks
from coordinator.restarts import restart_status
from coordinator.servers import unplaced
from coordinator.settings.staged import requests as staged_requests
from coordinator.state import failover, job_table, membership, rollout_record
from coordinator.status import histories, machines, old_settings
from coordinator.status.problems import tracking
from tiercast import errors
from tiercast.api import base, findings
from tiercast.common import wording
from tiercast_core import features, names, program
from tiercast_core.document import expansion, topology
from tiercast_core.propagation import convergence, operations
from tiercast_core.propagation.protocol import by_application, messages, objects
from tiercast_core.support import conditions, name_lists, states

MACHINE_S = 3.0  # a server that takes longer is shown with its last known facts
EXPELLED_SHOWN = 20
DETAILED = 1_000  # servers listed by name in one roll-up, and parked ones; all of them are available by page
_WORDS = {str(sync): number for sync, number in progress_views.RANK.items()}
_WELL = str(convergence.Sync.CONVERGED)


# --- rollouts -------------------------------------------------------------------------------------------------------


def _oldest_staged(
    ctx: context.RequestContext,
) -> tuple[context.RequestContext, rollout_record.Record] | None:
    """Return the oldest staged rollout in progress, with the view of its track."""
    found = ctx.root.state.tracks.items()
    staged = [(one, name) for name, latest in found if (one := latest.staged) is not None]
    staged = [one for one in staged if not ctx.track or ctx.track in (one[0].applications or (ctx.track,))]
    if not staged:
        return None
    record, track = min(staged, key=lambda one: one[0].first_version)
    return tracks.context_for_track(ctx, track, record.applications), record


def _without_canaries(ctx: context.RequestContext, active: base.RolloutView) -> base.RolloutView:
    """Leave out the servers that `_next_revision` counts, although their other applications run the active revision."""
    if (staged := _oldest_staged(ctx)) is None or staged[0] is ctx:
        return active
    own, ahead = ctx.convergence, staged[0].convergence.expected
    canaries = {
        entry.name: own.facts[server]
        for server, entry in own.targets.items()
        if ahead.is_reached_by_staged_rollout(server) and not own.expected.is_reached_by_staged_rollout(server)
    }
    return msgspec.structs.replace(
        active,
        ready=active.ready - sum(one.sync is convergence.Sync.CONVERGED for one in canaries.values()),
        reachable=max(0, active.reachable - sum(one.reachable for one in canaries.values())),
        asked=active.asked - len(canaries),
        blocking=tuple(one for one in active.blocking if one.server not in canaries),
        absent=tuple(one for one in active.absent if one.server not in canaries),
    )


def _next_revision(ctx: context.RequestContext) -> base.NextRevision | None:
    """Describe the revision of the oldest staged rollout in progress, if any."""
    if (staged := _oldest_staged(ctx)) is None:
        return None
    ctx, record = staged
    counts = ctx.convergence.expected.reached_servers_summary
    (blocking, absent) = progress_views.blocking_and_offline_servers(ctx, ahead=True)
    worst = min((one.sync for one in (*blocking[:1], *absent[:1])), key=_WORDS.__getitem__, default=_WELL)
    return base.NextRevision(
        version=record.version,
        state=record.state,
        sync=worst,
        ready=counts.ready,
        reachable=counts.reachable,
        asked=counts.asked,
        reason=progress_views.rollout_reason(ctx, record),
        blocking=blocking,
        absent=absent,
        first_revision=record.first_revision,
    )


# --- the whole system -----------------------------------------------------------------------------------------------


def _select_sites(
    ctx: context.RequestContext, request: base.Status, only: frozenset[names.SiteName] | None
) -> tuple[dict[names.SiteName, list[names.ServerId]], list[str]]:
    """Return the servers of each visible site, and the requested sites."""
    sites = {site: servers for site, servers in progress_views.by_site(ctx).items() if only is None or site in only}
    _require_sites(wanted := sorted(name_lists.split(request.site) or sites), sites)
    return sites, wanted


async def status(
    ctx: context.RequestContext,
    _caller: context.Caller,
    request: base.Status,
    *,
    only: frozenset[names.SiteName] | None = None,
) -> base.StatusView:
    """Return the status of all sites or of `only`, after the long poll. Raises `NotFoundError` for an unknown site."""
    await long_poll.wait_until_above(ctx, request.index, request.wait_s)
    await redundancy_warnings.refresh(ctx.root)
    ctx = tracks.context_for_application(ctx, request.application)
    sites, wanted = _select_sites(ctx, request, only)
    entry, record = ctx.state.rollouts.get(ctx.state.rollout), ctx.root.state.latest_rollout.in_progress
    budget = _ListingBudget(DETAILED if request.details or request.not_converged else 0)
    parked, expelled = ((), ()) if request.site or only is not None else (unplaced.views(ctx), _expelled(ctx))
    warned, following = _servers_with_warnings(ctx, frozenset(wanted)), _next_revision(ctx)
    failed_jobs = ctx.component(job_table.JobReportTable).failed_jobs(ctx.state.expanded, frozenset(wanted))
    failover_state, lost = ctx.component(failover.FailoverState), ctx.component(losses.Losses)
    shown = set(wanted) if only is not None or request.site else None
    groups, problems = failover_state.states(shown), tracking.current(ctx.root, shown, request.application)
    return base.StatusView(
        version=ctx.state.version,
        digest=ctx.state.content.digest,
        rollout=None if entry is None else _without_canaries(ctx, progress_views.rollout_view(ctx, entry)),
        sites=tuple(_site_view(ctx, names.SiteName(site), sites, (request, budget)) for site in wanted),
        parked=parked[:DETAILED],
        coordinator=coordinator(ctx),
        index=long_poll.index(ctx),
        left_out=budget.left_out + len(parked[DETAILED:]),
        expelled=tuple(_expelled_view(ctx, admission) for admission in expelled[:EXPELLED_SHOWN]),
        expelled_count=len(expelled),
        remarked=tuple(server_view(ctx, server) for server in warned[: progress_views.NAMED]),
        remarked_count=len(warned),
        failed_jobs=tuple(failed_jobs[: progress_views.NAMED]),
        failed_jobs_count=len(failed_jobs),
        low_disks=tuple((low_disks := machines.low_disks(ctx, frozenset(wanted)))[: progress_views.NAMED]),
        low_disks_count=len(low_disks),
        last_backup_age_s=export.age_s(ctx),
        newer_sites=_sites_with_newer_revision(ctx),
        lacks_source=lost.lacks_source or msgspec.UNSET,
        isolated=ctx.deps.is_isolated or msgspec.UNSET,
        lost_secrets=lost.secrets,
        missing_artifacts=tuple(one.name for one in lost.artifacts),
        programs=_count_servers_by_version(ctx, wanted, sites),
        trial=progress_views.confirmation_view(ctx, record) if record and record.awaits_confirmation else None,
        holds=verbs.holds_in_force(ctx)[: progress_views.NAMED],
        dependent_groups=failover_state.coordinator_dependent_groups(shown),
        groups=tuple(groups[:DETAILED]),
        group_counts=dict(collections.Counter(group.state for group in groups)),
        old_workers=tuple((old_workers := _servers_with_old_workers(ctx, wanted, sites))[: progress_views.NAMED]),
        old_workers_count=len(old_workers),
        problems=tuple(problems[:DETAILED]),
        problems_count=len(problems),
        staged_settings=staged_requests.list_running(ctx.root) or msgspec.UNSET,
        staged=0 if following is None else following.version.revision,
        next_revision=following,
        migration=record.id if record is not None and record.migration is not None else "",
    )


def _sites_with_newer_revision(ctx: context.RequestContext) -> dict[str, int]:
    """Return the sites that keep a newer revision after a recovery, unless a rollout is already adopting it."""
    record = ctx.state.latest_rollout.in_progress
    signed = None if record is None else ctx.state.records.get(record.version.revision)
    is_adopting = signed is not None and ctx.master.offers.offer_adopted_by_document(signed.digest) is not None
    return {} if is_adopting else ctx.master.newer_sites


def _require_sites(wanted: Iterable[str], sites: dict[names.SiteName, list[names.ServerId]]) -> None:
    for site in wanted:
        if site not in sites:
            hint = findings.suggest(site[:64], list(sites), "run `tiercast sites` to see the existing sites")
            raise errors.NotFoundError(f"there is no site {site[:64]}", hint=hint)


def _servers_with_old_workers(
    ctx: context.RequestContext, wanted: Iterable[str], sites: dict[names.SiteName, list[names.ServerId]]
) -> list[str]:
    """Return the servers of these sites that last reported a worker process of an older version."""
    view = ctx.convergence
    servers = (server for site in wanted for server in sites[names.SiteName(site)])
    return sorted(view.targets[one].name for one in servers if (ack := view.facts[one].ack) and ack.workers)


def _count_servers_by_version(
    ctx: context.RequestContext, wanted: Iterable[str], sites: dict[names.SiteName, list[names.ServerId]]
) -> dict[str, int]:
    """Return the number of servers for each Tiercast version."""
    facts = ctx.convergence.facts
    linked = (facts[server] for site in wanted for server in sites[names.SiteName(site)] if facts[server].links)
    counts = collections.Counter(item.ack.program for item in linked if item.ack is not None)
    return {version: counts[version] for version in sorted(counts, key=program.sort_key)}


def _servers_with_warnings(ctx: context.RequestContext, sites: frozenset[str]) -> list[names.ServerId]:
    """Return the converged servers of these sites that have a warning, sorted by name. No other part of the
    response lists these servers.
    """
    observed = ctx.convergence
    result = [
        server
        for server in observed.servers_with_warnings()
        if observed.facts[server].sync is convergence.Sync.CONVERGED and observed.targets[server].site in sites
    ]
    return sorted(result, key=lambda server: observed.targets[server].name)


def coordinator(ctx: context.RequestContext) -> str:
    return "needs recovery" if ctx.recovery else "active"


class _ListingBudget:
    """Limits how many servers a status response lists by name."""

    def __init__(self, count: int) -> None:
        self._count = count
        self.left_out = 0

    def limit(self, servers: list[names.ServerId]) -> list[names.ServerId]:
        listed = servers[: self._count]
        self._count -= len(listed)
        self.left_out += len(servers) - len(listed)
        return listed


def _site_view(
    ctx: context.RequestContext,
    site: names.SiteName,
    sites: dict[names.SiteName, list[names.ServerId]],
    wanted: tuple[base.Status, _ListingBudget],
) -> base.SiteView:
    request, budget = wanted
    observed, servers = ctx.convergence, sites[site]
    counted = collections.Counter(observed.facts[server].sync for server in servers)
    worst = min(counted, key=progress_views.RANK.__getitem__, default=convergence.Sync.CONVERGED)
    counts = {str(sync): number for sync, number in counted.items()}
    listed: list[names.ServerId] = []
    if request.details or request.not_converged:
        candidates = [s for s in servers if not (request.not_converged and is_converged_without_warning(ctx, s))]
        candidates.sort(key=lambda s: (progress_views.RANK[observed.facts[s].sync], observed.targets[s].name))
        listed = budget.limit(candidates)
    download = (
        "" if worst is convergence.Sync.CONVERGED else usage.download_progress_by_site(ctx, servers).get(site, "")
    )
    offline = [server for server in servers if not observed.facts[server].links]
    owes = "; ".join(
        filter(
            None,
            (_describe_interrupted_servers(ctx, offline), restart_status.describe_for_site(ctx, offline)),
        )
    )
    each = {server: health.server_condition(ctx, server) for server in servers}
    ready = [server for server, condition in each.items() if condition.is_ready]
    return base.SiteView(
        site,
        str(worst),
        counts,
        tuple(server_view(ctx, server) for server in listed),
        download,
        owes,
        *conditions.combine_for_site(each.values()),
        ready=len(ready),
        waiting=sum(observed.facts[server].sync is convergence.Sync.HELD for server in ready),
        not_installed=sum(condition.presence == conditions.NOT_INSTALLED for condition in each.values()),
        old_settings=old_settings.explain(ctx, site, servers) or msgspec.UNSET,
    )


def _describe_interrupted_servers(ctx: context.RequestContext, servers: Iterable[names.ServerId]) -> str:
    """Name those of the servers that disconnected before they had reported the result of a revision."""
    observed = ctx.convergence
    lost = sorted(observed.targets[one].name for one in servers if observed.facts[one].sync is convergence.Sync.LOST)
    return f"{wording.listing(lost)} disconnected while applying a revision, with an unknown result" if lost else ""


def is_converged_without_warning(ctx: context.RequestContext, server: names.ServerId) -> bool:
    """Return whether the server has converged and has no warning about its identity."""
    return ctx.convergence.is_converged_without_warning(server)


def _expelled(ctx: context.RequestContext) -> tuple[objects.Admission, ...]:
    """Return the expelled servers, most recent first."""
    admissions = [admission.content for admission in ctx.state.content.admissions.values()]
    expelled = [admission for admission in admissions if admission.state is objects.AdmissionState.EXPELLED]
    return tuple(sorted(expelled, key=lambda admission: admission.serial, reverse=True))


def _expelled_view(ctx: context.RequestContext, admission: objects.Admission) -> base.ServerView:
    is_replaced = admission.name in membership.by_name(ctx.state.content)
    return base.ServerView(
        admission.name,
        "",
        "expelled",
        "none",
        "",
        False,
        states.REPLACED if is_replaced else "its identity is revoked",
        None,
        id=admission.server_id,
    )


def server_view(ctx: context.RequestContext, server: names.ServerId) -> base.ServerView:
    """Describe the state of one server that must acknowledge the active revision."""
    observed = ctx.convergence
    facts, target = observed.facts[server], observed.targets[server]
    ack, linked = facts.report, bool(facts.links)
    roles, later = ctx.state.expanded.by_server.get(target.name, ()), _later_revisions(ctx, ack)
    return base.ServerView(
        server=target.name,
        site=target.site,
        sync=str(facts.sync),
        level="none" if ack is None else ack.level.label,
        revision="" if ack is None else str(ack.version),
        linked=linked,
        reason=progress_views.reason(ctx, server),
        since_s=None if linked and facts.sync is convergence.Sync.CONVERGED else progress_views.since_s(ctx, server),
        roles=tuple(sorted(role.name for role in roles if role.enabled)),
        program="" if ack is None else ack.program,
        old_workers={
            one.node: one.program or features.release(one.max_protocol) for one in (ack.workers if ack else ())
        },
        parent=_last_relay_name(ctx, facts.links),
        **health.server_condition(ctx, server)._asdict(),
        application_revisions={name: str(version) for name, version in later.items()} or msgspec.UNSET,
        release_names=(ack and release_names.of_versions(ctx, {"": ack.version, **later})) or msgspec.UNSET,
        old_settings=old_settings.explain(ctx, target.site, [server]) or msgspec.UNSET,
    )


def _later_revisions(ctx: context.RequestContext, ack: messages.AckState | None) -> dict[str, names.Version]:
    """Return the revision of each application that is ahead of the oldest one on its server."""
    if ack is None or not ack.applications:
        return {}
    known = {name for part in ack.applications for name in part.applications}
    known.update(tracks.application_names(ctx.root.state))
    versions = {name: by_application.ack_for_applications(ack, (name,)).version for name in sorted(known)}
    return {name: version for name, version in versions.items() if version != ack.version}


def _last_relay_name(ctx: context.RequestContext, links: Iterable[names.LinkId]) -> str:
    """Return the name of the site relay through which a server has most recently connected, or an empty string if
    the server is connected directly to the coordinator.
    """
    children = ctx.master.publisher.children
    hellos = [children[link].hello for link in links if link in children]
    return hellos[-1].name if hellos and hellos[-1].kind is messages.ChildKind.IC else ""


# --- one server -----------------------------------------------------------------------------------------------------


async def describe(ctx: context.RequestContext, _caller: context.Caller, request: base.Describe) -> base.Described:
    """Request the server's own status over its connection. Raises `NotFoundError` if there is no such server."""
    by_id = ctx.state.content.admissions.get(names.ServerId(request.server))  # as in `server expel ID`
    is_current = by_id is not None and by_id.content.state is not objects.AdmissionState.EXPELLED
    name = by_id.content.name if by_id is not None and is_current else names.ServerName(request.server)
    summary, server = _find_server_view(ctx, name)
    address, status = _address(ctx, name), await ctx.servers.try_call(operations.STATUS, server, None)
    if not isinstance(status, server_requests.Failure):
        await machines.refresh(ctx, (server,), MACHINE_S)
    summary = msgspec.structs.replace(summary, machine=machines.last_known(ctx, server) or msgspec.UNSET)
    in_store = untaken.untaken_backlog(ctx, name) or msgspec.UNSET
    if isinstance(status, server_requests.Failure):
        reason = f"the status request to the server failed: {status.code}"
        outbox = backlogs.unreachable_server_backlog(ctx, server) or msgspec.UNSET
        return base.Described(
            summary,
            address,
            boot=0,
            accepted="",
            parent="",
            nodes=(),
            reason=reason,
            outbox=outbox,
            untaken=in_store,
        )
    nodes = msgspec.convert(msgspec.to_builtins(status.nodes), tuple[base.NodeView, ...])
    return base.Described(
        server=summary,
        address=address,
        boot=status.boot,
        accepted=status.accepted,
        parent=status.parent,
        nodes=nodes and await _with_restart_counts(ctx, server, nodes),
        reason="",
        outbox=backlogs.of_server(ctx, server) or msgspec.UNSET,
        untaken=in_store,
    )


async def _with_restart_counts(
    ctx: context.RequestContext, server: names.ServerId, nodes: tuple[base.NodeView, ...]
) -> tuple[base.NodeView, ...]:
    """Add the restart counts of the programs."""
    known = await histories.fetch_exit_history(ctx, server)
    replace = msgspec.structs.replace
    return tuple(
        replace(
            node,
            roles=tuple(replace(one, program=histories.summarize_history(known.get(one.role))) for one in node.roles),
        )
        for node in nodes
    )


def _unknown_server_hint(ctx: context.RequestContext, name: str) -> str:
    """Return a hint for an unknown server name. If the name belongs to something other than a server, the hint says
    so. Otherwise, the hint suggests a similar server name.
    """
    known = [item.name for item in ctx.convergence.targets.values()]
    return other_names.lookup_command_hint(ctx.state.document, name, None) or findings.suggest(
        name, known, "run `tiercast servers` to see the existing servers"
    )


def _find_server_view(ctx: context.RequestContext, name: names.ServerName) -> tuple[base.ServerView, names.ServerId]:
    observed = ctx.convergence
    for server, target in observed.targets.items():
        if target.name == name:
            return server_view(ctx, server), server
    admission = membership.by_name(ctx.state.content).get(name)
    if admission is None:
        raise errors.NotFoundError(f"there is no server {name[:64]}", hint=_unknown_server_hint(ctx, name[:64]))
    return unplaced.view(ctx, admission), admission.server_id


def _address(ctx: context.RequestContext, name: names.ServerName) -> str:
    known = ctx.state.document.servers.get(name)
    placed = known is not None and topology.placement_of(ctx.state.document, name) is not None
    return expansion.control_address(known) if known is not None and placed else ""
