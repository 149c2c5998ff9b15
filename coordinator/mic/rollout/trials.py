"""Revisions that need a confirmation: each server goes back by itself without one, and MIC issues what they went back to.

Laws: the revision before comes back on every server, also on those that the change has cut off; the history has a revision
for what runs in the end; a confirmation that comes after that changes nothing, and says so.
"""

import anyio
import msgspec

from coordinator import errors
from coordinator.apitypes import base, stages
from coordinator.host import durations, logs
from coordinator.mic.config import apply as config_apply
from coordinator.mic.config import document_source, plan
from coordinator.mic.request import context, idempotency
from coordinator.mic.rollout import announcement
from coordinator.mic.state import keys, records
from coordinator.propagation import signed_revision
from coordinator.store import commands

LOOK_S = 0.5
SHORTEST_S, LONGEST_S = 5.0, 86400.0  # a person has to look in between; a day later the cause is forgotten
NAMED = 3
_LOG = logs.Log("mic")


async def apply(ctx: context.RequestContext, caller: context.Caller, arguments: base.Apply) -> base.Applied:
    """Make a document active until it is confirmed. Raises what `config.apply.apply` raises, and `UsageError`."""
    if not SHORTEST_S <= arguments.confirm_s <= LONGEST_S:
        raise errors.UsageError(
            f"the time for a confirmation is {SHORTEST_S:.0f} s to {LONGEST_S / 3600:.0f} h"
            f" (got {durations.written(abs(arguments.confirm_s))})"
        )
    request = idempotency.digest(caller, arguments)
    before = config_apply.repeated(ctx, caller, request)
    if before is not None:
        return before
    ready = await document_source.prepared(ctx, arguments.source)
    wish = msgspec.structs.replace(
        config_apply.wish(ready, arguments, request), confirm_s=arguments.confirm_s
    )
    async with ctx.write_lock:
        _check_programs(ctx)
        return await config_apply.made_active(ctx, caller, wish)


def _check_programs(ctx: context.RequestContext) -> None:
    """Raises `RefusedError` where a linked program would not go back by itself."""
    older = sorted(plan.older(ctx))
    if older:
        more = f" and {len(older) - NAMED} more" if len(older) > NAMED else ""
        raise errors.RefusedError(
            f"programs of an older release would not go back by themselves: {', '.join(older[:NAMED])}{more}",
            hint="upgrade them, or apply without --confirm",
        )


async def confirm(
    ctx: context.RequestContext, caller: context.Caller, request: stages.Confirm
) -> stages.Trial:
    """Keep the revision. Raises `NotFoundError` where none waits, and `ConflictError` where it is too late."""
    async with ctx.write_lock:
        held, trial = ctx.may_change(), ctx.state.trial
        if trial is None or request.revision not in {0, trial.version.revision}:
            raise errors.NotFoundError("no revision needs a confirmation", hint="tiercast history")
        if trial.state == "confirmed":
            return view(trial)
        target, number = ctx.state.content.target, trial.version.revision
        if trial.state == "reverted" or target is None or _is_over(ctx, trial):
            going = trial.state != "reverted"  # servers have noticed the end of the time before MIC
            follows = (
                f"servers go back to revision {trial.previous.revision}"
                if going
                else f"revision {ctx.state.version.revision} is active"
            )
            raise errors.ConflictError(
                f"too late: revision {number} was taken back without a confirmation, and {follows}",
                hint=f"apply it again: tiercast apply {number}",
            )
        after = msgspec.structs.replace(trial, state="confirmed", by=caller.name)
        moved = msgspec.structs.replace(
            target.content, seq=target.content.seq + 1, unconfirmed=None, term=held.term
        )
        signed = signed_revision.sign_target(ctx.signer, moved, ctx.state.content.record)
        step = context.Change(
            (commands.put(keys.TARGET, signed.raw), commands.put(keys.TRIAL, records.encode(after))),
            msgspec.structs.replace(ctx.state, content=ctx.state.content.take(signed), trial=after),
            compare=(commands.compare_mod(keys.TARGET, ctx.state.target_mod),),
            caller=caller,
            detail=f"revision {number} confirmed",
            publish=True,
        )
        await announcement.commit(ctx, step, trial.version, ("confirmed", f"by {caller.name}"))
        return view(after)


def view(trial: records.Trial) -> stages.Trial:
    return stages.Trial(trial.version, trial.previous, trial.until, trial.author, trial.state, trial.by)


def waiting(ctx: context.RequestContext) -> stages.Trial | None:
    """The revision that needs a confirmation."""
    trial = ctx.state.trial
    return view(trial) if trial is not None and trial.under_way else None


async def run(ctx: context.RequestContext) -> None:
    """Take back what is not confirmed in time, until cancelled."""
    began = ctx.clock.monotonic()
    await _serve_previous(ctx)
    while True:
        await anyio.sleep(LOOK_S)
        trial = ctx.state.trial
        if trial is None or not trial.under_way or ctx.recovery:
            continue
        here_s = (
            ctx.clock.monotonic() - began
        )  # where the clock went back, since an earlier MIC began the trial
        if not _is_over(ctx, trial) and (here_s < trial.seconds or ctx.state.rollout in ctx.begun):
            continue
        try:
            await _revert(ctx, trial)
        except errors.TiercastError as problem:
            _LOG.warning("unconfirmed revision not taken back yet", reason=problem.message)


def _is_over(ctx: context.RequestContext, trial: records.Trial) -> bool:
    """By the monotonic clock, where this MIC began the trial: the wall clock may jump."""
    begun = ctx.begun.get(ctx.state.rollout)
    if begun is not None:
        return ctx.clock.monotonic() - begun >= trial.seconds
    return trial.until <= ctx.clock.wall()


async def _serve_previous(ctx: context.RequestContext) -> None:
    """Another MIC began the trial: a server without the previous revision asks this one for it."""
    trial = ctx.state.trial
    if trial is None or not trial.under_way:
        return
    body = await ctx.body(trial.previous.revision)
    if body is not None:
        ctx.bodies.add(ctx.state.records[trial.previous.revision].digest, body)


async def _revert(ctx: context.RequestContext, trial: records.Trial) -> None:
    """The document before, as a new revision. No rule can forbid it: servers have gone back already."""
    caller = context.Caller("MIC", "", base.Verb.ROLLBACK, "")
    async with ctx.write_lock:
        if ctx.state.trial is not trial:
            return
        ready = await document_source.kept_revision(ctx, trial.previous.revision)
        message = (
            f"revision {trial.version.revision} was not confirmed within {durations.written(trial.seconds)}"
        )
        wish = config_apply.ChangeRequest(
            ready, message, 0, 0, ("", ""), dry_run=False, request="", back=True, ending=True
        )
        made = await plan.plan(ctx, ready)
        await config_apply.activate(ctx, caller, wish, made)
