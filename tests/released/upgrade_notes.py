"""The results that differ from those of the previous release on purpose. Any other difference fails a replay."""

from typing import Any, NamedTuple


class Correction(NamedTuple):
    """A step of a recorded command sequence, with the result that it now has."""

    step: str
    result: dict[str, Any]
    note: str
    """The words of CHANGELOG.md that name the change."""


CORRECTIONS: tuple[Correction, ...] = ()


def expected(recorded: dict[str, Any]) -> dict[str, Any]:
    """Return the results that this version must give for the recorded steps."""
    return recorded | {one.step: one.result for one in CORRECTIONS if one.step in recorded}
