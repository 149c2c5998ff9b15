"""The status of a server agent, which the coordinator and `tiercast server status` read as JSON."""

import msgspec

from coordinator import names
from coordinator.propagation import role_states
from nodeagent.servershell import node, node_refresh
from nodeagent.supervision import machine


class RoleStatus(msgspec.Struct, frozen=True):
    role: str
    type: str
    health: str
    level: str
    revision: str
    code: str
    detail: str
    refused: bool = False


class NodeStatus(msgspec.Struct, frozen=True):
    node: str
    state: str
    pid: int
    restarts: int
    roles: tuple[RoleStatus, ...]
    program: str = ""
    """The version of Tiercast that the process runs, or empty if it reports none."""
    outdated: bool = False
    """Whether the worker process runs a different version of Tiercast than the server agent."""
    ours: bool = True
    """Whether the process runs only Tiercast's own roles."""


class Papers(msgspec.Struct, frozen=True):
    """A description of the certificate that the server currently uses."""

    issuer: str = ""
    """The id of the CA that issued the certificate (`signing.root_id`)."""
    public_key: str = ""
    """The certificate's public key in PEM format."""
    until: float = 0.0
    """When the certificate expires, in seconds since 1970."""
    expired: bool = False
    ahead_minutes: int = 0
    """How far this machine's clock is ahead of the coordinator's, in steps of five minutes; 0 if the difference
    is small.
    """


class Status(msgspec.Struct, frozen=True):
    server: str
    site: str
    state: str
    """The server's membership state: `placed`, `parked` (unassigned) or `leaving`."""
    accepted: str
    digest: str
    level: str
    outcome: str
    detail: str
    boot: int
    parent: str
    turned_away: str
    """The reason why the last parent that the server tried rejected it. Set only while the server has no parent."""
    stale_since_s: float | None
    """The seconds since the coordinator's last heartbeat, or None if the heartbeat is not overdue."""
    nodes: tuple[NodeStatus, ...]
    certificate_until: float = 0.0
    """When the certificate expires, in seconds since 1970, or 0 if that is unknown."""
    certificate_expired: bool = False
    public_key: str = ""
    program: str = ""


_HEALTH = {
    machine.State.STOPPED: "stopped",
    machine.State.STARTING: "progressing",
    machine.State.STOPPING: "progressing",
    machine.State.KILLING: "progressing",
    machine.State.BACKOFF: "failed",
}


def of_node(item: node.Node) -> NodeStatus:
    """Return the status of a worker process and its roles, from its last ack."""
    acks_by_role = {} if item.ack is None else {ack.role: ack for ack in item.ack.roles}
    revision = "" if item.ack is None else str(item.ack.version)
    planned = () if item.planned is None else item.planned.roles
    roles = []
    for role in planned:
        ack = acks_by_role.get(role.name)
        health = _HEALTH.get(item.process.state, "progressing")
        refused = False
        if ack is not None and item.process.state is machine.State.RUNNING:
            state = role_states.of(ack)
            health, refused = state.health.value, state is role_states.State.REFUSED
        elif item.silent or item.given_up or item.trouble:  # as the server's acknowledgement reports it
            health = role_states.State.FAILED.value
        level = "none" if ack is None else ack.level.word
        code, detail = ("", item.trouble) if ack is None else (ack.code, ack.detail)
        roles.append(RoleStatus(role.name, role.type, health, level, revision, code, detail, refused=refused))
    pid = 0 if item.process.process is None else item.process.process.pid
    return NodeStatus(
        names.NodeName(item.name),
        item.process.state.value,
        pid,
        item.restarts,
        tuple(roles),
        program="" if item.ack is None else item.ack.program,
        outdated=node_refresh.is_outdated(item),
        ours=node_refresh.is_ours(item),
    )
