"""Lets a process send requests to the coordinator through its state machine's connection, and await each response.

Invariants:

- Every request completes, because the state machine guarantees a result (see `propagation.parent.requests`).
- If a caller has stopped waiting, the response to its request is dropped.
"""

import asyncio
from collections.abc import Callable

from tiercast_core.propagation.parent import requests

Send = Callable[[int, str, bytes], None]
"""Makes the state machine send the request (number, verb, data). The resulting `Answered` must be passed to
`PendingRequests.on_response`.
"""


class PendingRequests:
    """Sends the requests of one process to the coordinator, and passes each response to the waiting caller. It must
    be used within one event loop.
    """

    def __init__(self, send: Send) -> None:
        self._send = send
        self._numbers = 0
        self._waiting: dict[int, tuple[asyncio.Future[tuple[str, bytes]], Callable[[], None]]] = {}

    async def ask(self, verb: str, data: bytes, on_done: Callable[[], None] = lambda: None) -> tuple[str, bytes]:
        """Send a request to the coordinator, and return the response as (code, data). The code is empty on success.
        If a site relay on the route cannot reach the coordinator, the response comes from that relay instead.

        `on_done` is called when the request has finished, even if the caller has stopped waiting.
        """
        return await self.ask_through(self._send, verb, data, on_done)

    async def ask_through(
        self, send: Send, verb: str, data: bytes, on_done: Callable[[], None] = lambda: None
    ) -> tuple[str, bytes]:
        """Like `ask`, for a request that `send` passes to the same state machine with another destination."""
        self._numbers += 1
        number = self._numbers
        answer: asyncio.Future[tuple[str, bytes]] = asyncio.get_running_loop().create_future()
        self._waiting[number] = answer, on_done
        send(number, verb, data)
        return await answer

    def on_response(self, number: int, code: str, data: bytes) -> None:
        """Deliver a response, which the state machine reported as `Answered`, to the caller that waits for request
        `number`.
        """
        if number in self._waiting:
            answer, on_done = self._waiting.pop(number)
            on_done()
            if not answer.done():
                answer.set_result((code, data))

    def fail_all(self) -> None:
        """Fail all pending requests, because their state machine has been discarded."""
        for number in tuple(self._waiting):
            self.on_response(number, requests.LOST, b"")
