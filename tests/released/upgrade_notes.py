"""The results that differ from those of the previous release on purpose. Any other difference fails a replay."""

from typing import Any, NamedTuple


class Correction(NamedTuple):
    """A step of a recorded command sequence, with the result that it now has."""

    step: str
    result: dict[str, Any]
    note: str
    """The words of CHANGELOG.md that name the change."""


CORRECTIONS: tuple[Correction, ...] = ()
REMOVED_FIELDS = ("compatibility", "compatibility_modes", "is_mode_0_3", "is_mode_0_5")
"""The fields that responses no longer have. None of them was stored."""
CHANGED_DEFAULTS = {
    ".etcd_scopes: bool, default false": ".etcd_scopes: bool, default true",
    ".settings_turns: bool, default false": ".settings_turns: bool or null, default null",
}
"""The lines of released formats whose unsafe default has changed, with their successors."""
REMOVED_FORMATS = (
    "request cfg.compatibility",
    "answer cfg.compatibility",
    "body of POST /api/admin/v1/cfg/compatibility",
)


def without_removed_fields(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: without_removed_fields(item) for key, item in value.items() if key not in REMOVED_FIELDS}
    return list(map(without_removed_fields, value)) if isinstance(value, list) else value


def expected(recorded: dict[str, Any]) -> dict[str, Any]:
    """Return the results that this version must give for the recorded steps."""
    recorded = without_removed_fields(recorded)
    return recorded | {one.step: one.result for one in CORRECTIONS if one.step in recorded}
