"""Watches the changes that have passed, as `stages.watch` decides.

A watch asks only its pilots at intervals, so its cost does not grow with the number of sites. All other sites and the
clients of the coordinator are asked after they have announced a failure.
"""

import itertools
from typing import Final

import anyio

from coordinator.keyspace.stages import progress, record, watch
from coordinator.request import context
from coordinator.settings.staged import steps, surveys
from tiercast import errors
from tiercast.api import staged_changes
from tiercast_core.document import upward_keys
from tiercast_core.host import logs

QUIET_S: Final = 5.0  # between two requests to the pilots
BUSY_S: Final = 1.0  # the same, while failures are being examined
SPACING_S: Final = 0.2  # between two rounds, however many failures are announced
NOTICED_SITES: Final = 10  # in one round

_LOG = logs.Log("mic")


class _Run:
    """What this leader knows about one watch."""

    def __init__(self, own: record.Record, now: float, wall: float) -> None:
        self.folder, self.change_id = own.change.prefix.encode(), own.change.id
        self.watch, self.sites = watch.Watch(own, now, wall), {*own.change.reached_sites, record.CLIENTS}
        self.noticed, self.woken = {record.CLIENTS}, anyio.Event()

    def is_for(self, stored: record.Stored | None) -> bool:
        return stored is not None and stored.is_watched and stored.change.id == self.change_id


class _Runs(dict[bytes, _Run]):
    """By folder."""


async def follow(ctx: context.RequestContext) -> None:
    """Keep a task for each watched change, until there is none."""
    if (space := ctx.kv) is None:
        return
    runs = ctx.component(_Runs)
    runs.clear()
    await space.load_schemas()
    async with anyio.create_task_group() as tasks:
        while ctx.is_writable and (watched := {key: one for key, one in space.owned.staged.items() if one.is_watched}):
            changed = ctx.notifier.next_change()
            for folder, stored in watched.items():
                if folder not in runs or not runs[folder].is_for(stored):
                    runs[folder] = _Run(stored.record, ctx.clock.monotonic(), ctx.clock.wall())
                    tasks.start_soon(_follow_change, ctx, runs[folder])
            with anyio.move_on_after(QUIET_S):
                await changed.wait()
        for run in runs.values():
            run.woken.set()
        runs.clear()


def notice_failure(ctx: context.RequestContext, site: str) -> None:
    for run in ctx.component(_Runs).values():
        if site in run.sites:
            run.noticed.add(site)
            run.woken.set()


async def _follow_change(ctx: context.RequestContext, run: _Run) -> None:
    runs = ctx.component(_Runs)
    while runs.get(run.folder) is run and run.is_for(stored := steps.keyspace(ctx).owned.staged.get(run.folder)):
        assert stored is not None
        run.woken = anyio.Event()
        try:
            await _check(ctx, run, stored)
        except errors.TiercastError as error:
            _LOG.warning("cannot watch a change", folder=upward_keys.format_key(run.folder), reason=error.message)
        await anyio.sleep(SPACING_S)
        with anyio.move_on_after(0.0 if run.noticed else BUSY_S if run.watch.is_busy else QUIET_S):
            await run.woken.wait()
    if runs.get(run.folder) is run:
        del runs[run.folder]


async def _check(ctx: context.RequestContext, run: _Run, stored: record.Stored) -> None:
    own = stored.record
    noticed, verdict = set(itertools.islice(run.noticed, NOTICED_SITES)), None
    run.noticed -= noticed
    is_over = _is_over(ctx, own)
    if not is_over and (sites := noticed.union(run.watch.list_sites())):
        question = surveys.Question(own.change.prefix, own.change.revision, sites, 0.0, record.CLIENTS in sites)
        seen = await surveys.observe(ctx, question)
        verdict = run.watch.observe(seen, ctx.clock.monotonic())
        stored.metrics = progress.find_metrics(own.change, seen)
    if not (is_over or verdict or run.watch.retesting != own.retesting):
        return
    async with steps.hold(ctx, run.folder) as held:
        if not run.is_for(held.stored):
            return
        if _is_over(ctx, own) or steps.find_disturbance(ctx, held.running, held.content.base):
            await held.end_watch()
        elif verdict:
            await held.go_back(steps.Ending(staged_changes.WENT_BACK, verdict.text, verdict.reason))
        else:
            await held.retest(run.watch.retesting)


def _is_over(ctx: context.RequestContext, own: record.Record) -> bool:
    """After a new revision of the document, a failure may be that of a release. A restore changes the version too."""
    has_version = own.transition is not None and own.transition.version == ctx.state.version
    return not (has_version and 0 < own.change.watched_until - ctx.clock.wall() <= 2 * own.change.watch_s)
