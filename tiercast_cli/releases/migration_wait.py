"""Waits until a migration has taken all its steps, and then until the servers run the revision of the last step.

The migration continues even if the command stops waiting. A lost connection does not mean that the migration has
failed.
"""

import msgspec

from tiercast.api import migration
from tiercast.connection import api_client, migration_text, waiting
from tiercast_cli.console import exits, polling, rollout_wait, session
from tiercast_core import names

PATH = waiting.MIGRATION
CONTINUES = "the migration continues; follow it with `tiercast migration show --watch`"


class WaitResult(msgspec.Struct, frozen=True):
    """The result of waiting for a migration."""

    view: migration.MigrationView | None
    exit: exits.Exit
    body: bytes = b"null"
    """The last state of the migration, as the JSON that the API sent."""
    rollout: rollout_wait.WaitResult | None = None
    """The rollout of the last step."""
    is_scheduled: bool = False
    """Whether the wait has ended because the current step waits only for maintenance windows."""

    def line(self, wall_s: float) -> str:
        """Describe the last known state of the migration in one line. `wall_s` is the current Unix time."""
        if self.view is None:
            return migration_text.NOT_REPORTED
        return f"{'scheduled: ' if self.is_scheduled else ''}{migration_text.line(self.view, wall_s)}"


class Waiter:
    """Waits for one migration and prints its progress."""

    def __init__(
        self,
        console: session.Session,
        client: api_client.Client,
        wanted: str = "",
        first: names.Version = names.NO_VERSION,
    ) -> None:
        """Create a waiter for the migration with the ID `wanted`, or for the latest migration if `wanted` is empty.
        `first` is the first revision that the migration created.
        """
        self._console = console
        self._poller = polling.Poller(console, client)
        addresses = waiting.AddressCallbacks(console.system, console.client, console.learn)
        self._migration = waiting.MigrationWatcher(self._poller, addresses, wanted, first)

    def wait(self, level: rollout_wait.Level, timeout_s: float) -> WaitResult:
        """Wait until the migration has finished, has been paused or stopped, or needs confirmation, but for at most
        `timeout_s` seconds. Raises `TiercastError` for errors that are not temporary.
        """
        clock = self._console.clock
        deadline = clock.monotonic() + timeout_s
        try:
            for latest in self._migration.views(deadline):
                self._report(latest)
                if level is rollout_wait.Level.SCHEDULED and latest.waiting_for == "window":
                    return WaitResult(latest, exits.Exit.OK, self._poller.body, is_scheduled=True)
        except KeyboardInterrupt:
            self._console.message(f"detached; {CONTINUES}")
            return WaitResult(self._migration.view, exits.Exit.INTERRUPTED, self._poller.body)
        view = self._migration.view
        if view is None or self._migration.is_running:
            self._console.message(CONTINUES)
            is_offline = view and view.waits_for and all(row.sync in migration_text.OFFLINE for row in view.waits_for)
            return WaitResult(view, exits.Exit.ABSENT if is_offline else exits.Exit.TIMED_OUT, self._poller.body)
        if migration_text.is_paused_for_clients(view.is_paused_for_clients, view.problem):
            return WaitResult(view, exits.Exit.TIMED_OUT, self._poller.body)
        if view.state in {"paused", "stopped"}:
            return WaitResult(view, exits.Exit.OK if view.state == "paused" else exits.Exit.FAILED, self._poller.body)
        if self._migration.is_diverted:
            return WaitResult(view, exits.Exit.FAILED if view.failed else exits.Exit.SUPERSEDED, self._poller.body)
        waiter = rollout_wait.Waiter(self._console, self._poller.client, view.rollout)
        rollout = waiter.wait(level, max(1.0, deadline - clock.monotonic()))
        return WaitResult(view, exits.Exit.FAILED if view.failed else rollout.exit, self._poller.body, rollout)

    def _report(self, view: migration.MigrationView) -> None:
        blocking = [(row.server, row.sync) for row in view.waits_for]
        state = f"{view.state} {view.done} {view.back} {blocking} {view.waits} {view.problem} {view.waiting_for}"
        self._poller.report(migration_text.line(view, self._console.clock.wall()), state)
