"""Sends the API requests of `tiercast exec` and `tiercast cp`, and outlasts short outages of the API."""

from collections.abc import Mapping

import msgspec

from coordinator import errors, limits
from coordinator.apitypes import remote
from coordinator.cli import session
from coordinator.client import api_client
from coordinator.support import exec_messages

EXEC = f"{api_client.ADMIN}/exec"
WAIT_S = 2.0
RETRY_S = 1.0
_RESPONSE_S = 12.0  # a request that hangs must be repeated before the coordinator gives the caller up


class Sessions:
    """The sessions that one command has started under one id."""

    def __init__(self, console: session.Session, client: api_client.Client) -> None:
        self._console, self._client = console, client
        self.id = console.random.token(6)

    def post(
        self, action: str, request: msgspec.Struct, timeout_s: float = api_client.ANSWER_S
    ) -> api_client.Answer:
        try:
            body = msgspec.json.encode(request)
        except UnicodeEncodeError:
            raise errors.UsageError("the arguments must be valid UTF-8") from None
        ask = api_client.post(f"{EXEC}/{action}", body, self._console.random.token(16))
        return self._client.call(msgspec.structs.replace(ask, timeout_s=timeout_s))

    def read(self, offsets: Mapping[str, int], *, stop: bool = False) -> tuple[remote.Session, ...]:
        """Return the new data and the state of sessions. If the API stays unavailable, their state is `unknown`."""
        request = remote.Read(id=self.id, offsets=dict(offsets), wait_s=WAIT_S, stop=stop)
        until = self._console.clock.monotonic() + (0 if stop else limits.EXEC_SILENT_S)
        while True:
            try:
                return self.post("read", request, _RESPONSE_S).as_(remote.Sessions).sessions
            except errors.TiercastError as error:
                if api_client.code_of(error) not in errors.TEMPORARY:
                    raise
                if self._console.clock.monotonic() >= until:
                    return tuple(
                        remote.Session(one, exec_messages.UNKNOWN, detail=error.message) for one in offsets
                    )
            self._console.sleep(RETRY_S)
