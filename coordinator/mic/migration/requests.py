"""Requests about changes that need several steps: plan, apply and roll back with steps, and the migration itself.

A change that one step can make goes through `config.apply` unchanged. Law: a request that does not ask for steps is
refused as it would be without this module.
"""

import functools

import msgspec

from coordinator import errors, names
from coordinator.apitypes import base
from coordinator.apitypes import migration as apitypes_migration
from coordinator.config.changes import removal_guard
from coordinator.config.migration import rendering, steps
from coordinator.host import durations
from coordinator.mic.config import apply as config_apply
from coordinator.mic.config import document_source, returning, under_way
from coordinator.mic.config import plan as config_plan
from coordinator.mic.migration import controller, meanwhile, observe, views
from coordinator.mic.request import context, idempotency, long_poll
from coordinator.mic.rollout import staging
from coordinator.mic.state import migrations
from coordinator.support import trace_context

ID_BYTES = 3
SECTION = "rollout"
"""Of the document; a text without this word has none, and is not read twice."""
NAMED = 5  # steps in one sentence


async def plan(ctx: context.RequestContext, caller: context.Caller, request: base.Plan) -> base.Planned:
    """The plan of a change, with its steps where it needs several; while a migration is under way, what it changes beside
    that. Raises `InvalidError`, `ConflictError`.
    """
    ready = await document_source.prepared(ctx, request.source)
    if meanwhile.is_under_way(ctx):
        _, ready = await meanwhile.merged(ctx, meanwhile.under_way(ctx), ready)
        return await config_apply.plan_of(ctx, caller, ready, request)
    planned = await config_apply.plan_of(ctx, caller, ready, request)
    if planned.verdict != "refused":
        return planned
    way = await _way(ctx, caller, ready, frozenset())
    if _waits(way, returning.present(ctx)) and await returning.waited(ctx):
        planned = await config_apply.plan_of(ctx, caller, ready, request)
        if planned.verdict != "refused":
            return planned
        way = await _way(ctx, caller, ready, frozenset())
    if not way.refusals:
        return await views.with_steps(ctx, planned, way, full=request.full)
    return await config_apply.plan_of(ctx, caller, ready, request, functools.partial(steps.standing, way))


def _waits(way: steps.Way, servers: frozenset[names.ServerName]) -> bool:
    """Whether it would be refused, or wait, because these servers have no link."""
    gates = (gate for step in way.steps for gate in step.gates)
    return returning.concerns(way.refusals) or any(not servers.isdisjoint(gate.servers) for gate in gates)


async def _way(
    ctx: context.RequestContext,
    caller: context.Caller,
    ready: document_source.Prepared,
    stranded: frozenset[names.ServerName],
) -> steps.Way:
    observed = await observe.observe(ctx, ready.document, stranded, caller.entry)
    return await config_plan.beside(
        ready, functools.partial(steps.way, ctx.state.document, ready.document, observed)
    )


async def apply(ctx: context.RequestContext, caller: context.Caller, arguments: base.Apply) -> base.Applied:
    """Make a document active, in several steps where it needs them and the request allows it.

    Raises what `config.apply.apply` raises.
    """
    return await returning.patiently(ctx, lambda: _apply(ctx, caller, arguments))


async def _apply(ctx: context.RequestContext, caller: context.Caller, arguments: base.Apply) -> base.Applied:
    await _end_what_is_there(ctx)
    arguments = await _as_the_document_says(ctx, arguments)
    at_once = arguments.stages_default and (arguments.steps or meanwhile.is_under_way(ctx))
    if (arguments.stages and not at_once) or arguments.confirm_s:
        return await staging.apply(ctx, caller, arguments)
    request = idempotency.digest(caller, arguments)
    if (repeated := _repeated(ctx, caller, request)) is not None:
        return repeated
    if meanwhile.is_under_way(ctx):
        ready = await document_source.prepared(ctx, arguments.source)
        if arguments.strand and not arguments.dry_run:
            await meanwhile.strand(ctx, caller, _named(ctx, arguments.strand))
        return await meanwhile.apply(ctx, caller, config_apply.wish(ready, arguments, request))
    try:
        return await config_apply.apply(ctx, caller, arguments)
    except config_apply.RuledOutError as refused:
        ready = await document_source.prepared(ctx, arguments.source)
        if not arguments.steps:
            raise await _with_way(ctx, caller, ready, refused) from None
    return await _begin(ctx, caller, config_apply.wish(ready, arguments, request), _Choice.of(arguments))


