"""Keeps the runs that wait for offline servers, and sends each run when its server has returned.

A run is sent only if its requester still has the right to start it. Every run that leaves the queue without being
sent causes an event.
"""

from collections.abc import Collection, Sequence

import anyio.abc
import msgspec

from coordinator.auth import requesters
from coordinator.programs import role_lookup
from coordinator.programs.jobs import job_events, servers
from coordinator.releases.revisions import active_grants
from coordinator.request import context, permissions, visibility
from coordinator.state import job_table
from coordinator.store import commands
from tiercast import errors
from tiercast.api import base, job_messages, jobs, routes
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import applications
from tiercast_core.propagation.protocol import by_application, messages

EXPIRED = "expired"


class _Deliveries:
    """The attempts to send queued runs. All entries are keyed by run and role."""

    def __init__(self) -> None:
        self.next_attempt: dict[tuple[str, str], float] = {}
        self.sent: set[tuple[str, str]] = set()
        self.confirmed: set[tuple[str, str]] = set()
        self.denied: dict[tuple[str, str], str] = {}
        """The runs that must not start, each with the reason."""

    def forget_run(self, key: tuple[str, str]) -> None:
        self.next_attempt.pop(key, None)
        self.denied.pop(key, None)
        for keys in (self.sent, self.confirmed):
            keys.discard(key)


async def add(
    ctx: context.RequestContext,
    caller: context.Caller,
    run: str,
    missed: Sequence[servers.Job],
    request: jobs.StartRuns,
) -> None:
    """Queue a run of the jobs in `missed` for the time that the request gives."""
    if not missed:
        return
    wall = ctx.clock.wall()
    requester = await requesters.from_person(ctx.store, caller.person, wall)
    placed = {job.role: job.server for job in missed}
    queued = job_table.QueuedRequest(
        run, caller.name, wall + request.when_back_s, placed, requester, dict(request.parameters)
    )
    async with ctx.write_lock:
        await ctx.commit(context.Change((_put(queued),), ctx.state))
        servers.cached_table(ctx).queue[run] = queued


def deliver(ctx: context.RequestContext, placed: Sequence[servers.Job], tasks: anyio.abc.TaskGroup) -> None:
    """Start sending the queued runs whose servers are connected and have processed the active revision."""
    for queued in tuple(servers.cached_table(ctx).queue.values()):
        if ctx.clock.wall() < queued.until:
            _deliver_run(ctx, queued, placed, tasks)


def _deliver_run(
    ctx: context.RequestContext,
    queued: job_table.QueuedRequest,
    placed: Sequence[servers.Job],
    tasks: anyio.abc.TaskGroup,
) -> None:
    deliveries, now = ctx.component(_Deliveries), ctx.clock.monotonic()
    due = [
        job
        for job in placed
        if queued.servers.get(job.role) == job.server
        and now >= deliveries.next_attempt.get((queued.run, job.role), now)
        and _has_active_revision(ctx, job)
    ]

    async def send() -> None:
        startable = await _startable_jobs(ctx, queued, due)
        keys = {job: (queued.run, job.role) for job in due}
        waiting = [job for job in due if keys[job] in deliveries.next_attempt]  # not cancelled in the meantime
        allowed = [job for job in waiting if job in startable]
        reason = f"{queued.author} may no longer start it"
        deliveries.denied |= {keys[job]: reason for job in waiting if job not in allowed}
        deliveries.sent.update(keys[job] for job in allowed)
        failures = await servers.start(ctx, allowed, queued.run, queued.parameters, job_table.RETRY_S)
        deliveries.confirmed.update(keys[job] for job in allowed if failures[job] is None)
        deliveries.denied |= {
            keys[job]: f"the server rejected its parameters: {failure.detail}"
            for job, failure in failures.items()
            if failure is not None and failure.code == job_messages.BAD_PARAMETERS
        }

    deliveries.next_attempt |= {(queued.run, job.role): now + job_table.RETRY_S for job in due}
    if due:
        tasks.start_soon(send)


def _has_active_revision(ctx: context.RequestContext, job: servers.Job) -> bool:
    """Return whether the job's server is connected, and the job's application has processed the active revision. A
    queued run waits for this, because the job must run with the active revision's parameters.
    """
    ack = servers.last_server_ack(ctx, job)
    ack = ack and by_application.ack_for_applications(ack, (applications.of_role(ctx.state.document, job.role),))
    if ack is None or ack.version < ctx.state.version:
        return False
    return ack.level >= messages.Level.APPLIED or ack.outcome is not messages.Outcome.OK


