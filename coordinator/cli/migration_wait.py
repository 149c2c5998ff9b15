"""Waits until a migration has taken all its steps, and then until the servers run the revision of the last step.

The migration continues even if the command stops waiting. A lost connection does not mean that the migration has
failed.
"""

import msgspec

from coordinator import errors, names
from coordinator.apitypes import migration
from coordinator.cli import exits, polling, rollout_wait, session
from coordinator.cli.http import api_client
from coordinator.cli.output import migrations
from coordinator.host import contexts

PATH = f"{api_client.CFG}/migration"
POLL_S = 10.0
TRY_S = 3.0  # how long a new address of the API is tried, and how soon again
CONTINUES = "the migration continues; follow it with `tiercast migration show --watch`"


class Waited(msgspec.Struct, frozen=True):
    """The result of waiting for a migration."""

    view: migration.MigrationView | None
    exit: exits.Exit
    body: bytes = b"null"
    """The last state of the migration, as the JSON that the API sent."""
    rollout: rollout_wait.Waited | None = None
    """The rollout of the last step."""

    def line(self, wall_s: float) -> str:
        """Describe the last known state of the migration in one line. `wall_s` is the current Unix time."""
        return (
            "the coordinator did not report the state of the migration in time"
            if self.view is None
            else migrations.line(self.view, wall_s)
        )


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
        self._wanted = wanted
        self._first = first
        self._view: migration.MigrationView | None = None
        self._was_returning: bool | None = None
        self._reached: set[str] = set()

    def wait(self, level: rollout_wait.Level, timeout_s: float) -> Waited:
        """Wait until the migration has finished, has been paused or stopped, or needs confirmation, but for at most
        `timeout_s` seconds. Raises `TiercastError` for errors that are not temporary.
        """
        clock = self._console.clock
        deadline = clock.monotonic() + timeout_s
        try:
            for latest in self._poller.watch(
                PATH, migration.MigrationView, deadline, self._poll_s, self._is_current
            ):
                self._report(latest)
                self._switch_to(latest.asks)
                if not self._is_running:
                    break
        except KeyboardInterrupt:
            self._console.message(f"detached; {CONTINUES}")
            return Waited(self._view, exits.Exit.INTERRUPTED, self._poller.body)
        view = self._view
        if view is None or self._is_running:
            self._console.message(CONTINUES)
            is_offline = (
                view and view.waits_for and all(row.sync in migrations.OFFLINE for row in view.waits_for)
            )
            return Waited(view, exits.Exit.ABSENT if is_offline else exits.Exit.TIMED_OUT, self._poller.body)
        if view.state in {"paused", "stopped"}:
            return Waited(
                view, exits.Exit.OK if view.state == "paused" else exits.Exit.FAILED, self._poller.body
            )
        if (
            not self._is_wanted(view)
            or view.back != self._was_returning
            or (view.state == "cancelled") != view.back
        ):
            return Waited(
                view, exits.Exit.FAILED if view.failed else exits.Exit.SUPERSEDED, self._poller.body
            )
        waiter = rollout_wait.Waiter(self._console, self._poller.client, view.rollout)
        rollout = waiter.wait(level, max(1.0, deadline - clock.monotonic()))
        return Waited(view, exits.Exit.FAILED if view.failed else rollout.exit, self._poller.body, rollout)

    def _is_wanted(self, view: migration.MigrationView) -> bool:
        return self._wanted in {"", view.id}

    @property
    def _is_running(self) -> bool:
        view = self._view
        return view is None or (
            view.state == "running" and view.waiting_for != "confirmation" and self._is_wanted(view)
        )

    def _poll_s(self) -> float:
        return TRY_S if self._view and self._view.asks else POLL_S

    def _is_current(self, view: migration.MigrationView) -> bool:
        return self._is_wanted(view) or view.version >= self._first

    def _report(self, view: migration.MigrationView) -> None:
        self._view = view
        self._was_returning = view.back if self._was_returning is None else self._was_returning
        blocking = [(row.server, row.sync) for row in view.waits_for]
        state = (
            f"{view.state} {view.done} {view.back} {blocking} {view.waits} {view.problem} {view.waiting_for}"
        )
        self._poller.report(migrations.line(view, self._console.clock.wall()), state)

    def _switch_to(self, urls: tuple[str, ...]) -> None:
        """Start using the API's new addresses, for a migration that moves the API.

        The migration's next step may remove the old address. The coordinator therefore delays that step until a
        client has connected to the new address.
        """
        for url in urls:
            if url in self._reached:
                continue
            system = self._console.system()
            try:
                self._console.client(contexts.Context(url, system.ca, system.token)).call(
                    api_client.Ask(path=PATH, timeout_s=TRY_S, patient=False)
                )
            except errors.TiercastError:
                continue  # the progress line tells the user how to reach the address from another machine
            self._reached.add(url)
            others = tuple(server for server in system.servers if server != url)
            self._poller.client = self._console.client(
                contexts.Context((url, *others), system.ca, system.token)
            )
            self._console.learn(url)
