"""Drives the staged changes. One controller follows their programs, and another one the other writes to their folders,
so that a slow site never delays an urgent fix.
"""

from collections.abc import Collection
from typing import Final

import anyio

from coordinator.keys import site_changes
from coordinator.keyspace.stages import observations, record, starts, verdicts
from coordinator.request import context
from coordinator.settings.staged import steps, surveys
from tiercast import errors
from tiercast.api import staged_changes
from tiercast_core.document import upward_keys
from tiercast_core.host import logs
from tiercast_core.propagation.keys import turns

POLL_S: Final = 0.5  # between two rounds of requests to the servers of a stage
SERVERS_PER_S: Final = 200  # a larger stage is asked less often
WRITES_S: Final = 0.1  # between two checks for other writes, which need no I/O while there are none
PROBLEM_S: Final = 1.0  # the same, for a change that has ended

_LOG = logs.Log("mic")


class _Run:
    """What this leader knows about one version of a record."""

    def __init__(self, stored: record.Stored, now: float, wall: float) -> None:
        self.stored = stored
        self.evaluator = verdicts.StageEvaluator(stored.record, now, wall) if stored.change.is_delivered else None
        self.start: starts.StageStart | None = None
        self.invalid_sites: Collection[str] = ()
        """The sites that would keep their old values."""


class _Progress:
    def __init__(self) -> None:
        self.runs: dict[bytes, _Run] = {}
        self.checked: dict[bytes, tuple[object, ...]] = {}
        """The state in which each folder was last checked for other writes."""


# --- other writes -----------------------------------------------------------------------------------------------------


async def follow_writes(ctx: context.RequestContext) -> float | None:
    if (space := ctx.kv) is None:
        return None
    await space.load_schemas()
    owned, checked = space.owned, ctx.component(_Progress).checked
    for folder in checked.keys() - owned.staged.keys():
        del checked[folder]
    for folder, stored in list(owned.staged.items()):
        state = (
            stored, owned.last_writes.get(folder), owned.schemas.get(folder), owned.sections_of(folder),
            owned.table_of(folder), stored.is_running and site_changes.audience(ctx, folder),
            ctx.state.version.generation,
        )  # fmt: skip
        if state != checked.get(folder) and (_is_open(stored) or folder not in owned.schemas):
            await _check_writes(ctx, folder)
            checked[folder] = state
    waiting = [one for one in owned.staged.values() if _is_open(one)]
    return min((WRITES_S if one.is_running else PROBLEM_S for one in waiting), default=None)


def _is_open(stored: record.Stored) -> bool:
    return stored.is_running or stored.change.has_problem


async def _check_writes(ctx: context.RequestContext, folder: bytes) -> None:
    space = steps.keyspace(ctx)
    stored = space.owned.staged.get(folder)
    if stored is None or (
        stored.is_running and stored.change.is_written and stored.record.generation == ctx.state.version.generation
    ):
        return
    async with steps.hold(ctx, folder) as held:
        if held.stored is None:
            return
        if held.stored.is_running:
            if ending := held.find_ending():
                await held.go_back(ending)
        elif folder not in space.owned.schemas:
            await held.forget()
        elif held.stored.change.has_problem and steps.find_disturbance(ctx, held.stored, held.content.base):
            await held.close_problem()


# --- programs ---------------------------------------------------------------------------------------------------------


async def follow_programs(ctx: context.RequestContext) -> float | None:
    if (space := ctx.kv) is None:
        return None
    await space.load_schemas()
    runs = ctx.component(_Progress).runs
    running = {folder: stored for folder, stored in space.owned.staged.items() if stored.is_running}
    for folder in runs.keys() - running.keys():
        del runs[folder]
    async with anyio.create_task_group() as tasks:
        for folder, stored in running.items():
            if folder not in runs or runs[folder].stored.revision != stored.revision:
                runs[folder] = _Run(stored, ctx.clock.monotonic(), ctx.clock.wall())
            runs[folder].stored = stored  # all records are read again if another folder becomes owned
            tasks.start_soon(_try_to_advance, ctx, folder, runs[folder])
    sites = {site for one in running.values() for site in one.change.reached_sites}
    servers = sum(one.site in sites for one in ctx.convergence.targets.values()) if sites else 0
    return max(POLL_S, servers / SERVERS_PER_S) if running else None


