"""Drives the staged changes. One controller follows their programs, and another one the other writes to their folders,
so that a slow site never delays an urgent fix.

A change asks its programs when its record changes, when the stage can pass at the earliest, and at intervals. A
rejection does not wait for the next round, because `notice_failure` asks the one site at once.
"""

import contextlib
import itertools
from collections.abc import Collection, Iterator
from typing import Final

import anyio

from coordinator.keys import site_changes
from coordinator.keyspace.stages import absences, deferrals, observations, progress, record, starts, verdicts
from coordinator.request import context
from coordinator.settings import server_readers
from coordinator.settings.staged import deferred, steps, surveys, watching
from tiercast import errors
from tiercast.api import staged_changes
from tiercast.common import backoff
from tiercast_core.document import upward_keys
from tiercast_core.host import logs

POLL_S: Final = 0.5  # between two rounds of requests to the servers of a stage
SERVERS_PER_S: Final = 200  # a larger stage is asked less often
HEAD_START_S: Final = 0.025  # for each full hundred of servers, between a delivery and its first round
LEAST_PAUSE_S: Final = 0.05
NOTICED_SITES: Final = 10  # in one round of requests after failures; one rejection is enough
WRITES_S: Final = 0.1  # between two checks for other writes, which need no I/O while there are none
PROBLEM_S: Final = 1.0  # the same, for a change that has ended
SEARCH_POLLS: Final = 4  # an untried change can wait for days, so it asks this much less often

_LOG = logs.Log("mic")


class _Run:
    """What this leader knows about one version of a record."""

    def __init__(self, stored: record.Stored, now: float, wall: float) -> None:
        self.stored = stored
        is_on_trial = stored.change.is_delivered and not stored.is_untried
        self.evaluator = verdicts.StageEvaluator(stored.record, now, wall) if is_on_trial else None
        self.search: deferrals.Search | None = None
        self.start: starts.StageStart | None = None
        self.invalid_sites: Collection[str] = ()
        """The sites that would keep their old values."""
        self.failed_sites: set[str] = set()
        """The sites, or `record.CLIENTS`, that have announced a failure and have not been asked since."""
        self.failed, self.is_outdated = anyio.Event(), False
        self._waits: set[anyio.CancelScope] = set()

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """Leave the block as soon as the record is outdated. A step, which writes, must not be inside."""
        with anyio.CancelScope() as scope:
            self._waits.add(scope)
            if self.is_outdated:
                scope.cancel()
            try:
                yield
            finally:
                self._waits.remove(scope)

    def outdate(self) -> None:
        self.is_outdated = True
        for scope in self._waits:
            scope.cancel()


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
    for folder, stored in [one for one in owned.staged.items() if _is_open(one[1])]:
        state = (
            stored, owned.last_writes.get(folder), owned.schemas.get(folder), owned.sections_of(folder),
            owned.table_of(folder), stored.is_running and site_changes.audience(ctx, folder),
            ctx.state.version.generation,
        )  # fmt: skip
        if state != checked.get(folder):
            await _check_writes(ctx, folder)
            checked[folder] = state
    waiting = [one for one in owned.staged.values() if _is_open(one)]
    return min((WRITES_S if one.is_running else PROBLEM_S for one in waiting), default=None)


def _is_open(stored: record.Stored) -> bool:
    return stored.is_running or stored.is_watched or stored.change.has_problem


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
                await _end_or_hold_again(ctx, held, ending)
        elif _is_open(held.stored) and steps.find_disturbance(ctx, held.stored, held.content.base):
            await (held.end_watch() if held.stored.is_watched else held.close_problem())


async def _end_or_hold_again(ctx: context.RequestContext, held: steps.HeldFolder, ending: steps.Ending) -> None:
    await (deferred.hold_again(ctx, held) if held.running.is_held else held.go_back(ending))


# --- programs ---------------------------------------------------------------------------------------------------------


async def follow_programs(ctx: context.RequestContext) -> None:
    """Keep tasks for the present record of each running change, until no change is running."""
    if (space := ctx.kv) is None:
        return
    runs = ctx.component(_Progress).runs
    runs.clear()
    await space.load_schemas()
    async with anyio.create_task_group() as tasks:
        while True:
            changed = ctx.notifier.next_change()
            running = {folder: one for folder, one in space.owned.staged.items() if one.is_running and ctx.is_writable}
            for folder, run in list(runs.items()):
                if folder not in running or running[folder].revision != run.stored.revision:
                    runs.pop(folder).outdate()
            if not running:
                return
            for folder, stored in running.items():
                if folder not in runs:
                    runs[folder] = _Run(stored, ctx.clock.monotonic(), ctx.clock.wall())
                    tasks.start_soon(_follow_stage, ctx, runs[folder])
                    tasks.start_soon(_follow_failures, ctx, runs[folder])
                runs[folder].stored = stored  # all records are read again if another folder becomes owned
            with anyio.move_on_after(POLL_S):
                await changed.wait()


