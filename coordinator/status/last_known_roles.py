"""Reconstructs the roles of an unresponsive server from the server's last ack and from the revision that the ack
refers to.
"""

import operator

from coordinator.request import context
from tiercast.api import base
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.propagation import role_states
from tiercast_core.propagation.protocol import by_application, messages


async def for_server(ctx: context.RequestContext, name: names.ServerName) -> tuple[base.RoleView, ...]:
    """Return the roles of a server, according to the last revision that the server reported. The result is empty if
    that revision is unknown.
    """
    observed = ctx.convergence
    ack = next(
        (observed.facts[server].report for server, target in observed.targets.items() if target.name == name),
        None,
    )
    if ack is None or not ack.version.revision:
        return ()
    documents = {version: await _expanded(ctx, version) for version in by_application.versions(ack)}
    roles = by_application.running_roles(ack, name, documents, ctx.state.document)
    return tuple(sorted((_view(role, own) for role, own in roles), key=operator.attrgetter("role")))


async def _expanded(ctx: context.RequestContext, version: names.Version) -> expansion.Expanded | None:
    if version == ctx.state.version:
        return ctx.state.expanded
    document = await ctx.document(version.revision)
    return None if document is None else expansion.expand(document)


def _view(role: expansion.PlacedRole, ack: messages.AckState) -> base.RoleView:
    """Return the view of one role. An ack lists only the roles with problems, so an unlisted role is healthy if
    the server was ready or has listed all of them.
    """
    revision = str(ack.version)
    problem = next((reported for reported in ack.roles if reported.role == role.name), None)
    if problem is not None:
        state = role_states.from_ack(problem)
        return base.RoleView(
            role.name,
            role.type,
            state.health.value,
            problem.level.label,
            revision,
            problem.code,
            problem.detail,
            refused=state is role_states.State.REFUSED,
        )
    # An ack that was restored from the store reports a problem without naming the roles.
    unnamed_problem = ack.outcome is not messages.Outcome.OK and not ack.roles
    is_ready = ack.level is messages.Level.READY or role_states.lists_all_problems(ack)
    health = "healthy" if is_ready and not unnamed_problem else "unknown"
    return base.RoleView(role.name, role.type, health, ack.level.label, revision, "", "")
