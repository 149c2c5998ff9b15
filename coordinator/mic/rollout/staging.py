"""Begins a rollout in stages: the revision is prepared everywhere, and servers run it stage by stage.

The transaction contains the prepared revision and the stages; the controller does everything after it. Law: the plan, its
rules and its guards are those of an ordinary apply, at the beginning and again at the end.
"""

import functools
from collections.abc import Sequence

import msgspec

from coordinator import errors, names
from coordinator.apitypes import base
from coordinator.config import model
from coordinator.config.changes import change_summary, diff, rendering, transition
from coordinator.mic.config import apply as config_apply
from coordinator.mic.config import document_source, plan, prepare, revision_traces, under_way
from coordinator.mic.request import context, idempotency
from coordinator.mic.rollout import announcement, cohorts, trials
from coordinator.mic.state import keys, membership, records
from coordinator.store import commands
from coordinator.support import trace_context

NAMED = 3  # servers of a stage in the plan
STAGE_S = 7 * 86400.0  # a longer stage is a mistake
_ALL = 2**31
_NOT_IN_STAGES = frozenset({"mic"})


async def apply(ctx: context.RequestContext, caller: context.Caller, arguments: base.Apply) -> base.Applied:
    """Make a document active in stages, or until it is confirmed. Raises what `config.apply.apply` raises, and `UsageError`."""
    if arguments.stages and arguments.confirm_s:
        raise errors.UsageError("stages and a confirmation exclude each other")
    under_way.check_steps(ctx)
    if arguments.confirm_s:
        return await trials.apply(ctx, caller, arguments)
    if not 0 <= arguments.stage_s <= STAGE_S or arguments.keep < 0:
        raise errors.UsageError("the time of a stage is 0 s to 7 days, and what stays up is not negative")
    request = idempotency.digest(caller, arguments)
    before = _repeated(ctx, caller, request)
    if before is not None:
        return before
    ready = await document_source.prepared(ctx, arguments.source)
    wish = config_apply.wish(ready, arguments, request)
    async with ctx.write_lock:
        ctx.may_change()
        return _repeated(ctx, caller, request) or await _begin(ctx, caller, wish, arguments)


def _repeated(ctx: context.RequestContext, caller: context.Caller, request: str) -> base.Applied | None:
    """The answer to the same request before. Raises `ReusedKeyError`."""
    held = ctx.state.staged
    if held is not None and caller.request and (held.request, held.author) == (caller.request, caller.name):
        if held.request_digest != request:
            raise idempotency.reused(f"it made {held.version}")
        return base.Applied(
            held.version,
            held.digest,
            _rollout(ctx, held),
            unchanged=False,
            staged=True,
            traceparent=_traceparent(caller, held),
        )
    return config_apply.repeated(ctx, caller, request)


def _rollout(ctx: context.RequestContext, held: records.Staged) -> str:
    """The id of its rollout, once it is active everywhere."""
    found = (one.id for one in ctx.state.rollouts.values() if one.version == held.version)
    return next(found, names.RolloutId(""))


def _traceparent(caller: context.Caller, held: records.Staged) -> str:
    """Of the rollout that it becomes in the end."""
    return trace_context.of_rollout(caller.trace, held.rollout) if held.rollout else ""


async def _begin(
    ctx: context.RequestContext,
    caller: context.Caller,
    wish: config_apply.ChangeRequest,
    arguments: base.Apply,
) -> base.Applied:
    past, ready = ctx.state, wish.prepared
    if past.staged is not None and past.staged.under_way and past.staged.digest == ready.digest:
        return base.Applied(past.staged.version, ready.digest, "", unchanged=True, staged=True)
    made = await config_apply.permitted(ctx, caller, wish)
    page = await plan.beside(ready, functools.partial(rendering.plan_page, made))
    report = functools.partial(base.Applied, digest=ready.digest, left_out=page.left_out)
    if made.verdict == "unchanged":
        return report(version=past.version, rollout=past.rollout, unchanged=True, plan_text=page.text)
    number = config_apply.record(ctx, caller, wish).revision
    version = names.Version(past.version.generation, number)
    try:
        held = _staged(ctx, caller, wish, (arguments, made, version))
    except errors.RefusedError:
        if not arguments.stages_default:
            raise
        return await config_apply.made_active(ctx, caller, wish)
    if arguments.stages_default and len(held.stages) == 1:  # too few servers for stages
        return await config_apply.made_active(ctx, caller, wish)
    text = f"{page.text.rstrip()}\n{described(ctx, held, arguments.stages)}"
    if wish.dry_run:
        return report(version=past.version, rollout="", unchanged=False, plan_text=text)
    under_way.check(ctx)
    summary = await plan.beside(ready, functools.partial(change_summary.summary, made.difference))
    await announcement.begin(ctx, await _change(ctx, caller, wish, held), held, summary.line)
    return report(
        version=held.version,
        rollout="",
        unchanged=False,
        plan_text=text,
        staged=True,
        traceparent=_traceparent(caller, held),
    )


def _staged(
    ctx: context.RequestContext,
    caller: context.Caller,
    wish: config_apply.ChangeRequest,
    asked: tuple[base.Apply, transition.Plan, names.Version],
) -> records.Staged:
    """Raises `UsageError`, `RefusedError`."""
    arguments, made, version = asked
    _check_possible(made.difference)
    stages = arguments.stages
    asks = stages[-1] != cohorts.REST
    members = _members(ctx, made.difference)
    if not members:
        raise errors.RefusedError(
            "the change concerns no server that could take it in a stage", hint="apply it without --stages"
        )
    return records.Staged(
        version=version,
        digest=wish.prepared.digest,
        base=ctx.state.version,
        stages=cohorts.divided(
            (*stages, cohorts.REST) if asks else stages, members, version, lenient=arguments.stages_default
        ),
        stage_s=arguments.stage_s,
        keep=arguments.keep,
        author=caller.name,
        message=wish.message,
        started=ctx.clock.wall(),
        state="running",
        asks=asks,
        restarts=_restarts(ctx, made.difference, wish.prepared.document),
        request=caller.request,
        request_digest=wish.request,
        rollout=config_apply.new_rollout(ctx, version.revision),
    )


