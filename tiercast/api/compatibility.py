"""The requests that switch the compatibility mode and that check a downgrade, and their responses."""

from typing import Literal

import msgspec

PREVIOUS_RELEASE = "0.12.0"
"""The only release to which a system can go back."""


class SetCompatibility(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    enabled: bool
    """Whether the system behaves like an earlier release."""
    dry_run: bool = False
    release: Literal["0.1", "0.2", "0.3", "0.5", "0.6", "0.6-commands"] = "0.1"
    """The mode to turn on."""


class CompatibilitySet(msgspec.Struct, frozen=True):
    enabled: bool
    changed: bool
    """Whether the mode has changed. The value is false if the system was already in the requested mode."""
    roles: tuple[str, ...] = ()
    """The roles whose behaviour depends on the mode. Their worker processes restart when the mode changes."""
    mode: str = ""
    """The requested mode, such as `0.2`, or an empty string for none."""


class CheckDowngrade(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    release: str


class Obstacle(msgspec.Struct, frozen=True):
    """Something that must be resolved before a downgrade."""

    code: str
    """The kind of obstacle: `rollout`, `prepared`, `window`, `document`, `behind` or `store_level`. Later
    versions may add values.
    """
    message: str
    hint: str


class Downgrade(msgspec.Struct, frozen=True):
    release: str
    obstacles: tuple[Obstacle, ...]
    warnings: tuple[str, ...] = ()
    """What stops working after the downgrade, without preventing it."""
    command: str = ""
    """The command that downgrades the system, if servers would undo a downgrade by hand."""
