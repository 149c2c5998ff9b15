"""Handles a request to make a standby the active instance. The module `active_roles` carries out the request."""

from collections.abc import Container

import anyio
import msgspec

from coordinator.programs import role_lookup
from coordinator.request import context, visibility
from coordinator.state import failover
from tiercast import errors
from tiercast.api import findings, programs
from tiercast_core import names
from tiercast_core.document import standby, topology
from tiercast_core.propagation.failover import explanations, succession
from tiercast_core.propagation.protocol import activity

PENDING_S = 90.0  # longer than `succession.FORCED_STOP_S`
SYNCED_WITHIN_S = 10.0
"""How long a request waits for a standby that has only just started."""
_SHOWN = role_lookup.SHOWN


async def switch(ctx: context.RequestContext, caller: context.Caller, asked: programs.Switchover) -> programs.Switching:
    """Accept a switchover, without waiting for it to complete. Raises `NotFoundError` for an unknown group,
    `RefusedError` if no standby can take over, and `ConflictError` if the active instance is not known yet.
    """
    standby_group = _find_group(ctx, caller, asked.group)
    with anyio.move_on_after(SYNCED_WITHIN_S):
        while not _can_stop_waiting(ctx, standby_group, asked):
            await ctx.notifier.wait()
    if standby_group.name not in ctx.component(failover.FailoverState).sets:
        raise errors.ConflictError(
            f"the coordinator does not know yet which instance of {asked.group} is active", hint="try again"
        )
    record, view = ctx.component(failover.FailoverState).sets[standby_group.name]
    states = {
        one: ctx.component(failover.FailoverState).instances.get((one.server, one.role), activity.UNKNOWN)
        for one in standby_group.instances
    }
    active = next((one for one in standby_group.instances if states[one] == activity.ACTIVE), None)
    others = _candidate_standbys(standby_group, active, asked)
    to = _forced_target(ctx, others) if asked.force else _synced_target(ctx, standby_group, active, others, states)
    old = active or record.holder
    result = programs.Switching(
        asked.group, "" if old is None else old.role, "" if old is None else old.server, to.role, to.server,
        explanations.loss_warning(record, to, view) if asked.force else msgspec.UNSET,
    )  # fmt: skip
    if asked.rehearse:
        return result
    async with ctx.lock_for_change():
        detail = f"{'forced ' if asked.force else ''}switchover of {asked.group} from {old or 'no instance'} to {to}"
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))
    request = succession.Request(to, record.fence, asked.force)
    ctx.component(failover.FailoverState).requests[standby_group.name] = failover.PendingSwitchover(
        request, ctx.clock.monotonic() + PENDING_S
    )
    ctx.notifier.notify()
    return result


def _can_stop_waiting(
    ctx: context.RequestContext, standby_group: standby.StandbyGroup, request: programs.Switchover
) -> bool:
    """Return whether a switchover request can stop waiting for a standby. The wait ends if a suitable standby is
    ready, or if none will be ready soon.
    """
    candidates = [one for one in standby_group.instances if request.to in {"", one.role, one.server}]
    states = {ctx.component(failover.FailoverState).instances.get((one.server, one.role), "") for one in candidates}
    if request.force:
        return states != {""}
    return succession.SYNCED in states or not states & {activity.STANDBY, activity.STOPPED}


def _find_group(ctx: context.RequestContext, caller: context.Caller, group: str) -> standby.StandbyGroup:
    """Return the standby group with this name, if the caller may see all its instances."""
    sites, expanded = visibility.sites(ctx, caller.person), ctx.state.expanded
    roles = [one for one in expanded.roles.values() if sites is None or one.site in sites]
    standby_groups = standby.groups(expanded)
    standby_group = standby_groups.get(f"{standby.GROUP}{group}") or standby_groups.get(group)
    if standby_group is not None and not {one.role for one in standby_group.instances} <= {one.name for one in roles}:
        standby_group = None
    elif standby_group is None:
        standby_group = _former_group(ctx, group, sites)
    if standby_group is not None:
        return standby_group
    if any(one.group == group for one in roles):
        raise errors.RefusedError(
            f"the group {group} has no second instance to switch to",
            hint="give two roles of the group a `standby` command and a server; see docs/how-to/standbys.md",
        )
    placed = next((one for one in roles if one.name == group), None)
    if placed is None:
        groups = sorted({one.group for one in roles if one.group and one.lease})
        raise errors.NotFoundError(
            f"there is no group {group[:_SHOWN]}",
            hint=findings.suggest(group[:_SHOWN], groups, "run `tiercast roles` to see the existing roles"),
        )
    if not placed.lease:
        raise errors.RefusedError(
            f"{group} has no standby", hint=f"run `tiercast describe {group}` to see the role's state"
        )
    raise errors.NotFoundError(
        f"{group} is a role, not a group",
        hint=f"run `tiercast switchover {placed.group}` to switch over the role's group",
    )


