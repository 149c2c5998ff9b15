"""Collects the results of jobs in the background, and stores the results and the events that they cause. Also
delivers the run requests that were queued for offline servers.

A server is polled when it reconnects, when its ack changes, shortly after a run is due, and otherwise every few
minutes. If the document has no jobs, no server is polled.
"""

import itertools
from collections.abc import Sequence

import anyio
import anyio.abc
import msgspec

from coordinator import names
from coordinator.apitypes import views
from coordinator.config import topology
from coordinator.mic.jobs import servers
from coordinator.mic.request import context
from coordinator.mic.state import event_log, job_table, kept_events, records
from coordinator.mic.views import past_events
from coordinator.propagation.protocol import messages
from coordinator.store import commands

TICK_S = 1.0
SAVE_S = 10.0  # reports without an event are stored together
SAVED_AT_ONCE = 100  # servers, and events, in one transaction
ASKED_AT_ONCE = 200  # servers in one tick
EXPIRED = "expired"


class _Progress:
    """The state that the job collector keeps from one pass to the next."""

    def __init__(self) -> None:
        self.saved_at = 0.0
        self.delivery: dict[tuple[str, str], float] = {}
        """The time at which a queued request may be sent again, keyed by run and role."""
        self.delivered: set[tuple[str, str]] = set()


async def reconcile(ctx: context.RequestContext) -> float | None:
    """Poll the servers for job results and store the results. Return the seconds until the next pass, or None if
    there are no jobs.
    """
    await servers.table(ctx)
    collector = _Collector(ctx)
    async with anyio.create_task_group() as tasks:
        collector.ask(tasks)
    await collector.save()
    return TICK_S if servers.placed(ctx) or servers.known(ctx).queue else None


