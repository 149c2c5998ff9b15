"""Retries refused connections to the API for a short time.

A connection can be refused during normal operation, because the web role restarts when a revision adds a role to
the same worker process. A retry happens only before the first byte of a request is sent, so no request is sent
twice.
"""

import ssl
from collections.abc import Callable

from tiercast.common import clock as clocks
from tiercast.common import durations, limits

PASSING = (ConnectionRefusedError, ConnectionResetError, ssl.SSLEOFError)
"""Errors of a server that is stopping or starting: connection refused, or closed during the TLS handshake."""


class RetryBudget:
    """Limits how long the connection attempts for one request may continue. `for_s` is the limit in seconds, and is
    0 if the caller does its own retries.
    """

    def __init__(self, clock: clocks.Clock, sleep: Callable[[float], None], for_s: float) -> None:
        self._clock = clock
        self._sleep = sleep
        self._for_s = for_s
        self._begun = clock.monotonic()
        self.tries = 1

    def wait_for_retry(self) -> bool:
        """Pause before the next attempt and return True, or return False if the time is up."""
        if self._clock.monotonic() - self._begun + limits.CONNECT_AGAIN_S > self._for_s:
            return False
        self._sleep(limits.CONNECT_AGAIN_S)
        self.tries += 1
        return True

    def duration_suffix(self) -> str:
        """Return a suffix for the error message that says how long the connection was attempted. If there was only
        one attempt, return an empty string.
        """
        if self.tries == 1:
            return ""
        return f", tried for {durations.format_duration(self._clock.monotonic() - self._begun)}"
