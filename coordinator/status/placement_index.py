"""Indexes the active document by site, server, worker process and role, in the order in which lists show them.

Deriving the worker processes of 10,000 servers takes most of a second. After a new revision, only the changed servers
are therefore indexed again, and `refresh_index` does that in a thread.
"""

import collections
from collections.abc import Mapping, Sequence

import msgspec

from coordinator.releases.revisions import plan
from coordinator.request import context
from tiercast_core import names
from tiercast_core.document import expansion, topology


class ServerLayout(msgspec.Struct, frozen=True, gc=False):
    """A server with its worker processes and roles."""

    site: names.SiteName
    server: names.ServerName
    nodes: tuple[topology.Node, ...]
    roles: tuple[tuple[names.RoleName, names.RoleTypeName, names.NodeName], ...]
    """The server's enabled roles, sorted by name."""
    types: Mapping[names.RoleTypeName, int]


_Index = tuple[Sequence[ServerLayout], Mapping[names.ServerName, ServerLayout]]
_NOTHING = ServerLayout(names.SiteName(""), names.ServerName(""), (), (), {})


def all_servers(ctx: context.RequestContext) -> Sequence[ServerLayout]:
    """Return every server of the active document, sorted by site and name."""
    return _cached_index(ctx)[0]


def for_server(ctx: context.RequestContext, server: names.ServerName) -> ServerLayout:
    return _cached_index(ctx)[1].get(server, _NOTHING)


class _Cache:
    """Caches the servers, worker processes and roles of the active document in list order."""

    expanded: expansion.Expanded | None = None
    index: _Index = ((), {})


async def refresh_index(ctx: context.RequestContext) -> None:
    """Index the active document without blocking the event loop. Call this before `all_servers` and `for_server`."""
    cache = ctx.component(_Cache)
    while cache.expanded is not (expanded := ctx.state.expanded):
        cache.index = await plan.run_in_thread_if_large(
            ctx.state, _build_index, expanded, cache.expanded, cache.index[1]
        )
        cache.expanded = expanded


def _cached_index(ctx: context.RequestContext) -> _Index:
    cache = ctx.component(_Cache)
    assert cache.expanded is ctx.state.expanded, "the index is outdated"
    return cache.index


def _build_index(
    expanded: expansion.Expanded,
    earlier: expansion.Expanded | None,
    known: Mapping[names.ServerName, ServerLayout],
) -> _Index:
    def is_unchanged(site: names.SiteName, server: names.ServerName) -> bool:
        return (
            earlier is not None
            and known.get(server, _NOTHING).site == site
            and earlier.by_server.get(server) == expanded.by_server.get(server)
            and earlier.document.servers[server] == expanded.document.servers[server]
        )

    places = sorted((site, server) for server, site in topology.site_by_server(expanded.document).items())
    every = [known[place[1]] if is_unchanged(*place) else _index_server(expanded, *place) for place in places]
    return every, {laid.server: laid for laid in every}


def _index_server(expanded: expansion.Expanded, site: names.SiteName, server: names.ServerName) -> ServerLayout:
    nodes = topology.nodes(expanded, server)
    roles = sorted((role.name, role.type, node.name) for node in nodes for role in node.roles)
    return ServerLayout(site, server, nodes, tuple(roles), collections.Counter(kind for _, kind, _ in roles))
