"""Describes one role by combining the document, the state that its server reports, and its program's last exits."""

from collections.abc import Iterator

import msgspec

from coordinator.programs import role_lookup
from coordinator.request import context, health, server_requests, visibility
from coordinator.state import failover
from coordinator.status import histories, lists
from tiercast import errors
from tiercast.api import base, program_messages, programs
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.document import applications, expansion, standby
from tiercast_core.propagation import operations, role_states
from tiercast_core.propagation.failover import records
from tiercast_core.propagation.protocol import by_application


async def describe(
    ctx: context.RequestContext, caller: context.Caller, asked: programs.DescribeRole
) -> programs.RoleDescribed:
    """Request a role's state from its server. Raises `NotFoundError` if the role does not exist."""
    placed = role_lookup.role(ctx, caller, asked.role)
    node, state, history, reason = "", None, program_messages.History(), ""
    is_offline = False
    try:
        place = role_lookup.find(ctx, caller, asked.role)
    except errors.NotFoundError as error:
        reason = error.message
    else:
        node, state, reason = await _query_role_state(ctx, place)
        by_role = await histories.fetch_exit_history(ctx, place.server_id, place.role)
        history = by_role.get(place.role, history)
        facts = ctx.convergence.facts.get(place.server_id)
        is_offline = state is None and facts is not None and not facts.links
    described = _build_description(ctx, placed, (node, state, reason), history)
    if is_offline:
        described = msgspec.structs.replace(described, offline=True)
    if (condition := await lists.condition_of(ctx, caller, placed)) is not None:
        described = msgspec.structs.replace(described, **condition._asdict())
    if asked.with_params and visibility.sites(ctx, caller.person) is None:
        running = await _configuration(ctx, placed, _running_revision(ctx, placed, state), server=placed.server)
        pending = await _configuration(ctx, placed, health.next_revision(ctx))
        is_reached = running is not None and pending is not None and running.params == pending.params
        return msgspec.structs.replace(
            described,
            params=_without_secrets(placed.running_params),
            running=_for_display(running),
            pending=_for_display(None if is_reached else pending),
        )
    return described


def _running_revision(ctx: context.RequestContext, placed: expansion.PlacedRole, state: base.RoleView | None) -> int:
    """Return the revision whose parameters a role runs or last ran with, or 0 if that is not known."""
    observed = ctx.convergence
    ack = next((observed.facts[one].ack for one, item in observed.targets.items() if item.name == placed.server), None)
    if ack is not None:
        ack = by_application.ack_for_applications(ack, (applications.of_role(ctx.state.document, placed.name),))
        if any(one.role == placed.name and role_states.runs_earlier_params(one) for one in ack.roles):
            return 0
    reported = state.revision if state is not None else "" if ack is None else str(ack.version)
    versions = (names.Version(record.generation, number) for number, record in ctx.state.records.items())
    return next((version.revision for version in versions if str(version) == reported), 0)


async def _configuration(
    ctx: context.RequestContext, placed: expansion.PlacedRole, revision: int, server: str | None = None
) -> programs.Configuration | None:
    """Return None if the revision is not stored, or does not have the role (on `server`, if one is given)."""
    expanded = await health.expanded_revision(ctx, revision) if revision else None
    found = None if expanded is None else expanded.roles.get(placed.name)
    if found is None or server not in {None, found.server}:
        return None
    return programs.Configuration(revision, found.running_params)


def _for_display(found: programs.Configuration | None) -> programs.Configuration | msgspec.UnsetType:
    return msgspec.UNSET if found is None else programs.Configuration(found.revision, _without_secrets(found.params))


def _without_secrets(params: expansion.Params) -> expansion.Params:
    """Return a role's parameters with sensitive values, such as `DB_PASSWORD`, hidden in the same way as in a plan,
    so that the values do not appear on a shared screen.
    """
    visible = {name: "[hidden]" if redaction.is_secret_name(name) else value for name, value in params.items()}
    return {name: _without_secrets(value) if isinstance(value, dict) else value for name, value in visible.items()}


async def _query_role_state(
    ctx: context.RequestContext, place: role_lookup.RoleLocation
) -> tuple[str, base.RoleView | None, str]:
    """Ask a server about one role. Return the name of the role's worker process, the role's state, and the reason
    if the state is not available.
    """
    status = await ctx.servers.try_call(operations.STATUS, place.server_id, None)
    if isinstance(status, server_requests.Failure):
        if isinstance(status.error, errors.BusyError):  # a caller would take a missing state for an offline server
            raise status.error
        return "", None, status.error.message
    for node in status.nodes:
        for one in node.roles:
            if one.role == place.role:
                return node.node, msgspec.convert(one, base.RoleView, from_attributes=True), ""
    return "", None, ""


def _build_description(
    ctx: context.RequestContext,
    placed: expansion.PlacedRole,
    report: tuple[str, base.RoleView | None, str],
    history: program_messages.History,
) -> programs.RoleDescribed:
    node, state, reason = report
    instances = tuple(_instances(ctx, placed))
    known = ctx.component(failover.FailoverState).sets.get(standby.name_of(placed)) if instances else None
    record = records.Record("") if known is None else known[0]
    return programs.RoleDescribed(
        role=placed.name,
        type=placed.type,
        enabled=placed.enabled,
        server=placed.server or "",
        site=placed.site or "",
        node=node,
        version=ctx.state.version,
        state=state,
        reason=reason,
        began=history.began,
        restarts=history.restarts,
        exits=history.exits[::-1],
        memory_limit=history.memory_limit or msgspec.UNSET,
        instances=instances,
        failure=ctx.component(failover.FailoverState).failure(record.name),
        fence=record.fence,
        group=ctx.component(failover.FailoverState).groups.get(record.name),
        voters=tuple(voter for voter in record.settings.voters if voter != records.COORDINATOR),
        waits=ctx.component(failover.FailoverState).waits.get(standby.name_of(placed), "") if instances else "",
    )


def _instances(ctx: context.RequestContext, placed: expansion.PlacedRole) -> Iterator[programs.Instance]:
    """Yield the instances of the role's standby group, in order."""
    standby_group = standby.group_of(ctx.state.expanded, placed)
    for instance in () if standby_group is None else standby_group.instances:
        state = ctx.component(failover.FailoverState).instances.get((instance.server, instance.role), "unknown")
        yield programs.Instance(instance.role, instance.server, state)
