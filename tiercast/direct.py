"""Finds the coordinators, and keeps the client's direct connections to them.

The threads of a program share one connection, and each event loop has its own. A connection is opened in the
background while requests use HTTPS, so an address that drops packets never costs a call its timeout.
"""

import contextlib
import functools
import math
import os
import select
import ssl
import threading
import time
import weakref
from collections.abc import Callable, Hashable
from typing import Any

from tiercast import direct_connection, errors
from tiercast.api import frames, kv
from tiercast.common import backoff
from tiercast.connection import api_client, connections, contexts, failover, https, key_requests, proxy
from tiercast.connection.portable import ownership, runtimes, threads

CONNECT_S = 2.0  # for each step of opening a connection
DISCOVERY_S = 15.0
CALL_WAIT_S = 0.25  # how long a call waits for a connection that is likely to succeed
STREAM_WAIT_S = 2.0  # the same for a watch, which would otherwise spend a whole long poll on HTTPS
RETRY_S, RETRY_MAX_S = 0.25, 30.0  # between attempts to connect
STABLE_S = 1.0  # the shortest time between two connections
SILENT_RETRY_S = 10.0  # after the second connection that has fallen silent
LASTING_S = 300.0  # the longest such delay; a connection of this age shows that the path works
REFRESH_S, REFRESH_MAX_S = 5.0, 300.0  # between the requests that keep the addresses of the web roles current

_Kind = Callable[[ssl.SSLSocket, str], direct_connection.Connection]


class _Slot:
    """The connection of the threads or of one event loop, and the attempts to open it."""

    def __init__(self, kind: _Kind) -> None:
        self.kind = kind
        self.connection: direct_connection.Connection | None = None
        self.attempt_started_at: float | None = None
        self.next_attempt_at = 0.0
        self.failures = 0
        self.silences = 0
        """How many connections have fallen silent since one has lasted."""
        self.is_outage = False
        """Whether the last attempt failed because the system did not respond over HTTPS either."""
        self.is_closed = False
        self.owner, self.lock = ownership.Owner(), threading.Lock()

    def forget(self, ended: direct_connection.Connection, now: float) -> None:
        """Plan the attempt after a connection has ended. One silence is probably a frozen coordinator. Repeated
        silences suggest a path that drops large packets, so they count as failed attempts.
        """
        self.connection, self.next_attempt_at = None, ended.opened_at + STABLE_S
        self.silences = ended.fell_silent + (self.silences if now - ended.opened_at < LASTING_S else 0)
        if ended.fell_silent and self.silences > 1:
            self.failures += 1
            self.next_attempt_at = now + backoff.delay_s(self.silences - 2, SILENT_RETRY_S, LASTING_S)

    def close(self) -> None:
        self.is_closed = True
        if self.connection is not None:
            self.connection.retire()


class _Use:
    """Marks a thread as busy with a blocking call. A signal handler or a finalizer that interrupts the call must use
    HTTPS, because it would otherwise wait for the call that it has interrupted.
    """

    __slots__ = ("_busy_threads", "_is_outermost", "_thread")

    def __init__(self, busy_threads: set[int]) -> None:
        self._busy_threads, self._thread = busy_threads, threading.get_ident()
        self._is_outermost = self._thread not in busy_threads

    def __enter__(self) -> bool:
        self._busy_threads.add(self._thread)
        return self._is_outermost

    def __exit__(self, *_: object) -> None:
        if self._is_outermost:
            self._busy_threads.discard(self._thread)


