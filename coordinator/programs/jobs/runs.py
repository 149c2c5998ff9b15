"""Starts the jobs that the document declares, and returns the results of those runs.

Invariants:

- A request is written to the audit log before any server is instructed to run a job.
- The id of a run is derived from the request's idempotency key, and a server starts each id at most once, so a
  retry does not run a job twice.
"""

import collections
import hashlib
from collections.abc import Iterable, Mapping, Sequence

import anyio

from coordinator.programs import role_lookup
from coordinator.programs.jobs import run_queue, servers
from coordinator.request import context, server_requests
from tiercast import errors
from tiercast.api import job_messages, jobs
from tiercast.common import wording
from tiercast_core.document import job_parameters, references
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import requests

WITHIN_S = 15.0  # a request to the coordinator times out after 30 s
REPEAT_S = 0.25
WAIT_S = 2.0
WAITING_PER_SITE = 16  # if a site has more jobs, their requests take turns, and each waits for a shorter time
QUEUED_MAX = 1_000  # requests, each for at most `jobs.BATCH` jobs
_REJECTIONS = {
    job_messages.NOT_READY: "the job is not ready on its server; see `tiercast describe`",
    job_messages.QUEUE_FULL: f"{job_messages.RUNS_WAITING} requests are already waiting for this job",
    "not_allowed": "the server runs a version of Tiercast without jobs; upgrade it first",
    errors.ConflictError.code: "the server agent has just restarted; try again",
    errors.NoSpaceError.code: "the server cannot write to its disk",
    requests.BUSY: "the connection to the server is busy; try again",
}
_NO_RESULT = {
    job_messages.NO_RUN: "the server has no record of the run",
    errors.ProtocolError.code: "the server's response cannot be read",
    requests.BUSY: _REJECTIONS[requests.BUSY],
}


async def start(ctx: context.RequestContext, caller: context.Caller, request: jobs.StartRuns) -> jobs.RunsView:
    """Tell the servers to run each job once. Raises `NotFoundError` for an unknown role, and `RefusedError` if a
    role is not a job that can run or the parameters do not fit a job. In both cases, no job is started.
    """
    selected = _resolve_jobs(ctx, caller, request.roles)
    for job in selected:
        _check_parameters(ctx, job, request.parameters)
    key = caller.request or ctx.deps.random.token(16)
    run = hashlib.sha256(f"{caller.name}\0{key}".encode()).hexdigest()[:16]
    await _audit_run_request(ctx, caller, run, selected, request)
    failures = await _start_until_confirmed(ctx, selected, run, request.parameters)
    states = {job.role: _start_result_state(failure) for job, failure in failures.items()}
    if request.when_back_s:
        missed = [job for job, failure in failures.items() if failure is not None and failure.is_temporary]
        await run_queue.add(ctx, caller, run, missed, request)
        states |= {job.role: (jobs.QUEUED, "") for job in missed}
    return jobs.RunsView(
        tuple(jobs.RunView(job.role, job.server, job.site, run, *states[job.role]) for job in selected)
    )


async def _start_until_confirmed(
    ctx: context.RequestContext, selected: Sequence[servers.Job], run: str, parameters: Mapping[str, str]
) -> dict[servers.Job, server_requests.Failure | None]:
    """Start the run on each server, and repeat the requests that were lost, as happens when a server moves to its
    site's relay. A repetition that fails does not replace the first failure, because the lost request may have
    started the run.
    """
    until = anyio.current_time() + WITHIN_S
    failures = await servers.start(ctx, selected, run, parameters, WITHIN_S)
    while lost := [job for job, failure in failures.items() if failure is not None and failure.may_have_executed]:
        remaining_s = until - anyio.current_time() - REPEAT_S
        if remaining_s <= 0:
            break
        await anyio.sleep(REPEAT_S)
        repeated = await servers.start(ctx, lost, run, parameters, remaining_s)
        failures |= {job: None for job in lost if repeated[job] is None}
    return failures


def _check_parameters(ctx: context.RequestContext, job: servers.Job, values: Mapping[str, str]) -> None:
    try:
        job_parameters.environment(job_parameters.of_role(ctx.state.expanded.roles[job.role].params), values)
    except errors.RefusedError as error:
        raise errors.RefusedError(
            f"cannot run {job.role}: {error.message}",
            hint="pass each of the job's parameters with --set NAME=VALUE",
        ) from error


