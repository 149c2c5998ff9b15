"""Sends the API requests of `tiercast exec`, `cp` and `port-forward`, and outlasts short outages of the API."""

import contextlib
import threading
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from tiercast import errors
from tiercast.api import exec_messages, remote
from tiercast.common import limits
from tiercast.connection import api_client
from tiercast_cli.console import session

EXEC = f"{api_client.ADMIN}/exec"
WAIT_S = 2.0
RETRY_S = 1.0
SMALLEST_PART_BYTES = 16 * 1024
ALIVE_S = limits.EXEC_CALLER_S / 3
_RESPONSE_S = 12.0  # a request that hangs must be repeated before the coordinator gives the caller up


class Sessions:
    """The sessions that one command has started under one id."""

    def __init__(self, console: session.Session, client: api_client.Client, session_id: str = "") -> None:
        self._console, self._client = console, client
        self.id = session_id or console.random.token(6)
        self.part_bytes = SMALLEST_PART_BYTES
        """How much input to send next. It follows what the sessions accept, because the rest must be sent again."""

    def copy_for_thread(self) -> Sessions:
        """Return an object for the same sessions, for use in another thread."""
        return Sessions(self._console, self._client, self.id)

    def post(self, action: str, request: msgspec.Struct, timeout_s: float = api_client.ANSWER_S) -> api_client.Answer:
        try:
            body = msgspec.json.encode(request)
        except UnicodeEncodeError:
            raise errors.UsageError("the arguments must be valid UTF-8") from None
        ask = self._console.build_post(f"{EXEC}/{action}", body)
        return self._client.call(msgspec.structs.replace(ask, timeout_s=timeout_s))

    def read(
        self, offsets: Mapping[str, int], *, stop: bool = False, wait_s: float = WAIT_S
    ) -> tuple[remote.Session, ...]:
        """Return the new data and the state of sessions. If the API stays unavailable, their state is `unknown`."""
        request = remote.Read(id=self.id, offsets=dict(offsets), wait_s=wait_s, stop=stop)
        until = self._console.clock.monotonic() + (0 if stop else limits.EXEC_SILENT_S)
        while True:
            try:
                return self.post("read", request, _RESPONSE_S).as_(remote.Sessions).sessions
            except errors.TiercastError as error:
                if api_client.code_of(error) not in errors.TEMPORARY:
                    raise
                if self._console.clock.monotonic() >= until:
                    return tuple(remote.Session(one, exec_messages.UNKNOWN, detail=error.message) for one in offsets)
            self._console.sleep(RETRY_S)

    def stop_if_running(self, view: remote.Session, offset: int) -> None:
        """Stop a session that the command abandons. A failure is ignored."""
        if view.state == exec_messages.RUNNING:
            with contextlib.suppress(errors.TiercastError):
                self.read({view.server: offset}, stop=True)

    def send(self, servers: Sequence[str], offset: int, data: bytes, *, last: bool) -> dict[str, remote.Accepted]:
        """Send input to sessions, and return how much each has accepted. During an outage, the result is empty."""
        request = remote.Send(id=self.id, servers=tuple(servers), offset=offset, data=data, last=last)
        try:
            accepted = self.post("send", request).as_(remote.Sent).servers
        except errors.TiercastError as error:
            if api_client.code_of(error) not in errors.TEMPORARY:
                raise
            self.part_bytes = SMALLEST_PART_BYTES
            self._console.sleep(RETRY_S)
            return {}
        progress_bytes = min(len(data), max(one.offset for one in accepted.values()) - offset)
        self.part_bytes = max(SMALLEST_PART_BYTES, min(2 * progress_bytes, limits.EXEC_SEND_BYTES))
        return accepted

    @contextlib.contextmanager
    def keep_alive(self) -> Iterator[None]:
        """Show the coordinator that the caller is still there, while the caller may be waiting for its own reader."""
        done = threading.Event()

        def remind() -> None:
            while not done.wait(ALIVE_S):
                with contextlib.suppress(errors.TiercastError):  # the caller's next read reports it
                    self.post("read", remote.Read(id=self.id, offsets={}), ALIVE_S)

        threading.Thread(target=remind, daemon=True).start()
        try:
            yield
        finally:
            done.set()
