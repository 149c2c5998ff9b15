"""Shows the progress of `tiercast cp`, and decides how long a copy waits for an unreachable server."""

import msgspec

from tiercast import errors
from tiercast.api import exec_messages, remote
from tiercast.common import durations, units
from tiercast.connection import api_client
from tiercast_cli.console import session, transfer_rate
from tiercast_cli.programs.remote import sessions

RETRY_S = 3.0
PROGRESS_S, LOGGED_PROGRESS_S = 0.2, 5.0
INTERRUPTED = frozenset({exec_messages.OFFLINE, exec_messages.UNKNOWN, exec_messages.STOPPED})
"""The states of a session after which a copy resumes."""


class Progress:
    """The progress of one copy, over all its sessions."""

    def __init__(self, console: session.Session, subject: str, timeout_s: float) -> None:
        self._console, self._subject, self._timeout_s = console, subject, timeout_s
        self._rate = transfer_rate.Rate()
        self._shown_at = console.clock.monotonic()
        self._last_contact_at: float | None = None

    def open(self, api: sessions.Sessions, action: str, request: msgspec.Struct) -> remote.Session:
        """Start a session. Once the copy has begun, an outage of the API counts as an offline server."""
        try:
            (view,) = api.post(action, request).as_(remote.Sessions).sessions
        except errors.TiercastError as error:
            if self._last_contact_at is None or api_client.code_of(error) not in errors.TEMPORARY:
                raise
            return remote.Session("the coordinator", exec_messages.OFFLINE)
        return view

    def advance(self, done_bytes: int, size_bytes: int) -> None:
        """Note that the server has responded."""
        self._last_contact_at = self._console.clock.monotonic()
        if done_bytes < size_bytes:
            rate = self._rate.text(done_bytes, size_bytes, self._last_contact_at)
            amount = (
                f"{units.format_size(done_bytes)} of {units.format_size(size_bytes)} "
                f"({100 * done_bytes // size_bytes}%)"
            )
            self._show(f"{amount}, {rate}" if rate else amount)

    def check_timeout(self, server: str, done_bytes: int) -> None:
        """Raise `UnreachableError` if the server was never reached, or has been unreachable for too long."""
        if self._last_contact_at is None:
            raise errors.UnreachableError(f"{server} is offline", hint="try again when the server is online")
        if self._console.clock.monotonic() - self._last_contact_at > self._timeout_s:
            raise errors.UnreachableError(
                f"{server} has been unreachable for {durations.format_duration(self._timeout_s)}",
                hint=f"run the command again to resume after {units.format_size(done_bytes)}",
            )
        self._rate = transfer_rate.Rate()
        self._show(f"{units.format_size(done_bytes)} copied; waiting for {server}")

    def _show(self, text: str) -> None:
        now = self._console.clock.monotonic()
        if now - self._shown_at >= (PROGRESS_S if self._console.terminal else LOGGED_PROGRESS_S):
            self._shown_at = now
            self._console.progress(f"{self._subject}: {text}")


def unresumable_session_error(view: remote.Session, action: str) -> errors.TiercastError:
    """Return the error for a session that cannot be resumed."""
    kind = errors.NotAllowedError if view.state == exec_messages.FORBIDDEN else errors.TiercastError
    return kind(f"cannot {action} {view.server}: {view.detail}")
