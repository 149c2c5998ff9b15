"""Requests about changes in several steps, with their answers."""

from typing import Literal

import msgspec

from coordinator import names
from coordinator.apitypes import base as apitypes_base


class Look(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    index: int = 0
    """Answer once the view's index is above this, or after `wait_s`."""
    wait_s: float = 0.0


class Act(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    act: Literal["pause", "resume", "retry", "cancel"]
    id: str = ""
    """Only this migration; empty: the one that is under way."""


class MigrationView(msgspec.Struct, frozen=True):
    """The migration that is under way, or the last one."""

    id: str
    state: str
    """`running`, `paused`, `done` or `cancelled`; also `stopped` after a failure in a stage."""
    author: str
    message: str
    begun: float
    """Seconds since 1970."""
    base: names.Version
    """The version before its first step, to which `cancel` goes back."""
    version: names.Version
    """The active version."""
    rollout: str
    done: int
    """Steps that were taken."""
    total: int
    """As far as it can be foreseen."""
    back: bool
    """It was cancelled, and goes back to `base`."""
    waits: tuple[str, ...] = ()
    """What must hold before the next step."""
    asks: tuple[str, ...] = ()
    """Addresses of the administration API; the next step waits until an administrator has asked at one of them."""
    waits_for: tuple[apitypes_base.Blocking, ...] = ()
    """Servers for which it waits, the first by name."""
    left_out: int = 0
    """Further servers for which it waits."""
    problem: str = ""
    """Why it does not go on."""
    stranded: tuple[str, ...] = ()
    """Servers that may have to join again, and have not come back."""
    index: int = 0
    outdated: tuple[str, ...] = ()
    """Join lines and contexts with an address that ends, or has ended, each with what to type."""
    waiting_for: str = ""
    """As in the view of a rollout."""
    reason: str = ""
    """What the current step is waiting for, or why the migration was paused, stopped or aborted."""
    hint: str = ""
    """How to end that wait."""
    failed: bool = False
    """The migration was reverted automatically, because a server failed or nobody confirmed it."""