def notice_failure(ctx: context.RequestContext, site: str) -> None:
    """Take the hint that a program at a site, or among `record.CLIENTS`, has rejected settings or has failed."""
    watching.notice_failure(ctx, site)
    for run in ctx.component(_Progress).runs.values():
        change = run.stored.change
        if change.is_in_last_stage if site == record.CLIENTS else site in change.reached_sites:
            run.failed_sites.add(site)
            run.failed.set()


async def _follow_stage(ctx: context.RequestContext, run: _Run) -> None:
    hold_s = server_readers.HOLD_S  # the stage time of a program begins when its answer is known
    if run.evaluator and (hundreds := _count_connected(ctx, run) // 100):
        with run.waiting():  # most rejections come at once, and would have to wait for the whole round
            await anyio.sleep(hundreds * HEAD_START_S)
    pauses_s = backoff.delays_s(LEAST_PAUSE_S, POLL_S)  # a client answers soon after the first round
    while not run.is_outdated:
        requested_at = ctx.clock.monotonic()
        with _logging_errors(run):
            try:
                if run.evaluator:
                    await _watch(ctx, run, run.evaluator, hold_s)
                else:
                    await (_search if run.stored.is_untried else _prepare)(ctx, run)
            except steps.REFUSALS as error:
                verdict = verdicts.Verdict(verdicts.Kind.FAIL, "the change cannot continue", error.message)
                await _conclude(ctx, run, verdict)
        with run.waiting():
            await anyio.sleep(_find_pause_s(ctx, run, requested_at, next(pauses_s)))
        hold_s = 0.0


def _count_connected(ctx: context.RequestContext, run: _Run) -> int:
    """Count the connected servers at the sites that have the change, or are held."""
    sites, known = {*run.stored.change.reached_sites, *run.stored.record.deferral.sites}, ctx.convergence
    connected = (known.targets.get(server) for server, facts in known.facts.items() if facts.links)
    return sum(one is not None and one.site in sites for one in connected)


def _find_pause_s(ctx: context.RequestContext, run: _Run, requested_at: float, pause_s: float) -> float:
    interval_s = max(pause_s, _count_connected(ctx, run) / SERVERS_PER_S)
    if run.stored.is_untried:
        return SEARCH_POLLS * interval_s
    due_s = (due_at := run.evaluator.due_at if run.evaluator else requested_at) - ctx.clock.monotonic()
    # A round shortly before the stage can pass would delay the round that lets it pass.
    return max(due_s, LEAST_PAUSE_S) if due_at > requested_at and due_s < 1.5 * interval_s else interval_s


async def _follow_failures(ctx: context.RequestContext, run: _Run) -> None:
    while (evaluator := run.evaluator) and not run.is_outdated:
        with run.waiting():
            await run.failed.wait()
        run.failed = anyio.Event()
        while sites := list(itertools.islice(run.failed_sites, NOTICED_SITES)):
            run.failed_sites.difference_update(sites)
            with _logging_errors(run):
                seen = await _observe(ctx, run, sites, includes_clients=record.CLIENTS in sites)
                if seen and (veto := evaluator.find_veto(seen, ctx.clock.monotonic())):
                    await _conclude(ctx, run, veto)
            with run.waiting():
                await anyio.sleep(len(sites) / SERVERS_PER_S)


@contextlib.contextmanager
def _logging_errors(run: _Run) -> Iterator[None]:
    try:
        yield
    except errors.TiercastError as error:
        folder = upward_keys.format_key(run.stored.change.prefix.encode())
        _LOG.warning("cannot advance a staged change", folder=folder, reason=error.message)


async def _observe(
    ctx: context.RequestContext, run: _Run, sites: list[str], *, includes_clients: bool, hold_s: float = 0.0
) -> observations.Observation | None:
    """Return None if the record changes in the meantime."""
    change = run.stored.change
    canary_s = max(change.stage_s, change.probation_s)
    with run.waiting():
        seen = await surveys.observe(
            ctx, surveys.Question(change.prefix, run.stored.revision, sites, hold_s, includes_clients, canary_s)
        )
        run.stored.metrics = progress.find_metrics(change, seen)
        return seen


async def _watch(ctx: context.RequestContext, run: _Run, evaluator: verdicts.StageEvaluator, hold_s: float) -> None:
    change = run.stored.change
    if seen := await _observe(ctx, run, change.reached_sites, includes_clients=change.is_in_last_stage, hold_s=hold_s):
        if (trying := progress.describe_trying(change, seen)) != run.stored.trying:
            run.stored.trying = trying
            ctx.views_changed()
        await _conclude(ctx, run, evaluator.observe(seen, ctx.clock.monotonic()))


def _show_wait(ctx: context.RequestContext, run: _Run, text: str) -> None:
    if text != run.stored.waits_for:
        run.stored.waits_for = text
        ctx.views_changed()


async def _conclude(ctx: context.RequestContext, run: _Run, verdict: verdicts.Verdict) -> None:
    if verdict.kind is verdicts.Kind.WAIT:
        _show_wait(ctx, run, verdict.text)
        return
    async with steps.hold(ctx, (change := run.stored.change).prefix.encode()) as held:
        if held.stored is None or held.stored.revision != run.stored.revision:
            return
        if ending := held.find_ending():  # the programs may have judged another write
            await _end_or_hold_again(ctx, held, ending)
        elif verdict.kind is verdicts.Kind.PASS:
            await held.complete_stage(verdict.text, verdict.notes)
        elif verdict.kind is verdicts.Kind.ABSENT:
            await _handle_absence(ctx, run, held, verdict)
        elif verdict.kind is verdicts.Kind.STAY or (change.is_written and not change.auto_revert):
            await held.leave_rejected(verdict.text, verdict.reason, verdict.notes)
        else:
            has_timed_out = verdict.kind is verdicts.Kind.TIME_OUT
            await held.go_back(steps.Ending(staged_changes.WENT_BACK, verdict.text, verdict.reason, has_timed_out))


async def _handle_absence(
    ctx: context.RequestContext, run: _Run, held: steps.HeldFolder, absence: verdicts.Verdict
) -> None:
    own = held.running.record
    if held.running.is_held and absence.silent:
        await held.go_back(steps.Ending(staged_changes.WENT_BACK, absence.reason))
        return
    if held.running.is_held:
        await deferred.restart(ctx, held, deferrals.Restart(f"its trial has lost {absence.text}", is_lost=True))
        return
    differences = await deferred.find_differences(ctx, own)
    offline = surveys.find_offline_sites(ctx, own.change.prefix, differences.keys() - {record.CLIENTS})
    decision = absences.decide(own.change, absence, differences, offline)
    if isinstance(decision, staged_changes.Change):
        await held.replace_pilots(decision)
    elif decision.kind is verdicts.Kind.WAIT:
        _show_wait(ctx, run, decision.text)
    else:
        await held.go_back(steps.Ending(staged_changes.WENT_BACK, decision.text))


async def _search(ctx: context.RequestContext, run: _Run) -> None:
    """Find the pilot of an untried change."""
    own, clock = run.stored.record, ctx.clock
    run.search = run.search or deferrals.Search(own, await deferred.find_differences(ctx, own))
    seen = await _observe(ctx, run, list(own.deferral.sites), includes_clients=False)
    if seen and (step := run.search.observe(seen, clock.monotonic(), clock.wall())):
        async with steps.hold(ctx, own.change.prefix.encode()) as held:
            if held.stored is not None and held.stored.revision == run.stored.revision and not held.find_ending():
                await deferred.take_step(ctx, held, step)


async def _prepare(ctx: context.RequestContext, run: _Run) -> None:
    """Find the witnesses of the next stage, and then begin it."""
    own, change, clock = run.stored.record, run.stored.change, ctx.clock
    if run.start is None:
        async with steps.hold(ctx, change.prefix.encode()) as held:
            if held.stored is None or held.stored.revision != run.stored.revision or held.find_ending():
                return None
            run.invalid_sites = steps.keyspace(ctx).owned.table_of(change.prefix.encode()).invalid_sites
            differences = await deferred.find_differences(ctx, own)
        run.start = starts.StageStart(own, differences, clock.monotonic(), clock.wall())
    sites = [*change.reached_sites, *change.stages[change.stage - 1].sites]
    if (seen := await _observe(ctx, run, sites, includes_clients=change.is_in_last_stage)) is None:
        return None
    step = run.start.observe(seen._replace(invalid_sites=run.invalid_sites), clock.monotonic(), clock.wall())
    return await (_deliver(ctx, run, step) if isinstance(step, record.Record) else _conclude(ctx, run, step))


async def _deliver(ctx: context.RequestContext, run: _Run, new: record.Record) -> None:
    folder = new.change.prefix.encode()
    async with steps.hold(ctx, folder) as held:
        if held.stored is None or held.stored.revision != run.stored.revision or held.find_ending():
            return
        is_new = not new.change.is_deferred
        candidate = await steps.evaluate(ctx, folder, new.new if is_new else record.FolderPatch(), is_checked=is_new)
        outcome = candidate.outcome
        if not new.change.is_in_last_stage:
            sites = new.change.stages[new.change.stage - 1].sites
            if not outcome.audience.sites.keys() >= set(sites) or set(outcome.table.invalid_sites) & set(sites):
                raise errors.RefusedError("the document has changed a site of the next stage")
        await held.deliver(new, candidate)
