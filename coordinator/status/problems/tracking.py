"""Keeps the list of open problems current, and stores it so that the next leader knows when each problem began.

Problems are found without the store, so the list also works while the store is full or needs recovery.
"""

import contextlib
from collections.abc import Container

import anyio
import msgspec

from coordinator.releases.revisions import reverts
from coordinator.request import context
from coordinator.status.problems import of_members, of_settings, of_sites, of_system, of_tokens, register, saving
from coordinator.store import port
from tiercast import errors
from tiercast.api import problems

PREFIX = b"/private/problems/"
TICK_S = 2.0
SERVERS_PER_SECOND = 1000  # a larger system is observed less often
WARM_UP_S = 15.0  # a new leader needs this time to load or collect the state of jobs, groups and machines
STORE_STATUS_S = 30.0
LOCAL_STATUS_S = 4.0  # the status of the built-in store is in memory
STORE_WITHIN_S = 1.0

_OFFLINE = frozenset({problems.SITE_OFFLINE, problems.SERVER_OFFLINE})


class Tracker:
    """The open problems of the active coordinator."""

    def __init__(self) -> None:
        self.register = register.OpenProblemRegistry()
        self.stored = saving.PrefixRecordStore(PREFIX, register.Entry)
        self.began: float | None = None
        """When this leader loaded the stored problems, on the monotonic clock."""
        self.store: port.StoreStatus | None = None
        self.store_due = 0.0
        self.announced: list[problems.OpenProblem] = []


def is_warming_up(ctx: context.RequestContext) -> bool:
    """Return whether this leader is too new to know that a problem has ended."""
    began = ctx.component(Tracker).began
    return began is not None and ctx.clock.monotonic() - began < WARM_UP_S


def current(
    ctx: context.RequestContext, sites: Container[str] | None = None, application: str = ""
) -> list[problems.OpenProblem]:
    """Observe the system, and return its problems or those of some sites, worst first. With `application`, the problems
    of other applications are left out.
    """
    tracker, survey = ctx.component(Tracker), of_sites.SiteObservation(ctx)
    known = tracker.register.entries
    is_new = is_warming_up(ctx)
    found = [  # until the servers have had time to connect to a new leader, none of them becomes a problem
        one
        for one in (*survey.found, *of_system.find_problems(ctx, tracker.store), *of_tokens.find_problems(ctx))
        if ctx.settled or one.kind not in _OFFLINE or one.id in known
    ]
    found += of_members.find_problems(ctx, tracker.store)
    found += of_settings.find_problems(ctx, known)
    found += (one.problem for one in known.values() if one.is_listed and survey.should_stay_listed(one.problem))
    tracker.register.observe(found, lambda problem: is_new or survey.is_unknown(problem), ctx.clock.wall())
    listed = (one for one in tracker.register.listed_problems() if sites is None or one.site in sites)
    return [one for one in listed if not (application and one.applications) or application in one.applications]


def still_open(ctx: context.RequestContext) -> list[problems.OpenProblem]:
    """Observe the system, and return all open problems, including those whose subject cannot be observed now."""
    listed, observed = current(ctx), ctx.convergence
    in_maintenance = {observed.targets[server].name for server in observed.in_maintenance if server in observed.targets}
    unlisted = (one.problem for one in ctx.component(Tracker).register.entries.values() if not one.is_listed)
    return [
        *listed,
        *(msgspec.structs.replace(one, silenced=one.server in in_maintenance) for one in unlisted),
    ]


async def reconcile(ctx: context.RequestContext) -> float:
    """Observe the system, store the changes of the list, and return the seconds until the next pass."""
    tracker, now = ctx.component(Tracker), ctx.clock.monotonic()
    if tracker.began is None:
        tracker.register.load((await tracker.stored.load(ctx)).values())
        tracker.began = now
    if now >= tracker.store_due:
        tracker.store_due = now + (LOCAL_STATUS_S if isinstance(ctx.store, port.Replicated) else STORE_STATUS_S)
        with anyio.move_on_after(STORE_WITHIN_S), contextlib.suppress(errors.TiercastError):
            tracker.store = await ctx.store.status()
    await reverts.refresh(ctx)
    listed = [one for one in current(ctx) if one.severity != problems.INFO]
    if listed != tracker.announced:
        tracker.announced = listed
        ctx.views_changed()
    entries = tracker.register.entries.items()
    await tracker.stored.save(
        ctx,
        {
            key: msgspec.structs.replace(entry, is_listed=False)
            for key, entry in entries
            if entry.problem.severity != problems.INFO or entry.problem.kind == problems.SETTINGS
        },
    )
    await of_tokens.save_uses(ctx)
    await of_tokens.renew_used(ctx)
    return max(TICK_S, len(ctx.convergence.targets) / SERVERS_PER_SECOND)
