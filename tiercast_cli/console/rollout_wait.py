"""Waits until the servers have converged on the active revision, or until the timeout.

The rollout continues even if the command stops waiting. A lost connection says nothing about the rollout's
outcome.
"""

import enum

import msgspec

from tiercast.api import base, stages
from tiercast.connection import api_client, waiting
from tiercast_cli.console import exits, polling, session
from tiercast_cli.console.output import rollouts

POLL_S = 2.0  # a terminal shows the elapsed time at least this often


class Level(enum.StrEnum):
    """The value of `--wait`, which selects the servers that a command waits for."""

    NONE = "none"
    SCHEDULED = "scheduled"
    """Like `REACHABLE`, but a server that has stored the revision for its maintenance window counts as done."""
    REACHABLE = "reachable"
    ALL = "all"


class WaitResult(msgspec.Struct, frozen=True):
    """The result of waiting for a rollout."""

    view: base.RolloutView | None
    exit: exits.Exit
    body: bytes = b"null"
    """The last state of the rollout, as the JSON that the API sent."""


class Waiter:
    """Waits for one rollout and prints its progress."""

    def __init__(  # noqa: PLR0913 the options are keywords
        self,
        console: session.Session,
        client: api_client.Client,
        rollout: str,
        *,
        for_window: bool = True,
        leaves_waiting: bool = False,
        for_interrupted: bool = True,
        for_change: bool = False,
        is_quiet: bool = False,
    ) -> None:
        """Create a waiter for one rollout. If `for_window` is false, the waiter returns as soon as the remaining
        servers are only waiting for their maintenance windows. If `leaves_waiting` is set, the rollout is complete
        without the servers that wait for an earlier change or for the end of a freeze. For `for_interrupted` and
        `for_change`, see `waiting.rollout_views`, and for `is_quiet`, see `polling.Poller`.
        """
        self._for_window = for_window
        self._leaves_waiting = leaves_waiting
        self._for_interrupted = for_interrupted
        self._for_change = for_change
        self._console = console
        self._poller = polling.Poller(console, client, is_quiet=is_quiet)
        self._rollout = rollout
        self._view: base.RolloutView | None = None

    def wait(self, level: Level, timeout_s: float) -> WaitResult:
        """Wait until the servers that `level` selects run the revision, or until the timeout. Raises
        `TiercastError` for errors that are not temporary.
        """
        try:
            self._wait_until(level, timeout_s)
        except KeyboardInterrupt:
            self._console.message(
                f"detached; the rollout continues; follow it with `tiercast status {self._rollout} -w`"
            )
            return WaitResult(self._view, exits.Exit.INTERRUPTED, self._poller.body)
        if self._view is None:
            return WaitResult(None, exits.Exit.TIMED_OUT)
        if self._is_complete(self._view, level):
            return WaitResult(self._view, exits.Exit.OK, self._poller.body)
        return WaitResult(
            self._view, exits.of_state(self._view.state, absent_matter=level is Level.ALL), self._poller.body
        )

    def _wait_until(self, level: Level, timeout_s: float) -> None:
        clock, is_terminal = self._console.clock, self._console.terminal
        started, poll_s = clock.monotonic(), POLL_S if is_terminal else waiting.POLL_S
        for view in waiting.rollout_views(
            self._poller,
            self._rollout,
            started + timeout_s,
            for_offline=level is Level.ALL,
            for_interrupted=self._for_interrupted,
            poll_s=poll_s,
            for_change=self._for_change,
        ):
            self._view = view
            self._report(view, clock.monotonic() - started)
            is_paused = view.change is not None and view.change.state == stages.PAUSED
            is_scheduled = level is not Level.SCHEDULED and rollouts.waits_for_windows(view)
            gives_up = not self._for_window and (is_paused or is_scheduled)
            if gives_up or self._is_complete(view, level):
                return

    def _is_complete(self, view: base.RolloutView, level: Level) -> bool:
        if level is Level.SCHEDULED and waiting.is_scheduled_everywhere(view):
            return True
        is_rest_waiting = view.state == "running" and (
            view.change.state == stages.FROZEN if view.change else 0 < view.left_waiting == view.reachable - view.ready
        )
        return self._leaves_waiting and is_rest_waiting and not view.interrupted and level is not Level.ALL

    def _report(self, view: base.RolloutView, elapsed_s: float) -> None:
        first = view.blocking[0] if view.blocking else None
        state = f"{view.state} {rollouts.format_counts(view)} {first and (first.server, first.sync, first.reason)}"
        line = rollouts.short_progress if self._console.terminal else rollouts.progress
        self._poller.report(line(view, elapsed_s), state)
