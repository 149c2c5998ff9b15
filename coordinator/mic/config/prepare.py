"""Prepared revisions: distributed to every server beside the active one, checked there, and activated by one small
object.

A document is validated and planned as for an apply, gets its number, and the target names it as `prepared`; nothing
runs it. The result of each server's check is requested from the server, never stored. Laws: the revision is activated
under the number that it got here, or that number is never used; servers that were not asked or did not answer are
listed by name, never counted as holding it.
"""

import functools

import msgspec

from coordinator import errors, names
from coordinator.apitypes import base
from coordinator.apitypes import prepare as apitypes_prepare
from coordinator.config.changes import rendering
from coordinator.mic.config import apply, document_source, plan, prepare_status, returning, under_way
from coordinator.mic.request import context, idempotency
from coordinator.mic.state import chunks, keys, state
from coordinator.propagation import mirror, signed_revision
from coordinator.propagation.protocol import objects
from coordinator.store import commands

_NO_TEXT = rendering.Rendered("", 0)


async def prepare(
    ctx: context.RequestContext, caller: context.Caller, arguments: base.Apply
) -> apitypes_prepare.Prepared:
    """Distribute a document without running it. Raises what `apply.apply` raises."""
    return await returning.patiently(ctx, lambda: _prepare(ctx, caller, arguments))


async def _prepare(
    ctx: context.RequestContext, caller: context.Caller, arguments: base.Apply
) -> apitypes_prepare.Prepared:
    if arguments.stages or arguments.confirm_s:
        raise errors.UsageError("a preparation runs nowhere: it has no stages, and needs no confirmation")
    request = idempotency.digest(caller, arguments)
    repeated = _repeated(ctx, caller, request)
    if repeated is not None:
        return repeated
    ready = await document_source.prepared(ctx, arguments.source)
    wish = apply.wish(ready, arguments, request)
    async with ctx.write_lock:
        ctx.may_change()
        repeated = _repeated(
            ctx, caller, request
        )  # the same request may have been carried out during the planning
        if repeated is not None:
            return repeated
        under_way.check_steps(ctx)
        past = ctx.state
        apply.check_base(past, wish)
        if past.prepared is not None and past.prepared.record.digest == ready.digest:
            return _answer(ctx, past.prepared.record, _NO_TEXT, unchanged=True)
        made = await apply.permitted(ctx, caller, wish)
        page = await plan.beside(ready, functools.partial(rendering.plan_page, made))
        if made.verdict == "unchanged":
            return _answer(ctx, past.records[past.version.revision], page, unchanged=True)
        if wish.dry_run:
            return apitypes_prepare.Prepared(
                past.version, ready.digest, past.version, False, page.text, page.left_out
            )
        under_way.check(ctx)
        await ctx.commit(await change(ctx, caller, wish))
        assert ctx.state.prepared is not None
        return _answer(ctx, ctx.state.prepared.record, page, unchanged=False)


def _repeated(
    ctx: context.RequestContext, caller: context.Caller, request: str
) -> apitypes_prepare.Prepared | None:
    """The answer given before to the same request of the same caller. Raises `ReusedKeyError` where it was another
    request.
    """
    idempotency.activation(
        ctx, caller, request
    )  # raises where the id was used for an activation: that is another request
    made = idempotency.preparation(ctx, caller, request)
    if made is None:
        return None
    return apitypes_prepare.Prepared(made.version, made.digest, made.base, unchanged=False)


