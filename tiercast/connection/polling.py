"""Polls the API while a change is in progress. Polling continues even if the web role or the coordinator restarts."""

from collections.abc import Callable, Iterator
from typing import Protocol, TypeVar

from tiercast import errors
from tiercast.common import backoff, durations
from tiercast.common import clock as clocks
from tiercast.connection import api_client

PAUSE_MIN_S = 0.2
PAUSE_MAX_S = 1.0  # a restart takes seconds, and a longer pause would add to them
BRISK_S, PACE = 5.0, 0.1
"""A wait that has lasted longer than `BRISK_S` leaves this share of the excess between two polls, up to `PAUSE_MAX_S`.
The state of a large system changes all the time, and every poll costs the coordinator a new view.
"""
SLACK_S = 10.0  # the response to a long poll may arrive this much later than requested


class _Indexed(Protocol):
    @property
    def index(self) -> int: ...


_View = TypeVar("_View", bound=_Indexed)


class Poller:
    """Sends long polls to the API."""

    def __init__(self, client: api_client.Client, clock: clocks.Clock, sleep: Callable[[float], None]) -> None:
        self.client, self.clock, self._sleep = client, clock, sleep
        self.body = b"null"
        """The JSON of the view that `watch` yielded last."""
        self.moved = ""
        """The API's new address, if a response has announced one."""

    def watch(
        self,
        path: str,
        kind: type[_View],
        deadline: float,
        poll_s: Callable[[], float],
        is_current: Callable[[_View], bool] = lambda _view: True,
    ) -> Iterator[_View]:
        """Yield the state of a resource whenever it changes, and at least every `poll_s()` seconds. Stop at the
        monotonic time `deadline`.

        After a temporary error, the request is retried after a pause. The request is also retried if `is_current`
        rejects the response, because a web role may still have a cached response from an earlier change.
        """
        clock, index, pauses = self.clock, None, 0
        started = clock.monotonic()
        while (now := clock.monotonic()) < deadline:
            response = self.get(
                path, index, min(poll_s(), deadline - now), f"{durations.format_duration(now - started)}  "
            )
            if response is not None and is_current(view := response.as_(kind)):
                has_changed, index, self.body = view.index != index, view.index, response.body
                yield view
                if has_changed or clock.monotonic() - now >= PAUSE_MIN_S:
                    pauses = 0
                    gap_s = min(PAUSE_MAX_S, PACE * (now - started - BRISK_S))
                    if (left_s := now + gap_s - clock.monotonic()) > 0 and deadline - now > 2 * PAUSE_MAX_S:
                        self._sleep(left_s)
                    continue
            pause_s = backoff.delay_s(pauses, PAUSE_MIN_S, PAUSE_MAX_S)
            self._sleep(min(pause_s, max(0.0, deadline - clock.monotonic())))
            pauses += 1

    def get(
        self, path: str, index: int | None = None, wait_s: float = 0.0, prefix: str = ""
    ) -> api_client.Answer | None:
        """Send a GET request and return the response, or None after a temporary error.

        If `index` is given, the server waits up to `wait_s` seconds for a state that is newer than `index`. A
        temporary error is passed to `retrying`, together with `prefix`.
        """
        if index is not None:
            path += f"{'&' if '?' in path else '?'}index={index}&wait={wait_s:.3f}s"
        try:
            response = self.client.call(api_client.Ask(path=path, timeout_s=wait_s + SLACK_S, patient=False))
        except errors.TiercastError as error:
            if api_client.code_of(error) not in errors.TEMPORARY:
                raise
            self.retrying(error, prefix)
            return None
        self.moved = response.moved or self.moved
        return response

    def retrying(self, error: errors.TiercastError, prefix: str) -> None:
        """Take note of a temporary error. The command line overrides this method to print a progress line."""
