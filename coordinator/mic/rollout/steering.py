"""The verbs for the rollout in stages that is under way: look, pause, resume, retry, abort.

An abort is one signed target without the prepared revision: the servers that ran it go back to the active one, which they
kept. Law: each step is one transaction under the condition that nothing else has changed, so two people at once cannot undo
each other unseen.
"""

import msgspec

from coordinator import errors, names
from coordinator.apitypes import stages
from coordinator.mic.request import context, long_poll
from coordinator.mic.rollout import announcement, observation
from coordinator.mic.state import keys, records
from coordinator.propagation import mirror, signed_revision
from coordinator.propagation.protocol import objects
from coordinator.store import commands

NAMED = 10
_FROM = {
    "pause": frozenset({"running"}),
    "resume": frozenset({"paused"}),
    "retry": frozenset({"stopped"}),
    "abort": frozenset({"running", "paused", "stopped"}),
}
_AFTER = {"pause": "paused", "resume": "running", "retry": "running", "abort": "aborted"}


async def look(
    ctx: context.RequestContext, _caller: context.Caller, request: stages.Look
) -> stages.StagesView:
    """The rollout in stages, under way or the last one. Raises `NotFoundError`."""
    await long_poll.until_above(ctx, request.index, request.wait_s)
    return view(ctx, _held(ctx))


def _held(ctx: context.RequestContext) -> records.Staged:
    if ctx.state.staged is None:
        raise errors.NotFoundError(
            "no rollout in stages is under way", hint="tiercast apply FILES --stages 1,10%,rest"
        )
    return ctx.state.staged


async def steer(
    ctx: context.RequestContext, caller: context.Caller, request: stages.Steer
) -> stages.StagesView:
    """Pause, resume, retry or abort. Raises `NotFoundError`, `ConflictError` where it is not in that state."""
    async with ctx.write_lock:
        ctx.may_change()
        held = _held(ctx)
        number = held.version.revision
        if request.revision not in {0, number}:
            raise errors.ConflictError(
                f"another revision is in stages (got {request.revision}, have {number})",
                hint="tiercast rollout",
            )
        if held.state == _AFTER[request.action]:
            return view(ctx, held)  # said twice, or by two people
        if held.state not in _FROM[request.action]:
            raise errors.ConflictError(
                f"the rollout of revision {number} is {held.state}, so there is nothing to {request.action}",
                hint=_instead(held),
            )
        await change(ctx, held, caller, (_AFTER[request.action], f"{request.action} by {caller.name}"))
        return view(ctx, _held(ctx))


def _instead(held: records.Staged) -> str:
    commands_ = [f"tiercast rollout {action}" for action, states in _FROM.items() if held.state in states]
    return "; ".join(commands_) or "tiercast status; tiercast rollback"


async def change(
    ctx: context.RequestContext, held: records.Staged, caller: context.Caller | None, new: tuple[str, str]
) -> None:
    """Set its state and the reason; `turn` must be held. With `aborted`, the prepared revision is withdrawn."""
    status, reason = new
    ctx.staged_waits = ""
    after = msgspec.structs.replace(held, state=status, reason=reason)
    past = msgspec.structs.replace(ctx.state, staged=after)
    operations: tuple[commands.Operation, ...] = (commands.put(keys.STAGED, records.encode(after)),)
    if status == "aborted":
        signed = retargeted(ctx, prepared=None, early=None)
        past = msgspec.structs.replace(past, content=ctx.state.content.take(signed), prepared=None)
        operations = (*operations, commands.put(keys.TARGET, signed.raw))
    step = context.Change(
        operations,
        past,
        compare=(commands.compare_mod(keys.TARGET, ctx.state.target_mod),),
        caller=caller,
        detail=f"revision {held.version.revision} in stages, {status}: {reason}",
        publish=True,
    )
    await announcement.commit(ctx, step, held.version, (status, reason))


def retargeted(
    ctx: context.RequestContext, *, prepared: objects.Pointer | None, early: objects.Early | None
) -> mirror.SignedTarget:
    """The next target, which differs in these two."""
    target, held = ctx.state.content.target, ctx.may_change()
    assert target is not None
    moved = msgspec.structs.replace(
        target.content, seq=target.content.seq + 1, prepared=prepared, early=early, term=held.term
    )
    return signed_revision.sign_target(ctx.signer, moved, ctx.state.content.record)


# --- the answer -------------------------------------------------------------------------------------------------------


def view(ctx: context.RequestContext, held: records.Staged) -> stages.StagesView:
    """All stages with their present numbers."""
    rollouts = [one.id for one in ctx.state.rollouts.values() if one.version == held.version]
    running = frozenset(observation.early(ctx, held))
    return stages.StagesView(
        version=held.version,
        digest=held.digest,
        base=held.base,
        state=held.state,
        stage=held.stage + 1,
        stages=tuple(_stage(ctx, held, number, running) for number in range(len(held.stages))),
        reason=held.reason if held.state != "running" else ctx.staged_waits,
        author=held.author,
        message=held.message,
        started=held.started,
        stage_s=held.stage_s,
        keep=held.keep,
        index=long_poll.index(ctx),
        rollout=next(iter(rollouts), ""),
    )


def _stage(
    ctx: context.RequestContext, held: records.Staged, number: int, running: frozenset[names.ServerId]
) -> stages.Stage:
    one, look = held.stages[number], observation.servers(ctx, held.stages[number].servers)
    if held.state == "done" or number < held.stage:
        status = "done"
    else:
        status = held.state if number == held.stage else "waiting"
    started = [server for server in one.servers if server in running or held.state == "done"]
    return stages.Stage(
        one.text,
        status,
        len(one.servers),
        len(started),
        sum(server in look and look[server].sync == "converged" for server in started),
        sum(server not in look or not look[server].linked for server in one.servers),
        tuple(ctx.master.convergence.asked[server].name for server in one.servers[:NAMED] if server in look),
    )
