"""Prints progress lines while the command line polls the API."""

from collections.abc import Callable

from tiercast import errors
from tiercast.connection import api_client, polling
from tiercast_cli.console import session

SLACK_S = polling.SLACK_S
PATIENCE_S = 30.0  # several times as long as a failover, or the start of a server
QUIET_S = 60.0  # most changes are complete sooner, and a longer wait should leave a trace in a pipeline's log


def retry_line(client: api_client.Client, error: errors.TiercastError) -> str:
    """Return the progress line for a temporary error."""
    if isinstance(error, errors.UnreachableError):  # its message already names the address
        return f"{error.message}, retrying"
    return f"no answer from {client.place}, retrying: {error.message}"


def call_patiently(
    console: session.Session,
    client: api_client.Client,
    ask: api_client.Ask,
    may_pass: Callable[[errors.TiercastError], bool],
) -> api_client.Answer:
    """Send a request, and repeat it for up to `PATIENCE_S` after each error for which `may_pass` is true."""
    end, poller = console.clock.monotonic() + PATIENCE_S, Poller(console, client)
    while True:
        try:
            return client.call(ask)
        except errors.TiercastError as error:
            if not may_pass(error) or console.clock.monotonic() >= end:
                raise
            poller.report(f"waiting: {error.message}")
        console.sleep(polling.PAUSE_MAX_S)


class Poller(polling.Poller):
    """Sends long polls to the API and prints progress lines. If there is no terminal, a progress line is printed
    only when the state has changed.
    """

    def __init__(self, console: session.Session, client: api_client.Client, *, is_quiet: bool = False) -> None:
        """Create a poller. With `is_quiet` and no terminal, `QUIET_S` seconds pass before each progress line."""
        super().__init__(client, console.clock, console.sleep)
        self._pause_s = QUIET_S if is_quiet else 0.0
        self._printed_at = console.clock.monotonic()
        self._console = console
        self._reported = ""

    def retrying(self, error: errors.TiercastError, prefix: str) -> None:
        self._print_if_changed(prefix + retry_line(self.client, error), api_client.code_of(error))

    def report(self, line: str, state: str = "") -> None:
        """Print a progress line. If there is no terminal, the line is printed only if `state` has changed since the
        last call. `state` must therefore not contain elapsed times. By default, the whole line is compared.
        """
        if self._console.terminal or self._console.clock.monotonic() - self._printed_at >= self._pause_s:
            self._print_if_changed(line, state or line)

    def report_step(self, line: str) -> None:
        """Print a progress line that even a quiet log must have."""
        self._print_if_changed(line, line)

    def _print_if_changed(self, line: str, state: str) -> None:
        if self._console.terminal or state != self._reported:
            self._console.progress(line)
            self._printed_at = self._console.clock.monotonic()
        self._reported = state
