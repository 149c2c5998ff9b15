"""Collects the results of jobs in the background, and stores the results and the events that they cause. Also
delivers the run requests that were queued for offline servers.

A server is polled when it reconnects, when its ack changes, shortly after a run is due, and otherwise every few
minutes. If the document has no jobs, no server is polled.
"""

import itertools

import anyio
import anyio.abc
import msgspec

from coordinator.programs.jobs import history, job_events, run_queue, servers
from coordinator.request import context
from coordinator.state import job_table
from coordinator.store import commands

TICK_S = 1.0
SAVE_S = 10.0  # reports without an event are stored together
ORPHANS_S = 24 * 3600.0  # between two searches for the histories of removed jobs
SAVED_AT_ONCE = 100  # servers, and events, in one transaction
MAX_POLLS_PER_TICK = 200  # servers in one tick


class _Progress:
    """The state that the job collector keeps from one pass to the next."""

    def __init__(self) -> None:
        self.saved_at = 0.0
        self.orphans_due = 0.0


async def reconcile(ctx: context.RequestContext) -> float | None:
    """Poll the servers for job results and store the results. Return the seconds until the next pass, or None if
    there are no jobs.
    """
    await servers.load_table(ctx)
    collector = _Collector(ctx)
    async with anyio.create_task_group() as tasks:
        collector.start_polls(tasks)
    await collector.save()
    return TICK_S if servers.placed_jobs(ctx) or servers.cached_table(ctx).queue else None


class _Collector:
    """Performs one pass of the job controller, which polls the servers and stores their reports."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx = ctx
        self._progress = ctx.component(_Progress)

    def start_polls(self, tasks: anyio.abc.TaskGroup) -> None:
        """Start polling the servers whose job reports are due, and start delivering the queued run requests."""
        ctx = self._ctx
        table, jobs, now = servers.cached_table(ctx), servers.placed_jobs(ctx), ctx.clock.monotonic()
        due: list[servers.Job] = []
        for job in {job.server: job for job in jobs}.values():
            ack = servers.last_server_ack(ctx, job)
            connection = ack and (ack.epoch, tuple(ctx.convergence.facts[job.server_id].links))
            if ack is not None and len(due) < MAX_POLLS_PER_TICK and table.is_due(job.server, connection, now):
                table.record_poll(job.server, connection, now)
                due.append(job)
        if due:
            tasks.start_soon(servers.refresh, ctx, due, job_table.RETRY_S)
        run_queue.deliver(ctx, jobs, tasks)

    async def save(self) -> None:
        """Store the job reports that have arrived, and remove delivered or expired run requests from the queue."""
        ctx = self._ctx
        table, now = servers.cached_table(ctx), ctx.clock.monotonic()
        await run_queue.remove_finished(ctx)
        await history.save(ctx)
        if table.pending_events or (table.unsaved and now >= self._progress.saved_at + SAVE_S):
            await self._save_reports()
        if table.reports and now >= self._progress.orphans_due:
            await history.remove_orphans(ctx)
            self._progress.orphans_due = now + ORPHANS_S

    async def _save_reports(self) -> None:
        """Store the servers' job reports in the same transaction as the events that the reports cause, so that the
        next leader neither repeats nor misses an event.
        """
        ctx, table = self._ctx, servers.cached_table(self._ctx)
        async with ctx.write_lock:
            first = itertools.chain((server for server, _role, _run in table.pending_events), table.unsaved)
            reports = {server: table.reports.get(server, {}) for server in itertools.islice(first, SAVED_AT_ONCE)}
            new_runs = [item for item in table.pending_events if item[0] in reports]
            operations = [
                commands.put(job_table.REPORTS + server.encode(), msgspec.msgpack.encode(jobs))
                for server, jobs in reports.items()
            ]
            await job_events.commit(
                ctx,
                operations,
                [(server, run.result, job_table.describe(role, run), role) for server, role, run in new_runs],
            )
        stored = set(map(id, new_runs))
        table.pending_events = [item for item in table.pending_events if id(item) not in stored]
        table.unsaved -= {server for server, jobs in reports.items() if table.reports.get(server, {}) is jobs}
        if not table.unsaved:
            self._progress.saved_at = ctx.clock.monotonic()
