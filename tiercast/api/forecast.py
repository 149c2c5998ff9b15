"""Defines the forecast of a change: which programs will restart where, when and why.

A forecast lists every restart that is still to come after the change, including those for earlier changes. A newer
forecast therefore replaces an older one, for the applications that it covers.
"""

from typing import Final

import msgspec

CHANGE: Final = "change"
EARLY: Final = "early"
HANDOVER: Final = "handover"
RESCHEDULED: Final = "rescheduled"
WAITING: Final = "waiting"

NOW: Final = "now"
WINDOW: Final = "window"
FREEZE: Final = "freeze"
ROLLOUT: Final = "rollout"
STAGE: Final = "stage"
STEP: Final = "step"

START: Final = "start"
STOP: Final = "stop"
RESTART: Final = "restart"
RELOAD: Final = "reload"
UPGRADE: Final = "upgrade"


class Setting(msgspec.Struct, frozen=True):
    """One value of the rollout policy."""

    name: str
    value: str
    origin: str
    """Where the value comes from: `option`, `document`, `default`, or `kind` if the kind of change implies it."""


class Program(msgspec.Struct, frozen=True, gc=False):
    """What happens to one program of a server."""

    role: str
    """The role, or `tiercast` for the action `upgrade`."""
    action: str
    """One of `start`, `stop`, `restart`, `reload` and `upgrade`."""
    certain: bool = True
    """False if the action depends on which revision the server runs by then, as it does for an offline server that may
    have started a waiting change already. It is also false for a program that has fallen back to earlier parameters.
    """


class Server(msgspec.Struct, frozen=True, gc=False):
    server: str
    site: str
    programs: tuple[Program, ...]


class Restarts(msgspec.Struct, frozen=True, kw_only=True):
    """The servers that restart programs at the same time, in the same way and for the same reason."""

    cause: str
    """Why the servers restart: `change` for this change, or else for an earlier change that keeps its time (`waiting`),
    gets another window (`rescheduled`) or no longer waits for its window (`early`). With `handover`, programs follow
    a standby group whose active instance leaves.
    """
    when: str
    """What the restart waits for: nothing (`now`), the `window`, the end of a `freeze`, a `rollout` that an operator
    must continue, its `stage`, or its `step` of a migration.
    """
    at: float = 0.0
    """The Unix time before which a window or a freeze prevents the restart, or 0."""
    local_time: str = ""
    """The same time in the time zone of the sites."""
    window: str = ""
    stage: str = ""
    step: int = 0
    keep: int = 0
    """How many replicas stay up. With 0, the replicas restart together."""
    offline: bool = False
    """Whether the servers are offline. They learn of this change only when they reconnect."""
    not_installed: bool = False
    """Whether the servers have never connected. They are `offline` too."""
    waiting_revisions: tuple[int, ...] = ()
    """The earlier changes that start with these restarts."""
    sites: tuple[str, ...] = ()
    server_count: int = 0
    program_count: int = 0
    servers: tuple[Server, ...] = ()
    """The list is shortened in a very large forecast; see `Forecast.left_out`."""
    application: str = ""
    """The application of the programs, if the document declares applications."""
    takes_turns: bool = True
    """False if `keep` has no effect, because none of the programs has a replica that could stay up."""
    interrupted: tuple[str, ...] = ()
    """The templates or roles of which no replica stays up at some site, despite `keep`."""


class Note(msgspec.Struct, frozen=True):
    """Something that can delay a restart or interrupt a service."""

    kind: str
    """One of `last_replica`, `keep`, `busy`, `stages`, `rollout`, `revert`, `undo` and `source`. Later
    versions may add values.
    """
    message: str
    servers: tuple[str, ...] = ()


class Early(msgspec.Struct, frozen=True):
    """The waiting changes that a change starts on servers whose programs it does not change itself."""

    sites: int
    """The number of sites at which the change itself changes no program."""
    servers: int
    instead: str = ""
    """The options with which these servers would keep waiting, such as `--urgent`."""


class Forecast(msgspec.Struct, frozen=True, kw_only=True):
    revision: int
    """The revision that the servers will run. For a migration, this is the revision of the first step."""
    policy: tuple[Setting, ...] = ()
    restarts: tuple[Restarts, ...] = ()
    """The earliest restarts come first."""
    notes: tuple[Note, ...] = ()
    early: Early | None = None
    messages: dict[int, str] = {}
    """The message of each revision in `Restarts.waiting_revisions` that has one."""
    left_out: int = 0
    """The number of servers that `restarts` counts but does not list."""
    postponed_fixes: tuple[str, ...] = ()
    """The sites that still owe an urgent change, and that cannot get it without a later release."""
    applications: tuple[str, ...] = ()
    """The applications whose restarts the forecast lists. It is empty if the document declares none. The restarts of
    another application are listed too if the change moves any of them to another time.
    """
    first_revisions: dict[int, int] = {}
    """For `revision` and the waiting revisions, the revision with which the release began, if that is another one."""
