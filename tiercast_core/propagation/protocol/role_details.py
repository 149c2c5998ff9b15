"""Words the last part of the detail of a failed role, which says what the role is running at that moment."""

import re
from typing import Final

NOT_RUNNING: Final = "the role is not running"
STOPPING: Final = "the role is being stopped"
_MOMENTARY: Final = re.compile(rf"; ({NOT_RUNNING}|{STOPPING}|the [a-z ]+ parameters are (running|being stopped))")


def describe_parameters(which: str, *, is_stopping: bool = False) -> str:
    return f"the {which} parameters are {'being stopped' if is_stopping else 'running'}"


def without_momentary_state(text: str) -> str:
    """Return a text that quotes details, for a record that outlasts the failure."""
    return _MOMENTARY.sub("", text)
