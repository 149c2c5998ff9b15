"""Servers that no revision places: their names and links.

Law: a linked server is shown with its parent, MIC or an IC; a server without a link is shown without one.
"""

from coordinator import names
from coordinator.apitypes import base
from coordinator.config import topology
from coordinator.mic.request import context
from coordinator.mic.state import membership
from coordinator.propagation import convergence
from coordinator.propagation.protocol import messages, objects

DIRECTLY = "linked to MIC itself"


def admissions(ctx: context.RequestContext) -> tuple[objects.Admission, ...]:
    """By name; a server on which an older revision still runs is not included."""
    request = ctx.master.convergence.asked
    parked = [
        admission.content
        for server, admission in ctx.state.content.admissions.items()
        if server not in request and admission.content.state is not objects.AdmissionState.EXPELLED
    ]
    return tuple(sorted(parked, key=lambda admission: admission.name))


def views(ctx: context.RequestContext) -> tuple[base.ServerView, ...]:
    """All unplaced servers as views."""
    return tuple(view(ctx, admission) for admission in admissions(ctx))


def view(ctx: context.RequestContext, admission: objects.Admission) -> base.ServerView:
    """An unplaced server, as `status` and `describe` show it."""
    server = admission.server_id
    link = place(ctx, server)
    why = "it waits for a name" if membership.is_unnamed(admission.name) else "no revision names it"
    parts = [_remark(ctx, server), why, link]
    return base.ServerView(
        server=admission.name,
        site="",
        sync=str(convergence.Sync.PARKED),
        level="none",
        revision="",
        linked=bool(link),
        reason="; ".join(part for part in parts if part),
        since_s=None if link else away_s(ctx, server),
        id=server,
    )


def place(ctx: context.RequestContext, server: names.ServerId) -> str:
    """The parent of its link, for people; empty where it has none."""
    facts = ctx.master.convergence.facts.get(server)
    if facts is not None and facts.links:
        through = next(reversed(facts.links))
    elif (way := ctx.master.sightings.way(server)) is not None:
        through = way
    else:
        return ""
    child = ctx.master.publisher.children.get(through)
    if child is None or child.hello.kind is not messages.ChildKind.IC:
        return DIRECTLY
    site = topology.site_of_ic(ctx.state.expanded, child.admit.server)
    return f"linked through {child.hello.name} of {site}"


def away_s(ctx: context.RequestContext, server: names.ServerId) -> float | None:
    """Seconds without a link; None where this MIC has never seen one."""
    facts = ctx.master.convergence.facts.get(server)
    if facts is None or facts.links or facts.ack is None:
        return None
    return max(0.0, ctx.clock.monotonic() - facts.since)


def ack(ctx: context.RequestContext, server: names.ServerId) -> messages.AckState | None:
    """Its last ack: sent to MIC itself where it is linked there, else to its IC."""
    facts = ctx.master.convergence.facts.get(server)
    own = None if facts is None else facts.ack
    if facts is not None and facts.links:
        return own
    return ctx.master.sightings.ack(server) or own


def _remark(ctx: context.RequestContext, server: names.ServerId) -> str:
    if server in ctx.master.convergence.facts and (own := ctx.master.convergence.remark(server)):
        return own
    return ctx.master.sightings.remark(server)
