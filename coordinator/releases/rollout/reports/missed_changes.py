"""Determines what a server that runs an earlier revision has missed of one application.

A later revision may concern only other sites, as a pin does, or a still later revision may have overwritten its values.
The answers come from the stored documents, so they do not depend on the records of releases, which a recovery ends.
"""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence

import anyio.lowlevel

from coordinator.releases.rollout.planning import withdrawn_changes
from coordinator.releases.rollout.tracks import scopes
from coordinator.request import context, health, tracks
from tiercast_core import names
from tiercast_core.document import release_labels

EXAMINED = 16  # each change costs a comparison of two documents, and a branch may be offline for months
_BATCH = 256  # servers that are compared without yielding to other tasks


class _Cache[Result](dict[tuple[object, ...], dict[names.ServerName, Result]]):
    """Caches a result for each server that has been examined, until another document is active."""

    _active = ""

    def section(self, active: names.Digest, *key: object) -> dict[names.ServerName, Result]:
        """Return the results for a key, to which the caller may add."""
        if active != self._active:
            self.clear()
            self._active = active
        return self.setdefault(key, {})


class _Unaffected(_Cache[bool]):
    """The results of `unaffected_servers`."""


class _Missed(_Cache[tuple[int, ...]]):
    """The results of `by_server`."""


async def unaffected_servers(
    ctx: context.RequestContext, application: str, revision: int, servers: Collection[names.ServerName]
) -> set[names.ServerName]:
    """Return the `servers` to which a stored revision gives the same roles of an application as the active revision."""
    state, view = ctx.state, tracks.context_for_track(ctx, application)
    if revision not in state.records:
        return set()
    known = ctx.component(_Unaffected).section(state.content.digest, state.records[revision].digest, application)
    unknown = [server for server in servers if server not in known]
    if unknown and (running := await health.expanded_revision(ctx, revision)) is not None:
        is_upgrade = release_labels.current(running.document) != release_labels.current(state.document)
        async for server in _in_batches(unknown):
            known[server] = (
                not is_upgrade
                and server in state.document.servers
                and server in running.document.servers
                and withdrawn_changes.own_nodes(view, running, server)
                == withdrawn_changes.own_nodes(view, state.expanded, server)
            )
    return set(filter(known.get, servers))


async def by_server(
    ctx: context.RequestContext,
    application: str,
    revision: int,
    later: Sequence[int],
    servers: Collection[names.ServerName],
) -> Mapping[names.ServerName, Sequence[int]]:
    """For `servers` that run a stored revision, return those of the `later` revisions that have set a value which the
    server lacks and the active document still has. `later` begins with the newest revision.
    """
    state, view, examined = ctx.state, tracks.context_for_track(ctx, application), later[:EXAMINED]
    if not examined or revision not in state.records:
        return {}
    key = state.records[revision].digest, application, *examined
    known = ctx.component(_Missed).section(state.content.digest, *key)
    unknown = [server for server in servers if server not in known]
    if unknown and (running := await health.expanded_revision(ctx, revision)) is not None:
        changes = {change: await scopes.of_revision(view, change) for change in examined}
        async for server in _in_batches(unknown):
            known[server] = tuple(
                change
                for change, scope in changes.items()
                if scope is not None and scope.server_loses_values(server, state.expanded, running)
            )
    return known


async def _in_batches(servers: Sequence[names.ServerName]) -> AsyncIterator[names.ServerName]:
    for number, server in enumerate(servers, 1):
        if number % _BATCH == 0:
            await anyio.lowlevel.checkpoint()
        yield server
