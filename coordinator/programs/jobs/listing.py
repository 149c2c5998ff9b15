"""Reports the last known state of jobs, as a list for `tiercast jobs`, in a role's description, and as metrics."""

from collections.abc import Iterator

import msgspec

from coordinator.programs import describe, role_lookup
from coordinator.programs.jobs import history, servers
from coordinator.request import context, visibility
from coordinator.state import job_table
from tiercast.api import job_messages, jobs, measurements, programs
from tiercast_core import names
from tiercast_core.document import job_parameters, selection
from tiercast_core.support import metric_catalogue

PAGE = 1_000
REFRESH_S = 3.0  # a server that takes longer is shown with its last known state


async def list_jobs(ctx: context.RequestContext, caller: context.Caller, request: jobs.ListJobs) -> jobs.JobsView:
    """Return a page of jobs, sorted by site, server and name. The connected servers are first asked for the current
    state of these jobs. Raises `NotFoundError` if a selector names an unknown label or template.
    """
    selector = selection.Selector(request.site, request.server, request.label, request.like)
    visible_sites = visibility.sites(ctx, caller.person)
    selected = selection.select(ctx.state.expanded, selector, visible_sites)
    matching = sorted(
        (
            job
            for job in servers.placed_jobs(ctx)
            if job.server in selected.servers and (selected.roles is None or job.role in selected.roles)
            if _cursor(job) > request.after
        ),
        key=_cursor,
    )
    page, table = matching[: min(max(request.limit, 1), PAGE)], await servers.load_table(ctx)
    await servers.refresh(ctx, page, REFRESH_S)
    queued = _queued(table)
    rows = tuple(_row(ctx, job, tuple(queued.get(job.role, ()))) for job in page)
    unmatched = selection.unmatched(ctx.state.document, selector, visible_sites)
    return jobs.JobsView(rows, _cursor(page[-1]) if len(page) < len(matching) else "", unmatched)


async def describe_role(
    ctx: context.RequestContext, caller: context.Caller, request: programs.DescribeRole
) -> programs.RoleDescribed:
    """Describe a role and, if it is a job, add its runs. Raises `NotFoundError` if the role does not exist."""
    placed = role_lookup.role(ctx, caller, request.role)
    view = await describe.describe(ctx, caller, request)
    for job in servers.placed_jobs(ctx, (placed,)):
        table = await servers.load_table(ctx)
        await servers.refresh(ctx, (job,), REFRESH_S)
        runs = await history.newest_first(ctx, job.role, job.server)
        failed_run = table.failed_run(job.server, job.role)
        view = msgspec.structs.replace(
            view,
            state=view.state and msgspec.structs.replace(view.state, failed_run=failed_run),
            job=_row(ctx, job, tuple(_queued(table).get(job.role, ()))),
            runs=history.without_output(runs[: job_messages.RUNS_KEPT]),
        )
    return view


def _queued(table: job_table.JobReportTable) -> dict[str, list[jobs.QueuedRun]]:
    queued: dict[str, list[jobs.QueuedRun]] = {}
    for run in sorted(table.queue.values(), key=lambda waiting: waiting.until):
        for role in run.servers:
            queued.setdefault(role, []).append(jobs.QueuedRun(run.run, run.author, run.until, run.parameters))
    return queued


def _cursor(job: servers.Job) -> str:
    return f"{job.site}/{job.server}/{job.role}"


def _row(ctx: context.RequestContext, job: servers.Job, queued: tuple[jobs.QueuedRun, ...]) -> jobs.JobRow:
    reported = servers.cached_table(ctx).status(job.server, job.role)
    status = reported or job_messages.Status()
    declared = job_parameters.by_name(job_parameters.of_role(ctx.state.expanded.roles[job.role].params))
    return jobs.JobRow(
        job.role,
        job.server,
        job.site,
        job.schedule,
        online=servers.last_server_ack(ctx, job) is not None,
        reported=reported is not None,
        last_run=status.runs[-1] if status.runs else None,
        last_success=status.last_success,
        next_run=status.next_run,
        skipped=status.skipped,
        queued_until=queued[-1].until if queued else 0.0,
        queued=queued,
        parameters={name: None if one.default is None else str(one.default) for name, one in declared.items()},
    )


def _shared_task_key(ctx: context.RequestContext, job: servers.Job) -> object:
    """Return a key that is equal for the copies of a job that follow one standby group. Only one of the copies runs,
    so its success counts for all of them.
    """
    roles = ctx.state.expanded.roles
    placed = roles[job.role]
    if not placed.followed:
        return job.role
    return roles[names.RoleName(placed.followed)].contest, job.schedule, repr(placed.params["command"])


def metrics(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    """Yield the metrics of the scheduled jobs that their servers have reported."""
    reported = {
        job: status
        for job in servers.placed_jobs(ctx)
        if job.schedule and (status := servers.cached_table(ctx).status(job.server, job.role)) is not None
    }
    if not reported:
        return
    successes: dict[object, float] = {}
    for job, status in reported.items():
        successes[_shared_task_key(ctx, job)] = max(successes.get(_shared_task_key(ctx, job), 0.0), status.last_success)
    known = [
        (
            {"site": str(job.site), "role": str(job.role)},
            msgspec.structs.replace(status, last_success=successes[_shared_task_key(ctx, job)]),
        )
        for job, status in reported.items()
    ]
    yield metric_catalogue.labelled(
        "job_last_success_timestamp_seconds", [(labels, status.last_success) for labels, status in known]
    )
    yield metric_catalogue.labelled(
        "job_next_run_timestamp_seconds", [(labels, status.next_run) for labels, status in known if status.next_run]
    )
    yield metric_catalogue.labelled("job_failed", [(labels, status.has_failed) for labels, status in known])
