"""What each revision changed, in a line and by server: noted in the transaction of its apply."""

import functools

import anyio.to_thread
import msgspec

from coordinator import errors, names
from coordinator.config import findings, model
from coordinator.config.changes import change_summary, diff
from coordinator.mic.config import plan
from coordinator.mic.request import context, rollout
from coordinator.mic.state import chunks, keys, membership
from coordinator.store import commands

_SUMMARY = msgspec.msgpack.Decoder(change_summary.Summary)


def puts(revision: int, summary: change_summary.Summary) -> tuple[commands.Put, ...]:
    """Writes of the note."""
    return chunks.split(keys.changes(revision), msgspec.msgpack.encode(summary))


async def of_revision(ctx: context.RequestContext, revision: int) -> change_summary.Summary | None:
    """The note; of a small document that an older program applied, the same worked out now; else None."""
    noted = await chunks.read(ctx.store, keys.changes(revision))
    if noted is not None:
        return _SUMMARY.decode(noted)
    if revision not in ctx.state.records:
        return None
    before, after = await ctx.body(rollout.parent(ctx, revision)), await ctx.body(revision)
    if before is None or after is None or len(after) > plan.LARGE_BYTES:
        return None
    compare = functools.partial(_compared, ctx, before, after)
    return await anyio.to_thread.run_sync(compare)


def check_server(ctx: context.RequestContext, name: str) -> None:
    """Raises `NotFoundError` where no server has that name, or had it in a document that is known here."""
    known = {*membership.by_name(ctx.state.content), *ctx.state.document.servers}
    if names.ServerName(name) not in known:
        raise errors.NotFoundError(
            f"there is no server {name[:64]}", hint=findings.near(name[:64], list(known), "tiercast servers")
        )


def _compared(ctx: context.RequestContext, before: bytes, after: bytes) -> change_summary.Summary:
    found = diff.difference(model.decode(before), model.decode(after), ctx.catalogue)
    return change_summary.summary(found)
