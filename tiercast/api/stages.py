"""Defines the requests and responses for monitoring and controlling rollouts of every kind, such as staged rollouts
and migrations.
"""

from collections.abc import Callable, Collection
from types import EllipsisType
from typing import Final, Literal, TypeVar, cast

import msgspec

from tiercast.api import forecast as forecast_types
from tiercast.common import names

Action = Literal["pause", "resume", "abort", "retry", "skip"]
By = Literal["", "server", "site"]
KeepPer = Literal["", "system", "site"]

RUNNING: Final = "running"
PAUSED: Final = "paused"
SCHEDULED: Final = "scheduled"
FROZEN: Final = "frozen"
FAILED: Final = "failed"
DONE: Final = "done"

_Request = TypeVar("_Request", bound=msgspec.Struct)


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The options that control how a change is rolled out. An option that was not given is None, empty or false, so
    it never looks like a value that the caller has chosen.

    The requests take their options from this class through `with_options`. Add a new option at the end, because the
    stored digests of requests depend on the order of the fields.
    """

    strand: tuple[str, ...] = ()
    """The offline servers that a migration should not wait for. These servers may need a new address to reconnect."""
    stages: tuple[str, ...] = ()
    """The stages of a staged rollout. Each stage is a number of servers such as `1`, a percentage such as `10%`,
    `site:NAME`, `server:NAME`, `label:KEY=VALUE` or `rest`. Without `rest`, the rollout pauses after the last
    stage, before it reaches the remaining servers. The single stage `none` omits the default stages.
    """
    stage_s: float | None = None
    """How long the servers of a stage must stay healthy before the next stage starts. The default is the
    document's `stage_time`, or else 30 seconds.
    """
    keep: int | None = None
    """How many replicas of each template stay up. The default is the document's `keep`, or else 1."""
    stages_default: bool = False
    """Whether `stages` is a default rather than the user's explicit choice. If so, stages that add no server are
    dropped, and a change that cannot be staged is applied without stages.
    """
    at_once: bool = False
    """Roll out to all servers immediately, ignoring the stages and the maintenance window that the document
    specifies.
    """
    confirm_s: float = 0.0
    """If this is not 0, every server reverts the change automatically unless the change is confirmed within this
    many seconds.
    """
    by: By = ""
    """Whether the stages consist of single servers (`server`) or whole sites (`site`). The default comes from the
    document.
    """
    keep_per: KeepPer = ""
    """Whether `keep` counts replicas in the whole system or at each site."""
    window: str = ""
    """A maintenance window such as `22:00-05:00`, which overrides the window in the document."""
    auto_revert: bool = False
    """Revert the change automatically if a server fails."""
    replace: bool = False
    """End the rollout in progress, and start this one in its place."""
    urgent: bool = False
    """Start the change immediately, but in turns, on the servers that it affects. All other servers keep their
    maintenance windows, and a rollout in progress continues.
    """
    skip_frozen: bool = False
    """Accept the change although it affects frozen sites. Those sites start the change when their freeze ends."""

    @property
    def has_no_stages(self) -> bool:
        return self.stages == ("none",)

    @property
    def has_own_stages(self) -> bool:
        """Return whether the caller explicitly asked for stages."""
        return bool(self.stages) and not (self.stages_default or self.has_no_stages)

    @property
    def is_given(self) -> bool:
        """Return whether the caller explicitly asked for stages, a maintenance window or a confirmation."""
        return bool(self.has_own_stages or self.by or self.window or self.confirm_s)


def with_options(
    *order: str | EllipsisType, without: Collection[str] = ()
) -> Callable[[type[_Request]], type[_Request]]:
    """Return a class decorator that appends the fields of `Options` to a request, which must have only fields.

    By default, the request gets every option except those in `without`. `order` lists the request's last fields
    instead, which may include its own, and `...` stands for all remaining options. Inheritance would put the options
    first, and thereby change the digests of requests. A handler reads the options with `options_of`.
    """

    def extend(request: type[_Request]) -> type[_Request]:
        own = msgspec.structs.fields(request)
        fields = {field.name: field for field in (*own, *msgspec.structs.fields(Options))}
        remaining = [name for name in Options.__struct_fields__ if name not in {*order, *without}]
        ordered = [field.name for field in own if field.name not in order]
        for name in order or (...,):
            ordered += [name] if isinstance(name, str) else remaining
        extended = msgspec.defstruct(
            request.__name__,
            [(name, fields[name].type, fields[name].default) for name in ordered],
            module=request.__module__,
            namespace={"__doc__": request.__doc__},
            frozen=True,
            forbid_unknown_fields=True,
            kw_only=True,
        )
        return cast("type[_Request]", extended)

    return extend


def options_of(request: msgspec.Struct) -> Options:
    """Return the rollout options of a request. An option that the request does not accept counts as not given."""
    return msgspec.convert(request, Options, from_attributes=True)


