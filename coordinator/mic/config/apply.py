"""Apply and roll back: commits a document as a new revision in ONE transaction, then publishes it.

The transaction contains record, body, target, admissions, text, rollout and audit entry; it is conditional on the
term and on the target that the plan was made against. Law (I1, I4): a revision number is issued once, and a number
that was returned to a caller stays in the history for ever.
"""

import functools
from collections.abc import Callable

import msgspec

from coordinator import errors, names
from coordinator.apitypes import base as apitypes_base
from coordinator.config import expansion, findings, model, topology
from coordinator.config.changes import change_summary, excerpt, removal_guard, rendering, transition
from coordinator.mic.config import document_source, revision_changes, revision_traces, under_way, undone
from coordinator.mic.config import plan as config_plan
from coordinator.mic.holds import freezes
from coordinator.mic.members import prepare
from coordinator.mic.request import context, idempotency
from coordinator.mic.request import rollout as request_rollout
from coordinator.mic.servers import admissions
from coordinator.mic.state import chunks, keys, membership, state
from coordinator.mic.state import records as state_records
from coordinator.propagation import convergence, mirror, signed_revision
from coordinator.propagation.protocol import objects
from coordinator.store import commands
from coordinator.support import trace_context

ROLLOUT_BYTES = 3
NAMED = 5  # servers or rules listed in one sentence
WARNINGS = 40  # overridden rules that are listed, with an example each

Refusals = tuple[transition.Refusal, ...]


class ChangeRequest(msgspec.Struct, frozen=True):
    """A request to make a document active, with its conditions."""

    prepared: document_source.Prepared
    message: str
    if_revision: int
    if_generation: int
    if_digest: tuple[str, str]
    """Expected digests of the document and of the active one."""
    dry_run: bool
    request: str
    """Digest of the whole request; a repetition has the same, another request does not."""
    allow_removals: int = -1
    back: bool = False
    """It is a rollback, which means to undo."""
    also: tuple[commands.Operation, ...] = ()
    """Further writes of the same transaction."""
    ending: bool = False
    """It ends a change that is under way, and which forbids others."""
    confirm_s: float = 0.0
    """Without a confirmation within this time, the revision before comes back."""
    rollout: names.RolloutId = names.RolloutId("")
    """The id of its rollout, where that has been chosen before."""


class RuledOutError(errors.RefusedError):
    """Rules of change forbid it: names every rule; the hint says what to do about each."""

    def __init__(self, refusals: Refusals, hint: str = "") -> None:
        text, ways = _refusal(refusals)
        super().__init__(text, hint=hint or ways)
        self.refusals = refusals


async def apply(
    ctx: context.RequestContext, caller: context.Caller, arguments: apitypes_base.Apply
) -> apitypes_base.Applied:
    """Make a document active. Raises `InvalidError`, `RefusedError`, `ConflictError` and what a commit raises."""
    request = idempotency.digest(caller, arguments)
    before = repeated(ctx, caller, request)
    if before is not None:
        return before
    ready = await document_source.prepared(ctx, arguments.source)
    async with ctx.write_lock:
        return await made_active(ctx, caller, wish(ready, arguments, request))


def wish(ready: document_source.Prepared, arguments: apitypes_base.Apply, request: str) -> ChangeRequest:
    """The wish that an apply request stands for."""
    digests = (arguments.if_digest, arguments.if_base_digest)
    return ChangeRequest(
        ready,
        arguments.message,
        arguments.if_revision,
        arguments.if_generation,
        digests,
        arguments.dry_run,
        request,
        arguments.allow_removals,
    )


async def rollback(
    ctx: context.RequestContext, caller: context.Caller, arguments: apitypes_base.Rollback
) -> apitypes_base.Applied:
    """Create a revision with the document of an old one, through the same plan. Raises what `apply` raises."""
    request = idempotency.digest(caller, arguments)
    async with ctx.write_lock:
        before = repeated(ctx, caller, request)
        if before is not None:
            return before
        return await made_active(ctx, caller, await wish_back(ctx, arguments, request))


