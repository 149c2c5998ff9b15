"""Metrics of the whole system, from the state in memory, and those of one server, asked of it.

Law: no metric of the system has a label per server, so that their number grows only with the sites, the role types and
the scheduled jobs.
"""

import contextlib
from collections import Counter
from collections.abc import Iterator

import anyio
import msgspec

from coordinator import errors, limits, names, program
from coordinator.apitypes import views
from coordinator.mic.jobs import listing
from coordinator.mic.programs import places
from coordinator.mic.request import context
from coordinator.mic.request import rollout as request_rollout
from coordinator.mic.servers import unplaced
from coordinator.mic.views import lists, status
from coordinator.propagation import convergence
from coordinator.propagation.parent import requests
from coordinator.store import port
from coordinator.support import measurements
from coordinator.trust import certificates

COUNTED = 200  # servers asked for one answer; the next answer goes on with the others
COUNTED_AT_ONCE = 16  # a quarter of what one link takes
COUNTED_WITHIN_S = 1.0  # Prometheus waits 10 s by default

_value, _values, _labelled = measurements.value, measurements.values, measurements.labelled
_ROLE_STATES = ("ready", "starting", "degraded", "failed", "unknown")
ROLE_STATES_BY_WORD = {
    "ready": "ready",
    "degraded": "degraded",
    "failed": "failed",
    "refused": "failed",
    "reverted": "failed",
    **dict.fromkeys(("pending", "unknown", "lost", "stranded", "stale", "parked", "maintenance"), "unknown"),
}
"""The states of `tiercast roles` as one of `_ROLE_STATES`; what is missing is starting."""


async def metrics(
    ctx: context.RequestContext, caller: context.Caller, request: views.Metrics
) -> views.MetricsView:
    """Those of the system, or of the server that is named. Raises `NotFoundError`, `UnreachableError`, `RefusedError`."""
    if request.server:
        return views.MetricsView(await _of_server(ctx, names.ServerName(request.server)))
    await _count(ctx)
    roles = await lists.roles(ctx, caller, views.Roles(limit=1))
    store = await ctx.store.status()
    return views.MetricsView(
        (
            *_of_mic(ctx),
            *_of_servers(ctx),
            *_of_rollout(ctx),
            _of_roles(roles),
            *_of_programs(ctx),
            *listing.metrics(ctx),
            *_of_store(ctx, store),
        )
    )


# --- one server -------------------------------------------------------------------------------------------------------


async def _of_server(ctx: context.RequestContext, name: names.ServerName) -> tuple[measurements.Family, ...]:
    server = places.server(ctx, name)
    code, data = await ctx.ask(server, requests.METRICS)
    if code in places.AWAY:
        raise errors.UnreachableError(
            f"{name} does not answer now ({code})", hint=f"tiercast describe {name}"
        )
    if code:
        runs = places.version(ctx, server) or "0.1.0"
        raise errors.RefusedError(
            f"{name} runs Tiercast {runs}, which cannot show its metrics", hint=f"upgrade {name} first"
        )
    try:
        families = msgspec.json.decode(data, type=tuple[measurements.Family, ...])
    except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
        raise errors.ProtocolError(f"the answer of {name} cannot be read") from wrong
    return tuple(family for family in families if family.usable)


async def _count(ctx: context.RequestContext) -> None:
    """Ask servers whose acks have changed how often programs were restarted there, as many as there is time for."""
    facts, totals = ctx.master.convergence.facts, ctx.counts
    room = anyio.CapacityLimiter(COUNTED_AT_ONCE)

    async def count(server: names.ServerId) -> None:
        async with room:
            ack = facts[server].ack
            code, data = await ctx.ask(server, requests.COUNTS)
            now = ctx.clock.monotonic()
            if ack is None or code in places.AWAY:
                totals.missed(server, now)
                return
            counts = measurements.Counts()
            if not code:  # a server of an older release does not know
                with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):
                    counts = msgspec.json.decode(data, type=measurements.Counts)
            totals.take(server, ack.epoch, counts, now)

    with anyio.move_on_after(COUNTED_WITHIN_S):
        async with anyio.create_task_group() as tasks:
            for server in totals.due(facts, ctx.clock.monotonic())[:COUNTED]:
                tasks.start_soon(count, server)


# --- the system -------------------------------------------------------------------------------------------------------


