"""Reports the servers that have joined but are not listed in any current revision.

A connected server is shown with its parent, which is the coordinator or a site relay.
"""

from coordinator.request import context
from coordinator.state import membership
from tiercast.api import base
from tiercast_core import names
from tiercast_core.document import topology
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import messages, objects
from tiercast_core.support import conditions

DIRECTLY = "connected directly to the coordinator"


def admissions(ctx: context.RequestContext) -> tuple[objects.Admission, ...]:
    """Return the membership records of the unassigned servers, sorted by name. A server that was removed from the
    document is not included while it still runs an older revision.
    """
    targets = ctx.convergence.targets
    parked = [
        admission.content
        for server, admission in ctx.state.content.admissions.items()
        if server not in targets and admission.content.state is not objects.AdmissionState.EXPELLED
    ]
    return tuple(sorted(parked, key=lambda admission: admission.name))


def views(ctx: context.RequestContext) -> tuple[base.ServerView, ...]:
    """Return the views of all unassigned servers."""
    return tuple(view(ctx, admission) for admission in admissions(ctx))


def view(ctx: context.RequestContext, admission: objects.Admission) -> base.ServerView:
    """Describe an unassigned server for `status` and `describe`."""
    server = admission.server_id
    link = describe_connection(ctx, server)
    reason = "waiting for a name" if membership.is_unnamed(admission.name) else "not listed in the document"
    parts = [_server_warning(ctx, server), reason, link]
    return base.ServerView(
        server=admission.name,
        site="",
        sync=str(convergence.Sync.PARKED),
        level="none",
        revision="",
        linked=bool(link),
        reason="; ".join(part for part in parts if part),
        since_s=None if link else offline_s(ctx, server),
        id=server,
        presence=conditions.ONLINE if link else conditions.OFFLINE,
    )


def describe_connection(ctx: context.RequestContext, server: names.ServerId) -> str:
    """Describe the server's connection for display, or return an empty string if the server is offline."""
    facts = ctx.convergence.facts.get(server)
    if facts is not None and facts.links:
        through = next(reversed(facts.links))
    elif (relay_link := ctx.master.sightings.route_to(server)) is not None:
        through = relay_link
    else:
        return ""
    child = ctx.master.publisher.children.get(through)
    if child is None or child.hello.kind is not messages.ChildKind.IC:
        return DIRECTLY
    site = topology.site_of_ic(ctx.state.expanded, child.admit.server)
    return f"connected through {child.hello.name} at {site}"


def offline_s(ctx: context.RequestContext, server: names.ServerId) -> float | None:
    """Return for how many seconds the server has been offline, or None if this coordinator has never seen it
    connected.
    """
    facts = ctx.convergence.facts.get(server)
    if facts is None or facts.links or facts.ack is None:
        return None
    return max(0.0, ctx.clock.monotonic() - facts.since)


def ack(ctx: context.RequestContext, server: names.ServerId) -> messages.AckState | None:
    """Return the server's last ack, whether it was sent to the coordinator directly or through a site relay."""
    return ctx.servers.ack(server)


def _server_warning(ctx: context.RequestContext, server: names.ServerId) -> str:
    if server in ctx.convergence.facts and (own := ctx.convergence.warning(server)):
        return own
    return ctx.master.sightings.warning(server)
