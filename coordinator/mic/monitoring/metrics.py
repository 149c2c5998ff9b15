"""Builds the system's metrics from the state in memory, and fetches a single server's metrics from that server.

No system metric has a label per server, so the number of series grows only with the sites, the role types,
the standby groups, the scheduled jobs, the store's members, the disks that are nearly full, the tokens and the open
problems.
"""

from collections import Counter
from collections.abc import Iterator

from coordinator.keys import followers, limit_usage, streams
from coordinator.keys.outbox import backlogs, untaken
from coordinator.programs import role_lookup
from coordinator.programs.jobs import listing
from coordinator.releases.backup import export
from coordinator.releases.revisions import plan, progress_views
from coordinator.releases.rollout.reports import overview
from coordinator.request import context, health, rollout_history, server_requests
from coordinator.restarts import restart_status
from coordinator.servers import unplaced
from coordinator.state import failover, server_counts
from coordinator.status import lists, machines
from coordinator.status.problems import of_settings, of_system, of_tokens, tracking
from coordinator.store import port
from tiercast.api import group_states, measurements, problems, views
from tiercast_core import names, program
from tiercast_core.propagation import convergence, operations
from tiercast_core.support import conditions, machine_metrics, metric_catalogue
from tiercast_core.trust import certificates

COUNTED = 200  # servers queried for one response; the next response continues with the others
COUNTED_WITHIN_S = 1.0  # Prometheus waits 10 s by default

_LEVELS = {problems.CRITICAL: 2, problems.WARNING: 1}
_ROLE_STATES = ("ready", "starting", "degraded", "failed", "unknown")
ROLE_STATES_BY_WORD = {
    "ready": "ready",
    "held": "ready",
    "degraded": "degraded",
    "failed": "failed",
    "refused": "failed",
    "reverted": "failed",
    **dict.fromkeys(("pending", "unknown", "lost", "stranded", "stale", "parked", "maintenance"), "unknown"),
}
"""Maps the states of `tiercast roles` to `_ROLE_STATES`. Any other state counts as starting."""


async def metrics(ctx: context.RequestContext, caller: context.Caller, request: views.Metrics) -> views.MetricsView:
    """Return the metrics of the system or of the requested server. Raises `NotFoundError` for an unknown server,
    `UnreachableError` if the server does not respond, and `RefusedError` if its version has no metrics.
    """
    if request.server:
        return views.MetricsView(await _server_metrics(ctx, names.ServerName(request.server)))
    if request.machines:
        return views.MetricsView(tuple(machines.metrics(ctx)))
    await _count(ctx)
    roles = await lists.roles(ctx, caller, views.Roles(limit=1))
    store, of_applications = await ctx.store.status(), await overview.metrics(ctx)
    await plan.yield_if_large(ctx.state)
    return views.MetricsView(
        (
            *_coordinator_metrics(ctx),
            *_of_problems(ctx),
            *_server_state_metrics(ctx),
            *_of_rollout(ctx),
            *of_applications,
            _of_roles(roles),
            *_of_programs(ctx),
            *of_tokens.metrics(ctx),
            *_of_groups(ctx),
            *listing.metrics(ctx),
            _of_low_disks(ctx),
            *backlogs.metrics(ctx),
            *untaken.metrics(ctx),
            *_of_store(ctx, store),
            streams.requests_metric(ctx.component(streams.DirectService).requests),
        )
    )


# --- one server -------------------------------------------------------------------------------------------------------


async def _server_metrics(ctx: context.RequestContext, name: names.ServerName) -> tuple[measurements.Family, ...]:
    server = role_lookup.server(ctx, name)
    families = [family for family in await ctx.servers.call(operations.METRICS, server, None) if family.is_valid]
    if reading := machines.last_known(ctx, server):  # only the coordinator can compare the clocks
        families += (
            one for one in machine_metrics.machine_families([({}, reading)]) if one.name.endswith("_offset_seconds")
        )
    return tuple(families)


async def _count(ctx: context.RequestContext) -> None:
    """Update the restart metrics by polling the servers that are due. The polling stops after `COUNTED_WITHIN_S`
    seconds.
    """
    facts, totals = ctx.convergence.facts, ctx.component(server_counts.Totals)
    acks = {server: facts[server].ack for server in totals.due_servers(facts, ctx.clock.monotonic())[:COUNTED]}
    targets = {server: (server, None) for server in acks}
    for server, counts in (await ctx.servers.call_each(operations.COUNTS, targets, COUNTED_WITHIN_S)).items():
        ack, now = acks[server], ctx.clock.monotonic()
        failure = counts if isinstance(counts, server_requests.Failure) else None
        if failure is not None and failure.is_abandoned:
            continue  # the server is still due
        if ack is None or (failure is not None and failure.is_temporary):
            totals.record_miss(server, now)
        else:
            totals.record_counts(
                server,
                ack.epoch,
                counts if isinstance(counts, measurements.ServerMetrics) else measurements.ServerMetrics(),
                now,
            )


