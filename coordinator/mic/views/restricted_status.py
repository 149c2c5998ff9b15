"""Restricts `status` and `describe` to the sites that accounts outside the master domain may see."""

import msgspec

from coordinator import errors, names
from coordinator.apitypes import base
from coordinator.config import topology
from coordinator.mic.request import context, visibility
from coordinator.mic.views import last_known_roles
from coordinator.mic.views import status as views_status
from coordinator.support import name_lists


async def status(
    ctx: context.RequestContext, caller: context.Caller, request: base.Status
) -> base.StatusView:
    """Return the status of the system, limited to the sites that the caller may see. Raises `NotFoundError` if the
    requested site does not exist or is hidden from the caller.
    """
    visible_sites = visibility.sites(ctx, caller.person)
    if visible_sites is None:
        return await views_status.status(ctx, caller, request)
    for site in name_lists.split(request.site):
        if site not in visible_sites:
            raise errors.NotFoundError(f"site {site[:64]} does not exist")
    whole = await views_status.status(ctx, caller, request, only=visible_sites)
    return msgspec.structs.replace(
        whole,
        rollout=None,
        next_revision=None,
        parked=(),
        expelled=(),
        expelled_count=0,
        trial=None,
        holds=(),
        newer_sites={},
        lost_secrets=(),
        missing_artifacts=(),
    )


async def describe(
    ctx: context.RequestContext, caller: context.Caller, request: base.Describe
) -> base.Described:
    """Describe one server. Raises `NotFoundError` if the server does not exist or belongs to a site that is hidden
    from the caller.
    """
    visible_sites = visibility.sites(ctx, caller.person)
    name = names.ServerName(request.server)
    if visible_sites is not None and topology.places(ctx.state.document).get(name) not in visible_sites:
        raise errors.NotFoundError(f"server {name[:64]} does not exist")
    described = await views_status.describe(ctx, caller, request)
    if not described.reason:
        return described
    return msgspec.structs.replace(described, last_roles=await last_known_roles.of(ctx, name))
