"""Fits sets of servers into the target, which every server stores. A large set becomes `id_ranges`."""

import itertools
from collections.abc import Collection, Sequence

from coordinator.request import context, tracks
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.protocol import objects


def hold(ctx: context.RequestContext, servers: Collection[names.ServerId]) -> objects.HeldServers:
    """Return the hold of a halted release for these servers."""
    return objects.HeldServers.select(servers, ctx.convergence.targets)


def share_bytes(ctx: context.RequestContext) -> int:
    """Return the size that a list may have in a target in which every application has such a list."""
    return limits.LISTED_BYTES // (len(tracks.application_names(ctx.root.state)) + 1)


def fitting_prefix[Text: str](ctx: context.RequestContext, entries: Sequence[Text]) -> Sequence[Text]:
    """Return as many entries of a plain list as fit into its share of the target."""
    share = share_bytes(ctx)
    sizes = itertools.accumulate(len(entry) + 2 for entry in entries)
    return entries[: sum(size <= share for size in sizes)]
