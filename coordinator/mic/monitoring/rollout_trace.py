"""Breaks down the duration of a rollout by tier, and identifies the slowest server.

The coordinator knows when each server reported that it was ready. Acks carry no timing data. Instead, the
coordinator picks the slowest server in each of the slowest sites, and asks that server and its site relay how long
they took.

Only durations that were each measured on a single machine are compared, never the clocks of two machines. Time that
no machine accounts for is attributed to the network.
"""

import collections
from collections.abc import Iterable, Sequence

import msgspec

from coordinator.releases.revisions import revision_traces
from coordinator.request import context, rollout_history, server_requests
from coordinator.state import records
from tiercast import errors
from tiercast.api import traces
from tiercast_core import names
from tiercast_core.host import logs
from tiercast_core.propagation import convergence, operations, stopwatch
from tiercast_core.propagation.protocol import messages
from tiercast_core.support import trace_context

DETAILED = 20  # sites whose slowest server is queried
REQUEST_TIMEOUT_S = 2.0
_RUNNING = convergence.RolloutState.RUNNING
_LOG = logs.Log("mic")


class CriticalPath(msgspec.Struct, frozen=True):
    """The timings of a revision's path to the slowest server of a site. They consist of the time at which the
    coordinator received the server's ack, and the durations that the server and its site relay measured.
    """

    server: str
    heard_ms: float
    ic: str = ""
    at_ic: stopwatch.Timings | None = None
    at_server: stopwatch.Timings | None = None


def steps(way: CriticalPath) -> tuple[traces.Step, ...]:
    """Break down how long a revision took to reach one server. The result lists consecutive steps, such as the
    network, the site relay and the start of roles. The steps add up to the time that the coordinator waited for the
    server.
    """
    left, result = way.heard_ms, list[traces.Step]()

    def step(tier: str, name: str, phase: str, took_ms: float) -> None:
        nonlocal left
        took_ms = min(max(took_ms, 0.0), left)
        left -= took_ms
        result.append(traces.Step(tier, name, phase, took_ms))

    ic, server = way.at_ic, way.at_server
    if ic is not None:
        step("ic", way.ic, "link", way.heard_ms - ic.ready_ms)
        step("ic", way.ic, "store", ic.stored_ms)
    if server is None:
        step("server", way.server, "all", left)
        return tuple(result)
    step("server", way.server, "link", left - server.ready_ms)
    step("server", way.server, "store", server.stored_ms)
    step("role", server.last or way.server, "start", left)
    return tuple(result)


async def trace(ctx: context.RequestContext, _caller: context.Caller, request: traces.Trace) -> traces.TraceView:
    """Return the stored trace of a finished rollout, or the trace so far of a running one. Raises `NotFoundError`
    if the revision has no trace.
    """
    entry = rollout_history.find(ctx, request.rollout)
    stored_trace = await revision_traces.of_revision(ctx, entry.version.revision)
    if stored_trace is not None and stored_trace.view:
        return msgspec.json.decode(stored_trace.view, type=traces.TraceView)
    if not _is_tracked(ctx, entry):
        raise errors.NotFoundError(
            f"revision {entry.version.revision} has no trace: before its rollout ended, either a newer revision "
            "replaced it or another coordinator became the leader",
            hint=f"to see its outcome, run `tiercast rollout status {entry.version.revision}`",
        )
    return await _build_trace(ctx, entry, stored_trace or records.Trace())


class _LastStoredTrace:
    """Remembers which rollout's trace was stored last, and the state that the rollout had at that time."""

    rollout = ""
    state = ""


async def reconcile(ctx: context.RequestContext) -> None:
    """Store the trace of the active rollout when the rollout ends. If some servers were offline, store the trace
    again after those servers have caught up.
    """
    active, stored = ctx.state.rollouts.get(ctx.state.rollout), ctx.component(_LastStoredTrace)
    if active is None or not _is_tracked(ctx, active):
        return
    state = str(rollout_history.with_current_state(ctx, active).state)
    has_completed = state == convergence.RolloutState.CONVERGED and stored.state != state
    if state != _RUNNING and (stored.rollout != active.id or has_completed):
        stored.rollout, stored.state = active.id, state
        await _store_trace(ctx, active)


async def _store_trace(ctx: context.RequestContext, entry: records.Rollout) -> None:
    revision = entry.version.revision
    try:
        trace_record = await revision_traces.of_revision(ctx, revision) or records.Trace()
        view = await _build_trace(ctx, entry, trace_record)
        async with ctx.write_lock:
            if revision in ctx.state.records:
                put = revision_traces.finish_operation(revision, trace_record, view)
                await ctx.commit(context.Change((put,), ctx.state))
    except errors.TiercastError as problem:  # an error of the store ends this MIC elsewhere
        _LOG.warning("could not store the rollout trace", revision=revision, reason=problem.message)


