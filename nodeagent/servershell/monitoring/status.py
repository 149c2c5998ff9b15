"""Builds the parts of a server agent's status."""

import msgspec

from nodeagent.servershell.workers import node, node_refresh
from nodeagent.supervision import machine
from tiercast_core import names
from tiercast_core.propagation import role_states
from tiercast_core.propagation.protocol import server_status


class CertificateInfo(msgspec.Struct, frozen=True):
    """A description of the certificate that the server currently uses."""

    issuer: str = ""
    """The id of the CA that issued the certificate (`signing.ca_short_id`)."""
    public_key: str = ""
    """The certificate's public key in PEM format."""
    until: float = 0.0
    """When the certificate expires, in seconds since 1970."""
    expired: bool = False
    ahead_minutes: int = 0
    """How far this machine's clock is ahead of the coordinator's, in steps of five minutes; 0 if the difference
    is small.
    """


IDLE = "idle"
"""The state of a worker process that has exited until one of its jobs is due."""
_HEALTH = {
    machine.State.STOPPED: "stopped",
    machine.State.STARTING: "progressing",
    machine.State.STOPPING: "progressing",
    machine.State.KILLING: "progressing",
    machine.State.BACKOFF: "failed",
}


def node_status(item: node.Node) -> server_status.NodeStatus:
    """Return the status of a worker process and its roles, from its last ack."""
    acks_by_role = {} if item.ack is None else {ack.role: ack for ack in item.ack.roles}
    revision = "" if item.ack is None else str(item.ack.version)
    planned = () if item.planned is None else item.planned.roles
    roles = []
    for role in planned:
        ack = acks_by_role.get(role.name)
        health = _HEALTH.get(item.process.state, "progressing")
        refused = False
        if ack is not None and (item.process.state is machine.State.RUNNING or item.dormancy.stand_in):
            state = role_states.from_ack(ack)
            health, refused = state.health.value, state is role_states.State.REFUSED
        elif item.silent or item.given_up or item.exit_problem:  # as the server's acknowledgement reports it
            health = role_states.State.FAILED.value
        level = "none" if ack is None else ack.level.label
        code, detail = ("", item.exit_problem) if ack is None else (ack.code, ack.detail)
        roles.append(
            server_status.RoleStatus(
                role.name,
                role.type,
                health,
                level,
                revision,
                code,
                detail,
                refused,
                "" if role.identity == role.name else role.identity,
                item.restart_orders.get(role.name, ""),
            )
        )
    roles += [
        server_status.RoleStatus(ack.role, "", "progressing", ack.level.label, revision, ack.code, ack.detail)
        for ack in item.draining
        if ack.role not in item.roles
    ]
    pid = 0 if item.process.process is None else item.process.process.pid
    return server_status.NodeStatus(
        names.NodeName(item.name),
        IDLE if item.dormancy.is_dormant else item.process.state.value,
        pid,
        item.restarts,
        tuple(roles),
        program="" if item.ack is None else item.ack.program,
        outdated=node_refresh.is_outdated(item),
        ours=node_refresh.has_only_builtin_roles(item),
    )
