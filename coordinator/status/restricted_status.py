"""Restricts `status` and `describe` to the sites that accounts outside the master domain may see."""

import msgspec

from coordinator.request import context, visibility
from coordinator.state import job_table
from coordinator.status import last_known_roles
from coordinator.status import status as views_status
from tiercast import errors
from tiercast.api import base
from tiercast_core import names
from tiercast_core.document import references, topology
from tiercast_core.support import name_lists

PERMITTED_FIELDS = (
    # The state of the system as a whole.
    *("version", "digest", "coordinator", "index", "migration", "staged", "last_backup_age_s"),
    "isolated",
    # `views_status.status` limits these fields to the visible sites.
    *("sites", "left_out", "remarked", "remarked_count", "programs", "old_workers", "old_workers_count"),
    *("dependent_groups", "groups", "group_counts", "failed_jobs", "failed_jobs_count"),
    *("low_disks", "low_disks_count", "problems", "problems_count"),
)
"""The fields of `StatusView` that a site-limited account may see. A new field is hidden until it is listed here."""


async def status(ctx: context.RequestContext, caller: context.Caller, request: base.Status) -> base.StatusView:
    """Return the status of the system, limited to the sites that the caller may see. Raises `NotFoundError` if the
    requested site does not exist or is hidden from the caller.
    """
    visible_sites = visibility.sites(ctx, caller.person)
    if visible_sites is None:
        return await views_status.status(ctx, caller, request)
    for site in name_lists.split(request.site):
        if site not in visible_sites:
            raise errors.NotFoundError(f"site {site[:64]} does not exist")
    return only_permitted_fields(await views_status.status(ctx, caller, request, only=visible_sites))


def only_permitted_fields(view: base.StatusView) -> base.StatusView:
    """Return a status in which every field that `PERMITTED_FIELDS` does not list is empty."""
    return base.StatusView(rollout=None, parked=(), **{field: getattr(view, field) for field in PERMITTED_FIELDS})


async def describe(ctx: context.RequestContext, caller: context.Caller, request: base.Describe) -> base.Described:
    """Describe one server. Raises `NotFoundError` if the server does not exist or belongs to a site that is hidden
    from the caller.
    """
    visible_sites = visibility.sites(ctx, caller.person)
    name = names.ServerName(request.server)
    if visible_sites is not None and topology.site_by_server(ctx.state.document).get(name) not in visible_sites:
        raise errors.NotFoundError(f"server {name[:64]} does not exist")
    described = await views_status.describe(ctx, caller, request)
    name = names.ServerName(described.server.server)  # the request may give the ID
    table, replace = ctx.component(job_table.JobReportTable), msgspec.structs.replace

    def with_failed_runs(roles: tuple[base.RoleView, ...]) -> tuple[base.RoleView, ...]:
        return tuple(
            replace(role, failed_run=table.failed_run(name, role.role)) if role.type in references.JOBS else role
            for role in roles
        )

    if described.reason:
        return replace(described, last_roles=with_failed_runs(await last_known_roles.for_server(ctx, name)))
    nodes = tuple(replace(node, roles=with_failed_runs(node.roles)) for node in described.nodes)
    return replace(described, nodes=nodes)
