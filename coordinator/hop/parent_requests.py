"""Lets a process send requests to the coordinator through its state machine's connection, and await each
response.

Invariants: every request completes, because the state machine completes every request (see
`propagation.parent.requests`). A response whose caller has gone is dropped.
"""

import asyncio
from collections.abc import Callable

Send = Callable[[int, str, bytes], None]
"""Makes the state machine send the request (number, verb, data). The resulting `Answered` must be passed to
`Upward.answered`.
"""


class Upward:
    """The requests of one process, inside one running event loop."""

    def __init__(self, send: Send) -> None:
        self._send = send
        self._numbers = 0
        self._waiting: dict[int, asyncio.Future[tuple[str, bytes]]] = {}

    async def ask(self, verb: str, data: bytes) -> tuple[str, bytes]:
        """Send a request and return the response as (code, data). The code is empty on success. If a relay cannot
        reach the coordinator, the response comes from that relay.
        """
        self._numbers += 1
        number = self._numbers
        answer: asyncio.Future[tuple[str, bytes]] = asyncio.get_running_loop().create_future()
        self._waiting[number] = answer
        try:
            self._send(number, verb, data)
            return await answer
        finally:
            del self._waiting[number]

    def answered(self, number: int, code: str, data: bytes) -> None:
        """Deliver the state machine's `Answered` output to the waiting caller."""
        answer = self._waiting.get(number)
        if answer is not None and not answer.done():
            answer.set_result((code, data))
