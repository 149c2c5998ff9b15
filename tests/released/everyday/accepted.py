"""The accepted differences from the previous release, each with its reason. A new release begins with an empty list."""

from collections.abc import Callable
from typing import Any, NamedTuple

from tests.released.everyday import sequences


class Difference(NamedTuple):
    step: sequences.Step
    text: str
    """A line of `session.differences`, which begins with the name of the field."""
    old: dict[str, Any]
    new: dict[str, Any]
    """All that each version has shown after the step."""


class Correction(NamedTuple):
    reason: str
    explains: Callable[[Difference], bool]


CORRECTIONS: tuple[Correction, ...] = ()