async def _as_the_document_says(ctx: context.RequestContext, arguments: base.Apply) -> base.Apply:
    """With the stages of the document, where the request says nothing of them. Raises `InvalidError`, `NotFoundError`."""
    said = arguments.stages or arguments.confirm_s or arguments.at_once
    files = arguments.source.files
    if said or (files and not any(SECTION in file.text for file in files)):
        return arguments
    section = (await document_source.prepared(ctx, arguments.source)).document.rollout
    if section is None or not section.stages:
        return arguments
    return msgspec.structs.replace(
        arguments,
        stages=tuple(map(str, section.stages)),
        stage_s=durations.seconds(section.stage_time),
        keep=section.keep,
        stages_default=True,
    )


async def _with_way(
    ctx: context.RequestContext,
    caller: context.Caller,
    ready: document_source.Prepared,
    refused: config_apply.RuledOutError,
) -> errors.RefusedError:
    """The refusal of a request that does not ask for steps; its hint names them where they would do."""
    way = await _way(ctx, caller, ready, frozenset())
    if way.refusals:
        return config_apply.RuledOutError(steps.standing(way, refused.refusals))
    steps_ = "; ".join(
        f"{number}. {rendering.text(step)}" for number, step in enumerate(way.steps[:NAMED], 1)
    )
    hint = f"{len(way.steps)} steps make it, with `tiercast apply` or `steps: -1` in the request: {steps_}"
    return config_apply.RuledOutError(refused.refusals, hint)


class _Choice(msgspec.Struct, frozen=True):
    """How far it goes, and who may be left behind."""

    steps: int
    strand: tuple[str, ...]

    @classmethod
    def of(cls, arguments: base.Apply | base.Rollback) -> "_Choice":
        return cls(arguments.steps, arguments.strand)


async def rollback(
    ctx: context.RequestContext, caller: context.Caller, arguments: base.Rollback
) -> base.Applied:
    """Go back to the document of an old revision; while a migration is under way, cancel it. Raises as `apply`."""
    return await returning.patiently(ctx, lambda: _rollback(ctx, caller, arguments))


async def _rollback(
    ctx: context.RequestContext, caller: context.Caller, arguments: base.Rollback
) -> base.Applied:
    request = idempotency.digest(caller, arguments)
    if (repeated := _repeated(ctx, caller, request)) is not None:
        return repeated
    await _end_what_is_there(ctx)
    if meanwhile.is_under_way(ctx):
        return await meanwhile.rollback(ctx, caller, arguments)
    try:
        return await config_apply.rollback(ctx, caller, arguments)
    except config_apply.RuledOutError:
        if not arguments.steps:
            raise
    wish = await config_apply.wish_back(ctx, arguments, request)
    return await _begin(ctx, caller, wish, _Choice.of(arguments))


async def _end_what_is_there(ctx: context.RequestContext) -> None:
    """End a migration whose goal is active already: the controller has not looked since."""
    held = ctx.migration
    if held is None or not held.head.is_under_way or held.target != ctx.state.document:
        return
    async with ctx.write_lock:
        ctx.may_change()
        if ctx.migration is held:
            await controller.finish(ctx, held)


def _repeated(ctx: context.RequestContext, caller: context.Caller, request: str) -> base.Applied | None:
    """The answer to the same request that began the last migration. Raises `ReusedKeyError`."""
    held = ctx.migration
    if held is None or not caller.request:
        return None
    head = held.head
    if (head.request, head.author) != (caller.request, caller.name):
        return None
    if head.request_digest != request:
        raise idempotency.reused(f"it began the migration {head.id}")
    return base.Applied(
        ctx.state.version, ctx.state.content.digest, ctx.state.rollout, False, migration=head.id
    )


