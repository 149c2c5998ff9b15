"""The request that checks a downgrade, and its response."""

import msgspec

PREVIOUS_RELEASE = "0.13.0"
"""The only release to which a system can go back."""


class CheckDowngrade(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    release: str


class Obstacle(msgspec.Struct, frozen=True):
    """Something that must be resolved before a downgrade."""

    code: str
    """The kind of obstacle: `rollout`, `prepared`, `window`, `document`, `behind`, `secrets` or
    `store_level`. Later versions may add values.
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