async def wish_back(
    ctx: context.RequestContext, arguments: apitypes_base.Rollback, request: str
) -> ChangeRequest:
    """The wish that a rollback stands for. Raises `NotFoundError`, `InvalidError`."""
    to = arguments.to or request_rollout.back(ctx)
    if not to:
        raise errors.NotFoundError("there is no revision before the active one")
    return ChangeRequest(
        document_source.as_written_now(ctx, await document_source.of_revision(ctx, to)),
        arguments.message or f"rollback to revision {to}",
        arguments.if_revision,
        arguments.if_generation,
        ("", ""),
        arguments.dry_run,
        request,
        arguments.allow_removals,
        back=True,
    )


async def plan(
    ctx: context.RequestContext, caller: context.Caller, request: apitypes_base.Plan
) -> apitypes_base.Planned:
    """The plan of a change. Raises `InvalidError`."""
    return await plan_of(ctx, caller, await document_source.prepared(ctx, request.source), request)


async def plan_of(
    ctx: context.RequestContext,
    caller: context.Caller,
    ready: document_source.Prepared,
    request: apitypes_base.Plan,
    standing: Callable[[Refusals], Refusals] | None = None,
) -> apitypes_base.Planned:
    """The plan for making this document active; `standing` chooses the refusals that it names."""
    back = bool(request.source.revision)
    made, base = await planned(ctx, caller, ready, back=back), ctx.state
    if standing is not None:
        made = msgspec.structs.replace(made, refusals=standing(made.refusals))
    if made.verdict != "unchanged" and (reason := freezes.forbidden(ctx, made.difference, ready.document)):
        made = msgspec.structs.replace(made, warnings=(*made.warnings, transition.Warned("frozen", reason)))
    if made.verdict != "unchanged":
        waits = under_way.warnings(base, back=back)
        made = msgspec.structs.replace(made, warnings=(*made.warnings, *waits))
    content = await config_plan.beside(ready, functools.partial(excerpt.plan, made, full=request.full))
    return apitypes_base.Planned(
        verdict=made.verdict,
        base=base.version,
        base_digest=base.content.digest,
        digest=ready.digest,
        text=content.text,
        plan=content.data,
        findings=ready.warnings,
        left_out=content.left_out,
    )


async def planned(
    ctx: context.RequestContext, caller: context.Caller, ready: document_source.Prepared, *, back: bool
) -> transition.Plan:
    """The plan, with a warning for each revision that it would undo, unless that is what it is for."""
    made = await config_plan.plan(ctx, ready, caller.entry)
    if back or made.verdict == "unchanged":
        return made
    return msgspec.structs.replace(made, warnings=(*made.warnings, *await undone.warnings(ctx, ready)))


def repeated(
    ctx: context.RequestContext, caller: context.Caller, request: str
) -> apitypes_base.Applied | None:
    """The answer given before to the same request of the same caller. Raises `ReusedKeyError` where it was another
    request.
    """
    idempotency.preparation(
        ctx, caller, request
    )  # raises where the id was used for a preparation: that is another request
    made = idempotency.activation(ctx, caller, request)
    if made is None:
        return None
    traceparent = trace_context.of_rollout(caller.trace, made.id)
    return apitypes_base.Applied(made.version, made.digest, made.id, unchanged=False, traceparent=traceparent)


async def made_active(
    ctx: context.RequestContext, caller: context.Caller, wish: ChangeRequest
) -> apitypes_base.Applied:
    """Plan and commit; `turn` must be held. Checks for a repetition again: the same request may have been applied during the planning."""
    ctx.may_change()
    before = repeated(ctx, caller, wish.request)
    if before is not None:
        return before
    past, ready = ctx.state, wish.prepared
    made = await permitted(ctx, caller, wish)
    page = await config_plan.beside(ready, functools.partial(rendering.plan_page, made))
    report = functools.partial(
        apitypes_base.Applied, digest=ready.digest, plan_text=page.text, left_out=page.left_out
    )
    warnings = (*_listed(ready.warnings), *_warned(made), *_missing(past, ready.document))
    if made.verdict == "unchanged":
        warnings += under_way.unconfirmed(past)
        return report(version=past.version, rollout=past.rollout, unchanged=True, warnings=warnings)
    if wish.dry_run:
        warnings += tuple(f"{one.rule}: {one.message}" for one in under_way.warnings(past, back=wish.back))
        return report(version=past.version, rollout="", unchanged=False, warnings=warnings)
    await activate(ctx, caller, wish, made)
    new = ctx.state
    traceparent = trace_context.of_rollout(caller.trace, new.rollout)
    return report(
        version=new.version, rollout=new.rollout, unchanged=False, warnings=warnings, traceparent=traceparent
    )


