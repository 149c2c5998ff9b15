"""Indexes the active document by site, server, worker process and role, in the order in which lists show them.

The index is computed once per revision, because deriving the worker processes of 10,000 servers takes most of a
second.
"""

import collections
from collections.abc import Mapping, Sequence

import msgspec

from coordinator import names
from coordinator.config import expansion, topology
from coordinator.mic.request import context


class Laid(msgspec.Struct, frozen=True):
    """A server with its worker processes and roles."""

    site: names.SiteName
    server: names.ServerName
    nodes: tuple[topology.Node, ...]
    roles: tuple[tuple[names.RoleName, names.RoleTypeName, names.NodeName], ...]
    """The server's enabled roles, sorted by name."""
    types: Mapping[names.RoleTypeName, int]


_NOTHING = Laid(names.SiteName(""), names.ServerName(""), (), (), {})


def of(ctx: context.RequestContext) -> Sequence[Laid]:
    """Return every server of the active document, sorted by site and name."""
    return _cached_index(ctx)[0]


def on(ctx: context.RequestContext, server: names.ServerName) -> Laid:
    return _cached_index(ctx)[1].get(server, _NOTHING)


class _Cache:
    """Caches the servers, worker processes and roles of the active document in list order."""

    expanded: expansion.Expanded | None = None
    index: tuple[Sequence[Laid], Mapping[names.ServerName, Laid]] = ((), {})


def _cached_index(ctx: context.RequestContext) -> tuple[Sequence[Laid], Mapping[names.ServerName, Laid]]:
    expanded = ctx.state.expanded
    cache = ctx.component(_Cache)
    if cache.expanded is not expanded:
        places = sorted((site, server) for server, site in topology.places(expanded.document).items())
        every = [_index_server(expanded, site, server) for site, server in places]
        cache.expanded, cache.index = expanded, (every, {laid.server: laid for laid in every})
    return cache.index


def _index_server(expanded: expansion.Expanded, site: names.SiteName, server: names.ServerName) -> Laid:
    nodes = topology.nodes(expanded, server)
    roles = sorted((role.name, role.type, node.name) for node in nodes for role in node.roles)
    return Laid(site, server, nodes, tuple(roles), collections.Counter(kind for _, kind, _ in roles))
