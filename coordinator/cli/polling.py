"""Polls the API while a change is in progress, and keeps going while the server that responds restarts."""

from coordinator import errors
from coordinator.cli import session
from coordinator.cli.http import api_client

SLACK_S = 10.0  # the response to a long poll may arrive this much later than requested
TEMPORARY = frozenset({"no_quorum", "no_coordinator", "busy", "timed_out", "unreachable", "lost", "slow"})
"""The codes of errors that say nothing about the outcome of a rollout."""


def retrying(client: api_client.Client, error: errors.TiercastError) -> str:
    """Return the progress line for a temporary error."""
    if isinstance(error, errors.UnreachableError):  # its message already names the address
        return f"{error.message}, retrying"
    return f"no answer from {client.place}, retrying: {error.message}"


class Poller:
    """Sends long polls and prints progress. If the output goes to a log, a line is printed only when something
    has changed.
    """

    def __init__(self, console: session.Session, client: api_client.Client) -> None:
        self.client = client
        self._console = console
        self._reported = ""

    def get(
        self, path: str, index: int | None = None, wait_s: float = 0.0, prefix: str = ""
    ) -> api_client.Answer | None:
        """Return the response as soon as its index exceeds `index`, or None after a temporary error.

        `prefix` is put before the progress line that reports the error.
        """
        if index is not None:
            path += f"{'&' if '?' in path else '?'}index={index}&wait={wait_s:.3f}s"
        try:
            return self.client.call(api_client.Ask(path=path, timeout_s=wait_s + SLACK_S, patient=False))
        except errors.TiercastError as error:
            if api_client.code_of(error) not in TEMPORARY:
                raise
            self.report(prefix + retrying(self.client, error), api_client.code_of(error))
            return None

    def report(self, line: str, state: str = "") -> None:
        """Print a progress line. `state` is the part of it that does not change merely because time passes."""
        if self._console.terminal or (state or line) != self._reported:
            self._console.progress(line)
        self._reported = state or line

    def pause(self, seconds: float, deadline: float) -> None:
        """Sleep, but not beyond the deadline."""
        self._console.sleep(min(seconds, max(0.0, deadline - self._console.clock.monotonic())))
