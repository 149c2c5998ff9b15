"""The API types for the programs that roles run: a role with its recent exits, pages of its log, and restarts.

The conventions of `tiercast.api.base` apply.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from tiercast.api import base, group_states, job_messages, jobs, program_messages
from tiercast.common import names

ALL_LINES = 10**9
LAST_LINES = 1000


class DescribeRole(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    role: str
    with_params: bool = False
    """Include the role's parameters, if the caller may read the document."""


class Instance(msgspec.Struct, frozen=True):
    """One instance of a standby group."""

    role: str
    server: str
    does: str
    """The state of the instance: `active`, `synced` (a standby that has all data), `standby`, `stopped` or
    `unknown`.
    """


class Configuration(msgspec.Struct, frozen=True):
    """A role's parameters in one revision. Values whose names suggest a secret are hidden."""

    revision: int
    params: Mapping[str, Any]


class RoleDescribed(msgspec.Struct, frozen=True):
    """A role's configuration in the active revision, and the state that its server currently reports."""

    role: str
    type: str
    enabled: bool
    server: str
    """The server that runs the role, or an empty string if the document does not place the role."""
    site: str
    node: str
    version: names.Version
    """The version of the active configuration."""
    state: base.RoleView | None
    """The role's current state, or None if its server does not report one."""
    reason: str
    """Why the role's state is not available."""
    began: float = 0.0
    """When the program was last started, as Unix time, or 0 if it is not running."""
    restarts: Mapping[str, int] = {}
    """The number of restarts on this server, keyed by the reason why the program had exited."""
    exits: tuple[program_messages.Exit, ...] = ()
    """The recent exits, newest first."""
    instances: tuple[Instance, ...] = ()
    """All instances of the role's standby group, including this one."""
    waits: str = ""
    """If another instance of the standby group is about to become active, the reason why it is not active yet."""

    failure: str = ""
    """Why the last switchover or move was abandoned."""
    fence: int = 0
    """The fencing token of the active instance."""
    voters: tuple[str, ...] = ()
    """The servers that vote on which instance is active. If the number of these servers is even, the coordinator
    also votes.
    """
    params: Mapping[str, Any] | msgspec.UnsetType = msgspec.UNSET
    """The role's parameters in the active revision, if they were requested. Values whose names suggest a secret
    are hidden.
    """
    group: group_states.Group | None = None
    """The state of the role's standby group."""
    offline: bool | msgspec.UnsetType = msgspec.UNSET
    """True if the role's server is not connected. Otherwise, the field is omitted."""
    job: jobs.JobRow | msgspec.UnsetType = msgspec.UNSET
    """If the role is a job, its schedule, its last run and its queued runs."""
    runs: tuple[job_messages.Run, ...] | msgspec.UnsetType = msgspec.UNSET
    """If the role is a job, its recent runs, newest first."""
    memory_limit: str | msgspec.UnsetType = msgspec.UNSET
    """If the program has a memory limit, how the server enforces it."""
    health: str = ""
    progress: str = ""
    presence: str = ""
    """The role's condition, as in the list of roles. The three fields are empty if the role is disabled or
    not placed.
    """
    running: Configuration | msgspec.UnsetType = msgspec.UNSET
    """With `with_params`, what the role runs or last ran, if that is known."""
    pending: Configuration | msgspec.UnsetType = msgspec.UNSET
    """With `with_params`, what the role is to run next, unless it is known to run the same parameters."""


class ReadLog(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests a page of a program's output. To get a further page, set `after` to the value of `next` from the
    previous response. The other fields select the first page.
    """

    role: str
    on: str = ""
    """Read the log on this server instead of the role's current server."""
    tail: int = LAST_LINES
    """The number of most recent lines to return."""
    since: float = 0.0
    """Omit lines that are older than this Unix time."""
    previous: bool = False
    """Return only the output of the program's previous run, from before its last start."""
    after: str = ""
    follow: bool = False
    """Return only complete lines. If there is no new line yet, wait for one."""
    wait_s: float = 0.0


class LogView(msgspec.Struct, frozen=True):
    role: str
    server: str
    lines: tuple[program_messages.LogLine, ...]
    next: str
    more: bool
    """Whether more lines are available immediately."""
    lost: bool
    """Whether lines before this page have been discarded."""


class Restart(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    role: str


class Restarted(msgspec.Struct, frozen=True):
    """An accepted restart: the role is stopping, and will start again with its current parameters."""

    role: str
    server: str


class Switchover(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Makes another instance of a standby group the active instance. With `rehearse`, the request changes nothing
    and only reports which instance would become active.
    """

    group: str = ""
    """The name of the standby group, or of a role with `standby_on`. In an HTTP request, the name is part of the
    URL path.
    """
    to: str = ""
    """The instance that should become active, given by its role or its server. The default is the first synced
    standby by `order`.
    """
    rehearse: bool = False
    force: bool = False
    """Switch even if data may be lost, and treat an unreachable active instance as dead."""


class Switching(msgspec.Struct, frozen=True):
    """An accepted switchover: the active instance stops, and then the other instance becomes active."""

    group: str
    active: str
    """The role that was active."""
    active_server: str
    to: str
    to_server: str
    warning: str | msgspec.UnsetType = msgspec.UNSET
    """A warning about the data that may be lost. The field is set only if the request had `force`."""
