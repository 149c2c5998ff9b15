"""Determines what a server that runs an earlier revision has missed of one application.

A later revision may concern only other sites, as a pin does, or a still later revision may have overwritten its values.
The answers come from the stored documents, so they do not depend on the records of releases, which a recovery ends.
"""

import collections
from collections.abc import Mapping, Sequence

from coordinator import names
from coordinator.config import release_labels
from coordinator.mic.request import context, health, tracks
from coordinator.mic.rollout.planning import withdrawn_changes
from coordinator.mic.rollout.tracks import scopes

EXAMINED = 16  # each change costs a comparison of two documents, and a branch may be offline for months


class _Unaffected(dict[tuple[names.Digest, names.Digest, str], frozenset[names.ServerName]]):
    """Caches `unaffected_servers` by the digests of the running and the active document, and by the application."""


async def unaffected_servers(
    ctx: context.RequestContext, application: str, revision: int
) -> frozenset[names.ServerName]:
    """Return the servers to which a stored revision gives the same roles of an application as the active revision."""
    state, cache = ctx.state, ctx.component(_Unaffected)
    if revision not in state.records:
        return frozenset()
    if (key := (state.records[revision].digest, state.content.digest, application)) not in cache:
        running = await health.expanded_revision(ctx, revision)
        if running is None:
            return frozenset()
        view = tracks.context_for_track(ctx, application)
        is_upgrade = release_labels.current(running.document) != release_labels.current(state.document)
        for outdated in [one for one in cache if one[1] != key[1]]:
            del cache[outdated]
        cache[key] = frozenset(
            server
            for server in (() if is_upgrade else state.document.servers.keys() & running.document.servers)
            if withdrawn_changes.own_nodes(view, running, server)
            == withdrawn_changes.own_nodes(view, state.expanded, server)
        )
    return cache[key]


async def by_server(
    ctx: context.RequestContext, application: str, revision: int, later: Sequence[int]
) -> Mapping[names.ServerName, Sequence[int]]:
    """For the servers that run a stored revision, return those of the `later` revisions that have set a value which the
    server lacks and the active document still has. `later` begins with the newest revision.
    """
    view, result = tracks.context_for_track(ctx, application), collections.defaultdict(list)
    if later and (running := await health.expanded_revision(ctx, revision)) is not None:
        for change in later[:EXAMINED]:
            if (scope := await scopes.of_revision(view, change)) is not None:
                for server in scope.servers_losing_values(ctx.state.expanded, running):
                    result[server].append(change)
    return result
