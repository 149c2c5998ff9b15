"""Programs of roles, seen from afar: one role with its last exits, its log by page, and its restart.

Same rules as `coordinator.apitypes.base`.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from coordinator import names
from coordinator.apitypes import base

ALL_LINES = 10**9
LAST_LINES = 1000


class Exit(msgspec.Struct, frozen=True):
    """One end of a program; `at` in seconds since 1970."""

    at: float
    why: str
    """`crash`, `probe`, `change`, `request`, `stop`, `done`, or `lost` where it ended with its node or machine."""
    status: int | None = None
    """Exit status; null where a signal ended it, or where it is not known."""
    signal: str = ""
    ran_s: float = 0.0
    said: tuple[str, ...] = ()
    """Its last lines."""


class History(msgspec.Struct, frozen=True):
    """Of one program, as its server tells it."""

    began: float = 0.0
    restarts: Mapping[str, int] = {}
    exits: tuple[Exit, ...] = ()


class DescribeRole(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    role: str
    with_params: bool = False
    """Include the role's parameters, if the caller may read the document."""


class Instance(msgspec.Struct, frozen=True):
    """One instance of a program of which one is active."""

    role: str
    server: str
    does: str
    """`active`, `synced` (a standby that has everything), `standby`, `stopped` or `unknown`."""


class RoleDescribed(msgspec.Struct, frozen=True):
    """A role as the active revision has it, and what its server says of it now."""

    role: str
    type: str
    enabled: bool
    server: str
    """Empty where the document places it nowhere."""
    site: str
    node: str
    version: names.Version
    """The active one."""
    state: base.RoleView | None
    """None where its server does not say."""
    reason: str
    """Why it does not."""
    began: float = 0.0
    """When its program was started last, seconds since 1970; 0 where none runs."""
    restarts: Mapping[str, int] = {}
    """How often its program was started again on this server, by why the run before had ended."""
    exits: tuple[Exit, ...] = ()
    """The newest first."""
    instances: tuple[Instance, ...] = ()
    """Of a program with standbys: this one and those that it takes turns with."""
    waits: str = ""
    """Why another one of them is not active yet."""

    failure: str = ""
    """Why the last switchover or move was abandoned."""
    fence: int = 0
    """The fencing number of the active instance."""
    voters: tuple[str, ...] = ()
    """The servers that vote on the active instance. The coordinator also votes if their number is even."""
    params: Mapping[str, Any] | msgspec.UnsetType = msgspec.UNSET
    """Only on request: the parameters in the active revision, with the values of secret-looking names hidden."""


class ReadLog(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A page of what its program printed. `after` is the `next` of the page before; the rest says where the first begins."""

    role: str
    on: str = ""
    """Of another server than the one where the role is now."""
    tail: int = LAST_LINES
    """So many of the last lines."""
    since: float = 0.0
    """Nothing older, seconds since 1970."""
    previous: bool = False
    """Of the run before the last start alone."""
    after: str = ""
    follow: bool = False
    """Only whole lines; where there are none, wait for one."""
    wait_s: float = 0.0


class LogLine(msgspec.Struct, frozen=True):
    at: float | None
    """When it came, seconds since 1970; null where that is not known."""
    text: str


class LogPage(msgspec.Struct, frozen=True):
    """As a server tells it."""

    lines: tuple[LogLine, ...]
    next: str
    more: bool = False
    lost: bool = False


class LogView(msgspec.Struct, frozen=True):
    role: str
    server: str
    lines: tuple[LogLine, ...]
    next: str
    more: bool
    """There is more at once."""
    lost: bool
    """Lines before these are not kept any more."""


class Restart(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    role: str


class Restarted(msgspec.Struct, frozen=True):
    """It is being stopped, and starts again with the parameters that it has."""

    role: str
    server: str


class Switchover(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Make another instance of a group the active one. With `rehearse`, only report which instance that would be."""

    group: str = ""
    """The group, or a role with `standby_on`. Over HTTP, it is part of the path."""
    to: str = ""
    """The role or the server of the instance that becomes active. Default: the first synced standby by `order`."""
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
    """Only with `force`: what may be lost."""