async def activate(
    ctx: context.RequestContext, caller: context.Caller, wish: ChangeRequest, made: transition.Plan
) -> None:
    """Commit the planned change as the next revision; `turn` must be held. Raises `ConflictError` while another one is
    let out, and what a commit raises.
    """
    if not wish.ending:
        under_way.check(ctx, back=wish.back)
    summary = await config_plan.beside(
        wish.prepared, functools.partial(change_summary.summary, made.difference)
    )
    change = await _change(ctx, caller, wish, summary)
    decided = await prepare.decision(ctx, change.after.expanded)
    moving = prepare.leaves(decided)
    operations, publish = change.operations + decided, change.publish and not moving
    await ctx.commit(msgspec.structs.replace(change, operations=operations, publish=publish))
    if moving:
        ctx.moves()
    ctx.owed = ctx.owed or not change.publish


async def permitted(
    ctx: context.RequestContext, caller: context.Caller, wish: ChangeRequest
) -> transition.Plan:
    """The plan, where its base is the expected one and no rule refuses it. Raises `ConflictError`, `RefusedError`."""
    check_base(ctx.state, wish)
    made = await planned(ctx, caller, wish.prepared, back=wish.back)
    if made.verdict != "unchanged":
        freezes.check(ctx, made, wish.prepared.document)
    if made.verdict == "refused":
        raise RuledOutError(made.refusals)
    if not caller.entry.local:  # there the plan is seen, and that is enough
        removal_guard.check(made.removals, wish.allow_removals, waived=wish.back or ctx.compatible)
    return made


def check_base(past: state.State, wish: ChangeRequest) -> None:
    """Raises `ConflictError` where the base is not the expected one."""
    base = past.version
    moved = wish.if_revision and wish.if_revision != base.revision
    if moved or (wish.if_generation and wish.if_generation != base.generation):
        wanted = f"revision {wish.if_revision}" + (
            f" of generation {wish.if_generation}" if wish.if_generation else ""
        )
        raise errors.ConflictError(
            f"the active revision is another one (got {wanted}, have {base})",
            hint="plan again and apply that",
        )
    for what, got, have in zip(
        ("document is not", "active document is not"),
        wish.if_digest,
        (wish.prepared.digest, past.content.digest),
        strict=True,
    ):
        if got and got != have:
            raise errors.ConflictError(
                f"the {what} the one that was planned (got {got[:12]}, have {have[:12]})",
                hint="plan again and apply that",
            )


def _refusal(refusals: tuple[transition.Refusal, ...]) -> tuple[str, str]:
    rules = ", ".join(dict.fromkeys(refusal.rule for refusal in refusals))
    text = "; ".join(refusal.message for refusal in refusals[:NAMED])
    more = f"; and {len(refusals) - NAMED} more" if len(refusals) > NAMED else ""
    steps = {refusal.rule: "; ".join(refusal.steps) for refusal in reversed(refusals[:NAMED])}
    ways = [f"{rule}: {way}" if len(steps) > 1 else way for rule, way in reversed(steps.items())]
    return f"refused by {rules}: {text}{more}", "; ".join(ways)


def _listed(items: tuple[findings.Finding, ...]) -> tuple[str, ...]:
    return tuple(f"{finding.rule}: {finding.message}" for finding in items if finding.severity == "warning")


