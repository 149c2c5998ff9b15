"""Sends requests about jobs to their servers."""

import functools
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from coordinator.request import context, server_requests
from coordinator.state import job_table
from tiercast.api import job_messages
from tiercast_core import names
from tiercast_core.document import expansion, references
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import messages, orders


class Job(msgspec.Struct, frozen=True):
    """An enabled job and its server."""

    role: names.RoleName
    server: names.ServerName
    site: names.SiteName
    server_id: names.ServerId
    schedule: str


def placed_jobs(ctx: context.RequestContext, roles: Iterable[expansion.PlacedRole] | None = None) -> list[Job]:
    """Return the roles that are enabled jobs and are placed on a server. By default, all roles are considered."""
    job_type = references.builtin_job_type_name(ctx.catalogue)
    roles = ctx.state.expanded.by_type.get(job_type, ()) if roles is None else roles
    jobs = [role for role in roles if role.type == job_type and role.enabled]
    ids = {server.name: server_id for server_id, server in ctx.convergence.targets.items()} if jobs else {}
    return [
        Job(role.name, role.server, role.site, ids[role.server], str(role.params.get("schedule") or ""))
        for role in jobs
        if role.server and role.site and role.server in ids
    ]


def last_server_ack(ctx: context.RequestContext, job: Job) -> messages.AckState | None:
    """Return the last ack of the job's server, or None if the server is not connected."""
    facts = ctx.convergence.facts.get(job.server_id)
    return facts.ack if facts is not None and facts.links else None


def cached_table(ctx: context.RequestContext) -> job_table.JobReportTable:
    """Return the in-memory table of job reports and queued runs, without reading the store. The table is empty
    until the function `load_table` has loaded it.
    """
    return ctx.component(job_table.JobReportTable)


async def load_table(ctx: context.RequestContext) -> job_table.JobReportTable:
    """Return the table of job reports and queued runs. Each leader reads the table from the store on first use."""
    jobs = cached_table(ctx)
    if not jobs.loaded:
        reports, queue = await ctx.store.scan(job_table.REPORTS), await ctx.store.scan(job_table.QUEUE)
        jobs.load({item.key: item.value for item in reports.items}, [item.value for item in queue.items])
    return jobs


async def refresh(ctx: context.RequestContext, jobs: Iterable[Job], within_s: float) -> None:
    """Ask the servers of these jobs for the state of all their jobs. If a server does not respond, the last known
    state is kept.
    """
    targets = {
        job.server: (job.server_id, cached_table(ctx).next_report_request(job.server))
        for job in jobs
        if last_server_ack(ctx, job) is not None
    }
    for server, report in (await ctx.servers.call_each(operations.JOBS, targets, within_s)).items():
        if not isinstance(report, server_requests.Failure):
            record_report(ctx, server, report)


def record_report(ctx: context.RequestContext, server: names.ServerName, report: job_messages.Report) -> None:
    """Record a server's report. A server may report only the jobs that the document places on it."""
    declared = {role.name for role in ctx.state.expanded.by_server.get(server, ())}
    statuses = {role: status for role, status in report.jobs.items() if role in declared}
    cached_table(ctx).record_report(server, msgspec.structs.replace(report, jobs=statuses), ctx.clock.monotonic())


async def start(
    ctx: context.RequestContext, jobs: Sequence[Job], run: str, parameters: Mapping[str, str], within_s: float
) -> dict[Job, server_requests.Failure | None]:
    """Send each job's server a signed instruction to run the job, and return the failures. `run` is the id of the
    run; sending the same id again does not run a job twice.
    """
    order = functools.partial(orders.JobOrder, run=run, parameters=dict(parameters))
    targets = {job: (job.server_id, functools.partial(order, role=job.role)) for job in jobs}
    failures = await ctx.servers.call_each(operations.JOB_START, targets, within_s)
    for job in jobs:
        cached_table(ctx).schedule_early_poll(job.server, ctx.clock.monotonic())
    return failures
