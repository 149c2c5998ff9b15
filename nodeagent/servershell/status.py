"""The status of a ServerShell (`status`), as JSON; read-only, for MIC and for the local command."""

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


class NodeStatus(msgspec.Struct, frozen=True):
    node: str
    state: str
    pid: int
    restarts: int
    roles: tuple[RoleStatus, ...]
    program: str = ""
    """Version of the program that it runs; empty if it does not report one."""
    outdated: bool = False
    """It runs another program than the ServerShell."""
    ours: bool = True
    """Only the system's own roles run in it."""


class Papers(msgspec.Struct, frozen=True):
    """The certificate in use."""

    issuer: str = ""
    """The CA that issued it (`signing.root_id`)."""
    public_key: str = ""
    """PEM."""
    until: float = 0.0
    """Wall second at which it expires."""
    expired: bool = False
    ahead_minutes: int = 0
    """How far this machine's clock is ahead of MIC's, in steps of five; 0 if the difference is small."""


class Status(msgspec.Struct, frozen=True):
    server: str
    site: str
    state: str
    """`placed`, `parked` or `leaving`."""
    accepted: str
    digest: str
    level: str
    outcome: str
    detail: str
    boot: int
    parent: str
    turned_away: str
    """If there is no parent: the refusal of the last one that was tried."""
    stale_since_s: float | None
    """Seconds since MIC's last sign of life, if that is too long; else None."""
    nodes: tuple[NodeStatus, ...]
    certificate_until: float = 0.0
    """Seconds since 1970; 0 if unknown."""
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
    """The status of a node and its roles, from its last ack."""
    values = {} if item.ack is None else {ack.role: ack for ack in item.ack.roles}
    revision = "" if item.ack is None else str(item.ack.version)
    planned = () if item.planned is None else item.planned.roles
    roles = []
    for known in planned:
        ack = values.get(known.name)
        health = _HEALTH.get(item.process.state, "progressing")
        if ack is not None and item.process.state is machine.State.RUNNING:
            health = role_states.of(ack).health.value
        elif item.silent or item.given_up or item.trouble:  # as the server's acknowledgement reports it
            health = role_states.State.FAILED.value
        level = "none" if ack is None else ack.level.word
        code, detail = ("", item.trouble) if ack is None else (ack.code, ack.detail)
        roles.append(RoleStatus(known.name, known.type, health, level, revision, code, detail))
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
