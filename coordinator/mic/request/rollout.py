"""The state of a rollout: as committed, and for the active one with the present counts.

Laws: a rollout that was committed as converged stays converged, whatever this process has seen of it; one that has ended
otherwise stays as it was committed until the servers have had time to connect to this process.
"""

import re

import msgspec

from coordinator import errors, names
from coordinator.config import findings
from coordinator.mic.request import context
from coordinator.mic.state import records as state_records
from coordinator.propagation import convergence

ACTIVE = "active"
_OPEN = frozenset({convergence.RolloutState.RUNNING, convergence.RolloutState.REACHED})
_ENDED = frozenset({convergence.RolloutState.REACHED, convergence.RolloutState.FAILED})
_REVISION = re.compile(r"r?([1-9][0-9]{0,17})", re.ASCII)


def find(ctx: context.RequestContext, word: str) -> state_records.Rollout:
    """The rollout with this id, of this revision (`42` or `r42`, the newest where it has several), or the active one
    (`active`). Raises `NotFoundError`.
    """
    known = ctx.state.rollouts
    held = known.get(ctx.state.rollout if word == ACTIVE else names.RolloutId(word))
    revision = _REVISION.fullmatch(word)
    if held is None and revision is not None:
        of_revision = (one for one in known.values() if one.version.revision == int(revision[1]))
        held = max(of_revision, key=lambda one: one.started, default=None)
    if held is None:
        raise errors.NotFoundError(
            f"there is no rollout {word[:64]}, or it is not kept any more",
            hint=findings.near(word[:64], list(known), "tiercast history"),
        )
    return held


def is_active(ctx: context.RequestContext, rollout: state_records.Rollout) -> bool:
    return rollout.id == ctx.state.rollout


def now(ctx: context.RequestContext, rollout: state_records.Rollout) -> state_records.Rollout:
    """The rollout, with present counts where it is the active one."""
    if not is_active(ctx, rollout):
        return rollout
    summary = ctx.master.convergence.summary
    state = summary.state
    if state in _OPEN and not ctx.settled:  # children of the former MIC are still connecting
        before = rollout.state
        state = convergence.RolloutState(before) if before in _ENDED else convergence.RolloutState.RUNNING
    return msgspec.structs.replace(
        rollout,
        state=state,
        ready=summary.ready,
        reachable=summary.reachable,
        asked=summary.asked,
        converged_ms=converged_ms(ctx, rollout),
    )


def converged_ms(ctx: context.RequestContext, rollout: state_records.Rollout) -> float | None:
    """Time from its activation to its last ack; by the wall clock where another process activated it."""
    if rollout.converged_ms is not None:
        return rollout.converged_ms
    reached = ctx.master.convergence.converged_at
    if reached is None:
        return None
    begun = ctx.begun.get(rollout.id)
    if begun is not None:
        return (reached - begun) * 1000
    ago = ctx.clock.monotonic() - reached
    return max(0.0, ctx.clock.wall() - ago - rollout.started) * 1000


def elapsed_s(ctx: context.RequestContext, rollout: state_records.Rollout) -> float:
    """Seconds since its activation, until it converged."""
    ended = converged_ms(ctx, rollout) if is_active(ctx, rollout) else rollout.converged_ms
    if ended is not None:
        return ended / 1000
    begun = ctx.begun.get(rollout.id)
    if begun is not None:
        return ctx.clock.monotonic() - begun
    return max(0.0, ctx.clock.wall() - rollout.started)


def ended(ctx: context.RequestContext) -> bool:
    """Whether the active rollout has ended and that is not committed yet."""
    held = ctx.state.rollouts.get(ctx.state.rollout)
    if held is None or held.state != convergence.RolloutState.RUNNING:
        return False
    return now(ctx, held).state != convergence.RolloutState.RUNNING


# --- rollback ---------------------------------------------------------------------------------------------------------

REVERTED = str(convergence.Sync.REVERTED)
"""The outcome of a revision that was not confirmed."""
_GOOD = frozenset({convergence.RolloutState.CONVERGED, convergence.RolloutState.REACHED})


def outcome(ctx: context.RequestContext, revision: int) -> str:
    """How the rollout of a revision ended, or stood when the next one overtook it; empty where that is not known.

    What ran everywhere once has converged, whichever server was in trouble when the next revision came.
    """
    for rollout in ctx.state.rollouts.values():
        if rollout.version.revision == revision:
            if rollout.overtaken == REVERTED:
                return REVERTED
            if rollout.converged_ms is not None and not is_active(ctx, rollout):
                return str(convergence.RolloutState.CONVERGED)
            shown = now(ctx, rollout)
            return str(shown.overtaken or shown.state)
    return ""


def parent(ctx: context.RequestContext, revision: int) -> int:
    """The revision that this one replaced: the newest older one with the document that its record names; 0: none is kept."""
    record = ctx.state.records[revision]
    older = (item for item in ctx.state.records.values() if item.revision < revision)
    return max((item.revision for item in older if item.digest == record.parent), default=0)


def _between_steps(ctx: context.RequestContext) -> range:
    """The revisions that the last change in several steps made on its way."""
    if ctx.migration is None or ctx.migration.head.is_under_way:
        return range(0)
    head, records = ctx.migration.head, ctx.state.records
    goal, base = head.before if head.back else head.goal, head.base.revision
    last = max((one for one, record in records.items() if one > base and record.digest == goal), default=0)
    return range(base + 1, last)


def back(ctx: context.RequestContext) -> int:
    """The target of a rollback without a number; 0 where there is no revision before the active one.

    The newest older revision with another document whose rollout converged or was reached, so that it is known to
    run. Where there is none, the newest one that was not taken back for want of a confirmation, rather with another document.
    Documents between two steps do not count.
    """
    active, records, between = ctx.state.version.revision, ctx.state.records, _between_steps(ctx)
    older = sorted((one for one in records if one < active and one not in between), reverse=True)
    other = [revision for revision in older if records[revision].digest != ctx.state.content.digest]
    kept = (revision for revision in (*other, *older) if outcome(ctx, revision) != REVERTED)
    return next((revision for revision in other if outcome(ctx, revision) in _GOOD), next(kept, 0))
