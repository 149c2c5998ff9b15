"""Takes outbox entries from the coordinator, for `tiercast kv take` and the Python client."""

from collections.abc import Callable
from typing import NamedTuple

import msgspec

from tiercast import errors
from tiercast.api import kv
from tiercast.common import backoff, limits
from tiercast.connection import api_client, key_requests, polling

PATIENCE_S = 2.0  # for entries that a server has sent and no longer counts, but that have not arrived yet
RETRY_FIRST_S, RETRY_LIMIT_S = 1.0, 60.0  # for an entry that has failed


class ConsumerOptions(NamedTuple):
    """The options of a consumer."""

    follow: bool = False
    batch: int = 1
    keep_going: bool = False


class _RetryState(NamedTuple):
    attempts: int
    retry_at: float


class Consumer:
    """Remembers what must be reported to the coordinator, so that a failed request can be repeated, even with a new
    lease.
    """

    def __init__(
        self,
        client: api_client.Client,
        prefix: str,
        token: Callable[[], str],
        *,
        follow: bool,
        batch: int = 1,
        now: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """`now` is a monotonic clock, by which failed entries are tried again. Raises `UsageError` for a
        bad `batch`.
        """
        if batch not in range(1, limits.KV_PAGE_KEYS + 1):
            raise errors.UsageError(f"invalid batch size: {batch!r} (must be between 1 and {limits.KV_PAGE_KEYS})")
        self._client, self._prefix, self._token, self._follow = client, prefix, token, follow
        self._batch, self._now = int(batch), now
        self._is_empty = False
        self._wait_s = 0.0
        self._processed: list[str] = []
        self._unreported = "", ""
        """The key and the cause of a failure that the coordinator does not know yet."""
        self._failed: dict[str, _RetryState] = {}
        self.done = ""
        """The key of the last entry that was processed and has not been removed yet."""
        self.has_ended = False
        self.backlog = 0
        """The entries that are known to wait on the servers."""
        self.offline: tuple[str, ...] = ()
        """The offline servers that may hold further entries."""

    def finish(self, key: str) -> None:
        """Have the next request remove an entry."""
        self._processed += [self.done] if self.done else []
        self.done = key
        self._failed.pop(key, None)

    def fail(self, key: str, cause: str) -> None:
        """Have the next request report a failure. The entry's outbox is skipped: for a while if the consumer follows,
        and otherwise permanently.
        """
        now, attempts = self._now(), self._failed.get(key, _RetryState(0, 0.0)).attempts
        delay_s = backoff.delay_s(attempts, RETRY_FIRST_S, RETRY_LIMIT_S) if self._follow else float("inf")
        recent = {one: failed for one, failed in self._failed.items() if failed.retry_at > now - RETRY_LIMIT_S}
        self._failed = recent | {key: _RetryState(attempts + 1, now + delay_s)}
        self._unreported = key, cause[: limits.DETAIL_CHARACTERS]

    def last_request(self, lease: int) -> api_client.Ask | None:
        """Build the request with which a consumer that stops early reports its finished or failed entries, if any."""
        if self._unreported[0]:
            return self._ask(lease, 0.0, 0, ())
        return self._ask(lease, 0.0, 1, ()) if self.done else None

    def next(self, lease: int, longest_s: float) -> kv.Taken:
        """Remove the finished entries, and ask for more. The request waits at most `longest_s` seconds."""
        return self.accept(self._client.call(self.request(lease, longest_s)))

    def request(self, lease: int, longest_s: float) -> api_client.Ask:
        """Build the request of `next`, for a caller that sends it through another runtime."""
        now = self._now()
        pauses_s = {key: one.retry_at - now for key, one in self._failed.items() if one.retry_at > now}
        wait_s = min(self._wait_s, longest_s, key_requests.POLL_S, *pauses_s.values())
        return self._ask(lease, wait_s, self._batch, tuple(pauses_s))

    def _ask(self, lease: int, wait_s: float, limit: int, skip: tuple[str, ...]) -> api_client.Ask:
        request = kv.Take(
            prefix=self._prefix, lease=lease, done=self.done, wait_s=wait_s, limit=limit,
            processed=tuple(self._processed), failed=self._unreported[0], cause=self._unreported[1], skip=skip,
        )  # fmt: skip
        ask = api_client.post(f"{key_requests.KV}/take", msgspec.json.encode(request), self._token())
        return msgspec.structs.replace(ask, timeout_s=wait_s + polling.SLACK_S)

    def accept(self, answer: api_client.Answer) -> kv.Taken:
        """Take note of the response to `request`."""
        taken = answer.as_(kv.Taken)
        is_empty = taken.item is None and not taken.more
        self.has_ended = is_empty and not self._follow and (self._is_empty or not (self.done or self._wait_s))
        self._processed, self._unreported = [], ("", "")
        self.done, self._is_empty, self.backlog, self.offline = "", is_empty, taken.backlog, taken.offline
        self._wait_s = 0.0 if taken.item else key_requests.POLL_S if self._follow else PATIENCE_S
        return taken