async def withdraw(
    ctx: context.RequestContext, caller: context.Caller, arguments: apitypes_prepare.Withdraw
) -> apitypes_prepare.Withdrawn:
    """Withdraw the prepared revision; its number is never used.

    Raises `NotFoundError`, `ConflictError`, `ReusedKeyError`, and what a commit raises.
    """
    request = idempotency.digest(caller, arguments)
    async with ctx.write_lock:
        held = ctx.may_change()
        idempotency.activation(ctx, caller, request)
        repeated = idempotency.preparation(ctx, caller, request)
        if repeated is not None:
            return apitypes_prepare.Withdrawn(repeated.version.revision)
        past = ctx.state
        if past.prepared is None or past.content.target is None:
            raise errors.NotFoundError("no revision is prepared")
        if arguments.revision not in {0, past.prepared.record.revision}:
            raise errors.ConflictError(
                f"another revision is prepared now (got {arguments.revision}, have {past.prepared.record.revision})",
                hint="tiercast history",
            )
        under_way.check(ctx)
        version, digest = _version(past.prepared.record), past.prepared.record.digest
        target = past.content.target.content
        moved = msgspec.structs.replace(target, seq=target.seq + 1, prepared=None, term=held.term)
        content = past.content.take(signed_revision.sign_target(ctx.signer, moved, past.content.record))
        assert content.target is not None
        noted, past = idempotency.remembered(past, caller, request, version, digest)
        await ctx.commit(
            context.Change(
                (*noted, commands.put(keys.TARGET, content.target.raw)),
                msgspec.structs.replace(past, content=content, prepared=None),
                compare=(commands.compare_mod(keys.TARGET, past.target_mod),),
                caller=caller,
                detail=f"revision {version.revision} withdrawn",
                publish=True,
            )
        )
        return apitypes_prepare.Withdrawn(version.revision)


async def look(
    ctx: context.RequestContext, _caller: context.Caller, _request: apitypes_prepare.Look
) -> apitypes_prepare.PreparedView:
    """The progress of the prepared revision at every server, and the problems found. Raises `NotFoundError`."""
    prepared = ctx.state.prepared
    if prepared is None:
        raise errors.NotFoundError("no revision is prepared", hint="tiercast apply --prepare FILES")
    await prepare_status.ask(ctx, prepared)
    if ctx.state.prepared is not prepared:
        raise errors.NotFoundError(
            f"revision {prepared.record.revision} is not prepared any more", hint="tiercast history"
        )
    return prepare_status.view(ctx, prepared)


# --- the transaction --------------------------------------------------------------------------------------------------


async def change(
    ctx: context.RequestContext, caller: context.Caller, wish: apply.ChangeRequest
) -> context.Change:
    past, ready, target = ctx.state, wish.prepared, ctx.state.content.target
    assert target is not None
    record = apply.record(ctx, caller, wish)
    noted, past = idempotency.remembered(past, caller, wish.request, _version(record), record.digest)
    signed = mirror.SignedRecord(ctx.sign(objects.Kind.RECORD, record), record)
    pointer = objects.Pointer(record.revision, ready.digest, len(ready.body))
    term = ctx.may_change().term
    moved = msgspec.structs.replace(target.content, seq=target.content.seq + 1, prepared=pointer, term=term)
    content = past.content.take(signed_revision.sign_target(ctx.signer, moved, past.content.record))
    assert content.target is not None
    after = msgspec.structs.replace(
        past,
        content=content,
        prepared=state.Prepared(record, ready.body),
        records={**past.records, record.revision: record},
    )
    forgotten, after = state.forget_unused(after, past.version.revision, record.revision)
    operations: list[commands.Operation] = [
        *noted,
        *forgotten,
        *await apply.body(ctx, ready),
        commands.put(keys.record(record.revision), signed.raw),
        commands.put(keys.TARGET, content.target.raw),
    ]
    if ready.texts:
        operations += chunks.split(keys.document(record.revision), msgspec.msgpack.encode(ready.texts))
    return context.Change(
        tuple(operations),
        after,
        compare=(commands.compare_mod(keys.TARGET, past.target_mod),),
        caller=caller,
        detail=f"revision {record.revision} prepared: {wish.message}".removesuffix(": "),
        publish=True,
    )


def _answer(
    ctx: context.RequestContext, record: objects.Record, page: rendering.Rendered, *, unchanged: bool
) -> apitypes_prepare.Prepared:
    return apitypes_prepare.Prepared(
        _version(record), record.digest, ctx.state.version, unchanged, page.text, page.left_out
    )


def _version(record: objects.Record) -> names.Version:
    return names.Version(record.generation, record.revision)
