"""Finds the secrets in the revisions that servers run now or may have to run soon."""

from collections.abc import Mapping

import anyio.to_thread

from coordinator.request import context
from coordinator.state import alert_destinations
from tiercast_core import names
from tiercast_core.document import expansion, receivers, secret_references
from tiercast_core.propagation.protocol import effective

_NO_SITE = names.SiteName("")


class _ExpandedDocumentCache:
    """Caches expanded documents, so that they are not expanded again for each server that requests a secret.

    The cache covers the revisions that the target names besides the active one.
    """

    def __init__(self) -> None:
        self.lock = anyio.Lock()
        self.by_digest: dict[names.Digest, expansion.Expanded] = {}


def active_pins(ctx: context.RequestContext) -> dict[str, secret_references.Reference]:
    """Return the version of each secret that the active revision uses."""
    return secret_references.newest_versions(ctx.state.expanded) if secret_references.may_be_in(ctx.state.body) else {}


async def expanded(ctx: context.RequestContext, revision: int) -> expansion.Expanded | None:
    """Return a revision's document with its roles expanded, or None if the revision is no longer stored."""
    if revision == ctx.state.version.revision:
        return ctx.state.expanded
    document = await ctx.document(revision)
    return None if document is None else expansion.expand(document)


async def distributed_documents(
    ctx: context.RequestContext, site: names.SiteName = _NO_SITE
) -> tuple[expansion.Expanded, ...]:
    """Return the expanded documents of the revisions that have been sent to all servers, and of the earlier revisions
    that the target names for `site`.
    """
    state, documents = ctx.state, await _other_documents(ctx)
    target = state.content.target
    digests = {one.digest for one in (() if target is None else effective.other_revisions(target.content, site))}
    return (state.expanded, *(one for digest, one in documents.items() if digest in digests))


async def _other_documents(ctx: context.RequestContext) -> Mapping[names.Digest, expansion.Expanded]:
    state, cache = ctx.state, ctx.component(_ExpandedDocumentCache)
    pointers = () if state.content.target is None else effective.other_revisions(state.content.target.content)
    if cache.by_digest.keys() != {pointer.digest for pointer in pointers}:
        async with cache.lock:
            known = {}
            for pointer in pointers:
                document = cache.by_digest.get(pointer.digest) or await expanded(ctx, pointer.revision)
                if document is not None:
                    known[pointer.digest] = document
            cache.by_digest = known
    return cache.by_digest


async def live_documents(ctx: context.RequestContext) -> tuple[expansion.Expanded, ...]:
    """Return the expanded documents whose secrets must be kept. A document is included if it has been sent to the
    servers, or if the rollout in progress may still activate it.
    """
    latest, result = ctx.state.latest_rollout, list(await distributed_documents(ctx))
    if latest.documents is not None:
        result += [await anyio.to_thread.run_sync(expansion.expand, latest.documents.goal)]
    for revision in {record.base.revision for record in ctx.root.state.rollouts_in_progress}:
        if base := await expanded(ctx, revision):
            result.append(base)
    return tuple(result)


async def live_references(ctx: context.RequestContext) -> dict[secret_references.Reference, set[str]]:
    """Return the secret versions that the `live_documents` documents use, or that a site needs for an earlier revision
    in the target, each with the names of the roles that use it.
    """
    roles: dict[secret_references.Reference, set[str]] = {}
    for document in await live_documents(ctx):
        for reference, placed in secret_references.references_with_roles(document):
            roles.setdefault(reference, set()).add(placed.name)
    target, documents = ctx.state.content.target, await _other_documents(ctx)
    for earlier in () if target is None else target.content.earlier_revisions:
        found = documents.get(earlier.pointer.digest)
        for reference, placed in () if found is None else secret_references.references_with_roles(found):
            if placed.site in earlier.sites:
                roles.setdefault(reference, set()).add(placed.name)
    return roles


async def receivers_by_secret(ctx: context.RequestContext) -> dict[str, str]:
    """Return the secrets that the `live_documents` documents use as URLs for notifications, each with one of its
    receivers. A removed receiver counts until its alerts are resolved.
    """
    listed = [
        item for expanded in await live_documents(ctx) for item in receivers.of_document(expanded.document).items()
    ]
    in_documents = {receiver.secret: name for name, receiver in listed if receiver.secret}
    return await alert_destinations.load_receivers_by_secret(ctx.store) | in_documents