def _start_result_state(failure: server_requests.Failure | None) -> tuple[str, str]:
    """Convert the result of a request to start a job into the state and the detail text of the run."""
    if failure is None:
        return job_messages.WAITING, ""
    if failure.code == requests.UNREACHABLE:
        return jobs.OFFLINE, ""
    if failure.may_have_executed:
        return jobs.UNKNOWN, "the server did not confirm the request"
    if failure.code == job_messages.BAD_PARAMETERS:
        return jobs.REJECTED, f"the server rejected the parameters: {failure.detail}"
    return jobs.REJECTED, _REJECTIONS.get(failure.code, f"the server rejected the request ({failure.code})")


def _resolve_jobs(ctx: context.RequestContext, caller: context.Caller, names: Iterable[str]) -> list[servers.Job]:
    roles = [role_lookup.role(ctx, caller, name) for name in dict.fromkeys(names)]
    selected = servers.placed_jobs(ctx, roles)
    runnable = {job.role for job in selected}
    for role in roles:
        if role.type != references.builtin_job_type_name(ctx.catalogue):
            raise errors.RefusedError(
                f"{role.name} is a role of type {role.type}, and only jobs can be run",
                hint="run `tiercast jobs` to see the existing jobs",
            )
        if role.name not in runnable:
            raise errors.RefusedError(
                f"the job {role.name} is disabled or not assigned to a server",
                hint="enable the job and assign it to a server in the document",
            )
    return selected


async def _audit_run_request(
    ctx: context.RequestContext,
    caller: context.Caller,
    run: str,
    selected: Sequence[servers.Job],
    request: jobs.StartRuns,
) -> None:
    """Record in the audit log that the caller asked to run jobs. Raises `RefusedError` if `when_back_s` is set and
    the queue for offline servers is full.
    """
    table, when_back_s = await servers.load_table(ctx), request.when_back_s
    if when_back_s and len(table.queue) >= QUEUED_MAX:
        raise errors.RefusedError(
            f"too many requests are queued for offline servers: {len(table.queue)} (limit {QUEUED_MAX})",
            hint="omit --when-back, or wait until earlier requests have expired",
        )
    waiting = f", waiting up to {when_back_s:.0f} s for offline servers" if when_back_s else ""
    detail = (
        f"run {run} of {wording.count(len(selected), 'job')}{waiting}: "
        f"{wording.listing((job.role for job in selected), 12)}"
    )
    if request.parameters:
        values = job_messages.shorten_parameters(request.parameters)
        detail += f", with {', '.join(f'{name}={value!r}' for name, value in values.items())}"
    async with ctx.write_lock:
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))


async def results(ctx: context.RequestContext, caller: context.Caller, request: jobs.ReadRuns) -> jobs.RunsView:
    """Ask the servers for the current state and the output of the given job runs. Raises `NotFoundError` for an
    unknown role, and `RefusedError` if a role is not a job that can run.
    """
    selected = _resolve_jobs(ctx, caller, request.runs)
    wait_s = min(max(request.wait_s, 0.0), WAIT_S)
    per_site = collections.Counter(job.site for job in selected)

    def wanted(job: servers.Job) -> job_messages.ResultRequest:
        share = min(1.0, WAITING_PER_SITE / per_site[job.site])
        return job_messages.ResultRequest(job.role, request.runs[job.role], wait_s * share)

    targets = {job: (job.server_id, wanted(job)) for job in selected}
    responses = await ctx.servers.call_each(operations.JOB_RESULT, targets, WITHIN_S)
    return jobs.RunsView(tuple(_view(job, request.runs[job.role], responses[job]) for job in selected))


def _view(job: servers.Job, run_id: str, result: job_messages.Result | server_requests.Failure) -> jobs.RunView:
    identity = (job.role, job.server, job.site, run_id)
    if isinstance(result, server_requests.Failure):
        return jobs.RunView(*identity, jobs.UNKNOWN, _NO_RESULT.get(result.code, "the server did not respond"))
    run = result.run
    if run is None:
        return jobs.RunView(*identity, job_messages.WAITING)
    truncated = run.output_bytes > job_messages.OUTPUT_BYTES or (run.output_bytes > 0 and not result.output)
    return jobs.RunView(
        *identity,
        run.result,
        run.detail,
        run.exit_code,
        run.duration_s,
        result.output,
        run.output_bytes,
        truncated,
        run.attempts,
    )