class _Collector:
    """Performs one pass of the job controller, which polls the servers and stores their reports."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx = ctx
        self._progress = ctx.component(_Progress)

    def ask(self, tasks: anyio.abc.TaskGroup) -> None:
        """Start polling the servers whose job reports are due, and start delivering the queued run requests."""
        ctx = self._ctx
        table, jobs, now = servers.known(ctx), servers.placed(ctx), ctx.clock.monotonic()
        due: list[servers.Job] = []
        for job in {job.server: job for job in jobs}.values():
            ack = servers.ack(ctx, job)
            connection = ack and (ack.epoch, tuple(ctx.master.convergence.facts[job.server_id].links))
            if ack is not None and len(due) < ASKED_AT_ONCE and table.is_due(job.server, connection, now):
                table.asking(job.server, connection, now)
                due.append(job)
        if due:
            tasks.start_soon(servers.refresh, ctx, due, job_table.RETRY_S)
        for queued in tuple(table.queue.values()):
            if ctx.clock.wall() < queued.until:
                self._deliver(queued, jobs, tasks)

    async def save(self) -> None:
        """Store the job reports that have arrived, and remove delivered or expired run requests from the queue."""
        ctx = self._ctx
        table, now = servers.known(ctx), ctx.clock.monotonic()
        delivered = {run for run, _role in self._progress.delivered}
        for queued in tuple(table.queue.values()):
            if queued.run in delivered or ctx.clock.wall() >= queued.until:
                await self._save_queue(queued.run)
        if table.news or (table.unsaved and now >= self._progress.saved_at + SAVE_S):
            await self._save_reports()

    def _deliver(
        self, queued: job_table.Queued, jobs: Sequence[servers.Job], tasks: anyio.abc.TaskGroup
    ) -> None:
        ctx, now = self._ctx, self._ctx.clock.monotonic()
        due = [
            job
            for job in jobs
            if queued.servers.get(job.role) == job.server
            and now >= self._progress.delivery.get((queued.run, job.role), now)
            and _has_caught_up(ctx, job)
        ]

        async def deliver() -> None:
            failures = await servers.start(ctx, due, queued.run, job_table.RETRY_S)
            self._progress.delivered.update((queued.run, job.role) for job in due if failures[job] is None)

        self._progress.delivery |= {(queued.run, job.role): now + job_table.RETRY_S for job in due}
        if due:
            tasks.start_soon(deliver)

    async def _save_queue(self, run: str) -> None:
        """Update a run request that is queued for offline servers. Remove the jobs that have been sent to their
        servers, or remove the whole request if it has expired.
        """
        ctx = self._ctx
        async with ctx.write_lock:
            queued, key = servers.known(ctx).queue[run], job_table.QUEUE + run.encode()
            undelivered = {
                role: server
                for role, server in queued.servers.items()
                if (run, role) not in self._progress.delivered
            }
            if undelivered and ctx.clock.wall() < queued.until:
                rest = msgspec.structs.replace(queued, servers=undelivered)
                await self._commit([commands.put(key, msgspec.msgpack.encode(rest))], [])
                servers.known(ctx).queue[run] = rest
            else:
                text = f"the run that {queued.author} queued was not confirmed by the server in time"
                expired = [(server, EXPIRED, f"job {role}: {text}") for role, server in undelivered.items()]
                await self._commit([commands.delete(key)], expired)
                del servers.known(ctx).queue[run]
                undelivered = {}
        for role in queued.servers.keys() - undelivered.keys():
            self._progress.delivered.discard((run, role))
            self._progress.delivery.pop((run, role), None)

    async def _save_reports(self) -> None:
        """Store the servers' job reports in the same transaction as the events that the reports cause, so that the
        next leader neither repeats nor misses an event.
        """
        ctx, table = self._ctx, servers.known(self._ctx)
        async with ctx.write_lock:
            first = itertools.chain((server for server, _role, _run in table.news), table.unsaved)
            reports = {
                server: table.reports.get(server, {}) for server in itertools.islice(first, SAVED_AT_ONCE)
            }
            new_runs = [item for item in table.news if item[0] in reports]
            operations = [
                commands.put(job_table.REPORTS + server.encode(), msgspec.msgpack.encode(jobs))
                for server, jobs in reports.items()
            ]
            await self._commit(
                operations,
                [(server, run.result, job_table.describe(role, run)) for server, role, run in new_runs],
            )
        stored = set(map(id, new_runs))
        table.news = [item for item in table.news if id(item) not in stored]
        table.unsaved -= {server for server, jobs in reports.items() if table.reports.get(server, {}) is jobs}
        if not table.unsaved:
            self._progress.saved_at = ctx.clock.monotonic()

    async def _commit(
        self,
        operations: Sequence[commands.Operation],
        event_fields: Sequence[tuple[names.ServerName, str, str]],
    ) -> None:
        """Commit the operations, together with one event for each combination of server, state and reason. The
        caller must hold the write lock.
        """
        ctx = self._ctx
        log, wall, version = await past_events.log(ctx), ctx.clock.wall(), ctx.state.version
        sites = topology.places(ctx.state.document) if event_fields else {}
        events = tuple(
            records.Event(wall, "job", version, sites.get(server, ""), server, now=state, reason=reason)
            for server, state, reason in event_fields
        )
        await ctx.commit(context.Change((*operations, *kept_events.writes(log, events)), ctx.state))
        if events:
            log.take((log.next, events))
        journal = ctx.component(event_log.Book).journal
        for event in events if journal is not None else ():
            assert journal is not None
            journal.add(
                views.Event(
                    "", "job", wall, version, event.site, event.server, now=event.now, reason=event.reason
                )
            )
        if events:
            ctx.views_changed()


def _has_caught_up(ctx: context.RequestContext, job: servers.Job) -> bool:
    """Return whether the job's server is connected and has processed the active revision. A queued run waits for
    this, because the job must run with the active revision's parameters.
    """
    ack = servers.ack(ctx, job)
    if ack is None or ack.version < ctx.state.version:
        return False
    return ack.level >= messages.Level.APPLIED or ack.outcome is not messages.Outcome.OK
