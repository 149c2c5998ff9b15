"""Shows how far a staged change has come: in one live line on a terminal, and with one line for each step in a log."""

import math
from typing import Final

from tiercast.api import staged_changes
from tiercast.common import durations
from tiercast_cli.console import session

REDRAW_S: Final = 1.0


def format_estimate(seconds: float) -> str:
    return durations.format_option(max(1, round(seconds, -1 if seconds > 60 else 0)))


class Progress:
    """The progress of one change, which is expected to end after `expected_s`."""

    def __init__(self, console: session.Session, expected_s: float, *, is_logged: bool = True) -> None:
        self._console, self._is_logged = console, is_logged
        self._began_at, self._expected_s = console.clock.monotonic(), expected_s
        self._step: object = None

    def show(self, change: staged_changes.Change) -> None:
        """The time comes before the details, which a narrow terminal cuts off."""
        stage = f"stage {change.stage} of {len(change.stages)}"
        trying = change.trying and f"trying on {change.trying}"
        state = "; ".join(filter(None, (trying, change.waits_for and f"waiting for {change.waits_for}"))) or "starting"
        if self._console.has_live_line:
            self._console.progress(f"{stage}, {self._describe_time()}: {state}")
        elif self._is_logged and change.waits_for not in {"", staged_changes.FIRST_REPORTS}:
            if (step := (change.stage, change.waits_for)) != self._step:
                self._console.message(f"{stage}: {state}")
            self._step = step

    def _describe_time(self) -> str:
        """The estimate is the least time, so a change that has exceeded it shows its age instead."""
        elapsed_s = self._console.clock.monotonic() - self._began_at
        if (left_s := math.ceil(self._expected_s - elapsed_s)) > 0:
            return f"about {durations.format_option(left_s)} left"
        return f"{durations.format_option(math.floor(elapsed_s))} so far"