def _check_possible(difference: diff.Difference) -> None:
    """Raises `RefusedError` for what would run twice or nowhere while only some servers have the revision."""
    for change in difference.roles:
        placed = change.placed
        kind = "" if placed is None else str(placed.type)
        if change.action is diff.Action.MOVE or kind in _NOT_IN_STAGES:
            what = "moves to another server" if change.action is diff.Action.MOVE else "is a coordinator"
            raise errors.RefusedError(
                f"{change.role} {what}: between two stages it would run twice or nowhere",
                hint="make that change alone, without --stages",
            )
        if change.action is diff.Action.START and kind == "ic":
            raise errors.RefusedError(
                f"{change.role} is a new ic: its server would have no link until all servers run the revision",
                hint="make that change alone, without --stages",
            )


def _members(ctx: context.RequestContext, difference: diff.Difference) -> list[cohorts.Member]:
    """The enrolled servers that the change concerns. Those with an older program follow at the end."""
    concerned = {server for _, servers in change_summary.summary(difference).servers for server in servers}
    picture, older = ctx.master.convergence, plan.older(ctx)
    coordinators = {role.server for role in ctx.state.expanded.by_type.get(names.RoleTypeName("mic"), ())}
    return [
        cohorts.Member(
            server,
            item.name,
            item.site,
            linked=bool(picture.facts[server].links) and server not in picture.excused,
            last=item.name in coordinators,
        )
        for server, item in picture.asked.items()
        if item.name in concerned
        and not item.leaving
        and membership.enrolled(server)
        and item.name not in older
    ]


def _restarts(
    ctx: context.RequestContext, difference: diff.Difference, document: model.Document
) -> dict[names.ServerId, tuple[str, ...]]:
    """By server, the kinds of its roles that restart."""
    live, found = membership.by_name(ctx.state.content), dict[names.ServerId, tuple[str, ...]]()
    for change in difference.roles:
        if change.action is diff.Action.RESTART and change.old is not None and change.old.server in live:
            server = live[change.old.server].server_id
            found[server] = (*found.get(server, ()), kind(document, change.role))
    return found


def kind(document: model.Document, role: names.RoleName) -> str:
    """What a role is one of several of: its template, or its type."""
    written = document.roles[role]
    return str(written.like or written.type)


def described(ctx: context.RequestContext, held: records.Staged, asked_for: Sequence[str]) -> str:
    """The stages, a line each, and which of those that were asked for add no server."""
    asked, lines = ctx.master.convergence.asked, []
    for one in held.stages:
        named = [asked[server].name for server in one.servers[:NAMED] if server in asked]
        more = f" and {len(one.servers) - len(named)} more" if len(one.servers) > len(named) else ""
        lines.append(f"stage {one.text}: {', '.join(named) or 'no server'}{more}\n")
    kept = {one.text for one in held.stages}
    if left := [stage for stage in asked_for if stage not in kept]:
        lines.append(f"left out, since they add no server: stage {', stage '.join(left)}\n")
    return "".join(lines)


async def _change(
    ctx: context.RequestContext,
    caller: context.Caller,
    wish: config_apply.ChangeRequest,
    held: records.Staged,
) -> context.Change:
    """The prepared revision, unless it is prepared already, and its stages."""
    traced = revision_traces.begun(held.version.revision, caller, ctx.clock.monotonic())
    writes = (commands.put(keys.STAGED, records.encode(held)), traced)
    trace = revision_traces.told(caller)
    detail = f"revision {held.version.revision}{trace} in stages ({', '.join(one.text for one in held.stages)}): {wish.message}"
    prepared = ctx.state.prepared
    if prepared is not None and prepared.record.digest == held.digest:
        guard = (commands.compare_mod(keys.TARGET, ctx.state.target_mod),)
        after = msgspec.structs.replace(ctx.state, staged=held)
        return context.Change(writes, after, compare=guard, caller=caller, detail=detail)
    change = await prepare.change(ctx, caller, msgspec.structs.replace(wish, request=""))
    return msgspec.structs.replace(
        change,
        operations=(*change.operations, *writes),
        after=msgspec.structs.replace(change.after, staged=held),
        detail=detail,
    )


async def activate(ctx: context.RequestContext, held: records.Staged) -> None:
    """Make the revision active everywhere, in the name of its author. Raises what `config.apply` raises."""
    ready = await document_source.of_revision(ctx, held.version.revision)
    traced = await revision_traces.of_revision(ctx, held.version.revision)
    cause = "" if traced is None else traced.cause
    caller = context.Caller(held.author, "rollout in stages", base.Verb.APPLY, held.request, trace=cause)
    wish = config_apply.ChangeRequest(
        ready,
        held.message,
        held.base.revision,
        held.base.generation,
        (held.digest, ""),
        dry_run=False,
        request=held.request_digest,
        allow_removals=_ALL,  # said at the beginning
        back=True,  # what it undoes was told there too
        ending=True,
        rollout=held.rollout,
    )
    async with ctx.write_lock:
        if ctx.state.staged is held:
            await config_apply.made_active(ctx, caller, wish)
