"""Waits until a rollout has passed through all its stages, or until the rollout needs an operator's attention."""

from tiercast.api import base, stages
from tiercast.connection import api_client, waiting
from tiercast_cli.console import exits, polling, rollout_wait, session, token_rights
from tiercast_cli.console.output import releases
from tiercast_cli.console.output import stages as stages_text

PATH, current = waiting.STAGES, waiting.current_stages
_HALTED = {"stopped": exits.Exit.FAILED, "aborted": exits.Exit.FAILED, "paused": exits.Exit.TIMED_OUT}


def _find_step(view: stages.StagesView) -> tuple[int, str] | None:
    """Identify what a log reports with one line. A rollout without stages has no steps until its trial begins."""
    return (view.stage, view.waiting_for) if len(view.stages) > 1 or view.waiting_for == "healthy_time" else None


class Waiter:
    """Waits for the rollout of one revision and prints its progress."""

    def __init__(
        self,
        console: session.Session,
        client: api_client.Client,
        revision: int,
        *,
        any_kind: bool,
        applied: base.Applied | None = None,
    ) -> None:
        """Create a waiter for the rollout of `revision`.

        If `any_kind` is set, the rollout does not need to have stages. The waiter follows such a rollout while the
        coordinator monitors the new revision for failures. `applied` selects the rollout among those of several
        applications.
        """
        self._path = "" if applied is None else waiting.stages_path(applied)
        self._command = f"tiercast rollout{releases.app_option_text(() if applied is None else applied.applications)}"
        self._console = console
        self._poller = polling.Poller(console, client, is_quiet=True)
        self._revision = revision
        self.started = 0.0
        """The wall-clock time at which the rollout started, once the coordinator has reported it."""
        self.sentence = ""
        """The last known progress of the release at the sites."""
        self.is_aborted = False
        """Whether an operator or an automatic revert has undone the rollout."""
        self._any_kind = any_kind

    def wait(
        self, timeout_s: float, *, for_window: bool, level: rollout_wait.Level = rollout_wait.Level.REACHABLE
    ) -> tuple[exits.Exit, str]:
        """Wait for the rollout, and return an exit code and the rollout's ID. The ID is empty unless the revision
        has become active.

        If the rollout is waiting only for its maintenance window to open, keep waiting if `for_window` is set, and
        return otherwise. At the level `SCHEDULED`, that state is a success.
        """
        try:
            return self._wait_until(self._console.clock.monotonic() + timeout_s, level, for_window=for_window)
        except KeyboardInterrupt:
            self._console.message(f"detached; the rollout continues; follow it with `{self._command}`")
            return exits.Exit.INTERRUPTED, ""

    def _wait_until(self, deadline: float, level: rollout_wait.Level, *, for_window: bool) -> tuple[exits.Exit, str]:
        last: stages.StagesView | None = None
        for view in waiting.stage_views(
            self._poller, self._revision, deadline, any_kind=self._any_kind, path=self._path
        ):
            own = next((one for one in view.releases if one.id == view.id), None)
            self.started, self.sentence = (
                view.started,
                releases.status_sentence(own, view.releases) if own else "",
            )
            if waiting.has_passed_stages(view):
                return exits.Exit.OK, view.rollout
            only_windows = view.waiting_for == "window"
            if only_windows and level is rollout_wait.Level.SCHEDULED:
                if view.rollout or waiting.is_distributed(self._poller, min(view.applications, default="")):
                    return exits.Exit.OK, view.rollout
            elif view.state in _HALTED or (only_windows and not for_window):
                self._explain(view)
                self.is_aborted = view.state == "aborted"
                return _HALTED.get(view.state, exits.Exit.TIMED_OUT), ""
            is_step = _find_step(view) not in {None, last and _find_step(last)}
            (self._poller.report_step if is_step else self._poller.report)(stages_text.progress(view))
            last = view
        if last is not None and last.hint:
            self._explain(last)
        self._console.message(f"still running; the rollout continues; follow it with `{self._command}`")
        return exits.Exit.TIMED_OUT, ""

    def _explain(self, view: stages.StagesView) -> None:
        self._console.message(f"{stages_text.headline(view)}; {view.reason}")
        if hint := stages_text.next_steps_hint(view):
            self._console.message(f"  hint: {token_rights.annotate_hint(self._console, hint, view.id)}")