def _warned(made: transition.Plan) -> tuple[str, ...]:
    lines = [f"{warned.rule}: {warned.message}" for warned in made.warnings[:WARNINGS]]
    left = len(made.warnings) - len(lines)
    return (*lines, f"and {left} more warnings") if left else tuple(lines)


def _missing(past: state.State, document: model.Document) -> tuple[str, ...]:
    """One warning for all servers that are not enrolled yet."""
    known = membership.by_name(past.content)
    missing = sorted(server for server in topology.places(document) if server not in known)
    if not missing:
        return ()
    shown = ", ".join(missing[:NAMED])
    more = f" and {len(missing) - NAMED} more" if len(missing) > NAMED else ""
    return (f"not enrolled yet: {shown}{more}; each is asked once it is",)


# --- the transaction ------------------------------------------------------------------------------------------------


async def _change(
    ctx: context.RequestContext, caller: context.Caller, wish: ChangeRequest, summary: change_summary.Summary
) -> context.Change:
    """The whole transaction of a new revision."""
    past, ready = ctx.state, wish.prepared
    expanded = expansion.expand(ready.document)
    content, rollout = _signed(ctx, caller, wish, expanded)
    assert content.record is not None
    revision = content.version.revision
    records = {**past.records, revision: content.record.content}
    overtaken = _overtaken(ctx, past)
    rollouts = {**past.rollouts, rollout.id: rollout, **{item.id: item for item in overtaken}}
    after = msgspec.structs.replace(
        past,
        content=content,
        body=ready.body,
        expanded=expanded,
        records=records,
        rollouts=rollouts,
        prepared=None,
    )
    ends, after = under_way.ended(after, content.version, _trial(ctx, caller, wish, content.version))
    forgotten, after = state.forget_unused(after, past.version.revision, revision)
    pruned, after = state.prune(after, frozenset(await config_plan.held(ctx)))
    operations: list[commands.Operation] = [
        *await body(ctx, ready),
        *_objects(past.content, content),
        *(commands.put(keys.rollout(item.id), state_records.encode(item)) for item in (rollout, *overtaken)),
        *ends,
        *forgotten,
        *pruned,
        *wish.also,
    ]
    operations += revision_changes.puts(revision, summary)
    if ready.texts and _prepared(past, ready) is None:
        operations += chunks.split(keys.document(revision), msgspec.msgpack.encode(ready.texts))
    ctx.begun[rollout.id] = ctx.clock.monotonic()
    operations.append(revision_traces.begun(revision, caller, ctx.begun[rollout.id]))
    detail = f"revision {revision}{revision_traces.told(caller)}: {content.record.content.message}"
    return context.Change(
        tuple(operations),
        after,
        compare=(commands.compare_mod(keys.TARGET, past.target_mod),),
        caller=caller,
        detail=detail.removesuffix(": "),
        publish=not _takes_away(expanded, caller),
    )


def _trial(
    ctx: context.RequestContext, caller: context.Caller, wish: ChangeRequest, version: names.Version
) -> state_records.Trial | None:
    if not wish.confirm_s:
        return None
    until = ctx.clock.wall() + wish.confirm_s
    return state_records.Trial(version, ctx.state.version, wish.confirm_s, until, caller.name)


def _takes_away(expanded: expansion.Expanded, caller: context.Caller) -> bool:
    """Whether the change removes the ws that carries the request: then it is published after the answer."""
    through = caller.entry.through
    placed = None if through is None else expanded.roles.get(through.role)
    return through is not None and (placed is None or not placed.running or placed.server != through.server)


