"""The client's end of a direct connection, which carries many requests at the same time.

A connection has no thread of its own. One of the callers that are waiting reads the socket for all of them, so a lone
caller gets its response without a switch of threads.

Invariants:

- Once a connection has failed, every unfinished request on it raises `OSError`.
- A slow coordinator keeps its connection. Brief silence only makes the client look for a successor.
- A forked child touches neither the socket nor the lock of its parent's connection.
"""

import abc
import collections
import contextlib
import functools
import itertools
import math
import select
import socket
import ssl
import threading
import time
from collections.abc import Callable
from typing import TypeVarTuple

from tiercast import direct_requests, errors
from tiercast.api import base, frames
from tiercast.connection import connections, failover
from tiercast.connection.portable import ownership, runtimes

CHECK_S = 1.0  # between the checks of an event loop, and of a thread that leaves the reading to another
PING_S = 2.5  # of silence before a ping, and again before the coordinator counts as frozen
SEARCH_CHECK_S = 0.025  # how often a waiting caller checks whether a successor has been found
FRESH_S = 0.002  # after a response, the connection is used again without a check for its end
_RECORDS = 64  # read at a time, so that an event loop can run its other tasks
_BACKLOG_RECORDS = frames.WINDOW_BYTES // 64  # enough for a stream's whole window of the smallest batches
_RECORD_BYTES = 16 * 1024

_WAITS = frozenset({frames.STREAM, frames.TURN, base.Verb.KV_WATCH.value})

_Arguments = TypeVarTuple("_Arguments")


class Exchange:
    """One request with the responses that its caller has not read yet."""

    __slots__ = (
        "consumed_bytes",
        "is_finished",
        "is_interrupted",
        "is_stream",
        "number",
        "on_refusal",
        "responses",
        "wake",
    )

    def __init__(self, number: int) -> None:
        self.number = number
        self.responses: collections.deque[frames.Response] = collections.deque()
        self.wake: Callable[[], object] | None = None
        self.on_refusal: Callable[[], None] | None = None
        self.consumed_bytes = 0
        self.is_finished = self.is_stream = self.is_interrupted = False


