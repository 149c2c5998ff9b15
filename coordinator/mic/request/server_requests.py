"""Sends the coordinator's requests to server agents and site relays, and matches the responses to them."""

import itertools
from collections.abc import Callable, Iterable

import anyio

from coordinator import effects, names
from coordinator.propagation import master
from coordinator.propagation.parent import requests

TIMEOUT_S = 10.0  # the API request that waits for the response times out after 30 s


class ServerRequests:
    """The requests to servers and site relays that are waiting for a response."""

    def __init__(
        self, machine: master.Master, clock: effects.Clock, act: Callable[[Iterable[object]], None]
    ) -> None:
        """Create an empty table of pending requests. `machine` produces the messages for each request, and `act`
        sends those messages.
        """
        self._machine, self._clock, self._act = machine, clock, act
        self._numbers = itertools.count(1)
        self._waiting: dict[int, Callable[[str, bytes], None]] = {}

    def __len__(self) -> int:
        return len(self._waiting)

    async def ask(self, server: names.ServerId, verb: str, request: bytes = b"") -> tuple[str, bytes]:
        """Send a request to a server, and return the error code and the data of its response. The code is empty
        on success.
        """
        return await self._send(lambda number, now: self._machine.ask(number, server, verb, request, now))

    async def ask_relay(self, link: names.LinkId, verb: str, request: bytes = b"") -> tuple[str, bytes]:
        """Send a request to a site relay, and return the error code and the data of its response."""
        return await self._send(lambda number, now: self._machine.ask_relay(number, link, verb, now, request))

    async def _send(self, outputs: Callable[[int, float], Iterable[object]]) -> tuple[str, bytes]:
        number, done = next(self._numbers), anyio.Event()
        result: list[tuple[str, bytes]] = []

        def answered(code: str, data: bytes) -> None:
            result.append((code, data))
            done.set()

        self._waiting[number] = answered
        try:
            self._act(outputs(number, self._clock.monotonic()))
            with anyio.move_on_after(TIMEOUT_S):
                await done.wait()
        finally:
            self._waiting.pop(number, None)
        return result[0] if result else (requests.TIMED_OUT, b"")

    def answered(self, number: int, code: str, data: bytes) -> None:
        """Deliver a response to the request that is waiting for it."""
        if (deliver := self._waiting.pop(number, None)) is not None:
            deliver(code, data)