def _former_group(ctx: context.RequestContext, group: str, sites: Container[str] | None) -> standby.StandbyGroup | None:
    """Return a set that the active revision no longer defines, but that its servers still run, or whose only
    remaining instance cannot become active without a forced switchover.
    """
    site_of = topology.site_by_server(ctx.state.document)
    for name, (record, view) in ctx.component(failover.FailoverState).sets.items():
        addresses = {one.instance: one.address for one in record.settings.members}
        if standby.display_name(name) != group or record.holder is None or not addresses:
            continue
        has_data = record.holder not in view.seen or view.seen[record.holder].has_data
        is_visible = sites is None or all(site_of.get(one.server, "") in sites for one in addresses)
        if is_visible and not (list(addresses) == [record.holder] and has_data):
            preferred_servers = {
                one.instance.role: (one.moves_to or one.instance).server for one in record.settings.members
            }
            return standby.StandbyGroup(name, tuple(addresses), addresses, 0.0, preferred_servers)
    return None


def _candidate_standbys(
    standby_group: standby.StandbyGroup, active: standby.Instance | None, request: programs.Switchover
) -> list[standby.Instance]:
    """Return the standbys that a switchover request could make active, in order of preference. The request's field
    `to` may name a role or a server.
    """
    candidates = [instance for instance in standby_group.instances if request.to in {"", instance.role}]
    candidates = candidates or [instance for instance in standby_group.instances if instance.server == request.to]
    if not candidates:
        known = [
            instance.role if standby_group.is_role_group else instance.server for instance in standby_group.instances
        ]
        hint = findings.suggest(
            request.to[:_SHOWN],
            known,
            f"run `tiercast describe {standby_group.instances[0].role}` to see the instances",
        )
        raise errors.NotFoundError(f"{request.group} has no instance {request.to[:_SHOWN]}", hint=hint)
    others = [instance for instance in candidates if instance != active]
    if not others:
        raise errors.RefusedError(
            f"{active} is already active",
            hint=f"run `tiercast describe {candidates[0].role}` to see the other instances",
        )
    return others


def _forced_target(ctx: context.RequestContext, others: list[standby.Instance]) -> standby.Instance:
    reachable = [
        instance
        for instance in others
        if (instance.server, instance.role) in ctx.component(failover.FailoverState).instances
    ]
    if reachable:
        return min(
            reachable,
            key=lambda instance: (
                ctx.component(failover.FailoverState).instances[instance.server, instance.role] != succession.SYNCED
            ),
        )
    raise errors.RefusedError(
        f"the coordinator cannot reach {others[0]}",
        hint=f"on {others[0].server}, run `tiercast server promote {others[0].role}`",
    )


def _synced_target(
    ctx: context.RequestContext,
    standby_group: standby.StandbyGroup,
    active: standby.Instance | None,
    others: list[standby.Instance],
    states: dict[standby.Instance, str],
) -> standby.Instance:
    name = standby.display_name(standby_group.name)
    if active is None:
        reason = ctx.component(failover.FailoverState).waits.get(standby_group.name, "")
        to = next((instance for instance in others if states[instance] != activity.UNKNOWN), others[0])
        raise errors.RefusedError(
            f"no instance of {name} is known to be active" + (f": {reason}" if reason else ""),
            hint=(
                f"to accept a loss of data, run `tiercast switchover {name} --to "
                f"{_instance_name(standby_group, to)} --force`"
            ),
        )
    preferred_instances = [instance for instance in others if standby_group.homes.get(instance.role) == instance.server]
    if not preferred_instances:
        role, server = others[0].role, others[0].server
        raise errors.RefusedError(
            f"cannot switch {role} over to {server}: without --force, a role can only switch to the server on which "
            f"the document places it, and {role} is already active on that server",
            hint=f"place {role} on {server}, with its current server as `standby_on`, and apply the document",
        )
    synced = next((instance for instance in preferred_instances if states[instance] == succession.SYNCED), None)
    if synced is None:
        words = {activity.STANDBY: "not synced", activity.UNKNOWN: "offline"}
        listed = ", ".join(
            f"{instance} is {words.get(states[instance], states[instance])}" for instance in preferred_instances
        )
        raise errors.RefusedError(
            f"no standby is synced with {active}: {listed}",
            hint=f"run `tiercast describe {preferred_instances[0].role}` to see the state of each instance",
        )
    return synced


def _instance_name(
    standby_group: standby.StandbyGroup, instance: standby.Instance
) -> names.RoleName | names.ServerName:
    return instance.role if standby_group.is_role_group else instance.server