async def _begin(
    ctx: context.RequestContext, caller: context.Caller, wish: config_apply.ChangeRequest, choice: _Choice
) -> base.Applied:
    """Start the migration and take its first step, where nothing must be waited for."""
    async with ctx.write_lock:
        ctx.may_change()
        config_apply.check_base(ctx.state, wish)
        meanwhile.check(ctx)
        under_way.check(ctx)
        ready, past = wish.prepared, ctx.state
        stranded = _named(ctx, choice.strand)
        way = await _way(ctx, caller, ready, stranded)
        if way.refusals:
            raise config_apply.RuledOutError(way.refusals)
        if not way.steps:  # another request has made it active meanwhile
            return base.Applied(past.version, ready.digest, past.rollout, True)
        made = await config_apply.planned(ctx, caller, ready, back=wish.back)
        if not caller.entry.local:
            removal_guard.check(made.removals, wish.allow_removals, waived=wish.back or ctx.compatible)
        told = await views.page(ctx, way, full=False)
        if wish.dry_run:
            return base.Applied(past.version, ready.digest, "", False, plan_text=told.text)
        head = migrations.Migration(
            id=f"m{past.version.revision}-{ctx.deps.random.token(ID_BYTES)}",
            author=caller.name,
            message=wish.message,
            begun=ctx.clock.wall(),
            base=past.version,
            goal=ready.digest,
            before=past.content.digest,
            total=len(way.steps),
            pause_after=max(0, choice.steps),
            stranded=tuple(sorted(stranded)),
            request=caller.request,
            request_digest=wish.request,
        )
        held = migrations.Held(head, ready.document, past.document, ready.texts)
        first, traceparent = way.steps[0], ""
        if first.action is None and all(gate.is_open for gate in first.gates):
            await controller.issue(ctx, held, first, caller)
            traceparent = trace_context.of_rollout(caller.trace, ctx.state.rollout)
        else:
            await controller.save(ctx, held, caller, f"migration {head.id}: {head.message}")
        return base.Applied(
            ctx.state.version,
            ready.digest,
            ctx.state.rollout,
            False,
            plan_text=told.text,
            traceparent=traceparent,
            migration=head.id,
        )


def _named(ctx: context.RequestContext, given: tuple[str, ...]) -> frozenset[names.ServerName]:
    """Raises `UsageError` where a name is no server's."""
    known = ctx.state.document.servers
    wrong = sorted(name for name in given if name not in known)
    if wrong:
        raise errors.UsageError(f"no server is called {wrong[0][:64]!r}", hint="tiercast servers")
    return frozenset(names.ServerName(name) for name in given)


async def look(
    ctx: context.RequestContext, _caller: context.Caller, request: apitypes_migration.Look
) -> apitypes_migration.MigrationView:
    """The migration that is under way, or the last one. Raises `NotFoundError`."""
    await long_poll.until_above(ctx, request.index, request.wait_s)
    if ctx.migration is None:
        raise errors.NotFoundError(
            "there has been no migration", hint="tiercast apply makes one where it is needed"
        )
    return await views.view(ctx, ctx.migration)


async def act(
    ctx: context.RequestContext, caller: context.Caller, request: apitypes_migration.Act
) -> apitypes_migration.MigrationView:
    """Pause, resume, retry or cancel it. Raises `NotFoundError`, `ConflictError`, `RefusedError`, and what a commit raises."""
    return await returning.patiently(ctx, lambda: _act(ctx, caller, request))


async def _act(
    ctx: context.RequestContext, caller: context.Caller, request: apitypes_migration.Act
) -> apitypes_migration.MigrationView:
    async with ctx.write_lock:
        ctx.may_change()
        held = meanwhile.under_way(ctx)
        if request.id not in {"", held.head.id}:
            raise errors.ConflictError(
                f"another migration is under way (got {request.id[:64]}, have {held.head.id})",
                hint="tiercast migration",
            )
        head = await meanwhile.changed(ctx, held, request.act)
        after = msgspec.structs.replace(held, head=head, gates=(), problem="")
        await controller.save(ctx, after, caller, f"migration {head.id}: {request.act}")
    assert ctx.migration is not None
    return await views.view(ctx, ctx.migration)
