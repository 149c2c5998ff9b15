"""Finds the secrets in the earlier revisions that servers run while they wait for a change."""

from collections.abc import Mapping

import anyio.to_thread

from coordinator.request import context
from coordinator.restarts import pending
from coordinator.secrets import revisions
from tiercast_core import names
from tiercast_core.document import expansion, secret_references
from tiercast_core.propagation.protocol import objects

_ByServer = Mapping[names.ServerName, frozenset[secret_references.Reference]]


class _EarlierSecretsCache:
    """Caches the secrets of each server in the earlier revisions that servers still run."""

    def __init__(self) -> None:
        self.lock = anyio.Lock()
        self.by_digest: dict[names.Digest, _ByServer] = {}


async def secrets_of_waiting_servers(ctx: context.RequestContext) -> list[tuple[names.ServerId, _ByServer]]:
    """Return the servers that wait for a change, each with the secrets of all servers in the revision that it runs."""
    cache, result = ctx.component(_EarlierSecretsCache), list[tuple[names.ServerId, _ByServer]]()
    async with cache.lock:
        running = pending.earlier_running_revisions(ctx)
        records = ctx.state.records
        known = dict[names.Digest, _ByServer]()
        for revision, servers in running.items():
            digest = records[revision].digest
            known[digest] = (
                cache.by_digest[digest] if digest in cache.by_digest else await _secrets_by_server(ctx, revision)
            )
            result += ((server, known[digest]) for server in servers)
        cache.by_digest = known
    return [one for one in result if one[0] in ctx.convergence.targets]


async def _secrets_by_server(ctx: context.RequestContext, revision: int) -> _ByServer:
    body = await ctx.body(revision)
    if body is None or not secret_references.may_be_in(body):
        return {}
    document = await anyio.to_thread.run_sync(expansion.expand, await ctx.decode_document(body))
    return {server: used for server in document.by_server if (used := secret_references.of_server(document, server))}


async def earlier_secrets_used_at_site(
    ctx: context.RequestContext, server: objects.Admission
) -> set[secret_references.Reference]:
    """Return the secret versions that a server needs for the earlier revisions that its site still runs."""
    running, targets = await secrets_of_waiting_servers(ctx), ctx.convergence.targets
    at_site = (used for one, used in running if targets[one].site == server.site)
    return {reference for used in at_site for reference in used.get(server.name, ())}


async def versions_of_waiting_servers(
    ctx: context.RequestContext,
) -> dict[secret_references.Reference, set[names.ServerName]]:
    """Return the secret versions that servers use while they wait for a change, each with the names of
    those servers.
    """
    result: dict[secret_references.Reference, set[names.ServerName]] = {}
    for server, used in await secrets_of_waiting_servers(ctx):
        name = ctx.convergence.targets[server].name
        for reference in used.get(name, ()):
            result.setdefault(reference, set()).add(name)
    return result


async def pins_to_keep(ctx: context.RequestContext) -> set[str]:
    """Return the pins of the versions that must stay in the store, because a server runs them or may have to."""
    return {
        reference.pin for reference in (*await revisions.live_references(ctx), *await versions_of_waiting_servers(ctx))
    }
