"""Make a standby the active instance of its group on request. `active_roles` carries it out: it stops the present one first."""

import anyio

from coordinator import errors, names
from coordinator.apitypes import programs
from coordinator.config import findings, standby
from coordinator.mic.programs import active_roles, places
from coordinator.mic.request import context, visibility
from coordinator.propagation.protocol import activity

PENDING_S = 90.0  # the longest end of a program takes 40 s, and the standby must be looked at before
SYNCED_WITHIN_S = 10.0
"""A standby that has just begun needs a moment until it has everything."""
_SHOWN = places.SHOWN


async def switch(
    ctx: context.RequestContext, caller: context.Caller, asked: programs.Switchover
) -> programs.Switching:
    """Returns once it is decided. Raises `NotFoundError`, `RefusedError`, `ConflictError`."""
    contest = _contest(ctx, caller, asked.group)
    with anyio.move_on_after(SYNCED_WITHIN_S):
        while not _some_synced(ctx, contest, asked.to):
            await ctx.notifier.wait()
    does = {one: ctx.instances.get((one.server, one.role), activity.UNKNOWN) for one in contest.instances}
    if not any((one.server, one.role) in ctx.instances for one in contest.instances):
        raise errors.ConflictError(
            f"MIC does not know yet which of {asked.group} is active", hint="try again"
        )
    active = next((one for one in contest.instances if does[one] == activity.ACTIVE), None)
    if active is None:
        waits = ctx.instance_waits.get(contest.name, "")
        raise errors.RefusedError(
            f"no instance of {asked.group} is known to be active" + (f": {waits}" if waits else ""),
            hint="MIC decides by itself which one takes over",
        )
    to = _to(contest, active, does, asked)
    result = programs.Switching(asked.group, active.role, active.server, to.role, to.server)
    if asked.rehearse:
        return result
    async with ctx.write_lock:
        ctx.may_change()
        detail = (
            f"switchover of {asked.group} from {active.role} on {active.server} to {to.role} on {to.server}"
        )
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))
    ctx.switchovers[contest.name] = context.Switchover(to, ctx.clock.monotonic() + PENDING_S)
    ctx.notifier.notify()
    return result


def _some_synced(ctx: context.RequestContext, contest: standby.Contest, role: str) -> bool:
    """Whether waiting is of no use: a standby that may take over has everything, or none is on its way to that."""
    others = [one for one in contest.instances if role in {"", one.role}]
    does = {ctx.instances.get((one.server, one.role), "") for one in others}
    return active_roles.SYNCED in does or not does & {activity.STANDBY, activity.STOPPED}


def _contest(ctx: context.RequestContext, caller: context.Caller, group: str) -> standby.Contest:
    """The instances of a group that the caller sees."""
    seen, expanded = visibility.sites(ctx, caller.person), ctx.state.expanded
    roles = [one for one in expanded.roles.values() if seen is None or one.site in seen]
    contest = standby.contests(expanded).get(f"{standby.GROUP}{group}")
    if contest is not None and {one.role for one in contest.instances} <= {one.name for one in roles}:
        return contest
    if any(one.group == group for one in roles):
        raise errors.RefusedError(
            f"the group {group} has no second instance to switch to",
            hint="two of its roles need a `standby` command and a server, see docs/reference/programs.md",
        )
    named = next((one for one in roles if one.name == group), None)
    if named is None:
        groups = sorted({one.group for one in roles if one.group and one.lease})
        raise errors.NotFoundError(
            f"there is no group {group[:_SHOWN]}",
            hint=findings.near(group[:_SHOWN], groups, "tiercast roles"),
        )
    raise _of_role(named.name, named.group if named.lease else None, named.params.get("standby_on"))


def _of_role(role: names.RoleName, group: str | None, standby_on: object) -> errors.TiercastError:
    """Where a role was named instead of a group."""
    if standby_on:
        return errors.RefusedError(
            f"{role} is active where the document places it",
            hint=f"place {role} on {standby_on}, with its present server as `standby_on`, and apply that",
        )
    if group is None:
        return errors.RefusedError(f"{role} has no standby", hint=f"tiercast describe {role}")
    return errors.NotFoundError(f"{role} is a role, not a group", hint=f"tiercast switchover {group}")


def _to(
    contest: standby.Contest,
    active: standby.Instance,
    does: dict[standby.Instance, str],
    asked: programs.Switchover,
) -> standby.Instance:
    """The instance that becomes active."""
    others = [one for one in contest.instances if one != active]
    if asked.to:
        others = [one for one in others if one.role == asked.to]
        if asked.to == active.role:
            raise errors.RefusedError(
                f"{active.role} on {active.server} is active already", hint=f"tiercast describe {active.role}"
            )
        if not others:
            known = [one.role for one in contest.instances]
            hint = findings.near(asked.to[:_SHOWN], known, f"tiercast describe {active.role}")
            raise errors.NotFoundError(f"{asked.group} has no instance {asked.to[:_SHOWN]}", hint=hint)
    synced = next((one for one in others if does[one] == active_roles.SYNCED), None)
    if synced is None:
        states = ", ".join(f"{one.role} on {one.server} is {_word(does[one])}" for one in others)
        raise errors.RefusedError(
            f"no standby has everything that {active.role} on {active.server} has: {states}",
            hint=f"tiercast describe {others[0].role}",
        )
    return synced


def _word(does: str) -> str:
    return {activity.STANDBY: "not synced", activity.UNKNOWN: "away"}.get(does, does)
