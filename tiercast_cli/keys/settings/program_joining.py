"""Starts a new process of `kv exec --restart` with the previous values while a staged change is running.

Invariant: such a process takes the change only in its turn, and what it does before says nothing about the change.
"""

import time

from tiercast.settings import deferred, live

ASK_S = 5.0  # between the questions whether the change is still running, while the program is not ready

_Converted = live.Converted[dict[str, str]]


class Joining:
    """The first run of a process, with settings that have begun."""

    def __init__(self, settings: deferred.DeferredSettings[dict[str, str]], *, takes_turns: bool) -> None:
        self._settings, self._staged = settings, settings.latest
        cache = settings.loaded
        has_proved = cache is not None and not cache.is_provisional and cache.good.keys == self._staged.snapshot.keys
        self.previous = settings.read_previous() if takes_turns and not has_proved else None
        """The settings from before the change, for as long as the program runs with them in its first run."""
        self._is_holding, self._ask_at = self.previous is not None, time.monotonic() + ASK_S

    def choose(self, *, has_started: bool) -> _Converted:
        """Return the settings that the program should have. Until it `has_started`, it could take the change without a
        turn, so the change is held back.
        """
        latest = self._settings.latest
        if latest.settings != self._staged.settings:
            self.previous = None
        elif self._is_holding and time.monotonic() >= self._ask_at:  # the change may repair a start that hangs
            self._is_holding, self._ask_at = self._settings.has_staged_change(), time.monotonic() + ASK_S
        self._is_holding = self._is_holding and not has_started
        return self.previous if self.previous is not None and self._is_holding else latest
