"""Stores a one-line summary of what each revision changed, overall and on each server."""

import functools
from collections.abc import Iterable

import anyio.to_thread
import msgspec

from coordinator.releases.revisions import plan
from coordinator.request import context, rollout_history
from coordinator.state import chunks, keys, membership
from coordinator.store import commands
from tiercast import errors
from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.document.changes import change_summary, diff

_SUMMARY = msgspec.msgpack.Decoder(change_summary.Summary)


def store_operations(revision: int, summary: change_summary.Summary) -> tuple[commands.Put, ...]:
    """Return the writes that store the summary of what a revision changed."""
    return chunks.chunk_write_operations(keys.change_summary_prefix(revision), msgspec.msgpack.encode(summary))


async def load_summary(ctx: context.RequestContext, revision: int) -> change_summary.Summary | None:
    """Return the summary of what a revision changed, or None if no summary is available.

    Release 0.1.0 stored no summaries. For a revision of that release, the summary is computed now, provided that
    the document is small.
    """
    stored = await chunks.read(ctx.store, keys.change_summary_prefix(revision))
    if stored is not None:
        return _SUMMARY.decode(stored)
    if revision not in ctx.state.records:
        return None
    before, after = await ctx.body(rollout_history.previous_revision(ctx, revision)), await ctx.body(revision)
    if before is None or after is None or max(len(before), len(after)) > plan.LARGE_BYTES:
        return None
    compare = functools.partial(_summarise_difference, ctx, before, after)
    return await anyio.to_thread.run_sync(compare)


async def require_known_server(ctx: context.RequestContext, name: str, revisions: Iterable[int]) -> None:
    """Raise `NotFoundError` if no server has this name, and none of `revisions` changed a server of this name."""
    known = {*membership.by_name(ctx.state.content), *ctx.state.document.servers}
    if names.ServerName(name) in known:
        return
    for revision in revisions:
        changes = await load_summary(ctx, revision)
        if changes is not None and changes.for_server(name):
            return
    raise errors.NotFoundError(
        f"there is no server {name[:64]}",
        hint=findings.suggest(name[:64], list(known), "run `tiercast servers` to see the existing servers"),
    )


def _summarise_difference(ctx: context.RequestContext, before: bytes, after: bytes) -> change_summary.Summary:
    difference = diff.difference(model.decode(before), model.decode(after), ctx.catalogue)
    return change_summary.summary(difference)
