"""Starts a command on many servers, and moves its input and output.

The request that starts a command is never repeated. If its response is lost, the next request shows whether it arrived.
"""

from collections.abc import Sequence

import msgspec

from tiercast import errors
from tiercast.api import exec_messages, remote
from tiercast.common import limits, wording
from tiercast.connection import api_client
from tiercast_cli.console import session
from tiercast_cli.programs.remote import inputs, results, sessions

STOP_S = 8.0  # how long an interrupted command waits for the results


class Run:
    """Starts a command on the selected servers, and collects the results."""

    def __init__(
        self,
        console: session.Session,
        api: sessions.Sessions,
        request: remote.Start,
        targets: Sequence[remote.Target],
    ) -> None:
        self._console, self._api, self._request = console, api, request
        self.results = {
            one.server: results.Result(
                one.server,
                one.site,
                results.NOT_STARTED if one.online else exec_messages.OFFLINE,
                is_installed=one.online or one.installed,
            )
            for one in targets
        }
        self._offsets: dict[str, int] = {}
        """The servers on which the command is running, each with the length of the output that has arrived."""
        self._has_failed = False
        self.input: inputs.SharedInput | inputs.StreamedInput | None = None
        self._show: results.Sink | None = None

    def perform(self, at_once: int, show: results.Sink | None, *, stop_on_failure: bool) -> None:
        """Run the command everywhere. `show` prints output as it arrives, and gets an empty value at its end."""
        self._show = show
        waiting = [one.server for one in self.results.values() if one.state == results.NOT_STARTED]
        while waiting or self._offsets:
            free = min(at_once, limits.EXEC_AT_ONCE) - len(self._offsets)
            if free and waiting and self._start(tuple(waiting[:free])):
                del waiting[:free]
            is_sending = self.input is not None and self.input.advance(tuple(self._offsets))
            self._collect(wait_s=0.0 if is_sending else sessions.WAIT_S)
            if stop_on_failure and self._has_failed:
                waiting.clear()
            if show is None and self._console.terminal and self._offsets:
                self._console.progress(
                    f"waiting for {wording.listing(self._offsets, total=len(self._offsets) + len(waiting))}"
                )

    def stop(self) -> None:
        """Stop the command where it is running, and wait briefly for the results."""
        until = self._console.clock.monotonic() + STOP_S
        while self._offsets and self._console.clock.monotonic() < until:
            self._collect(stop=True)

    def _start(self, servers: tuple[str, ...]) -> bool:
        """Start the command on servers. Return False if the request was not carried out and may be sent again."""
        for server in servers:
            self._offsets[server], self.results[server].state = 0, exec_messages.UNKNOWN
        try:
            answer = self._api.post("start", msgspec.structs.replace(self._request, servers=servers))
        except errors.TiercastError as error:
            if api_client.code_of(error) in {errors.UnknownOutcomeError.code, "timed_out", "lost"}:
                return True
            for server in servers:
                self.results[server].state = results.NOT_STARTED
                del self._offsets[server]
            if self._offsets and api_client.code_of(error) in errors.TEMPORARY:
                return False
            raise
        for view in answer.as_(remote.Sessions).sessions:
            self._record(view)
        return True

    def _collect(self, *, stop: bool = False, wait_s: float = sessions.WAIT_S) -> None:
        for view in self._api.read(self._offsets, stop=stop, wait_s=wait_s) if self._offsets else ():
            self._record(view)

    def _record(self, view: remote.Session) -> None:
        result, has_ended = self.results[view.server], view.state != exec_messages.RUNNING
        result.add(view.data, is_framed=self._request.separate_stderr)
        self._offsets[view.server] = result.received_bytes
        if has_ended:
            del self._offsets[view.server]
            result.state, result.last = view.state, view
            has_exited = view.exit_code is not None
            result.has_unread_input = has_exited and self.input is not None and view.input_bytes < self.input.size_bytes
            self._has_failed |= view.state not in {exec_messages.SUCCEEDED, exec_messages.OFFLINE}
        if self._show is not None:
            self._print(result, self._show, has_ended=has_ended)

    def _print(self, result: results.Result, show: results.Sink, *, has_ended: bool) -> None:
        self._show = None  # if the reader has gone away, nothing more is written
        if result.data:
            show(bytes(result.data))
            result.data.clear()
        if has_ended:
            show(b"")
        if result.errors:
            self._console.error_output(bytes(result.errors))
            result.errors.clear()
        self._show = show
