"""Takes outbox entries from the coordinator, for `tiercast kv take` and the Python client."""

from collections.abc import Callable

import msgspec

from coordinator.apitypes import kv
from coordinator.client import api_client, key_requests, polling

PATIENCE_S = 2.0  # for entries that a server has sent and no longer counts, but that have not arrived yet


class Consumer:
    """Remembers the entry that must be removed, so that a failed request can be repeated, even with a new lease."""

    def __init__(
        self, client: api_client.Client, prefix: str, token: Callable[[], str], *, follow: bool
    ) -> None:
        self._client, self._prefix, self._token, self._follow = client, prefix, token, follow
        self._is_empty = False
        self._wait_s = 0.0
        self.done = ""
        """The key of an entry that was processed and has not been removed yet."""
        self.has_ended = False
        self.backlog = 0
        """The entries that are known to wait on the servers."""
        self.offline: tuple[str, ...] = ()
        """The offline servers that may hold further entries."""

    def next(self, lease: int, longest_s: float) -> kv.Taken:
        """Remove the entry `done`, and ask for another one. The request waits at most `longest_s` seconds."""
        return self.accept(self._client.call(self.request(lease, longest_s)))

    def request(self, lease: int, longest_s: float) -> api_client.Ask:
        """Build the request of `next`, for a caller that sends it through another runtime."""
        wait_s = min(self._wait_s, longest_s, key_requests.POLL_S)
        request = kv.Take(prefix=self._prefix, lease=lease, done=self.done, wait_s=wait_s)
        ask = api_client.post(f"{key_requests.KV}/take", msgspec.json.encode(request), self._token())
        return msgspec.structs.replace(ask, timeout_s=wait_s + polling.SLACK_S)

    def accept(self, answer: api_client.Answer) -> kv.Taken:
        """Take note of the response to `request`."""
        taken = answer.as_(kv.Taken)
        is_empty = taken.item is None and not taken.more
        self.has_ended = is_empty and not self._follow and (self._is_empty or not (self.done or self._wait_s))
        self.done, self._is_empty, self.backlog, self.offline = "", is_empty, taken.backlog, taken.offline
        self._wait_s = 0.0 if taken.item else key_requests.POLL_S if self._follow else PATIENCE_S
        return taken
