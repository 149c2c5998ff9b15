"""Works out the oldest revision that each server may still run, from the servers' last acks."""

from coordinator.request import context
from coordinator.state import membership
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import messages


def servers_by_oldest_revision(ctx: context.RequestContext) -> dict[int, frozenset[names.ServerName]]:
    """Group the servers by the oldest revision that each server may still run. Such a revision may already have
    been pruned from the history.
    """
    result: dict[int, set[names.ServerName]] = {}
    view = ctx.convergence
    for server, target in view.targets.items():
        if membership.is_enrolled(server):
            oldest = _oldest(ctx, view.facts[server], leaving=target.leaving)
            if oldest is not None:
                result.setdefault(oldest, set()).add(target.name)
    return {oldest: frozenset(servers) for oldest, servers in result.items()}


def _oldest(ctx: context.RequestContext, facts: convergence.Facts, *, leaving: bool) -> int | None:
    """Return the oldest revision that a server may still be running. Return 0 if that revision is unknown, and None
    if the server runs nothing.
    """
    ack, oldest = facts.ack, facts.oldest
    if oldest == names.NO_VERSION and ack is not None:
        if ack.level is messages.Level.RELEASED and leaving:
            return None
        if ack.outcome is not messages.Outcome.REFUSED:
            oldest = ack.version
    return oldest.revision if oldest.generation == ctx.state.version.generation else 0