# --- the system -------------------------------------------------------------------------------------------------------


def _coordinator_metrics(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    yield metric_catalogue.by_label("mic_info", {program.VERSION: 1})
    yield metric_catalogue.value("mic_term", 0 if ctx.leadership is None else ctx.leadership.term)
    yield metric_catalogue.value("mic_needs_recovery", bool(ctx.recovery))
    backup_age_s = export.age_s(ctx)
    yield metric_catalogue.labelled("backup_age_seconds", [] if backup_age_s is None else [({}, backup_age_s)])
    yield metric_catalogue.by_label("queue_length", ctx.queues)


def _server_state_metrics(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    observed, now = ctx.convergence, ctx.clock.monotonic()
    counts = Counter(observed.facts[server].sync for server in observed.targets)
    counts[convergence.Sync.PARKED] = len(unplaced.admissions(ctx))
    states: dict[str, float] = {str(sync): counts[sync] for sync in convergence.Sync}
    yield metric_catalogue.by_label("servers", states)
    targeted: dict[str, float] = {}
    ready: dict[str, float] = {}
    contact: dict[str, float] = {}
    healthy: dict[str, float] = {}
    everywhere: Counter[str] = Counter()
    for site, servers in progress_views.by_site(ctx).items():
        if servers:
            facts = [observed.facts[server] for server in servers]
            targeted[site] = len(facts)
            ready[site] = sum(one.sync is convergence.Sync.CONVERGED for one in facts)
            each = [health.server_condition(ctx, server) for server in servers]
            healthy[site] = sum((one.health, one.presence) == (conditions.HEALTHY, conditions.ONLINE) for one in each)
            everywhere.update(word for condition in each for word in condition)
            ages_s = [
                0.0 if _is_online_or_maintained(one) else max(0.0, now - one.since)
                for one, condition in zip(facts, each, strict=True)
                if condition.presence != conditions.NOT_INSTALLED
            ]
            if ages_s:
                contact[site] = min(ages_s)
    for fact, words in conditions.WORDS.items():
        numbers: dict[str, float] = {word: everywhere[word] for word in words}
        yield metric_catalogue.by_label(f"servers_by_{fact}", numbers)
    yield metric_catalogue.by_label("site_servers_healthy", healthy)
    yield metric_catalogue.by_label("site_servers", targeted)
    yield metric_catalogue.by_label("site_servers_ready", ready)
    yield metric_catalogue.by_label("site_contact_age_seconds", contact)


def _of_problems(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    """Export the problems without their causes, because a cause changes often and may quote a program's output."""
    fields = ("id", "kind", "severity", "site", "server", "role", "summary", "command")
    stable, found = ("id", "kind", "site", "server", "role"), tracking.still_open(ctx)
    yield metric_catalogue.labelled("problem", [(_problem_labels(one, fields), 1) for one in found if not one.silenced])
    yield metric_catalogue.labelled(
        "problem_level",
        [
            (
                _problem_labels(one, stable),
                0 if one.silenced else _LEVELS.get(one.severity, 0),
            )
            for one in found
        ],
    )
    if not followers.collecting_s(ctx):
        rejections = of_settings.find_rejections(ctx, {one.id for one in found})
        yield metric_catalogue.value("settings_rejections", sum(map(len, rejections.values())))


def _problem_labels(problem: problems.OpenProblem, fields: tuple[str, ...]) -> dict[str, str]:
    labels = {field: getattr(problem, field) for field in fields}
    return labels | ({"application": ",".join(problem.applications)} if problem.applications else {})


def _of_low_disks(ctx: context.RequestContext) -> measurements.Family:
    disks = [
        ({"site": low.site, "server": low.server, "mount": low.disk.mount}, low.disk.free_bytes)
        for low in machines.low_disks(ctx)
    ]
    return metric_catalogue.labelled("low_disk_free_bytes", disks)


def _of_groups(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    groups = [({"site": one.site, "group": one.group}, one) for one in ctx.component(failover.FailoverState).states()]
    if not groups:
        return
    yield metric_catalogue.labelled(
        "group_state",
        [
            ({**labels, "state": state}, one.state == state)
            for labels, one in groups
            for state in group_states.WORST_FIRST
        ],
    )
    yield metric_catalogue.labelled(
        "group_active_info",
        [({**labels, "role": one.active, "server": one.active_server}, 1) for labels, one in groups if one.active],
    )
    yield metric_catalogue.labelled(
        "group_voters", [(labels, len(one.voters) + one.coordinator_votes) for labels, one in groups]
    )


def _is_online_or_maintained(facts: convergence.Facts) -> bool:
    """Return whether the server is connected or in maintenance."""
    return bool(facts.links) or facts.sync is convergence.Sync.MAINTENANCE


def _of_rollout(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    observed, target = ctx.convergence, ctx.state.version
    linked = (observed.facts[server] for server in observed.targets)
    known = [one.ack.version.revision for one in linked if one.links and one.ack is not None]
    yield metric_catalogue.value("revision_active", target.revision)
    running = min(known, default=target.revision)
    yield metric_catalogue.value("revision_running", running)
    rollout = ctx.state.rollouts.get(ctx.state.rollout)
    if rollout is None:
        return
    current = rollout_history.with_current_state(ctx, rollout)
    states: dict[str, float] = {str(one): one == current.state for one in convergence.RolloutState}
    yield metric_catalogue.by_label("rollout_state", states)
    yield metric_catalogue.value("rollout_waiting_for_window", restart_status.all_wait_for_windows(ctx))
    yield metric_catalogue.value("rollout_duration_seconds", rollout_history.elapsed_s(ctx, rollout))
    numbers: dict[str, float] = {
        "ready": current.ready,
        "reachable": current.reachable,
        "asked": current.asked,
    }
    yield metric_catalogue.by_label("rollout_servers", numbers)


def _of_roles(roles: views.RolesView) -> measurements.Family:
    counts = {(kind, state): 0 for kind in roles.counts for state in _ROLE_STATES}
    for kind, by_state in roles.counts.items():
        for role_state, number in by_state.items():
            counts[kind, ROLE_STATES_BY_WORD.get(role_state, "starting")] += number
    numbers = [({"type": kind, "state": state}, number) for (kind, state), number in counts.items()]
    return metric_catalogue.labelled("roles", numbers)


def _of_programs(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    yield metric_catalogue.by_label("program_restarts_total", dict(ctx.component(server_counts.Totals).restarts))
    expiries = {"authority": certificates.validity(ctx.deps.authority.ca_pem)[1]}
    if first := ctx.component(server_counts.Totals).certificate_until(ctx.convergence.targets):
        expiries["server"] = first
    yield metric_catalogue.by_label("certificate_end_timestamp_seconds", expiries)


def _of_store(ctx: context.RequestContext, store: port.StoreStatus) -> Iterator[measurements.Family]:
    """Yield the store's metrics, omitting those that its backend does not report."""
    yield metric_catalogue.value("store_alarms", len(store.alarms))
    yield metric_catalogue.value("store_revision", store.revision)
    if not store.hidden:
        yield metric_catalogue.value("store_members", len(store.members))
        yield metric_catalogue.value("store_size_bytes", store.size_bytes)
    if store.space is not None:
        yield metric_catalogue.value("store_database_bytes", store.space.file_bytes)
        yield metric_catalogue.value("store_database_quota_bytes", store.space.quota_bytes)
    if isinstance(ctx.store, port.External):
        yield metric_catalogue.value("store_slow_response_seconds", ctx.store.slow_s)
    syncs = [
        ({"member": of_system.member_server(ctx, one) or one.member}, one.sync_s)
        for one in store.members
        if one.sync_s is not None
    ]
    if syncs:
        yield metric_catalogue.labelled("store_sync_seconds", syncs)
    matched = [one.matched for one in store.members if one.matched is not None]
    if matched:
        yield metric_catalogue.value("store_lag_entries", max(0, store.committed - min(matched)))
        silent = max(one.silent_s or 0.0 for one in store.members)
        yield metric_catalogue.value("store_silence_seconds", silent)
    if ctx.kv is not None:
        yield metric_catalogue.value("kv_keys", ctx.kv.usage.total_keys)
        yield metric_catalogue.value("kv_quota_keys", ctx.kv.usage.quota_keys)
        yield metric_catalogue.value("kv_size_bytes", ctx.kv.usage.total_bytes)
        yield metric_catalogue.value("kv_quota_bytes", ctx.kv.usage.quota_bytes)
    yield from limit_usage.metrics(limit_usage.measure_coordinator(ctx))
