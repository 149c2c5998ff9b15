"""Carries out a migration: looks at the system when it changes, and issues the next step once its gates are open.

Laws: what it does follows from the store and MIC's picture of the servers alone, so the next MIC goes on where this
one ended; the number of steps is committed together with each of them. A slow disk, a lock or a busy machine delays a step by its own
time, never by a multiple of it.
"""

import functools

import anyio
import msgspec

from coordinator import errors
from coordinator.config import model
from coordinator.config.migration import kinds, rendering, steps, ways_in
from coordinator.host import logs
from coordinator.mic.config import apply, document_source, plan, returning, under_way
from coordinator.mic.holds import freezes
from coordinator.mic.migration import actions, observe
from coordinator.mic.request import context
from coordinator.mic.state import migrations

FIRST_S, LOOK_S = 0.1, 0.5
"""Between two looks while the rollout stays in the same state; most actions end soon after they have begun."""
COST = 10
"""Planning for thousands of servers takes a while: while they report one by one, it takes at most a tenth of the time."""

_LOG = logs.Log("migration")


async def run(ctx: context.RequestContext) -> None:
    """Until cancelled."""
    seen, before, pause_s = None, None, FIRST_S
    while True:
        held, standing = ctx.migration, _standing(ctx)
        before, pause_s = standing, FIRST_S if standing != before else min(LOOK_S, 2 * pause_s)
        if held is None or held.head.state != migrations.State.RUNNING or not ctx.settled or ctx.recovery:
            await ctx.notifier.changed()
            continue
        unseen = held.problem or any(gate.closed for gate in held.gates)  # the picture does not show its end
        now = (standing, unseen and ctx.clock.monotonic(), ctx.master.convergence.index)
        if now != seen:
            await judge(ctx)
            seen = now
        with anyio.move_on_after(max(pause_s, COST * ctx.planning_s)):
            while _standing(ctx) == standing:
                await ctx.notifier.changed()


def _standing(ctx: context.RequestContext) -> object:
    """What opens gates: once it is another one, the next look comes at once."""
    held = ctx.migration
    followed_at = ctx.followed_at if held is not None and ways_in.is_waited_for(held.gates) else 0.0
    state = ctx.master.convergence.summary.state
    return None if held is None else held.head, ctx.state.version, state, ctx.asked_at, followed_at


async def judge(ctx: context.RequestContext) -> None:
    """`look`, and show what keeps the migration from going on."""
    try:
        await look(ctx)
    except errors.TiercastError as problem:
        _show(ctx, problem=problem.message)
    except Exception:  # noqa: BLE001 a fault in a plan must not end MIC, which could not cancel the migration then
        _LOG.crashed("a migration cannot be judged")
        _show(ctx, problem="an internal error; the log of MIC has more")


async def look(ctx: context.RequestContext) -> None:
    """Take the next step, or note what it waits for. Raises what a commit and an action raise."""
    async with ctx.write_lock:
        held = ctx.migration
        if held is None or held.head.state != migrations.State.RUNNING:
            return
        observed = await observe.observe(ctx, held.target, frozenset(held.head.stranded))
        began = ctx.clock.monotonic()
        outcome = await plan.beside(
            ctx.state, functools.partial(steps.next_step, ctx.state.document, held.target, observed)
        )
        ctx.planning_s = ctx.clock.monotonic() - began
        if held.acting and not (isinstance(outcome, steps.Step) and outcome.action):
            held = await _commit(ctx, held, next_head(held.head))  # what was begun is done
            if held.head.state != migrations.State.RUNNING:
                return
        if isinstance(outcome, steps.Done):
            await finish(ctx, held)
        elif isinstance(outcome, steps.Wait):
            _show(ctx, gates=outcome.gates)
        elif isinstance(outcome, steps.Refused):
            back = returning.present(ctx) if returning.concerns(outcome.refusals) else frozenset()
            if not back:
                raise apply.RuledOutError(outcome.refusals)
            gate = kinds.Gate("servers are linked again", tuple(sorted(back)), "they were moments ago")
            _show(ctx, gates=(gate,))
        elif outcome.action is None:
            await issue(ctx, held, outcome)
    if isinstance(outcome, steps.Step) and outcome.action is not None:
        await _act(ctx, held.head.id, outcome.action)


