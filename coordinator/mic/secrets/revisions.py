"""Finds the secrets in the revisions that servers run now or may have to run soon."""

import anyio.to_thread

from coordinator import names
from coordinator.config import expansion, receivers, secret_references
from coordinator.mic.request import context
from coordinator.propagation.protocol import effective


class _Expansions:
    """Caches expanded documents, so that they are not expanded again for each server that requests a secret.

    The cache covers the prepared revision, and the revision that servers restore if a change is not confirmed.
    """

    def __init__(self) -> None:
        self.lock = anyio.Lock()
        self.by_digest: dict[names.Digest, expansion.Expanded] = {}


def active_pins(ctx: context.RequestContext) -> dict[str, secret_references.Reference]:
    """Return the version of each secret that the active revision uses."""
    return secret_references.newest(ctx.state.expanded) if secret_references.may_be_in(ctx.state.body) else {}


async def expanded(ctx: context.RequestContext, revision: int) -> expansion.Expanded | None:
    """Return a revision's document with its roles expanded, or None if the revision is no longer stored."""
    if revision == ctx.state.version.revision:
        return ctx.state.expanded
    document = await ctx.document(revision)
    return None if document is None else expansion.expand(document)


async def distributed(ctx: context.RequestContext) -> tuple[expansion.Expanded, ...]:
    """Return the expanded documents of the revisions that have been sent to the servers:

    - The active revision.
    - The prepared revision.
    - The revision that servers restore if a change is not confirmed.
    """
    state, cache = ctx.state, ctx.component(_Expansions)
    pointers = () if state.content.target is None else effective.others(state.content.target.content)
    if cache.by_digest.keys() != {pointer.digest for pointer in pointers}:
        async with cache.lock:
            known = {}
            for pointer in pointers:
                document = cache.by_digest.get(pointer.digest) or await expanded(ctx, pointer.revision)
                if document is not None:
                    known[pointer.digest] = document
            cache.by_digest = known
    return (state.expanded, *cache.by_digest.values())


async def live(ctx: context.RequestContext) -> tuple[expansion.Expanded, ...]:
    """Return the expanded documents whose secrets must be kept. A document is included if it has been sent to the
    servers, or if the rollout in progress may still activate it.
    """
    latest, result = ctx.state.latest_rollout, list(await distributed(ctx))
    if latest.documents is not None:
        result += [await anyio.to_thread.run_sync(expansion.expand, latest.documents.goal)]
    if latest.in_progress is not None and (base := await expanded(ctx, latest.in_progress.base.revision)):
        result.append(base)
    return tuple(result)


async def live_references(ctx: context.RequestContext) -> dict[secret_references.Reference, set[str]]:
    """Return the secret versions that the `live` documents use, each with the names of the roles that use it."""
    roles: dict[secret_references.Reference, set[str]] = {}
    for document in await live(ctx):
        for reference, placed in secret_references.users(document):
            roles.setdefault(reference, set()).add(placed.name)
    return roles


async def receivers_by_secret(ctx: context.RequestContext) -> dict[str, str]:
    """Return the secrets that the `live` documents use as URLs for notifications, each with one of its receivers."""
    listed = [item for expanded in await live(ctx) for item in receivers.of(expanded.document).items()]
    return {receiver.secret: name for name, receiver in listed if receiver.secret}
