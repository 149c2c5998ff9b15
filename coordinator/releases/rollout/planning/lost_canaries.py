"""Keeps the stages of a release meaningful if another change, such as a pin or the removal of a site, takes the release
away from some of its canaries. `before` and `after` are what the release alters before and after that change.
"""

from collections.abc import Collection, Mapping

import msgspec

from coordinator.releases.revisions import plan
from coordinator.releases.rollout.tracks import scopes
from coordinator.request import context
from coordinator.state.rollout_record import Precondition, Record
from tiercast_core import names
from tiercast_core.document import expansion, model, replica_sets
from tiercast_core.document.changes import application_changes, diff


def excluded_servers(before: diff.Difference, after: diff.Difference) -> frozenset[names.ServerName]:
    """Return the servers that no longer get the whole release, so that they cannot test it."""
    return frozenset(scopes.count_values_by_server(before) - scopes.count_values_by_server(after))


def reassign(ctx: context.RequestContext, record: Record, before: diff.Difference, after: diff.Difference) -> Record:
    """Move the servers that can no longer test a release from the unfinished stages to the last one. If a stage loses
    its last server, or the last one that tests one of the release's programs, the next stage needs an operator's
    approval.
    """
    targets, excluded = ctx.convergence.targets, excluded_servers(before, after)
    programs = _replica_sets_by_server(ctx.state.expanded, before)
    ids = {server for server, entry in targets.items() if entry.name in excluded}

    def programs_of(servers: Collection[names.ServerId]) -> set[str]:
        return {name for one in servers if one in targets for name in programs.get(targets[one].name, ())}

    steps, moved = list(record.steps), list[names.ServerId]()
    for index in range(record.step, len(steps) - 1):
        step, following = steps[index], steps[index + 1]
        moved += (server for server in step.servers if server in ids)
        steps[index] = msgspec.structs.replace(step, servers=tuple(one for one in step.servers if one not in ids))
        followers = {server for later in steps[index + 1 :] for server in later.servers} - ids
        untested = programs_of(step.servers) - programs_of(steps[index].servers)
        is_emptied = bool(step.servers) and not steps[index].servers
        if (is_emptied and followers) or untested & programs_of(followers):
            preconditions = tuple(dict.fromkeys((Precondition.APPROVAL, *following.preconditions)))
            steps[index + 1] = msgspec.structs.replace(following, preconditions=preconditions)
    steps[-1] = msgspec.structs.replace(steps[-1], servers=(*steps[-1].servers, *moved))
    return msgspec.structs.replace(record, steps=tuple(steps))


async def reassign_on_other_tracks(
    ctx: context.RequestContext,
    staged: Mapping[str, Record],
    documents: tuple[model.Document, model.Document],
    after: diff.Difference,
) -> dict[str, Record]:
    """Apply `reassign` to the staged releases of the tracks that a change passes. `ctx` is the whole system before the
    change, `documents` are the new active and the new prepared document, and `after` is their difference.
    """
    early = {name: one for name, one in staged.items() if one.step < len(one.steps) - 1}
    if not early or ctx.state.prepared is None:
        return {}
    earlier = ctx.state.document, await ctx.decode_document(ctx.state.prepared.body)
    before = await plan.run_in_thread_if_large(ctx.state, diff.difference, *earlier, ctx.catalogue)

    def own_part(record: Record, difference: diff.Difference) -> diff.Difference:
        return application_changes.restrict_difference(difference, record.applications, *documents, *earlier)

    return {name: reassign(ctx, one, own_part(one, before), own_part(one, after)) for name, one in early.items()}


def _replica_sets_by_server(
    active: expansion.Expanded, difference: diff.Difference
) -> dict[names.ServerName, frozenset[str]]:
    """Return the replica sets whose roles a change alters on each server."""
    result: dict[names.ServerName, frozenset[str]] = {}
    for change in difference.roles:
        placed = active.roles.get(change.role)
        name = replica_sets.name_of(active, placed) if placed else change.template or f"role {change.role}"
        for location in change.locations:
            result[location.server] = result.get(location.server, frozenset()) | {name}
    return result
