"""Keeps a process that waits for its own staged change from being the reason for the wait.

A process confirms settings when its `on_change` has returned. That never happens while the callback itself waits for a
write, or for a thread that does. A process without a background thread does not even notice the change.
"""

import contextvars
import math
import time
import weakref
from typing import Final, Protocol

ATTEND_S: Final = 0.5  # between two calls of `attend` during a write
PATIENCE_S: Final = 5.0  # after this time, a callback is taken to be waiting for the writer


class Follower(Protocol):
    def keep_up(self, called_before: float) -> None:
        """Take new keys, and confirm them without the callbacks if those have been running since a time."""


followers: "weakref.WeakSet[Follower]" = weakref.WeakSet()
"""The settings that this process follows."""
CALLED_AT: Final = contextvars.ContextVar("tiercast.on_change", default=-math.inf)
"""Within a callback, the time of its change."""


def attend() -> None:
    """Do for all settings of the process what a waiting writer may keep them from doing."""
    called_before = max(CALLED_AT.get(), time.monotonic() - PATIENCE_S)
    for one in _list_followers():
        one.keep_up(called_before)


def _list_followers() -> list[Follower]:
    while True:
        try:
            return list(followers)
        except RuntimeError:  # another thread is adding settings
            continue
