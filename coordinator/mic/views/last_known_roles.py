"""Reconstructs the roles of an unresponsive server from the server's last ack and from the revision that the ack
refers to.
"""

from coordinator import names
from coordinator.apitypes import base
from coordinator.config import expansion
from coordinator.mic.request import context
from coordinator.propagation import role_states
from coordinator.propagation.protocol import messages


async def of(ctx: context.RequestContext, name: names.ServerName) -> tuple[base.RoleView, ...]:
    """Return the roles of a server, according to the last revision that the server reported. The result is empty if
    that revision is unknown.
    """
    observed = ctx.master.convergence
    ack = next(
        (observed.facts[server].report for server, target in observed.asked.items() if target.name == name),
        None,
    )
    if ack is None or not ack.version.revision:
        return ()
    expanded = ctx.state.expanded
    if ack.version != ctx.state.version:
        document = await ctx.document(ack.version.revision)
        if document is None:
            return ()
        expanded = expansion.expand(document)
    roles = sorted(
        (role for role in expanded.by_server.get(name, ()) if role.enabled), key=lambda role: role.name
    )
    return tuple(_view(role, ack) for role in roles)


def _view(role: expansion.PlacedRole, ack: messages.AckState) -> base.RoleView:
    """Return the view of one role. An ack lists only the roles with problems, so an unlisted role is healthy if
    the server was ready or has listed all of them.
    """
    revision = str(ack.version)
    problem = next((reported for reported in ack.roles if reported.role == role.name), None)
    if problem is not None:
        state = role_states.of(problem)
        return base.RoleView(
            role.name,
            role.type,
            state.health.value,
            problem.level.word,
            revision,
            problem.code,
            problem.detail,
            refused=state is role_states.State.REFUSED,
        )
    # An ack that was restored from the store reports a problem without naming the roles.
    unnamed_problem = ack.outcome is not messages.Outcome.OK and not ack.roles
    is_ready = ack.level is messages.Level.READY or role_states.lists_all_problems(ack)
    health = "healthy" if is_ready and not unnamed_problem else "unknown"
    return base.RoleView(role.name, role.type, health, ack.level.word, revision, "", "")
