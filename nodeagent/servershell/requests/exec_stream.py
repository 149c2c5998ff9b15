"""Buffers the output and the input of a session that reads and writes descriptors: a command or a connection.

Invariants:

- Both buffers are bounded. When one is full, its writer waits.
- Data is addressed by offset, so a repeated order loses and repeats nothing.
- The input is closed only when its sender has ended it, so a reader never takes an interrupted input for a whole one.
"""

import os
from collections.abc import Callable

import anyio

from tiercast.api import exec_messages
from tiercast_core.propagation.protocol import exec_orders

READ_BYTES = 64 * 1024
BUFFER_BYTES = 256 * 1024  # several of the coordinator's largest pieces
ON_REQUEST = "on request"
"""Why a session was stopped, if its caller has requested that or has gone away."""


class Stream:
    """The part of a session that the coordinator's orders read and write."""

    def __init__(self) -> None:
        self.outcome: exec_messages.Outcome | None = None
        self._output, self._confirmed = bytearray(), 0
        self._input, self._accepted, self._has_input_ended = bytearray(), 0, False
        self._scope, self._stop_reason = anyio.CancelScope(), ""
        self._changed = anyio.Event()
        self._is_half_closed = self._has_update = False

    def stop(self, reason: str) -> None:
        self._stop_reason = self._stop_reason or reason
        self._scope.cancel()

    async def read(self, offset: int, max_bytes: int, wait_s: float) -> exec_messages.OutputChunk:
        """Forget the output before `offset`, and return what follows. Wait up to `wait_s` for output or, if
        `max_bytes` is 0, for the outcome.
        """
        if self._confirmed < offset <= self._size:
            del self._output[: offset - self._confirmed]
            self._confirmed = offset
            self._notify()
        with anyio.move_on_after(wait_s):
            await self._wait_until(
                lambda: self.outcome is not None or self._has_update or bool(max_bytes and self._output)
            )
        self._has_update = False
        data = bytes(self._output[:max_bytes]) if offset == self._confirmed else b""
        return exec_messages.OutputChunk(data, self._size, self.outcome, self._is_half_closed)

    async def write(self, order: exec_orders.Write) -> exec_messages.InputStatus:
        """Accept as much new input as fits into the buffer, and wait up to `wait_s` for further space."""
        if order.offset <= self._accepted and not self._is_closed:
            data = order.data[self._accepted - order.offset :][: BUFFER_BYTES - len(self._input)]
            self._input += data
            self._accepted += len(data)
            self._has_input_ended = order.is_last and self._accepted == order.offset + len(order.data)
            self._notify()
        with anyio.move_on_after(order.wait_s):
            await self._wait_until(lambda: self._is_closed or len(self._input) < BUFFER_BYTES)
        return exec_messages.InputStatus(self._accepted, BUFFER_BYTES - len(self._input), self._is_closed)

    @property
    def _is_closed(self) -> bool:
        return self._has_input_ended or self.outcome is not None

    @property
    def _size(self) -> int:
        return self._confirmed + len(self._output)

    async def _wait_for_space(self) -> None:
        await self._wait_until(lambda: len(self._output) < BUFFER_BYTES)

    def _append(self, data: bytes) -> None:
        self._output += data
        self._notify()

    def _end_output(self) -> None:
        self._is_half_closed = self._has_update = True
        self._notify()

    async def _write_input_to(self, descriptor: int) -> None:
        """Write the input to a descriptor, and return when all of it is written. Raises `OSError`."""
        while True:
            await self._wait_until(lambda: bool(self._input) or self._has_input_ended)
            if not self._input:
                return
            await anyio.wait_writable(descriptor)
            try:
                del self._input[: os.write(descriptor, self._input[:READ_BYTES])]
            except BlockingIOError:
                continue
            self._notify()

    def _end(self, outcome: exec_messages.Outcome) -> None:
        self.outcome = outcome
        self._notify()

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._changed.wait()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = anyio.Event()
