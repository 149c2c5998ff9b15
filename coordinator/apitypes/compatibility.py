"""The request that switches the compatibility mode, and its response."""

from typing import Literal

import msgspec


class SetCompatibility(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    enabled: bool
    """Whether the system behaves like an earlier release."""
    dry_run: bool = False
    release: Literal["0.1", "0.2"] = "0.1"
    """The mode to turn on."""


class CompatibilitySet(msgspec.Struct, frozen=True):
    enabled: bool
    changed: bool
    """Whether the mode has changed. The value is false if the system was already in the requested mode."""
    roles: tuple[str, ...] = ()
    """The roles whose behaviour depends on the mode. Their worker processes restart when the mode changes."""
    mode: str = ""
    """The requested mode: `0.1`, `0.2`, or an empty string for none."""
