"""A change that is still being let out: at one time there is one, and the next revision ends it.

A rollout in stages ends with the revision that it lets out. A revision that needs a confirmation ends with its confirmation,
or with the next revision, which is a rollback.
"""

import datetime as dt

import msgspec

from coordinator import errors, names
from coordinator.config.changes import transition
from coordinator.mic.request import context
from coordinator.mic.state import keys, records, state
from coordinator.store import commands

_ON = {
    "running": "wait for its end (tiercast rollout)",
    "paused": "let it go on (tiercast rollout resume)",
    "stopped": "mend what has failed (tiercast rollout retry)",
}
"""What ends a rollout in stages, by its state."""


def check(ctx: context.RequestContext, *, back: bool = False) -> None:
    """Raises `ConflictError`, with the change that is under way and the command that ends it.

    `back`: the change is a rollback, which may end a revision that needs a confirmation.
    """
    reason, hint = _found(ctx.state, back=back)
    if reason:
        raise errors.ConflictError(reason, hint=hint)


def warnings(past: state.State, *, back: bool = False) -> tuple[transition.Warned, ...]:
    """For a plan: one where `check` would refuse the change."""
    reason, hint = _found(past, back=back)
    return (transition.Warned("waits", f"{reason}: {hint}"),) if reason else ()


def _found(past: state.State, *, back: bool) -> tuple[str, str]:
    """The change that is under way, and what to do; both are empty where there is none."""
    held, trial = past.staged, past.trial
    if held is not None and held.under_way:
        reason = (
            f"revision {held.version.revision} by {held.author} is being let out in stages"
            f" (stage {held.stage + 1} of {len(held.stages)}, {held.state})"
        )
        return reason, f"{_ON[held.state]}, or take it back: tiercast rollout abort"
    if trial is not None and trial.under_way and not back:
        reason = f"revision {trial.version.revision} by {trial.author} needs a confirmation first"
        return reason, "tiercast confirm, or tiercast rollback"
    return "", ""


def unconfirmed(past: state.State) -> tuple[str, ...]:
    """A warning where the active revision goes back without a confirmation."""
    if past.trial is None or not past.trial.under_way:
        return ()
    end = dt.datetime.fromtimestamp(past.trial.until, dt.UTC)
    number = past.trial.version.revision
    return (f"revision {number} goes back at {end:%H:%M:%S} UTC without a confirmation: tiercast confirm",)


def check_steps(ctx: context.RequestContext) -> None:
    """Raises `ConflictError` while a change in several steps is under way: its next step would take the place of what is
    prepared or let out.
    """
    if ctx.migration is not None and ctx.migration.head.is_under_way:
        head = ctx.migration.head
        raise errors.ConflictError(
            f"a change in several steps by {head.author} is under way",
            hint="wait for its end (tiercast migration), or end it: tiercast migration cancel",
        )


def ended(
    past: state.State, version: names.Version, trial: records.Trial | None
) -> tuple[tuple[commands.Operation, ...], state.State]:
    """What the next revision ends, and the trial that it begins; `past` is the state after it."""
    staged, before, operations = past.staged, past.trial, list[commands.Operation]()
    if staged is not None and staged.under_way and staged.version == version:
        staged = msgspec.structs.replace(staged, state="done", reason="")
        operations.append(commands.put(keys.STAGED, records.encode(staged)))
    if trial is None and before is not None and before.under_way:
        trial = msgspec.structs.replace(before, state="reverted")
    if trial is not None:
        operations.append(commands.put(keys.TRIAL, records.encode(trial)))
    return tuple(operations), msgspec.structs.replace(past, staged=staged, trial=trial or before)
