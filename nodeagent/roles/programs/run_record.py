"""Records the history of a program. Each start is marked in the program's log, and the latest exits are stored in a
file next to the log.
"""

from nodeagent.roles import process_params
from nodeagent.roles.programs import last_error
from nodeagent.supervision import exits, output
from tiercast.api import program_messages
from tiercast.common import redaction
from tiercast_core import effects

OUTPUT_LINES = 5


class RunRecorder:
    """Records the starts and exits of the role whose log is `log`."""

    def __init__(self, log: str, clock: effects.Clock) -> None:
        self._log = log
        self._clock = clock
        self._history = exits.read(log)

    @property
    def was_killed(self) -> bool:
        """Whether the previous run ignored its stop signal and was killed."""
        last = self._history.exits[-1:]
        return any(last_exit.signal == "SIGKILL" and last_exit.why in exits.REQUESTED for last_exit in last)

    def begin(self) -> None:
        """Record that the program is starting. Call this method before the process is created."""
        output.begin_run(self._log)
        self._save(exits.with_start(self._history, self._clock.wall()))

    def end(self, why: str, status: int | None, problem: str = "") -> None:
        """Record that the program has exited or could not start. `why` classifies the exit, and `problem` describes
        a failed start. Only the first call after each start has an effect.
        """
        if self._history.began:
            code, name = exits.split_status(status)
            items = (problem,) if problem else self.last_lines()
            self._save(
                exits.with_exit(self._history, program_messages.Exit(self._clock.wall(), why, code, name, said=items))
            )

    def last_lines(self) -> tuple[str, ...]:
        """Return the last lines that the latest run printed."""
        lines = output.latest_run_lines(self._log, exits.OUTPUT_BYTES)
        return tuple(redaction.redact_tokens(line) for line in lines[-OUTPUT_LINES:])

    def quote_error(self) -> str:
        """Return an addition to a status text that quotes the latest run's error, if that run has printed anything."""
        text = last_error.quote(output.latest_run_lines(self._log, last_error.SEARCHED_BYTES))
        return text and f"; its log ends with: {text}"

    def _save(self, history: program_messages.History) -> None:
        self._history = history
        exits.write(self._log, history)


def classify_unrequested(params: process_params.ProcessParams, status: int | None) -> str:
    """Classify an exit that Tiercast did not request. The result is `done` if the exit status is 0 and the restart
    policy is not `always`. Any other exit is a `crash`.
    """
    return exits.DONE if status == 0 and params.restart_policy != "always" else exits.CRASH