def _of_mic(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    yield _values("mic_info", "The active MIC", "program", {program.VERSION: 1})
    yield _value(
        "mic_term", "Rises when another MIC becomes active", 0 if ctx.office is None else ctx.office.term
    )
    yield _value("mic_needs_recovery", "Whether MIC refuses changes until a recovery", bool(ctx.recovery))
    yield _values("queue_length", "Requests that wait in the active MIC", "queue", ctx.queues)


def _of_servers(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    picture, now = ctx.master.convergence, ctx.clock.monotonic()
    counts = Counter(picture.facts[server].sync for server in picture.asked)
    counts[convergence.Sync.PARKED] = len(unplaced.admissions(ctx))
    states: dict[str, float] = {str(sync): counts[sync] for sync in convergence.Sync}
    yield _values("servers", "Servers by state, as in `tiercast status`", "state", states)
    asked: dict[str, float] = {}
    ready: dict[str, float] = {}
    contact: dict[str, float] = {}
    for site, servers in status.by_site(ctx).items():
        if servers:
            facts = [picture.facts[server] for server in servers]
            asked[site] = len(facts)
            ready[site] = sum(one.sync is convergence.Sync.CONVERGED for one in facts)
            contact[site] = min(0.0 if _is_heard(one) else max(0.0, now - one.since) for one in facts)
    yield _values("site_servers", "Servers of a site", "site", asked)
    yield _values("site_servers_ready", "Servers of a site that run what they should", "site", ready)
    text = "Time since MIC heard the last server of a site; 0 while one is linked or in maintenance"
    yield _values("site_contact_age_seconds", text, "site", contact)


def _is_heard(facts: convergence.Facts) -> bool:
    """Or excused."""
    return bool(facts.links) or facts.sync is convergence.Sync.MAINTENANCE


def _of_rollout(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    picture, target = ctx.master.convergence, ctx.state.version
    linked = (picture.facts[server] for server in picture.asked)
    known = [one.ack.version.revision for one in linked if one.links and one.ack is not None]
    yield _value("revision_active", "The active revision: what servers should run", target.revision)
    running = min(known, default=target.revision)
    yield _value("revision_running", "The oldest revision that a linked server follows", running)
    held = ctx.state.rollouts.get(ctx.state.rollout)
    if held is None:
        return
    shown = request_rollout.now(ctx, held)
    states: dict[str, float] = {str(one): one == shown.state for one in convergence.RolloutState}
    yield _values("rollout_state", "1 for the state of the active revision's rollout", "state", states)
    text = "Time from the activation to the last ack, or until now"
    yield _value("rollout_duration_seconds", text, request_rollout.elapsed_s(ctx, held))
    numbers: dict[str, float] = {"ready": shown.ready, "reachable": shown.reachable, "asked": shown.asked}
    yield _values("rollout_servers", "Servers of the active revision's rollout", "count", numbers)


def _of_roles(roles: views.RolesView) -> measurements.Family:
    counts = {(kind, state): 0 for kind in roles.counts for state in _ROLE_STATES}
    for kind, some in roles.counts.items():
        for word, number in some.items():
            counts[kind, ROLE_STATES_BY_WORD.get(word, "starting")] += number
    numbers = [({"type": kind, "state": state}, number) for (kind, state), number in counts.items()]
    return _labelled("roles", "Enabled roles by type and state", numbers)


def _of_programs(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    text = "Restarts of roles' programs by reason, since this MIC is active"
    yield _values("program_restarts_total", text, "reason", dict(ctx.counts.restarts))
    ends = {"authority": certificates.validity(ctx.deps.authority.ca_pem)[1]}
    if first := ctx.counts.certificate_until(ctx.master.convergence.asked):
        ends["server"] = first
    text = "When the authority's certificate ends, and the first of the servers'"
    yield _values("certificate_end_timestamp_seconds", text, "certificate", ends)


def _of_store(ctx: context.RequestContext, store: port.StoreStatus) -> Iterator[measurements.Family]:
    """Without what the engine does not tell."""
    yield _value("store_alarms", "Problems that `tiercast store status` names", len(store.alarms))
    yield _value("store_revision", "Rises with every write", store.revision)
    if not store.hidden:
        yield _value("store_members", "Members of the store", len(store.members))
        yield _value("store_size_bytes", "Keys and values in the store", store.size_bytes)
    matched = [one.matched for one in store.members if one.matched is not None]
    if matched:
        text = "Entries that the last member lacks"
        yield _value("store_lag_entries", text, max(0, store.committed - min(matched)))
        silent = max(one.silent_s or 0.0 for one in store.members)
        yield _value("store_silence_seconds", "Time since the most silent member answered", silent)
    if ctx.kv is not None:
        yield _value("kv_size_bytes", "Users' keys and values", ctx.kv.usage.size_bytes)
        yield _value("kv_quota_bytes", "Room for users' keys and values", limits.KV_QUOTA_BYTES)
