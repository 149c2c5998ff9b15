"""Waits until a rollout has passed through all its stages, or until the rollout needs an operator's attention."""

from coordinator import errors
from coordinator.apitypes import stages
from coordinator.cli import exits, polling, session
from coordinator.cli.http import api_client
from coordinator.cli.output import stages as stages_text

PATH = f"{api_client.CFG}/stages"
POLL_S = 20.0
_HALTED = {"stopped": exits.Exit.FAILED, "aborted": exits.Exit.FAILED, "paused": exits.Exit.TIMED_OUT}


def current(client: api_client.Client) -> api_client.Answer:
    """Fetch the state of the current rollout. An older coordinator reports a rollout only if it is staged."""
    return of_any_kind(client) or client.call(api_client.Ask(path=PATH))


def of_any_kind(client: api_client.Client) -> api_client.Answer | None:
    """Fetch the state of the current rollout, or return None if the web role or the coordinator is too old for that."""
    try:
        return client.call(api_client.Ask(path=f"{PATH}?any_kind=true"))
    except errors.TiercastError as error:
        if api_client.code_of(error) != errors.UsageError.code and api_client.unknown_field(error) is None:
            raise
    return None


class Waiter:
    """Waits for the rollout of one revision and prints its progress."""

    def __init__(
        self, console: session.Session, client: api_client.Client, revision: int, *, any_kind: bool
    ) -> None:
        """Create a waiter for the rollout of `revision`.

        If `any_kind` is set, the rollout does not need to have stages. The waiter follows such a rollout while the
        coordinator monitors the new revision for failures.
        """
        self._console = console
        self._poller = polling.Poller(console, client)
        self._revision = revision
        self.started = 0.0
        """The wall-clock time at which the rollout started, once the coordinator has reported it."""
        self._path = f"{PATH}?any_kind=true" if any_kind else PATH

    def wait(self, timeout_s: float, *, for_window: bool) -> tuple[exits.Exit, str]:
        """Wait for the rollout, and return an exit code and the rollout's ID. The ID is empty unless the revision
        has become active.

        If the rollout is waiting only for its maintenance window to open, keep waiting if `for_window` is set, and
        return otherwise.
        """
        try:
            return self._until(self._console.clock.monotonic() + timeout_s, for_window=for_window)
        except KeyboardInterrupt:
            self._console.message("detached; the rollout continues; follow it with `tiercast rollout`")
            return exits.Exit.INTERRUPTED, ""

    def _until(self, deadline: float, *, for_window: bool) -> tuple[exits.Exit, str]:
        last: stages.StagesView | None = None
        for view in self._poller.watch(
            self._path, stages.StagesView, deadline, lambda: POLL_S, self._is_current
        ):
            if view.version.revision != self._revision:
                raise errors.ConflictError(
                    f"revision {view.version.revision} has replaced revision {self._revision}",
                    hint="run `tiercast rollout` to see the current rollout",
                )
            self.started = view.started
            if view.state == "done" or (
                view.rollout and (view.outcome or view.waiting_for == "confirmation")
            ):
                return exits.Exit.OK, view.rollout
            if view.state in _HALTED or (view.waiting_for == "window" and not for_window):
                self._explain(view)
                return _HALTED.get(view.state, exits.Exit.TIMED_OUT), ""
            self._poller.report(stages_text.progress(view))
            last = view
        if last is not None and last.hint:
            self._explain(last)
        self._console.message("still running; the rollout continues; follow it with `tiercast rollout`")
        return exits.Exit.TIMED_OUT, ""

    def _is_current(self, view: stages.StagesView) -> bool:
        return view.version.revision >= self._revision

    def _explain(self, view: stages.StagesView) -> None:
        self._console.message(f"{stages_text.headline(view)}; {view.reason}")
        if hint := stages_text.following(view):
            self._console.message(f"  hint: {hint}")