class Look(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    index: int = 0
    """For long polling, the `index` of the previous response. The request waits up to `wait_s` seconds for a
    greater index.
    """
    wait_s: float = 0.0
    any_kind: bool = False
    """Return the current rollout of any kind, including a plain apply, instead of the most recent staged one."""
    application: str = ""
    """Return the rollout of this application. By default, the oldest rollout in progress is returned."""
    revision: int = 0
    """Return the rollout of the applications whose release began with this revision."""


class Steering(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    revision: int = 0
    """Act only on the unfinished release that began with this revision or has it now. With 0, `pause`, `resume` and
    `retry` act on every unfinished release, and the other actions on the current rollout.
    """
    any_kind: bool = False
    """Act on the current rollout of any kind, including a plain apply, instead of the most recent staged one."""
    now: bool = False
    """Ignore the maintenance window for the rest of the rollout."""
    server: str = ""
    """With the action `skip`, the name of a server that may restart although too few replicas of its site are up."""
    dry_run: bool = False
    """With the action `abort`, only return the forecast."""
    application: str = ""
    """Act only on the releases of this application."""


class Steer(Steering, frozen=True, forbid_unknown_fields=True, kw_only=True):
    action: Action


class Stage(msgspec.Struct, frozen=True):
    """One stage of a staged rollout. The counts cover only the servers of this stage, not those of earlier stages."""

    stage: str
    state: str
    """The state of the stage: `waiting` or `done`. The current stage has the state of the whole rollout instead."""
    servers: int
    running: int
    """The number of the stage's servers that run the new revision or are starting it. A server that is offline
    counts only if it has reported the revision.
    """
    ready: int
    absent: int
    """The number of the stage's servers that are offline or in maintenance."""
    named: tuple[str, ...]
    """The names of the first few servers of the stage."""
    not_installed: int = 0
    """The number of the stage's servers that have never connected. They do not count as `absent`."""


class Trial(msgspec.Struct, frozen=True):
    """A change that was applied with `--confirm`, and is reverted unless a user confirms it in time."""

    version: names.Version
    previous: names.Version
    """The revision that is restored if nobody confirms the change."""
    until: float
    """The deadline for the confirmation, as Unix time."""
    author: str
    state: str
    """The state of the confirmation: `waiting`, `confirmed` or `reverted`."""
    by: str = ""
    """The user who confirmed the change."""


class Steps(msgspec.Struct, frozen=True):
    """The progress of a migration."""

    id: str
    done: int
    total: int
    back: bool
    """Whether the migration was aborted and is returning to the document that it started from."""


class Sites(msgspec.Struct, frozen=True, kw_only=True):
    """The sites that a change affects, by their progress."""

    running: tuple[str, ...] = ()
    waiting: tuple[str, ...] = ()
    """The sites with a server that has not started the change."""
    failed: tuple[str, ...] = ()
    offline: tuple[str, ...] = ()
    """Those of the waiting sites at which such a server is offline."""
    not_installed: tuple[str, ...] = ()
    begun: tuple[str, ...] = ()
    """Those of the waiting sites at which another server already runs the change."""


class Release(msgspec.Struct, frozen=True, kw_only=True):
    """One change and its progress, however many revisions carry the change."""

    id: str
    revision: int
    """The revision with which the release began."""
    author: str
    message: str
    programs: tuple[str, ...]
    """The first few templates and roles that the release changes."""
    state: str
    """`running`, `paused` or `stopped` for an unfinished release. `RolloutView.change` lists its own values."""
    sites: Sites
    reason: str = ""
    """Why the release is paused or has stopped."""
    auto_revert: bool = False
    applications: tuple[str, ...] = ()
    """The applications that take part in the release, or nothing for the whole system."""
    current_revision: int = 0
    """The revision that the release's servers start. Staged releases of several applications share one."""


class StagesView(msgspec.Struct, frozen=True):
    """The state of one rollout and of its stages."""

    version: names.Version
    digest: str
    base: names.Version
    """The revision that was active before the rollout, and that an abort restores."""
    state: str
    """The state of the rollout: `running`, `paused`, `stopped` after a failure, `aborted` or `done`."""
    stage: int
    """The number of the current stage, starting at 1."""
    stages: tuple[Stage, ...]
    reason: str
    """Why the rollout stopped, or what it is waiting for."""
    author: str
    message: str
    started: float
    """When the rollout started, as Unix time."""
    stage_s: float
    keep: int
    index: int
    rollout: str = ""
    """The rollout id, for querying the servers' progress. The id is empty until the revision is active."""
    outcome: str = ""
    """The result of the rollout: `running`, `reached` (all reachable servers run the new revision), `converged`
    (all servers run it) or `failed`. The field is empty until the last step of the rollout is complete.
    """
    waiting_for: str = ""
    """A code for what the rollout is waiting for: `checks`, `servers`, `healthy_time`, `keep`, `reconnect`,
    `pilot`, `recovery`, `window`, `turn`, `freeze`, `download`, `migration`, `confirmation`, `coordinator`, `capacity`
    or `error`. Later versions may add values.
    """
    hint: str = ""
    """What the user can do to let the rollout continue."""
    by: str = "server"
    window: str = ""
    auto_revert: bool = False
    confirmation: Trial | None = None
    migration: Steps | None = None
    downloads: dict[str, str] = {}
    """For each site, the download progress of the artifacts that its servers are waiting for."""
    first_revision: int = 0
    """The revision with which the rollout began, if another change has since given the rollout a new revision."""
    forecast: forecast_types.Forecast | msgspec.UnsetType = msgspec.UNSET
    """The restarts that follow. Only the response to an abort, or to a request with `now`, has this field."""
    id: str = ""
    """The ID of the release, which stays the same when the release gets a new revision."""
    releases: tuple[Release, ...] = ()
    """All unfinished releases, oldest first. A release is unfinished until its last server has started it."""
    applications: tuple[str, ...] = ()
    """The applications that take part in the rollout, or nothing for the whole system."""
    current_revision: int = 0
    """As `Release.current_revision`. `version` is later if another change has passed the rollout's active revision."""
    notes: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """Which failed roles are tried again, and which are not. Only the response to a retry has this field."""
    stage_left_s: int | msgspec.UnsetType = msgspec.UNSET
    """If the current stage is ready, for how much longer it must stay healthy."""


class Confirm(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    revision: int = 0
    """Confirm only this revision. 0 confirms whichever revision is waiting."""
