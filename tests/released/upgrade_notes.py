"""The results that differ from those of the previous release on purpose. Any other difference fails a replay."""

import functools
import operator
from typing import Any, NamedTuple


class Correction(NamedTuple):
    """A step of a recorded command sequence, with the fields of its result that have changed."""

    step: str
    path: tuple[str | int, ...]
    """The way from the step's result to the object that has the fields."""
    fields: dict[str, Any]
    note: str
    """The words of CHANGELOG.md that name the change."""


CORRECTIONS: tuple[Correction, ...] = (
    Correction("failed: rollout retry", (), {"exit": 0}, "try a failed release again"),
)
REMOVED_FIELDS = ("compatibility", "compatibility_modes", "is_mode_0_3", "is_mode_0_5", "outdated_servers")
"""The fields that responses no longer have. None of them was stored."""
_DURATION = r"str (pattern ^(?:[0-9]{1,9}(?:\.[0-9]{1,6})?(?:ms|s|m|h|d))+$(?!\n))"
CHANGED_DEFAULTS = {
    ".etcd_scopes: bool, default false": ".etcd_scopes: bool, default true",
    ".settings_turns: bool, default false": ".settings_turns: bool or null, default null",
    f'.start_timeout: {_DURATION}, default "5m"': f".start_timeout: {_DURATION}, left out where unset",
    '.value: str, default ""': ".value: str or null, default null",
    ".folder: object, required": ".folder: object, left out where unset",
    ".writes[].revision: int, required": ".writes[].revision: int, left out where unset",
    ".stages: list, default []": ".stages: list, left out where unset",
    ".ttl_s: float, default 7776000.0": ".ttl_s: float, left out where unset",
    ".stage_s: float, default 30.0": ".stage_s: float, left out where unset",
}
"""The lines of released formats whose unsafe default has changed, with their successors."""
LONGER_READINESS = ('"after":"1s"', '"after":"10s"')
"""The same for a part of the default probe."""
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
    results = without_removed_fields(recorded)  # a copy
    for one in CORRECTIONS:
        if one.step in results:
            functools.reduce(operator.getitem, one.path, results[one.step]).update(one.fields)
    return results
