"""A direct connection for the tasks of one asyncio event loop.

The loop knows the socket only while a task is waiting. An idle connection can therefore be closed from any thread, and
can outlive its loop.
"""

import asyncio
import functools
import math
import ssl
import time

from tiercast import direct_connection
from tiercast.connection import failover

COMBINED = 8  # requests in one write, so that the coordinator starts while the program prepares further ones
TIMER_S = 2 * direct_connection.CHECK_S  # a wait gets its timer only this long before its end, so most need none


class LoopConnection(direct_connection.Connection):
    """A connection whose callers all run in one event loop at a time."""

    def __init__(self, connected: ssl.SSLSocket, url: str) -> None:
        super().__init__(connected, url)
        self._descriptor = connected.fileno()
        self._waiters = self._combined = 0
        self._loop: asyncio.AbstractEventLoop | None = None
        """The loop in which the socket is registered."""
        self._deadlines: dict[asyncio.Future[None], float] = {}
        """The ends of the waits that have no timer yet."""
        self._check: asyncio.TimerHandle | None = None
        self._is_flush_scheduled = self._waits_for_space = self._is_resting = False

    async def _wait(self, exchange: direct_connection.Exchange, timeout_s: float) -> None:
        loop = asyncio.get_running_loop()
        woken: asyncio.Future[None] = asyncio.Future(loop=loop)
        exchange.wake = wake = functools.partial(_resolve, woken)
        # The loop reports sockets before timers, so a response that arrived while the loop was busy still counts.
        timer = loop.call_later(timeout_s, wake) if timeout_s < TIMER_S else None
        if TIMER_S <= timeout_s < math.inf:
            self._deadlines[woken] = time.monotonic() + timeout_s
        self._waiters += 1
        try:
            if self._loop is None:
                self._loop = loop
                loop.add_reader(self._descriptor, self._on_ready)
                self._plan_check(loop)
                self._follow_unsent()
            elif self._is_resting and exchange.number == self._last_call:
                self._plan_check(loop)
            await woken
        finally:
            exchange.wake = None
            self._waiters -= 1
            self._deadlines.pop(woken, None)
            if timer is not None:
                timer.cancel()
            if not self._waiters:
                self._unregister()

    def _on_ready(self) -> None:
        self._is_flush_scheduled, self._combined = False, 0
        if self._loop is not None:
            self._with_lock(self._transfer)
            self._follow_unsent()

    def _plan_check(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._check is not None:
            self._check.cancel()
        delay_s = self._next_check_s(direct_connection.CHECK_S)
        self._check, self._is_resting = loop.call_later(delay_s, self._on_check), delay_s > failover.LATE_S

    def _on_check(self) -> None:
        self._with_lock(self._transfer_and_check)
        if self._loop is not None:
            self._plan_check(self._loop)
        now = time.monotonic()
        for woken in [one for one, deadline in self._deadlines.items() if deadline - now < TIMER_S]:
            woken.get_loop().call_later(self._deadlines.pop(woken) - now, _resolve, woken)

    def _flush(self) -> None:
        """Send at once if no other task is waiting. Otherwise, combine the requests of this iteration of the loop."""
        self._combined += 1
        if self._loop is None or not self._combined % COMBINED:
            self._write()
        if self._loop is not None and not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._on_ready)

    def _follow_unsent(self) -> None:
        if self._loop is not None and bool(self._unsent) != self._waits_for_space:
            self._waits_for_space = bool(self._unsent)
            if self._waits_for_space:
                self._loop.add_writer(self._descriptor, self._on_ready)
            else:
                self._loop.remove_writer(self._descriptor)

    def _unregister(self) -> None:
        loop, self._loop = self._loop, None
        check, self._check = self._check, None  # the timer would keep its loop alive
        if loop is not None and not loop.is_closed() and not self._owner.is_inherited:
            assert check is not None
            check.cancel()
            loop.remove_reader(self._descriptor)
            if self._waits_for_space:
                loop.remove_writer(self._descriptor)
        self._is_flush_scheduled = self._waits_for_space = False

    def _release(self) -> None:
        self._unregister()
        self._close_sockets()


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def identify_loop() -> tuple[asyncio.AbstractEventLoop, type[LoopConnection]]:
    return asyncio.get_running_loop(), LoopConnection