class Channel:
    """The direct connections of one client."""

    def __init__(self, system: contexts.Context, client: https.HttpsClient, *, active: bool = True) -> None:
        self._system, self._is_active = system, active
        self.standbys: Channel | None = None
        """The connections to a standby, if the active coordinator has named any that serve reads."""
        self._offered: tuple[kv.Endpoint, ...] = ()
        """The addresses from the latest discovery of the active coordinator, which spare the standbys their own."""
        self.is_old_until = 0.0
        """Until this time, the coordinator is taken to run release 0.13.0, which rejects the field `unless_used`."""
        self._client = client
        self._hosts = [https.parse_address(server)[0] for server in system.servers]
        self._endpoints: tuple[kv.Endpoint, ...] = ()
        self._refresh_at, self._refreshes = math.inf, 0
        self._successor = client.addresses.successor
        self._own_slots = slots = ownership.PerProcess[dict[Hashable, _Slot]](dict, _close_slots)
        self._busy_threads = ownership.PerProcess[set[int]](set)
        weakref.finalize(self, lambda: _close_slots(slots.get()))

    @property
    def _slots(self) -> dict[Hashable, _Slot]:
        return self._own_slots.get()

    def close(self) -> None:
        """Close each connection once it is idle. A later call opens a new one."""
        _close_slots(self._slots)
        if self.standbys is not None:
            self.standbys.close()

    def using(self, runtime: runtimes.Runtime) -> "_Use":
        """Return a context manager that yields whether the caller may use a direct connection."""
        return _Use(self._busy_threads.get() if runtimes.is_blocking(runtime) else set())

    async def connection(self, runtime: runtimes.Runtime, wait_s: float) -> direct_connection.Connection | None:
        """Return the caller's connection, or None if the caller must use HTTPS. Unless the last attempt to connect has
        failed, wait until `wait_s` seconds after the start of the current attempt.
        """
        slot, pause_s = self._slot(runtime), 0.001
        while (connection := slot.connection) is None or not connection.is_usable():
            self._start_attempt(slot, connection)
            started_at = slot.attempt_started_at
            if started_at is None and slot.connection not in {None, connection}:
                continue
            if started_at is None or slot.failures or (left_s := started_at + wait_s - time.monotonic()) <= 0:
                return None
            await runtime.sleep(min(pause_s, left_s))
            pause_s = min(1.5 * pause_s, 0.1)
        self.refresh_if_due()
        return connection

    def _plan_refresh(self, refreshes: int) -> None:
        self._refreshes = refreshes
        self._refresh_at = time.monotonic() + backoff.delay_s(refreshes, REFRESH_S, REFRESH_MAX_S)

    def refresh_if_due(self) -> float:
        """Keep the addresses of the web roles current, and return the seconds until the next call is due.

        Only a web role announces them, so a thread sends an HTTPS request. They change most often just after a new
        coordinator has taken over. The same request lets the client follow its token file.
        """
        if time.monotonic() >= self._refresh_at:
            self._plan_refresh(self._refreshes + 1)
            threads.start_optional("refresh", self._refresh)
        return max(0.0, self._refresh_at - time.monotonic())

    def _refresh(self) -> None:
        with contextlib.suppress(errors.TiercastError):
            _request_endpoints(self._client)

    async def standby(self, runtime: runtimes.Runtime, wait_s: float) -> direct_connection.Connection | None:
        """Return the caller's connection to a standby, or None if it must read from the active coordinator."""
        return None if self.standbys is None else await self.standbys.connection(runtime, wait_s)

    def is_pending(self, runtime: runtimes.Runtime) -> bool:
        """Return whether waiting for a connection is better than using HTTPS: either HTTPS does not work at present, or
        the last connection has only just ended.
        """
        slot = self._slot(runtime)
        return slot.is_outage or (not slot.failures and slot.attempt_started_at is None)

    def _slot(self, runtime: runtimes.Runtime) -> _Slot:
        if runtimes.is_blocking(runtime):
            return self._slots.get(None) or self._slots.setdefault(None, _Slot(direct_connection.ThreadConnection))
        loop, kind = _running_loop()()
        owner = weakref.ref(loop)
        return self._slots.get(owner) or self._slots.setdefault(owner, self._take_orphan() or _Slot(kind))

    def _take_orphan(self) -> _Slot | None:
        """Return the slot of an event loop that has been closed or dropped, so that the next loop needs no new
        connection.
        """
        owner: Any
        for owner in list(self._slots):
            has_ended = owner is not None and ((loop := owner()) is None or loop.is_closed())
            if has_ended and (slot := self._slots.pop(owner, None)):
                if slot.connection is None or slot.connection.is_idle:
                    return slot
                slot.close()
        return None

    def _start_attempt(self, slot: _Slot, ended: direct_connection.Connection | None) -> None:
        """Start opening a connection in a thread, unless an attempt is running or not due yet."""
        if slot.owner.is_inherited:
            return
        with slot.lock:
            now = time.monotonic()
            if slot.connection is not ended or slot.attempt_started_at is not None or slot.is_closed:
                return
            if ended is not None:
                slot.forget(ended, now)
            if now < slot.next_attempt_at:
                return
            slot.attempt_started_at = now
        if not threads.start_optional("connect", functools.partial(self._attempt, slot)):
            slot.attempt_started_at, slot.failures, slot.is_outage = None, slot.failures + 1, False

    def _attempt(self, slot: _Slot) -> None:
        connection, is_outage = None, False
        try:
            if not any(proxy.choose(os.environ, host) for host in self._hosts) and hasattr(select, "poll"):
                is_outage = not self._discover()
                connection = next(filter(None, (self._open(slot.kind, one) for one in self._endpoints)), None)
        finally:
            with slot.lock:
                slot.connection, slot.is_outage = connection, is_outage and connection is None
                delay_s = RETRY_S if is_outage else backoff.delay_s(slot.failures, RETRY_S, RETRY_MAX_S)
                slot.next_attempt_at = time.monotonic() + delay_s
                # After an outage, the next attempt is as likely to succeed as the first one.
                slot.failures = 0 if connection is not None else 1 if is_outage else slot.failures + 1
                slot.attempt_started_at = None
            if slot.is_closed or slot.owner.is_inherited:
                slot.close()

    def _discover(self) -> bool:
        """Update the coordinator's addresses, and return whether the system has responded."""
        if offered := self._offered:
            self._endpoints, self._offered = offered, ()
            return True
        try:
            endpoints = _request_endpoints(self._client)
        except errors.TiercastError as error:
            if api_client.code_of(error) in errors.OUTAGE:
                return False
            endpoints = ()  # the caller's own request will report the error
        if (successor := self._client.addresses.successor) != self._successor:
            self._successor = successor
            for slot in list(self._slots.values()):  # the move would wait for an idle connection of another event loop
                if (connection := slot.connection) is not None:
                    connection.retire()
        if self._is_active and (self._client.addresses.announced or self._client.token.file):
            self._plan_refresh(0)
        usable = [one for one in endpoints if not proxy.choose(os.environ, one.host)]
        self._endpoints = tuple(one for one in usable if one.active == self._is_active)
        if self._is_active and (offered := tuple(one for one in usable if not one.active)):
            standbys = self.standbys or Channel(self._system, self._client, active=False)
            standbys._offered = offered  # noqa: SLF001 an object of this class
            self.standbys = standbys
        return True

    def _open(self, kind: _Kind, endpoint: kv.Endpoint) -> direct_connection.Connection | None:
        link = connections.Connection((endpoint.host, endpoint.port), self._client.tls, {}, frames.PREFACE)
        with contextlib.suppress(OSError, errors.ProtocolError), contextlib.ExitStack() as on_failure:
            runtimes.run(link.open(runtimes.BLOCKING, CONNECT_S))
            on_failure.callback(link.close)
            runtimes.run(link.send(runtimes.BLOCKING, frames.encode(frames.Hello(self._client.token.text)), CONNECT_S))
            parser = frames.Parser(frames.SERVER_FRAMES, frames.HELLO_BYTES)
            while (response := parser.take()) is None:
                if not (data := runtimes.run(link.receive(runtimes.BLOCKING, CONNECT_S))):
                    return None
                parser.feed(data)
            if response == frames.Response(frames.CONNECTION):
                connection = kind(link.tls_socket, link.target)
                connection.late_s = failover.late_s(link.round_trip_s)
                connection.start_search = functools.partial(_start_search, self._client, endpoint)
                on_failure.pop_all()
                return connection
        return None