async def _act(ctx: context.RequestContext, migration: str, action: kinds.Action) -> None:
    """Carry out an action; meanwhile other requests go on."""
    held = ctx.migration
    if held is not None and all(gate.text != action.text for gate in held.gates):
        _show(ctx, gates=(kinds.Gate(action.text, closed="being done"),))
    if waits := await actions.ACTIONS[action.name](ctx, action.arguments):
        _show(ctx, gates=(kinds.Gate(action.text, closed="; ".join(waits)),), acting=True)
        return
    async with ctx.write_lock:
        held = ctx.migration
        if held is not None and held.head.id == migration and held.head.is_under_way:
            await _commit(ctx, held, next_head(held.head))


async def issue(
    ctx: context.RequestContext, held: migrations.Held, step: steps.Step, caller: context.Caller | None = None
) -> None:
    """Make the document of a step active, as an ordinary revision; that of the last one ends the migration. `turn` must be
    held. Raises `RefusedError` during a freeze, and what a commit raises.
    """
    assert step.plan is not None
    under_way.check(ctx)
    freezes.check(ctx, step.plan, step.document)
    head = next_head(held.head)
    if step.document == held.target:
        head = ended(head)
    after = msgspec.structs.replace(held, head=head, gates=(), problem="")
    body = model.canonical(step.document)
    texts = held.texts if step.document == held.goal else ()
    ready = document_source.Prepared(step.document, body, model.digest(body), (), texts)
    wish = apply.ChangeRequest(
        ready,
        message(head, step),
        *(0, 0, ("", "")),
        dry_run=False,
        request=head.request_digest if caller else "",
        also=migrations.puts(ctx.migration, after),
    )
    await apply.activate(ctx, caller or context.Caller("MIC", "", "cfg.apply", ""), wish, step.plan)
    keep(ctx, after)


def next_head(head: migrations.Migration) -> migrations.Migration:
    """After one more step."""
    done = head.done + 1
    pauses = done == head.pause_after and done < head.total  # after the last step there is nothing to pause
    state = migrations.State.PAUSED if pauses else head.state
    return msgspec.structs.replace(head, done=done, total=max(head.total, done), state=state)


def message(head: migrations.Migration, step: steps.Step) -> str:
    """`step 2 of 3: new network plan (ada)`."""
    what = head.message or "; ".join(step.notes[:2]) or rendering.text(step)
    way = f" back to revision {head.base.revision}" if head.back else ""
    return f"step {head.done} of {head.total}{way}: {what} ({head.author})"


async def finish(ctx: context.RequestContext, held: migrations.Held) -> None:
    """The goal is active; `turn` must be held."""
    await _commit(ctx, held, ended(held.head))


def ended(head: migrations.Migration) -> migrations.Migration:
    """Once its goal is active."""
    state = migrations.State.CANCELLED if head.back else migrations.State.DONE
    return msgspec.structs.replace(head, state=state)


async def _commit(
    ctx: context.RequestContext, held: migrations.Held, head: migrations.Migration
) -> migrations.Held:
    after = msgspec.structs.replace(held, head=head, gates=(), problem="", acting=False)
    await save(ctx, after)
    return after


async def save(
    ctx: context.RequestContext, held: migrations.Held, caller: context.Caller | None = None, detail: str = ""
) -> None:
    """Commit its state; `turn` must be held. Raises what a commit raises."""
    operations = migrations.puts(ctx.migration, held)
    await ctx.commit(context.Change(operations, ctx.state, caller=caller, detail=detail))
    keep(ctx, held)


def keep(ctx: context.RequestContext, held: migrations.Held) -> None:
    """Show its new state, also to those who wait for a change."""
    ctx.migration = held
    ctx.master.convergence.index += 1
    ctx.notifier.notify()


def _show(
    ctx: context.RequestContext,
    gates: tuple[kinds.Gate, ...] = (),
    problem: str = "",
    *,
    acting: bool = False,
) -> None:
    held = ctx.migration
    if held is not None and (held.gates, held.problem, held.acting) != (
        gates,
        problem,
        acting or held.acting,
    ):
        keep(ctx, msgspec.structs.replace(held, gates=gates, problem=problem, acting=acting or held.acting))
