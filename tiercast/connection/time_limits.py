"""Makes the timeout of a call or a command apply to all of its requests, even if a server is frozen."""

import math
from collections.abc import Callable, Iterator

import msgspec

from tiercast.connection import api_client

FIRST_ATTEMPT_S = 2.0  # so that even a timeout of 0 takes a free lock
LAST_RESPONSE_S = 0.3  # for the response to a long poll that ends at the timeout
LEAVE_S = 0.5  # for leaving a lock's queue after giving up


def limit_s(timeout_s: float | None) -> float:
    """Return the time after which the requests of a call with this timeout are cut off."""
    return math.inf if timeout_s is None else max(timeout_s + LAST_RESPONSE_S, FIRST_ATTEMPT_S)


class LimitedClient:
    """An API client whose requests fail once the clock `now` has reached `deadline`."""

    def __init__(self, client: api_client.Client, now: Callable[[], float], deadline: float) -> None:
        self._client, self._now, self.deadline = client, now, deadline

    @property
    def place(self) -> str:
        return self._client.place

    def call(self, ask: api_client.Ask) -> api_client.Answer:
        return self._client.call(msgspec.structs.replace(ask, limit_s=self.deadline - self._now()))

    def follow(self, ask: api_client.Ask) -> Iterator[bytes]:
        return self._client.follow(ask)