def _request_endpoints(client: https.HttpsClient) -> tuple[kv.Endpoint, ...]:
    """Return the addresses for direct connections. A client that cannot follow a move of the API gets none, so that it
    stays at the old web role, where the move notices it.
    """
    ask = api_client.Ask(path=f"{key_requests.KV}/endpoints", timeout_s=DISCOVERY_S, patient=False)
    with contextlib.closing(client.copy()) as own:
        answer = own.call(ask)
    return () if client.addresses.is_left_behind else answer.as_(kv.Endpoints).endpoints


def _start_search(client: https.HttpsClient, endpoint: kv.Endpoint, silent: direct_connection.Connection) -> bool:
    return threads.start_optional("search", lambda: silent.end_search(has_successor=_search(client, endpoint, silent)))


def _search(client: https.HttpsClient, endpoint: kv.Endpoint, silent: direct_connection.Connection) -> bool:
    """Return whether the active coordinator is at another address than a silent connection. It can then take over the
    requests, also those of a standby.
    """
    owner = ownership.Owner()
    while silent.is_silent and not owner.is_inherited:
        try:
            active = [one for one in _request_endpoints(client) if one.active]
        except errors.TiercastError as error:
            if api_client.code_of(error) not in errors.OUTAGE:
                break
            time.sleep(RETRY_S)
        else:
            return bool(active) and endpoint not in active and silent.is_silent
    return False


@functools.cache
def _running_loop() -> Callable[[], tuple[Hashable, _Kind]]:
    """Return a function that gives the running loop and its kind of connection. A blocking program never imports
    asyncio.
    """
    from tiercast import direct_loop  # noqa: PLC0415 as above

    return direct_loop.identify_loop


def _close_slots(slots: dict[Hashable, _Slot]) -> None:
    with contextlib.suppress(KeyError):
        while True:
            slots.popitem()[1].close()
