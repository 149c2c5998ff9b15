"""Stores and serves the histories of jobs. The histories are read from the store when needed, not kept in memory."""

import itertools

import msgspec

from coordinator.programs import role_lookup
from coordinator.programs.jobs import servers
from coordinator.request import context, program_output
from coordinator.state import job_history
from coordinator.store import commands
from tiercast import errors
from tiercast.api import job_messages, jobs
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import references

JOBS_AT_ONCE = 50  # in one transaction or scan; a history usually has less than 40 KB


async def get_job_history(
    ctx: context.RequestContext, caller: context.Caller, request: jobs.ReadHistory
) -> jobs.JobHistory:
    """Return the past runs of a job. Raises `NotFoundError` if there is no such job."""
    placed = role_lookup.role(ctx, caller, request.role)
    if placed.type not in references.JOBS:
        raise errors.NotFoundError(
            f"{placed.name} is a role of type {placed.type}, and only jobs have runs",
            hint="run `tiercast jobs` to see the existing jobs",
        )
    runs = await newest_first(ctx, placed.name, placed.server)
    if program_output.is_hidden(ctx, caller):
        runs = without_output(runs)
    return jobs.JobHistory(placed.name, runs)


async def newest_first(ctx: context.RequestContext, role: str, server: names.ServerName | None) -> job_history.Runs:
    """Return the history of a job, beginning with the run that was in progress at the server's last report."""
    table = await servers.load_table(ctx)
    unsaved = table.new_runs.get(role, ())
    runs = job_history.merge_runs(await _stored(ctx, role), unsaved)
    status = table.status(server, role) or job_messages.Status()
    reported = (job_history.to_past_run(server or "", run) for run in status.runs)
    return job_history.merge_runs(runs, reported)[::-1]


def without_output(runs: job_history.Runs) -> job_history.Runs:
    return tuple(msgspec.structs.replace(run, last_lines="") for run in runs)


def _key(ctx: context.RequestContext, role: str) -> bytes:
    placed = ctx.state.expanded.roles.get(names.RoleName(role))
    return job_history.PREFIX + (role if placed is None else placed.identity).encode()


async def _stored(ctx: context.RequestContext, role: str) -> job_history.Runs:
    item = await ctx.store.get(_key(ctx, role))
    return () if item is None else msgspec.msgpack.decode(item.value, type=job_history.Runs)


async def save(ctx: context.RequestContext) -> None:
    """Add the runs that the servers have reported to the stored histories."""
    new_runs = servers.cached_table(ctx).new_runs
    roles = iter(tuple(new_runs))
    while batch := tuple(itertools.islice(roles, JOBS_AT_ONCE)):
        async with ctx.write_lock:
            taken = {role: new_runs[role] for role in batch if role in new_runs}
            changed: dict[bytes, job_history.Runs] = {}  # a renamed job may have runs under both names
            for role, runs in taken.items():
                stored = changed.get(_key(ctx, role)) or await _stored(ctx, role)
                if (merged := job_history.merge_runs(stored, runs)) != stored:
                    changed[_key(ctx, role)] = merged
            if changed:
                operations = (commands.put(key, msgspec.msgpack.encode(runs)) for key, runs in changed.items())
                await ctx.commit(context.Change(tuple(operations), ctx.state))
            for role, runs in taken.items():
                if new_runs[role] is runs:
                    del new_runs[role]


async def remove_orphans(ctx: context.RequestContext) -> None:
    """Delete the histories of removed jobs whose last run was long ago."""
    after, oldest = b"", ctx.clock.wall() - limits.JOB_HISTORY_ORPHAN_S
    in_use = {placed.identity for placed in ctx.state.expanded.roles.values()}
    while items := (await ctx.store.scan(job_history.PREFIX, limit=JOBS_AT_ONCE, after=after)).items:
        after = items[-1].key
        operations = tuple(
            commands.delete(item.key)
            for item in items
            if item.key.removeprefix(job_history.PREFIX).decode() not in in_use
            and msgspec.msgpack.decode(item.value, type=job_history.Runs)[-1].started < oldest
        )
        if operations:
            async with ctx.write_lock:
                await ctx.commit(context.Change(operations, ctx.state))