def _is_tracked(ctx: context.RequestContext, entry: records.Rollout) -> bool:
    """Return whether this coordinator activated the revision and is still tracking its rollout."""
    return rollout_history.is_active(ctx, entry) and entry.id in ctx.rollout_progress.activated_at


async def _build_trace(ctx: context.RequestContext, entry: records.Rollout, begun: records.Trace) -> traces.TraceView:
    now = rollout_history.with_current_state(ctx, entry)
    commit_ms = max(0.0, ctx.convergence.activated - ctx.rollout_progress.activated_at[entry.id]) * 1000
    sites, slowest = _sites_slowest_first(ctx)
    critical_paths = await _request_timings(
        ctx, entry.version, [slowest[names.SiteName(site.site)] for site in sites[:DETAILED]]
    )
    sites = [
        msgspec.structs.replace(site, steps=steps(critical_paths[site.slowest]))
        if site.slowest in critical_paths
        else site
        for site in sites
    ]
    first: tuple[traces.Step, ...] = (traces.Step("mic", ctx.deps.server, "commit", commit_ms),)
    if begun.plan_ms >= 0:
        first = (traces.Step("mic", ctx.deps.server, "plan", begun.plan_ms), *first)
    critical = first + (sites[0].steps if sites else ())
    return traces.TraceView(
        rollout=entry.id,
        version=entry.version,
        state=str(now.state),
        started=entry.started,
        total_ms=sum(step.took_ms for step in critical),
        critical=critical,
        sites=tuple(sites),
        traceparent=trace_context.rollout_header(begun.cause, entry.id),
        caused_by=begun.cause,
    )


def _sites_slowest_first(
    ctx: context.RequestContext,
) -> tuple[list[traces.SiteTrace], dict[names.SiteName, names.ServerId]]:
    """Return the sites that have a ready server, slowest first, and the slowest server of each site."""
    observed = ctx.convergence
    ready = collections.defaultdict[names.SiteName, dict[float, list[names.ServerId]]](dict)
    others = collections.Counter[names.SiteName]()
    converged = convergence.Sync.CONVERGED
    for server, facts in observed.facts.items():  # few steps for each of 10,000 servers
        target = facts.asked
        if target is None:
            continue
        if facts.sync is converged and facts.links:
            since, times = facts.since, ready[target.site]
            if since in times:  # as most: an IC reports many at once
                times[since].append(server)
            else:
                times[since] = [server]
        else:
            others[target.site] += 1
    result, slowest = [], {}
    for site, times in ready.items():
        first, since = min(times), max(times)
        first_ms, last_ms = (max(0.0, at - observed.activated) * 1000 for at in (first, since))
        last = slowest[site] = max(times[since])
        name, count = observed.targets[last].name, sum(map(len, times.values()))
        result.append(traces.SiteTrace(site, count + others[site], count, first_ms, last_ms, name))
    return sorted(result, key=lambda one: (-one.last_ms, one.site)), slowest


async def _request_timings(
    ctx: context.RequestContext, version: names.Version, servers: Sequence[names.ServerId]
) -> dict[str, CriticalPath]:
    """Ask these servers and their site relays how long they took to process a revision, and return the timings by
    server name. Timings that arrive too late are omitted.
    """
    observed = ctx.convergence
    critical_paths: dict[str, CriticalPath] = {}

    targets: dict[tuple[str, str], tuple[server_requests.Peer, stopwatch.TraceRequest]] = {}
    for server in servers:
        facts, name = observed.facts[server], observed.targets[server].name
        link, ic = _relay(ctx, facts.links)
        critical_paths[name] = CriticalPath(name, max(0.0, facts.since - observed.activated) * 1000, ic)
        targets[name, "at_server"] = (server, stopwatch.TraceRequest(version))
        if link is not None:
            targets[name, "at_ic"] = (link, stopwatch.TraceRequest(version, server))
    for (server_name, field), took in (
        await ctx.servers.call_each(operations.TRACE, targets, REQUEST_TIMEOUT_S)
    ).items():
        if isinstance(took, stopwatch.Timings):
            critical_paths[server_name] = msgspec.structs.replace(critical_paths[server_name], **{field: took})
    return critical_paths


def _relay(ctx: context.RequestContext, links: Iterable[names.LinkId]) -> tuple[names.LinkId | None, str]:
    """Return the site relay that the server is connected through, if any."""
    children = ctx.master.publisher.children
    for link in reversed(list(links)):
        if link in children and children[link].hello.kind is messages.ChildKind.IC:
            return link, children[link].hello.name
    return None, ""
