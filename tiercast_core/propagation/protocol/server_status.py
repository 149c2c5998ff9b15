"""The status of a server agent, which the coordinator and `tiercast server status` read as JSON."""

import msgspec

from tiercast.api import group_states


class RoleStatus(msgspec.Struct, frozen=True):
    role: str
    type: str
    health: str
    level: str
    revision: str
    code: str
    detail: str
    refused: bool = False
    identity: str = ""
    """The name of the role's state directory, if the role has been renamed."""
    restart_order: str = ""
    """Identifies the last `tiercast restart` of the role that the running server agent has carried out."""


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
    groups: tuple[group_states.Group, ...] = ()
    """The standby groups that have an instance on this server, as this server sees them."""