async def _startable_jobs(
    ctx: context.RequestContext, queued: job_table.QueuedRequest, due: Sequence[servers.Job]
) -> set[servers.Job]:
    """Return those of the `due` jobs that the requester of a queued run could start now."""
    requester = queued.requester or requesters.from_name(queued.author, ctx.master_domain)
    person = await requesters.current_rights(ctx.store, requester, ctx.clock.wall())
    if person is None:
        return set()
    route = routes.BY_VERB[base.Verb.JOB_START]
    try:
        permissions.check(person, route, ctx.master_domain, admits_teams=True)
    except errors.NotAllowedError:
        return set()
    if not permissions.allows(person, route, ctx.master_domain):
        deployed = await active_grants.deployable_by(ctx, person)
        due = [job for job in due if applications.of_role(ctx.state.document, job.role) in deployed]
    sites = visibility.sites(ctx, person)
    return {job for job in due if sites is None or job.site in sites}


async def remove_finished(ctx: context.RequestContext) -> None:
    """Remove the runs that were confirmed or denied, or that have expired."""
    deliveries, queue = ctx.component(_Deliveries), servers.cached_table(ctx).queue
    finished = {run for run, _role in deliveries.confirmed | deliveries.denied.keys()}
    for run in [run for run in queue if run in finished or ctx.clock.wall() >= queue[run].until]:
        async with ctx.write_lock:
            if run in queue:
                await _remove(ctx, queue[run], _dequeue_outcomes(ctx, queue[run]))
    for key in deliveries.confirmed - {(run, role) for run in queue for role in queue[run].servers}:
        deliveries.forget_run(key)  # confirmed after it was cancelled


def _dequeue_outcomes(
    ctx: context.RequestContext, queued: job_table.QueuedRequest
) -> dict[names.RoleName, tuple[str, str]]:
    """Return the state and the reason of each job that leaves the queue. Both are empty for a job that started."""
    deliveries, outcomes = ctx.component(_Deliveries), {}
    for role in queued.servers:
        if (queued.run, role) in deliveries.confirmed:
            outcomes[role] = "", ""
        elif (queued.run, role) in deliveries.denied:
            outcomes[role] = jobs.CANCELLED, f"was cancelled, because {deliveries.denied[queued.run, role]}"
        elif ctx.clock.wall() >= queued.until:
            outcomes[role] = EXPIRED, "was not confirmed by the server in time"
    return outcomes


async def cancel(ctx: context.RequestContext, caller: context.Caller, request: jobs.CancelRuns) -> jobs.RunsView:
    """Remove the queued runs of the given jobs, and return those runs. Raises `NotFoundError` for an unknown role."""
    sites = {name: role_lookup.role(ctx, caller, name).site or "" for name in request.roles}
    queue, deliveries = (await servers.load_table(ctx)).queue, ctx.component(_Deliveries)
    cancelled = []
    async with ctx.write_lock:
        for queued in [queued for queued in queue.values() if request.id in {"", queued.run}]:
            roles = [role for role in queued.servers if role in sites]
            roles = [role for role in roles if (queued.run, role) not in deliveries.confirmed]
            for role in roles:
                state = (jobs.CANCELLED, "")
                if (queued.run, role) in deliveries.sent:
                    state = (jobs.UNKNOWN, "the run had already been sent, and may have started")
                cancelled.append(jobs.RunView(role, queued.servers[role], sites[role], queued.run, *state))
                deliveries.next_attempt.pop((queued.run, role), None)
            outcome = (jobs.CANCELLED, f"was cancelled by {caller.name}")
            await _remove(ctx, queued, dict.fromkeys(roles, outcome), caller)
    return jobs.RunsView(tuple(cancelled))


async def _remove(
    ctx: context.RequestContext,
    queued: job_table.QueuedRequest,
    outcomes: dict[names.RoleName, tuple[str, str]],
    caller: context.Caller | None = None,
) -> None:
    """Remove jobs from a queued run, with an event for each job that has a state. The write lock must be held."""
    if not outcomes:
        return
    events = [
        (queued.servers[role], state, f"job {role}: the run that {queued.author} queued {reason}", role)
        for role, (state, reason) in outcomes.items()
        if state
    ]
    rest = _without(queued, outcomes)
    operation = _put(rest) if rest.servers else commands.delete(job_table.QUEUE + queued.run.encode())
    detail = f"cancelled run {queued.run} of {wording.listing(outcomes, 12)}" if caller else ""
    await job_events.commit(ctx, [operation], events, caller, detail)
    queue = servers.cached_table(ctx).queue
    if rest.servers:
        queue[queued.run] = rest
    else:
        del queue[queued.run]
    for role in outcomes:
        ctx.component(_Deliveries).forget_run((queued.run, role))


def _without(queued: job_table.QueuedRequest, roles: Collection[names.RoleName]) -> job_table.QueuedRequest:
    rest = {role: server for role, server in queued.servers.items() if role not in roles}
    return msgspec.structs.replace(queued, servers=rest)


def _put(queued: job_table.QueuedRequest) -> commands.Operation:
    return commands.put(job_table.QUEUE + queued.run.encode(), msgspec.msgpack.encode(queued))
