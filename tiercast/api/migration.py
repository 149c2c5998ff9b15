"""Requests and responses for migrations."""

from typing import Literal

import msgspec

from tiercast.api import base as api_base
from tiercast.common import names


class Look(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    index: int = 0
    """For long polling, the `index` of the previous response. The request waits up to `wait_s` seconds for a
    greater index.
    """
    wait_s: float = 0.0


class Act(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    act: Literal["pause", "resume", "retry", "cancel"]
    id: str = ""
    """Act only on the migration with this id. By default, act on the migration in progress."""


class MigrationView(msgspec.Struct, frozen=True):
    """The migration in progress, or the most recent one."""

    id: str
    state: str
    """The state of the migration: `running`, `paused`, `done`, `cancelled`, or `stopped` after a failure in a
    stage.
    """
    author: str
    message: str
    begun: float
    """When the migration started, as Unix time."""
    base: names.Version
    """The configuration version from before the migration, which `cancel` restores."""
    version: names.Version
    """The version of the active configuration."""
    rollout: str
    done: int
    """The number of steps that have been taken."""
    total: int
    """The number of steps that are expected in total."""
    back: bool
    """Whether the migration was cancelled and is now returning to `base`."""
    waits: tuple[str, ...] = ()
    """The preconditions of the next step that are not met."""
    asks: tuple[str, ...] = ()
    """The new addresses of the API. The next step waits until an administrator has sent a request to one of them."""
    waits_for: tuple[api_base.Blocking, ...] = ()
    """The servers that the migration is waiting for, ordered by name."""
    left_out: int = 0
    """The number of servers that the migration is waiting for but that `waits_for` does not list."""
    problem: str = ""
    """Why the migration cannot continue."""
    stranded: tuple[str, ...] = ()
    """The offline servers that the migration has skipped and that have not reconnected since."""
    index: int = 0
    outdated: tuple[str, ...] = ()
    """The join tokens and CLI contexts whose address the migration removes, each with the command to use instead."""
    waiting_for: str = ""
    """A code for what the migration is waiting for. The values are those of `StagesView.waiting_for`."""
    reason: str = ""
    """What the current step is waiting for, or why the migration was paused, stopped or aborted."""
    hint: str = ""
    """What the user can do to let the migration continue."""
    failed: bool = False
    """Whether the migration was reverted automatically, because a server failed or nobody confirmed the change."""
    is_paused_for_clients: bool = False
    """Whether the migration has paused itself, because clients still use an address that its next step closes."""
