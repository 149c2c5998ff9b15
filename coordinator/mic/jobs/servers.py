"""Sends requests about jobs to many servers concurrently, while leaving each connection enough capacity for other
requests.
"""

import collections
import contextlib
from collections.abc import Awaitable, Callable, Iterable

import anyio
import msgspec

from coordinator import names
from coordinator.config import expansion, references
from coordinator.mic.request import context
from coordinator.mic.state import job_table
from coordinator.propagation.parent import requests
from coordinator.propagation.protocol import messages, orders
from coordinator.support import job_messages

PER_SITE = 16  # a quarter of what one connection accepts
PROTOCOL = 4


class Job(msgspec.Struct, frozen=True):
    """An enabled job and its server."""

    role: names.RoleName
    server: names.ServerName
    site: names.SiteName
    server_id: names.ServerId
    schedule: str


def placed(ctx: context.RequestContext, roles: Iterable[expansion.PlacedRole] | None = None) -> list[Job]:
    """Return the roles that are enabled jobs and are placed on a server. By default, all roles are considered."""
    roles = ctx.state.expanded.by_type.get(references.JOB, ()) if roles is None else roles
    jobs = [role for role in roles if role.type == references.JOB and role.enabled]
    ids = (
        {server.name: server_id for server_id, server in ctx.master.convergence.asked.items()} if jobs else {}
    )
    return [
        Job(role.name, role.server, role.site, ids[role.server], str(role.params.get("schedule") or ""))
        for role in jobs
        if role.server and role.site and role.server in ids
    ]


def ack(ctx: context.RequestContext, job: Job) -> messages.AckState | None:
    """Return the last ack of the job's server, or None if the server is not connected."""
    facts = ctx.master.convergence.facts.get(job.server_id)
    return facts.ack if facts is not None and facts.links else None


async def each(jobs: Iterable[Job], action: Callable[[Job], Awaitable[None]], within_s: float) -> None:
    """Call `action` for every job concurrently, with at most `PER_SITE` calls at a time per site. Calls that have
    not finished after `within_s` seconds are cancelled.
    """
    slots = collections.defaultdict[str, anyio.Semaphore](lambda: anyio.Semaphore(PER_SITE))

    async def limited(job: Job) -> None:
        async with slots[job.site]:
            await action(job)

    with anyio.move_on_after(within_s):
        async with anyio.create_task_group() as tasks:
            for job in jobs:
                tasks.start_soon(limited, job)


def known(ctx: context.RequestContext) -> job_table.Table:
    """Return the in-memory table of job reports and queued runs, without reading the store. The table is empty
    until the function `table` has loaded it.
    """
    return ctx.component(job_table.Table)


async def table(ctx: context.RequestContext) -> job_table.Table:
    """Return the table of job reports and queued runs. Each leader reads the table from the store on first use."""
    jobs = known(ctx)
    if not jobs.loaded:
        reports, queue = await ctx.store.scan(job_table.REPORTS), await ctx.store.scan(job_table.QUEUE)
        jobs.load({item.key: item.value for item in reports.items}, [item.value for item in queue.items])
    return jobs


async def refresh(ctx: context.RequestContext, job: Job) -> None:
    """Ask the job's server for the state of all its jobs. If the server does not respond, the last known state is
    kept.
    """
    state = ack(ctx, job)
    if state is None or state.speaks < PROTOCOL:
        return
    code, data = await ctx.servers.ask(job.server_id, job_messages.STATUS)
    if code:
        return
    with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):
        report = msgspec.json.decode(data, type=job_messages.Report)
        declared = {role.name for role in ctx.state.expanded.by_server.get(job.server, ())}
        jobs = {role: status for role, status in report.jobs.items() if role in declared}
        known(ctx).take(job.server, job_messages.Report(report.now, jobs), ctx.clock.monotonic())


async def start(ctx: context.RequestContext, job: Job, run: str) -> str:
    """Send the job's server a signed instruction to run the job, and return the error code, which is empty on
    success. `run` is the id of the run; sending the same id again does not run the job twice.
    """
    state = ack(ctx, job)
    if state is None or ctx.office is None:
        return requests.UNREACHABLE
    known(ctx).orders += 1
    number = orders.Number(ctx.state.version.generation, ctx.office.term, known(ctx).orders)
    order = orders.JobOrder(job.server_id, state.epoch.boot, number, job.role, run)
    code, _ = await ctx.servers.ask(job.server_id, job_messages.START, orders.signed(ctx.signer, order))
    known(ctx).expect(job.server, ctx.clock.monotonic())
    return code
