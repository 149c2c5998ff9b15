"""Requests and responses for rollouts of every kind."""

from typing import Literal

import msgspec

from coordinator import names

Action = Literal["pause", "resume", "abort", "retry", "skip"]
By = Literal["", "server", "site"]
KeepPer = Literal["", "system", "site"]


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """How a change is rolled out. `base.Apply` describes each field."""

    strand: tuple[str, ...] = ()
    stages: tuple[str, ...] = ()
    stage_s: float = 30.0
    keep: int = 1
    stages_default: bool = False
    at_once: bool = False
    confirm_s: float = 0.0
    by: By = ""
    keep_per: KeepPer = ""
    window: str = ""
    auto_revert: bool = False
    replace: bool = False

    @property
    def is_given(self) -> bool:
        """Whether the caller explicitly asked for stages, a window or a confirmation."""
        return bool((self.stages and not self.stages_default) or self.by or self.window or self.confirm_s)


class Look(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    index: int = 0
    """Respond once the index of the view exceeds this number, or after `wait_s`."""
    wait_s: float = 0.0
    any_kind: bool = False
    """Return the current rollout of any kind, including a plain apply, instead of the most recent staged one."""


class Steering(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    revision: int = 0
    """Act only if the rollout is that of this revision. 0 accepts any revision."""
    any_kind: bool = False
    """Act on the current rollout of any kind, including a plain apply, instead of the most recent staged one."""
    now: bool = False
    """Ignore the maintenance window for the rest of the rollout."""


class Steer(Steering, frozen=True, forbid_unknown_fields=True, kw_only=True):
    action: Action


class Stage(msgspec.Struct, frozen=True):
    """One stage, with counts of the servers that it adds."""

    stage: str
    state: str
    """`waiting` or `done`, or the state of the rollout if this is the current stage."""
    servers: int
    running: int
    """The servers that have been told to run the new revision."""
    ready: int
    absent: int
    """The servers that are offline or in maintenance."""
    named: tuple[str, ...]
    """The names of the first servers."""


class Trial(msgspec.Struct, frozen=True):
    """A change that needs a confirmation, or needed one."""

    version: names.Version
    previous: names.Version
    """The revision that is restored without a confirmation."""
    until: float
    """The deadline, in seconds since 1970."""
    author: str
    state: str
    """`waiting`, `confirmed` or `reverted`."""
    by: str = ""
    """The user who confirmed the change."""


class Steps(msgspec.Struct, frozen=True):
    """The progress of a migration."""

    id: str
    done: int
    total: int
    back: bool
    """The migration was aborted and is returning to the document that it started from."""


class StagesView(msgspec.Struct, frozen=True):
    """One rollout."""

    version: names.Version
    digest: str
    base: names.Version
    """The revision that was active before the rollout, and that an abort restores."""
    state: str
    """`running`, `paused`, `stopped` after a failure, `aborted` or `done`."""
    stage: int
    """The number of the current stage, starting at 1."""
    stages: tuple[Stage, ...]
    reason: str
    """Why the rollout stopped, or what it is waiting for."""
    author: str
    message: str
    started: float
    """Seconds since 1970."""
    stage_s: float
    keep: int
    index: int
    rollout: str = ""
    """The id under which the revision's progress is available, once the revision is active."""
    outcome: str = ""
    """Set once every step is complete: `running`, `reached`, `converged` or `failed`, as for the active revision."""
    waiting_for: str = ""
    """`checks`, `servers`, `healthy_time`, `keep`, `reconnect`, `pilot`, `recovery`, `window`, `offline`, `freeze`,
    `migration`, `confirmation`, `coordinator`, `capacity` or `error`. Later versions may add values.
    """
    hint: str = ""
    """How to end that wait."""
    by: str = "server"
    window: str = ""
    auto_revert: bool = False
    confirmation: Trial | None = None
    migration: Steps | None = None
    downloads: dict[str, str] = {}
    """By site, the progress of the artifacts that its servers are waiting for."""


class Confirm(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    revision: int = 0
    """Confirm only this revision. 0 confirms whichever revision is waiting."""