class Connection(abc.ABC):
    """The part of a connection that does not depend on how its callers wait."""

    def __init__(self, connected: ssl.SSLSocket, url: str) -> None:
        self.url = url
        self.opened_at = self._received_at = time.monotonic()
        self._progressed_at = -math.inf
        """When a part of a large frame last arrived at either end."""
        self.failure: str = ""
        self.fell_silent = False
        """Whether the connection has failed because a ping was not answered."""
        self._socket = connected
        self._owner = ownership.Owner()
        self._lock = threading.Lock()
        poller = select.poll()
        poller.register(connected, select.POLLIN)
        self._has_input = poller.poll
        self._parser = frames.Parser(frames.SERVER_FRAMES, frames.RESPONSE_BYTES)
        self._unsent = bytearray()
        self._exchanges: dict[int, Exchange] = {}
        self._deferred: collections.deque[Callable[[], None]] = collections.deque()
        self._numbers = itertools.count(1)
        self._pinged_at: float | None = None
        self._is_retired = False
        self._last_call = 0
        """The number of the latest request that expects a prompt response."""
        self.late_s = failover.LATE_S
        """The silence before a call sends a ping, and again before `start_search` is called."""
        self.start_search: Callable[[Connection], bool] = lambda _connection: False
        """Starts looking for a successor, and returns whether `end_search` will be called."""
        self._search_at = -math.inf
        """The earliest time for the next search, which is infinite during a search."""
        self._has_successor = False

    @property
    def is_silent(self) -> bool:
        """Whether a caller is waiting while a ping is unanswered."""
        return self._pinged_at is not None and bool(self._exchanges) and not self.failure

    def end_search(self, *, has_successor: bool) -> None:
        """Report the result of a search, from any thread. The callers give up a connection that has a successor."""
        if has_successor:
            self._has_successor = True
        else:
            self._search_at = time.monotonic() + PING_S  # so that searches add little to an overload

    def _next_check_s(self, idle_s: float) -> float:
        if self._pinged_at is not None and self._search_at == math.inf:
            return SEARCH_CHECK_S
        is_expecting = self._pinged_at is not None or self._last_call in self._exchanges
        return min(failover.LATE_S, CHECK_S) if is_expecting else idle_s

    @property
    def is_idle(self) -> bool:
        return not self._exchanges

    def is_usable(self) -> bool:
        """Return whether a new request may be sent. An idle connection is first checked for its end."""
        if self.failure or self._is_retired:
            return False
        if ownership.is_foreign(self._socket):
            self.failure = "the connection's file descriptor was closed"
            self._close_sockets()
        elif not self._exchanges and time.monotonic() - self._received_at > FRESH_S:
            self._with_lock(self._transfer_if_idle)
        return not self.failure

    def start(self, request: direct_requests.Request) -> Exchange:
        """Send a request. The caller must pass the result to `finish`."""
        exchange = Exchange(next(self._numbers))
        frame = frames.Request(exchange.number, request.verb, request.body, request.request_id, request.takes_msgpack)
        self._with_lock(self._register, exchange, frame)
        return exchange

    def report(self, stream: Exchange, body: bytes, on_refusal: Callable[[], None], *, may_wait: bool) -> None:
        """Send a report without waiting. While `stream` lasts, the reader calls `on_refusal`, with the lock held, for
        each error that no caller waits for. With `may_wait`, the report leaves with the next ping at the latest.
        """
        stream.on_refusal = on_refusal
        frame = frames.Request(next(self._numbers), frames.REPORT, body, "")
        self._with_lock(self._enqueue if may_wait else self._send, frame)

    async def receive(
        self,
        exchange: Exchange,
        timeout_s: float = math.inf,
        *,
        extend: bool = False,
        runtime: runtimes.Runtime = runtimes.BLOCKING,
    ) -> frames.Response:
        """Return the next response to a request. Raises `OSError` if the connection fails or the time is up.

        With `extend`, the time starts again whenever a part of a large frame arrives, so a slow line is no failure.
        The limit of `runtime` applies in any case.
        """
        if exchange.is_stream and ownership.is_foreign(self._socket):  # the program has run since the last response
            raise ConnectionError(self.failure or "the connection belongs to another process")
        left_s, interrupt = timeout_s, functools.partial(self._interrupt, exchange)
        while not exchange.responses and not self.failure:
            await self._wait(exchange, step_s := runtimes.allow_wait(runtime, left_s, interrupt))
            if exchange.is_interrupted and not exchange.responses:
                raise runtimes.Interrupted
            if not exchange.responses and runtimes.time_left_s(runtime) <= 0:
                self.retire()  # calls with short limits would never wait long enough to notice a frozen coordinator
            if step_s < left_s:
                left_s -= step_s
                continue
            if exchange.responses or not extend:
                break
            if (left_s := self._progressed_at + timeout_s - time.monotonic()) <= 0:
                break
        if not exchange.responses:
            raise ConnectionError(self.failure) if self.failure else TimeoutError("timed out")
        response = exchange.responses.popleft()
        if response.more:
            exchange.is_stream = True
            self._report_consumed(exchange, len(response.body))
        return response

    def receive_backlog(self, exchange: Exchange) -> list[frames.Response]:
        """Return the further responses of a stream that have already arrived, except one that ends the stream."""
        self._with_lock(self._transfer, _BACKLOG_RECORDS)
        backlog = []
        while exchange.responses and exchange.responses[0].more:
            backlog.append(exchange.responses.popleft())
        self._report_consumed(exchange, sum(len(response.body) for response in backlog))
        return backlog

    def _report_consumed(self, exchange: Exchange, size_bytes: int) -> None:
        exchange.consumed_bytes += size_bytes
        if exchange.consumed_bytes >= frames.WINDOW_BYTES // 2:
            self._with_lock(self._send, frames.Consumed(exchange.number, exchange.consumed_bytes))
            exchange.consumed_bytes = 0

    def finish(self, exchange: Exchange) -> None:
        """Forget a request, and cancel it if it is unfinished. This never waits, so a finalizer may call it."""
        if exchange.is_finished:
            self._exchanges.pop(exchange.number, None)
            if not self._is_retired:  # checked afterwards, so that `retire` or this call sees an idle connection
                return
        self._defer(self._forget, exchange)

    def _interrupt(self, exchange: Exchange) -> None:
        exchange.is_interrupted = True
        self._defer(self._wake, exchange)

    def _defer(self, action: Callable[[Exchange], None], exchange: Exchange) -> None:
        if not self._owner.is_inherited:
            self._deferred.append(functools.partial(action, exchange))
            self._clean_up()

    def retire(self) -> None:
        """Close the connection as soon as it has no unfinished request. This never waits either."""
        self._is_retired = True
        if self._owner.is_inherited:
            self._close_sockets()
        else:
            self._clean_up()

    def _clean_up(self) -> None:
        """Do the deferred work and that of `retire`. If the lock is taken, its holder does that work afterwards."""
        while self._deferred or (self._is_retired and not self._exchanges and not self.failure):
            if not self._lock.acquire(blocking=False):
                return
            try:
                while self._deferred:
                    self._deferred.popleft()()
                if self._is_retired and not self._exchanges:
                    self._fail("the client was closed")
            finally:
                self._lock.release()

    def _wake(self, exchange: Exchange) -> None:
        if exchange.wake is not None and not ownership.is_foreign(self._socket):
            exchange.wake()

    def _forget(self, exchange: Exchange) -> None:
        is_open = self._exchanges.pop(exchange.number, None) and not exchange.is_finished
        if is_open and not self.failure and not ownership.is_foreign(self._socket):
            self._unsent += frames.encode(frames.Cancel(exchange.number))
            with contextlib.suppress(OSError):  # the next reader notices the failure
                self._write()

    def _with_lock(self, action: Callable[[*_Arguments], None], *arguments: *_Arguments) -> None:
        """Run an action. An interruption, such as Ctrl-C, may lose a part of a frame, and so ends the connection."""
        if self._owner.is_inherited:  # under gevent, a waiting call survives a fork
            self.failure = "the connection belongs to another process"
            return
        with self._lock:
            try:
                action(*arguments)
            except (OSError, errors.ProtocolError) as error:
                self._fail(
                    error.message if isinstance(error, errors.ProtocolError) else connections.failure_reason(error)
                )
            except BaseException:
                self._fail("a call was interrupted")
                raise
        if self._deferred or self._is_retired:
            self._clean_up()

    # --- with the lock held -------------------------------------------------------------------------------------------

    def _register(self, exchange: Exchange, request: frames.Request) -> None:
        if not self._exchanges:
            self._received_at, self._pinged_at = time.monotonic(), None
        self._exchanges[exchange.number] = exchange
        if request.verb not in _WAITS:
            self._last_call = exchange.number
        self._send(request)

    def _transfer_if_idle(self) -> None:
        if not self._exchanges and not self.failure and self._has_input(0):
            self._transfer()

    def _enqueue(self, frame: frames.FromClient) -> None:
        self._unsent += frames.encode(frame)

    def _send(self, frame: frames.FromClient) -> None:
        if not self.failure:
            self._enqueue(frame)
            self._flush()

    def _write(self) -> None:
        try:
            while self._unsent:
                del self._unsent[: self._socket.send(self._unsent[:_RECORD_BYTES])]
        except (ssl.SSLWantWriteError, ssl.SSLWantReadError):
            pass

    def _transfer(self, records: int = 0) -> None:
        """Deliver the responses that have arrived, and send what the socket accepts. With `records`, read until the
        socket is empty or that many TLS records have been read.
        """
        if self.failure:
            return
        for _ in range(records or _RECORDS):
            try:
                data = self._socket.recv(_RECORD_BYTES)
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
                break
            if not data:
                raise ConnectionError("the server closed the connection")
            self._received_at, self._pinged_at = time.monotonic(), None
            self._parser.feed(data)
            while (frame := self._parser.take()) is not None:
                if isinstance(frame, frames.Response):
                    self._deliver(frame)
                elif frame.is_receipt:
                    self._progressed_at = self._received_at
            if self._parser:
                self._progressed_at = self._received_at
            elif not records and len(self._exchanges) == 1 and len(data) < _RECORD_BYTES:
                break  # probably nothing follows, and the next wait would report it
        self._write()

    def _deliver(self, response: frames.Response) -> None:
        if response.number == frames.CONNECTION:
            raise ConnectionError(f"the server closed the connection with the error {response.code}")
        if (exchange := self._exchanges.get(response.number)) is not None:
            exchange.is_finished = not response.more
            exchange.responses.append(response)
            if exchange.wake is not None:
                exchange.wake()
        elif response.code:
            for on_refusal in filter(None, [one.on_refusal for one in list(self._exchanges.values())]):
                on_refusal()

    def _transfer_and_check(self) -> None:
        """Also detect a frozen coordinator, whose kernel still acknowledges packets."""
        self._transfer()
        now = time.monotonic()
        if self._has_successor:
            raise ConnectionError("another coordinator has taken over")
        if self._pinged_at is None:
            silent_s = now - self._received_at
            if silent_s > PING_S or (silent_s >= self.late_s and self._last_call in self._exchanges):
                self._pinged_at = now
                self._send(frames.Ping())
        elif now - max(self._pinged_at, self._received_at + PING_S) > PING_S:
            self.fell_silent = True
            raise TimeoutError("timed out")
        elif now >= max(self._pinged_at + self.late_s, self._search_at):
            self._search_at = math.inf
            if not self.start_search(self):
                self.end_search(has_successor=False)

    def _fail(self, reason: str) -> None:
        if not self.failure:
            self.failure = reason
            self._unsent = bytearray()
            for exchange in list(self._exchanges.values()):
                if exchange.wake is not None:
                    exchange.wake()
            self._release()

    def _close_sockets(self) -> None:
        ownership.close(self._socket)

    # --- for each kind of caller --------------------------------------------------------------------------------------

    @abc.abstractmethod
    async def _wait(self, exchange: Exchange, timeout_s: float) -> None:
        """Wait until the request has a response, the connection has failed or the time is up."""

    @abc.abstractmethod
    def _flush(self) -> None:
        """Start sending the unsent frames."""

    @abc.abstractmethod
    def _release(self) -> None:
        """Close the sockets once nobody waits for them."""