def _signed(
    ctx: context.RequestContext, caller: context.Caller, wish: ChangeRequest, expanded: expansion.Expanded
) -> tuple[mirror.Content, state_records.Rollout]:
    """The signed record, target and admissions of the next revision, and its rollout."""
    past, ready = ctx.state, wish.prepared
    target, wall, held = past.content.target, ctx.clock.wall(), ctx.may_change()
    assert target is not None
    made = record(ctx, caller, wish)
    version = names.Version(past.version.generation, made.revision)
    rollout_id = wish.rollout or new_rollout(ctx, version.revision)
    pointer = objects.Pointer(version.revision, ready.digest)
    moved = objects.Target(
        version.generation,
        target.content.seq + 1,
        pointer,
        None,
        rollout_id,
        held.term,
        compatible=target.content.compatible,
    )
    if wish.confirm_s:
        before = objects.Pointer(past.version.revision, past.content.digest, len(past.body))
        moved = msgspec.structs.replace(moved, unconfirmed=objects.Unconfirmed(before, wish.confirm_s))
    signed = mirror.SignedRecord(ctx.sign(objects.Kind.RECORD, made), made)
    content = past.content.take_all(
        (
            signed,
            signed_revision.sign_target(ctx.signer, moved, signed),
            *admissions.signed(ctx, membership.seated(past.content, expanded)),
        )
    )
    rollout = state_records.Rollout(
        rollout_id,
        version,
        ready.digest,
        wall,
        roles=sum(role.running for role in expanded.roles.values()),
        sites=len(ready.document.sites),
        asked=len(membership.asked(content, expanded)),
        author=caller.name,
        request=caller.request,
        request_digest=wish.request,
    )
    return content, rollout


def new_rollout(ctx: context.RequestContext, revision: int) -> names.RolloutId:
    """An id for the rollout of a revision."""
    return names.RolloutId(f"r{revision}-{ctx.deps.random.token(ROLLOUT_BYTES)}")


def _prepared(past: state.State, ready: document_source.Prepared) -> objects.Record | None:
    """The record of the prepared revision, where this document is the prepared one: it keeps its number."""
    held = past.prepared
    return held.record if held is not None and held.record.digest == ready.digest else None


def record(ctx: context.RequestContext, caller: context.Caller, wish: ChangeRequest) -> objects.Record:
    """The record of the new revision. A prepared one keeps its number, and its message where the request has none;
    author and time are those of the activation.
    """
    past, ready = ctx.state, wish.prepared
    held = _prepared(past, ready)
    return objects.Record(
        past.version.generation,
        max(past.records) + 1 if held is None else held.revision,
        past.content.digest,
        ready.digest,
        len(ready.body),
        caller.name,
        wish.message or ("" if held is None else held.message),
        ctx.clock.wall(),
    )


def _objects(before: mirror.Content, after: mirror.Content) -> tuple[commands.Put, ...]:
    """Writes for all objects that differ."""
    assert after.target is not None
    assert after.record is not None
    moved = tuple(
        admission for key, admission in after.admissions.items() if before.admissions.get(key) != admission
    )
    return (
        commands.put(keys.record(after.version.revision), after.record.raw),
        commands.put(keys.TARGET, after.target.raw),
        *admissions.puts(moved),
    )


async def body(ctx: context.RequestContext, ready: document_source.Prepared) -> tuple[commands.Put, ...]:
    """Chunks of the body, unless they are stored already: another compressor might split them differently."""
    prefix = keys.body(ready.digest)
    there = await ctx.store.scan(prefix, limit=1)
    return () if there.items else chunks.split(prefix, ready.body)


def _overtaken(ctx: context.RequestContext, past: state.State) -> tuple[state_records.Rollout, ...]:
    """The rollout that the new one supersedes, if it has not converged before, or was never confirmed."""
    before, trial = past.rollouts.get(past.rollout), past.trial
    unconfirmed = (
        before is not None and trial is not None and trial.under_way and trial.version == before.version
    )
    if before is None or (before.state == convergence.RolloutState.CONVERGED and not unconfirmed):
        return ()
    now = request_rollout.now(ctx, before)
    if unconfirmed:
        now = msgspec.structs.replace(now, overtaken=request_rollout.REVERTED)
    if now.state != convergence.RolloutState.CONVERGED:
        now = msgspec.structs.replace(
            now, state=convergence.RolloutState.SUPERSEDED, overtaken=now.overtaken or str(now.state)
        )
    return (now,)


Wish = ChangeRequest  # the name in release 0.2.0