async def _try_to_advance(ctx: context.RequestContext, folder: bytes, run: _Run) -> None:
    try:
        try:
            await (_watch(ctx, run, run.evaluator) if run.evaluator else _prepare(ctx, run))
        except steps.REFUSALS as error:
            await _conclude(ctx, run, verdicts.Verdict(verdicts.Kind.FAIL, "the change cannot continue", error.message))
    except errors.TiercastError as error:
        _LOG.warning("cannot advance a staged change", folder=upward_keys.format_key(folder), reason=error.message)


async def _observe(ctx: context.RequestContext, run: _Run, sites: list[str]) -> observations.Observation:
    change = run.stored.change
    question = surveys.Question(change.prefix, run.stored.revision, sites, includes_clients=change.is_in_last_stage)
    return await surveys.observe(ctx, question._replace(canary_s=turns.canary_time_s(change.stage_s)))


async def _watch(ctx: context.RequestContext, run: _Run, evaluator: verdicts.StageEvaluator) -> None:
    seen = await _observe(ctx, run, run.stored.change.reached_sites)
    await _conclude(ctx, run, evaluator.observe(seen, ctx.clock.monotonic()))


async def _conclude(ctx: context.RequestContext, run: _Run, verdict: verdicts.Verdict) -> None:
    if verdict.kind is verdicts.Kind.WAIT:
        if verdict.text != run.stored.waits_for:
            run.stored.waits_for = verdict.text
            ctx.views_changed()
        return
    async with steps.hold(ctx, run.stored.change.prefix.encode()) as held:
        if held.stored is None or held.stored.revision != run.stored.revision:
            return
        if ending := held.find_ending():  # the programs may have judged another write
            await held.go_back(ending)
        elif verdict.kind is verdicts.Kind.PASS:
            await held.complete_stage(verdict.text, verdict.notes)
        elif verdict.kind is verdicts.Kind.STAY:
            await held.leave_rejected(verdict.text, verdict.reason, verdict.notes)
        else:
            has_timed_out = verdict.kind is verdicts.Kind.TIME_OUT
            await held.go_back(steps.Ending(staged_changes.WENT_BACK, verdict.text, verdict.reason, has_timed_out))


async def _prepare(ctx: context.RequestContext, run: _Run) -> None:
    """Find the witnesses of the next stage, and then begin it."""
    own, change, clock = run.stored.record, run.stored.change, ctx.clock
    if run.start is None:
        async with steps.hold(ctx, change.prefix.encode()) as held:
            if held.stored is None or held.stored.revision != run.stored.revision or held.find_ending():
                return None
            outcome = (await steps.evaluate(ctx, change.prefix.encode(), own.new)).outcome
        run.start = starts.StageStart(own, await surveys.find_differences(outcome), clock.monotonic(), clock.wall())
        run.invalid_sites = outcome.table.invalid_sites
    seen = await _observe(ctx, run, [*change.reached_sites, *change.stages[change.stage - 1].sites])
    step = run.start.observe(seen._replace(invalid_sites=run.invalid_sites), clock.monotonic(), clock.wall())
    return await (_deliver(ctx, run, step) if isinstance(step, record.Record) else _conclude(ctx, run, step))


async def _deliver(ctx: context.RequestContext, run: _Run, new: record.Record) -> None:
    folder = new.change.prefix.encode()
    async with steps.hold(ctx, folder) as held:
        if held.stored is None or held.stored.revision != run.stored.revision or held.find_ending():
            return
        candidate = await steps.evaluate(ctx, folder, new.new)
        outcome = candidate.outcome
        if not new.change.is_in_last_stage:
            sites = new.change.stages[new.change.stage - 1].sites
            if not outcome.audience.sites.keys() >= set(sites) or set(outcome.table.invalid_sites) & set(sites):
                raise errors.RefusedError("the document has changed a site of the next stage")
        await held.deliver(new, candidate)