class ThreadConnection(Connection):
    """A connection for blocking callers in any number of threads."""

    def __init__(self, connected: ssl.SSLSocket, url: str) -> None:
        super().__init__(connected, url)
        self._alarm, self._trigger = map(ownership.register, socket.socketpair())
        """A pair of sockets with which other threads interrupt the reader's wait."""
        self._alarm.settimeout(0)
        self._trigger.settimeout(0)
        self._poller = select.poll()
        self._poller.register(connected, select.POLLIN)
        self._poller.register(self._alarm, select.POLLIN)
        self._reader: Exchange | None = None
        """The request whose caller waits for the socket."""
        self._reading_thread = 0
        self._sleepers: dict[Exchange, None] = {}

    async def _wait(self, exchange: Exchange, timeout_s: float) -> None:
        deadline = time.monotonic() + timeout_s
        try:
            while (left_s := deadline - time.monotonic()) > 0 and self._wait_once(exchange, left_s):
                pass
        finally:
            self._with_lock(self._stop_waiting, exchange)

    def _stop_waiting(self, exchange: Exchange) -> None:
        exchange.wake = None
        self._sleepers.pop(exchange, None)
        if self._reader is exchange:
            self._reader = None
        if self.failure:
            self._release()
        elif self._reader is None and self._sleepers:
            successor = next(iter(self._sleepers))
            assert successor.wake is not None
            successor.wake()

    def _wait_once(self, exchange: Exchange, timeout_s: float) -> bool:
        """Wait for the socket, or sleep while another thread does, and return whether to go on. A sleeper whose time is
        up reads the socket too, because a signal handler may be keeping the reader busy.
        """
        woken = None
        with self._lock:
            if exchange.responses or self.failure or exchange.is_interrupted:
                return False
            if self._reader is None or self._reader is exchange:
                self._reader, self._reading_thread = exchange, threading.get_ident()
                self._sleepers.pop(exchange, None)
                exchange.wake = self._interrupt_reader
            else:
                (woken := threading.Lock()).acquire()  # unlike an `Event`, it is safe in a signal handler
                self._sleepers[exchange], exchange.wake = None, functools.partial(_release_once, woken)
        self._clean_up()
        if woken is None:
            check_s = self._next_check_s(self._received_at + PING_S - time.monotonic())
            self._poller.modify(self._socket, select.POLLIN | (select.POLLOUT if self._unsent else 0))
            ready = self._poller.poll(1000 * max(0.0, min(timeout_s, check_s)))
            if (self._alarm.fileno(), select.POLLIN) in ready and not self._owner.is_inherited:
                self._alarm.recv(4096)
        else:
            check_s = self._next_check_s(CHECK_S) if exchange.number == self._last_call else CHECK_S
            if woken.acquire(timeout=min(timeout_s, check_s)):
                return True
        self._with_lock(self._transfer_and_check)
        return not exchange.responses

    def _wake(self, exchange: Exchange) -> None:
        self._reading_thread = 0  # a signal handler runs in the reader's thread, which then resumes its wait
        super()._wake(exchange)

    def _interrupt_reader(self) -> None:
        if self._reader is not None and self._reading_thread != threading.get_ident():
            with contextlib.suppress(BlockingIOError):
                self._trigger.send(b"\0")

    def _flush(self) -> None:
        self._write()
        if self._unsent:
            self._interrupt_reader()

    def _release(self) -> None:
        if self._reader is None:
            self._close_sockets()

    def _close_sockets(self) -> None:
        for connected in (self._socket, self._alarm, self._trigger):
            ownership.close(connected)


def _release_once(lock: "threading.Lock") -> None:
    if lock.locked():
        lock.release()
