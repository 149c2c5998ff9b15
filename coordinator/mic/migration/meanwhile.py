"""Requests while a migration is under way: ordinary changes, rollbacks, and changes of the migration itself.

Laws: an ordinary change is made to the active document, to the goal, and to the document to which one can go back; one
that touches what the migration changes is refused by name.
"""

import functools

import msgspec

from coordinator import errors, names
from coordinator.apitypes import base
from coordinator.config import model, validation
from coordinator.config.migration import merge, steps
from coordinator.mic.config import apply as config_apply
from coordinator.mic.config import document_source
from coordinator.mic.config import plan as config_plan
from coordinator.mic.migration import controller, observe
from coordinator.mic.request import context
from coordinator.mic.state import migrations

END = "tiercast migration cancel"
PLACES = 5


def is_under_way(ctx: context.RequestContext) -> bool:
    return ctx.migration is not None and ctx.migration.head.is_under_way


def under_way(ctx: context.RequestContext) -> migrations.Held:
    """Raises `NotFoundError` where there is none."""
    if ctx.migration is None or not ctx.migration.head.is_under_way:
        raise errors.NotFoundError("no migration is under way", hint="tiercast history")
    return ctx.migration


def check(ctx: context.RequestContext) -> None:
    """Raises `ConflictError` while one is under way."""
    if is_under_way(ctx):
        raise errors.ConflictError(
            f"{described(under_way(ctx))} is under way", hint=f"wait for it, or end it: {END}"
        )


def described(held: migrations.Held) -> str:
    """`the migration m59-1a2b3c of ada (new network plan)`."""
    head = held.head
    return f"the migration {head.id} of {head.author}" + (f" ({head.message})" if head.message else "")


async def apply(
    ctx: context.RequestContext, caller: context.Caller, wish: config_apply.ChangeRequest
) -> base.Applied:
    """Make an ordinary change. Raises `ConflictError`, `InvalidError`, and what `config.apply.apply` raises."""
    async with ctx.write_lock:
        held = under_way(ctx)
        config_apply.check_base(ctx.state, wish)
        after, ready = await merged(ctx, held, wish.prepared)
        changed = msgspec.structs.replace(
            wish, prepared=ready, if_digest=("", ""), also=migrations.puts(held, after)
        )
        try:
            answer = await config_apply.made_active(ctx, caller, changed)
        except config_apply.RuledOutError as refused:
            raise errors.ConflictError(
                f"{described(held)} is under way, and this change needs steps of its own: {refused.message}",
                hint=f"wait for the migration, or end it: {END}",
            ) from refused
        if not (answer.unchanged or wish.dry_run):
            controller.keep(ctx, after)
        if wish.prepared.document == held.target:
            return msgspec.structs.replace(answer, migration=held.head.id)
        goes_on = f"{described(held)} goes on, with this change at its end too"
        return msgspec.structs.replace(answer, warnings=(*answer.warnings, goes_on))


async def strand(
    ctx: context.RequestContext, caller: context.Caller, servers: frozenset[names.ServerName]
) -> None:
    """Do not wait for these servers any more: they may have to join again."""
    async with ctx.write_lock:
        held = under_way(ctx)
        every = servers.union(held.head.stranded)
        if every == set(held.head.stranded):
            return
        head = msgspec.structs.replace(held.head, stranded=tuple(sorted(every)))
        detail = f"migration {head.id}: does not wait for {', '.join(sorted(servers))}"
        after = msgspec.structs.replace(held, head=head, gates=(), problem="")
        await controller.save(ctx, after, caller, detail)


async def merged(
    ctx: context.RequestContext, held: migrations.Held, new: document_source.Prepared
) -> tuple[migrations.Held, document_source.Prepared]:
    """The migration after the change, and the document that becomes active."""
    other = held.goal if held.head.back else held.base
    make = functools.partial(merge.merge, ctx.state.document, held.target, other, new.document)
    try:
        made = await config_plan.beside(new, make)
    except merge.DisagreementError as places:
        named = ", ".join(places.places[:PLACES])
        raise errors.ConflictError(
            f"{described(held)} is under way, and changes {named} too",
            hint=f"leave that as it is in the active document, or end the migration: {END}",
        ) from None
    found = await config_plan.beside(new, functools.partial(validation.validate, made.active, ctx.catalogue))
    wrong = [item for item in found if item.severity == "error"]
    if wrong:
        raise errors.ConflictError(
            f"{described(held)} is under way, and with this change {wrong[0].message}",
            hint=f"wait, or: {END}",
        )
    goal, before = (made.base, made.goal) if held.head.back else (made.goal, made.base)
    texts = new.texts if goal == new.document else held.texts if goal == held.goal else ()
    after = migrations.changed(held, goal, before, texts)
    if made.active == new.document:
        return after, new
    body = model.canonical(made.active)
    return after, document_source.Prepared(made.active, body, model.digest(body), new.warnings, ())


async def rollback(
    ctx: context.RequestContext, caller: context.Caller, arguments: base.Rollback
) -> base.Applied:
    """Cancel the migration, where the target is what was active before it or one of its steps, or none is named.

    Raises `ConflictError` for any older target.
    """
    async with ctx.write_lock:
        held = under_way(ctx)
        to = arguments.to or held.head.base.revision
        if to < held.head.base.revision:
            raise errors.ConflictError(
                f"{described(held)} is under way since revision {held.head.base.revision}, and revision {to} is older",
                hint=f"end it first: {END}",
            )
        if not arguments.dry_run:
            head = await changed(ctx, held, "cancel")
            after = msgspec.structs.replace(held, head=head, gates=(), problem="")
            await controller.save(ctx, after, caller, f"migration {head.id}: cancel")
        told = f"{described(held)} goes back to revision {held.head.base.revision}"
        past = ctx.state
        return base.Applied(
            past.version, past.content.digest, past.rollout, False, warnings=(told,), migration=held.head.id
        )


async def changed(ctx: context.RequestContext, held: migrations.Held, act: str) -> migrations.Migration:
    """The head after `pause`, `resume`, `retry` or `cancel`. Raises `ConflictError`, `RefusedError`."""
    head = held.head
    if act == "pause":
        return msgspec.structs.replace(head, state=migrations.State.PAUSED)
    if act != "cancel":
        return msgspec.structs.replace(head, state=migrations.State.RUNNING, pause_after=0)
    if head.back:
        raise errors.ConflictError(f"{described(held)} is on its way back already", hint="tiercast migration")
    observed = await observe.observe(ctx, held.base, frozenset(head.stranded))
    way = await config_plan.beside(
        ctx.state, functools.partial(steps.way, ctx.state.document, held.base, observed)
    )
    if way.refusals:
        raise config_apply.RuledOutError(way.refusals)
    state = migrations.State.RUNNING if way.steps else migrations.State.CANCELLED
    return msgspec.structs.replace(head, back=True, done=0, total=len(way.steps), state=state, pause_after=0)
