"""Starts the jobs that the document declares, and returns the results of those runs.

Invariants:

- A request is written to the audit log before any server is told to run a job.
- The id of a run is derived from the request's idempotency key, and a server starts each id at most once, so a
  retry does not run a job twice.
"""

import hashlib
from collections.abc import Iterable, Sequence

import msgspec

from coordinator import errors
from coordinator.apitypes import jobs
from coordinator.config import references
from coordinator.mic.jobs import servers
from coordinator.mic.programs import places
from coordinator.mic.request import context
from coordinator.mic.state import job_table
from coordinator.propagation.parent import requests
from coordinator.store import commands
from coordinator.support import job_messages, wording

WITHIN_S = 15.0  # a request to the coordinator times out after 30 s
WAIT_S = 2.0
QUEUED_MAX = 1_000  # requests, each for at most `jobs.BATCH` jobs
_REJECTIONS = {
    job_messages.NOT_READY: "the job is not ready on its server; see `tiercast describe`",
    job_messages.QUEUE_FULL: f"{job_messages.RUNS_WAITING} requests are already waiting for this job",
    "not_allowed": "the server runs a version of Tiercast without jobs; upgrade it first",
    errors.ConflictError.code: "the server agent has just restarted; try again",
    errors.NoSpaceError.code: "the server cannot write to its disk",
    requests.BUSY: "the connection to the server is busy; try again",
}


async def start(
    ctx: context.RequestContext, caller: context.Caller, request: jobs.StartRuns
) -> jobs.RunsView:
    """Tell the servers to run each job once. Raises `NotFoundError` for an unknown role, and `RefusedError` if a
    role is not a job that can run. In both cases, no job is started.
    """
    selected = _jobs(ctx, caller, request.roles)
    key = caller.request or ctx.deps.random.token(16)
    run = hashlib.sha256(f"{caller.name}\0{key}".encode()).hexdigest()[:16]
    await _record(ctx, caller, run, selected, request.when_back_s)
    states = dict.fromkeys((job.role for job in selected), (jobs.OFFLINE, "the request could not be sent"))

    async def order(job: servers.Job) -> None:
        states[job.role] = _state(requests.LOST)
        states[job.role] = _state(await servers.start(ctx, job, run))

    await servers.each(selected, order, WITHIN_S)
    if request.when_back_s:
        missed = [job for job in selected if states[job.role][0] in {jobs.OFFLINE, jobs.UNKNOWN}]
        await _queue(ctx, caller, run, missed, request.when_back_s)
        states |= {job.role: (jobs.QUEUED, "") for job in missed}
    return jobs.RunsView(
        tuple(jobs.RunView(job.role, job.server, job.site, run, *states[job.role]) for job in selected)
    )


def _state(code: str) -> tuple[str, str]:
    """Convert the error code of a request to start a job into the state and the detail text of the run. An empty
    code means that the server accepted the request.
    """
    if not code:
        return job_messages.WAITING, ""
    if code == requests.UNREACHABLE:
        return jobs.OFFLINE, ""
    if code in {requests.LOST, requests.TIMED_OUT}:
        return jobs.UNKNOWN, "the server did not confirm the request"
    return jobs.REJECTED, _REJECTIONS.get(code, f"the server rejected the request ({code})")


def _jobs(ctx: context.RequestContext, caller: context.Caller, names: Iterable[str]) -> list[servers.Job]:
    roles = [places.role(ctx, caller, name) for name in dict.fromkeys(names)]
    selected = servers.placed(ctx, roles)
    runnable = {job.role for job in selected}
    for role in roles:
        if role.type != references.JOB:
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


async def _record(
    ctx: context.RequestContext,
    caller: context.Caller,
    run: str,
    selected: Sequence[servers.Job],
    when_back_s: float,
) -> None:
    """Record in the audit log that the caller asked to run jobs. Raises `RefusedError` if `when_back_s` is set and
    the queue for offline servers is full.
    """
    table = await servers.table(ctx)
    if when_back_s and len(table.queue) >= QUEUED_MAX:
        raise errors.RefusedError(
            f"too many requests are queued for offline servers: {len(table.queue)} (limit {QUEUED_MAX})",
            hint="omit --when-back, or wait until earlier requests have expired",
        )
    waiting = f", waiting up to {when_back_s:.0f} s for offline servers" if when_back_s else ""
    detail = f"run {run} of {wording.count(len(selected), 'job')}{waiting}: {wording.listing((job.role for job in selected), 12)}"
    async with ctx.write_lock:
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))


async def _queue(
    ctx: context.RequestContext, caller: context.Caller, run: str, missed: Sequence[servers.Job], for_s: float
) -> None:
    if not missed:
        return
    queued = job_table.Queued(
        run, caller.name, ctx.clock.wall() + for_s, {job.role: job.server for job in missed}
    )
    async with ctx.write_lock:
        put = commands.put(job_table.QUEUE + run.encode(), msgspec.msgpack.encode(queued))
        await ctx.commit(context.Change((put,), ctx.state))
        servers.known(ctx).queue[run] = queued


async def results(
    ctx: context.RequestContext, caller: context.Caller, request: jobs.ReadRuns
) -> jobs.RunsView:
    """Ask the servers for the current state and the output of the given job runs. Raises `NotFoundError` for an
    unknown role, and `RefusedError` if a role is not a job that can run.
    """
    selected = _jobs(ctx, caller, request.runs)
    until = ctx.clock.monotonic() + min(max(request.wait_s, 0.0), WAIT_S)
    responses: dict[str, tuple[str, bytes]] = {}

    async def ask(job: servers.Job) -> None:
        wanted = job_messages.ResultRequest(
            job.role, request.runs[job.role], max(0.0, until - ctx.clock.monotonic())
        )
        responses[job.role] = await ctx.servers.ask(
            job.server_id, job_messages.RESULT, msgspec.json.encode(wanted)
        )

    await servers.each(selected, ask, WITHIN_S)
    missing = (requests.TIMED_OUT, b"")
    return jobs.RunsView(
        tuple(_view(job, request.runs[job.role], *responses.get(job.role, missing)) for job in selected)
    )


def _view(job: servers.Job, run_id: str, code: str, data: bytes) -> jobs.RunView:
    identity = (job.role, job.server, job.site, run_id)
    if code:
        detail = (
            "the server has no record of the run"
            if code == job_messages.NO_RUN
            else "the server did not respond"
        )
        return jobs.RunView(*identity, jobs.UNKNOWN, detail)
    try:
        result = msgspec.json.decode(data, type=job_messages.Result)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return jobs.RunView(*identity, jobs.UNKNOWN, "the server's response cannot be read")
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
    )
