"""Binds the servers of a site that share a rotated secret, so that no change starts the rotation on only some of them.

The server agents enforce this too (`servershell.restarts.rotation`). The coordinator gives the bound servers the same
conditions in advance, so that the forecast, the stages and the status include them.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from coordinator.request import context
from coordinator.restarts import pending
from tiercast_core import names
from tiercast_core.document import artifact_references, expansion, secret_references, shared_secrets, topology
from tiercast_core.document.changes import diff
from tiercast_core.propagation import server_facts
from tiercast_core.propagation.protocol import objects, restarts


def servers_sharing_secret(
    ctx: context.RequestContext, difference: diff.Difference, *, has_stages: bool = True
) -> set[names.ServerName]:
    """Return the servers on which a change rotates a secret that another server of the same site uses too. In a rollout
    with stages, a secret counts only if it `needs_matching_versions`.
    """
    users: dict[tuple[names.SiteName, str], list[expansion.PlacedRole]] = {}
    active, rotated = ctx.state.expanded, set[tuple[names.SiteName, str]]()
    for change in difference.roles:
        role, before = change.placed, active.roles.get(change.role)
        if role is None or role.site is None or secret_references.PARAMETER not in role.params:
            continue
        old = secret_references.of_params({} if before is None else before.params)
        seconds = [one for one in active.seconds if one.name == role.name] if role.lease else []
        for reference in secret_references.of_params(role.params) - old:
            users.setdefault((role.site, reference.name), []).extend((role, *seconds))
            if any(one.name == reference.name for one in old):
                rotated.add((role.site, reference.name))
    bound = (
        users[key] for key in rotated if not has_stages or shared_secrets.needs_matching_versions(users[key], active)
    )
    servers = ({role.server for role in roles if role.server} for roles in bound)
    return {server for group in servers if len(group) > 1 for server in group}


def awaiting_downloads(ctx: context.RequestContext, difference: diff.Difference) -> set[names.ServerName]:
    """Return the servers that share a rotated secret at a site where one of them has to download something first. They
    must wait for each other even if the change has no other conditions.
    """
    if not (servers := servers_sharing_secret(ctx, difference, has_stages=False)):
        return set()
    view, roles, fetching = ctx.convergence, ctx.state.expanded.roles, set[names.ServerName]()
    for change in difference.roles:
        if (role := change.placed) is not None:
            before = roles.get(change.role)
            stored = () if before is None else artifact_references.from_params(before.type, before.params)
            if set(artifact_references.from_params(role.type, role.params)).difference(stored):
                fetching.update(location.server for location in change.new_locations)
    entries = {server: entry for server, entry in view.targets.items() if entry.name in servers}
    sites = {
        entry.site for server, entry in entries.items() if entry.name in fetching or _may_be_downloading(ctx, server)
    }
    return {entry.name for entry in entries.values() if entry.site in sites}


def _may_be_downloading(ctx: context.RequestContext, server: names.ServerId) -> bool:
    """Return whether a server reports a download, or uses artifacts and has not reported on the active revision."""
    view = ctx.convergence
    if server_facts.is_downloading(view.facts[server]):
        return True
    is_unknown = not view.facts[server].links or pending.running_revision(ctx, server) < ctx.state.version.revision
    return is_unknown and bool(artifact_references.on_server(ctx.state.expanded, view.targets[server].name))


def _owing_rotation_by_site(
    ctx: context.RequestContext, changes: Iterable[pending.PendingChange]
) -> list[set[names.ServerName]]:
    """Return the servers that still owe a rotation, grouped by site."""
    owing = pending.drop_started(ctx, [owed for owed in changes if owed.change.conditions.rotates])
    servers = frozenset[names.ServerName]().union(*(owed.servers for owed in owing))
    by_site: dict[names.SiteName, set[names.ServerName]] = {}
    for entry in ctx.convergence.targets.values() if servers else ():
        if entry.name in servers:
            by_site.setdefault(entry.site, set()).add(entry.name)
    return list(by_site.values())


def joining_servers(
    ctx: context.RequestContext, difference: diff.Difference, earlier: Sequence[pending.PendingChange]
) -> dict[names.ServerName, str]:
    """Return the servers on which a change adds a user of a secret, while the site has yet to begin a rotation.
    The new user gets the newest version, so it must not start before them. Each server maps to the window of those
    users.
    """
    active, result = ctx.state.expanded, dict[names.ServerName, str]()
    added = [one.placed for one in difference.roles if one.action is diff.RoleAction.START and one.placed]
    groups = _owing_rotation_by_site(ctx, earlier) if added else ()
    sites = topology.site_by_server(active.document) if groups else {}
    owing = {sites.get(min(group)): group for group in groups}
    for role in added:
        group = owing.get(role.site, set())
        if role.server is None or role.server in group:
            continue
        own = {one.name for one in secret_references.of_params(role.params)}
        for partner in sorted(group):
            shared = {one for one in secret_references.of_server(active, partner) if one.name in own}
            owed = [one.change for one in earlier if partner in one.servers]
            revision = max(one.revision for one in owed if one.conditions.rotates)
            if shared and shared - _secrets_in_use(ctx, role.site, revision, group):
                conditions = restarts.combine_conditions(one.conditions for one in owed)
                result[role.server] = conditions.period if conditions else ""
                break
    return result


def _secrets_in_use(
    ctx: context.RequestContext,
    site: names.SiteName | None,
    revision: int,
    owing: Collection[names.ServerName],
) -> set[secret_references.Reference]:
    """Return the secrets of the connected servers of a site that have reached `revision` and are not `owing` a
    rotation.
    """
    view = ctx.convergence
    return {
        reference
        for server, entry in view.targets.items()
        if entry.site == site and entry.name not in owing and view.facts[server].links
        if pending.running_revision(ctx, server) >= revision
        for reference in secret_references.of_server(ctx.state.expanded, entry.name)
    }


def servers_pulled_into_rotation(
    ctx: context.RequestContext, changed: Collection[names.ServerName], *, replaces_staged: bool = False
) -> set[names.ServerName]:
    """Return all servers that must start a waiting rotation if the servers in `changed` restart. A change that
    `replaces_staged` ends a rotation that is still staged, so that rotation binds no server.
    """
    changes, active = pending.changes_of(ctx, ctx.state), ctx.state.version.revision
    groups = _owing_rotation_by_site(
        ctx, (owed for owed in changes if not replaces_staged or owed.change.revision <= active)
    )
    return {server for group in groups if not group.isdisjoint(changed) for server in group}


def extend_to_rotation_peers(
    ctx: context.RequestContext,
    conditions: Mapping[names.ServerName, objects.RestartConditions],
    earlier: Iterable[pending.PendingChange],
) -> dict[names.ServerName, objects.RestartConditions]:
    """Extend the conditions of a change to the servers that owe the same rotation as a server whose window the change
    sets or overrides.
    """
    result = dict(conditions)
    for group in _owing_rotation_by_site(ctx, earlier):
        leading = (conditions[server] for server in sorted(group & conditions.keys()))
        if (own := next(filter(restarts.decides_window, leading), None)) is not None:
            # Unless the change restarts everything at once, the partners keep the `keep` that they owe.
            shared = msgspec.structs.replace(own, together=own.together and own.forced and not own.keep)
            result |= dict.fromkeys(group - conditions.keys(), shared)
    return result
