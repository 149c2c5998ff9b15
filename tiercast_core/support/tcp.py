"""Opens and accepts TCP connections.

`connect` notices within a second when a network outage ends. The kernel alone would be slower: it retransmits a
lost SYN after 1 s, and then only after 3 s and 7 s. `connect` covers these gaps with a second connection attempt.

`Acceptor` replaces asyncio's `sock_accept`. That function loses a connection if the connection arrives while the
call is being cancelled.
"""

import asyncio  # noqa: TID251 the sockets of hop, api and store are asyncio's
import fcntl
import os
import socket
import struct
import termios
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

FIRST_S: Final = 1.0
RETRY_S: Final = 0.1  # out of descriptors or memory, until a connection is closed
DELIVERY_PAUSE_S: Final = 0.02  # between two calls of `has_unacknowledged_data`, for which the kernel has no event
_TCP_NOTSENT_LOWAT: Final = 25  # from <linux/tcp.h>; the `socket` module of a release's Python lacks it
_LAST_DATA_RECV: Final = struct.Struct("52xI")  # milliseconds, in `struct tcp_info` of Linux
_ROUND_TRIP: Final = struct.Struct("68xI")  # microseconds, in the same structure
_TRANSFERRED: Final = struct.Struct("120xQQ")  # the acknowledged and the received bytes, likewise


async def connect(host: str, port: int, local_address: str | None = None) -> socket.socket:
    """Return a connected socket whose source address is `local_address`. The caller sets the timeout. Raises
    `OSError` on failure.
    """
    loop = asyncio.get_running_loop()
    addresses = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    try:
        async with asyncio.timeout(FIRST_S):
            return await _connect_first(addresses, local_address)
    except TimeoutError:
        return await _connect_first(addresses, local_address)


async def _connect_first(addresses: Sequence[tuple[Any, ...]], local_address: str | None) -> socket.socket:
    """Connect to the first of these addresses that responds."""
    problem: OSError = OSError("the host name does not resolve to an address")
    for family, kind, protocol, _name, address in addresses:
        connection = socket.socket(family, kind, protocol)
        try:
            connection.setblocking(False)
            if local_address is not None:
                connection.bind((local_address, 0))
            await _connect_socket(connection, address)
        except OSError as error:
            connection.close()
            problem = error
        except BaseException:
            connection.close()
            raise
        else:
            return connection
    raise problem


async def _connect_socket(connection: socket.socket, address: tuple[Any, ...]) -> None:
    """Connect a non-blocking socket to a resolved address. uvloop's `sock_connect` would resolve the address again in
    its thread pool, and would wait there behind the lookups that hang during an outage of DNS.
    """
    try:
        connection.connect(address)
    except BlockingIOError:
        loop, ready = asyncio.get_running_loop(), asyncio.Event()
        loop.add_writer(connection.fileno(), ready.set)
        try:
            await ready.wait()
        finally:
            loop.remove_writer(connection.fileno())
        if code := connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, os.strerror(code)) from None


async def peek(connected: socket.socket, size: int) -> bytes:
    """Wait until `size` bytes have arrived (SO_RCVLOWAT) or the connection ends. Return the received bytes without
    consuming them.
    """
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)
    loop.add_reader(connected.fileno(), ready.set)
    try:
        await ready.wait()
        return connected.recv(size, socket.MSG_PEEK)
    finally:
        loop.remove_reader(connected.fileno())
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)


def limit_unsent(connected: socket.socket, size_bytes: int) -> None:
    """Keep about `size_bytes` of unsent data in the kernel at most, so that urgent data does not queue behind it. Data
    in transit does not count, so the throughput stays the same. Raises `OSError` on failure.
    """
    connected.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, size_bytes)


def has_unacknowledged_data(connected: socket.socket) -> bool:
    """Return whether the peer may still receive data that it has not acknowledged. A reset would discard that data."""
    try:
        connected.getpeername()
        return any(fcntl.ioctl(connected, termios.TIOCOUTQ, bytes(4)))
    except OSError:  # the connection has ended
        return False


def idle_s(connected: socket.socket) -> float:
    """Return the seconds since the kernel last received data on a connection, including any time before the
    connection was accepted. Raises `OSError` on failure.
    """
    return _read_tcp_info(connected, _LAST_DATA_RECV)[0] / 1000


def round_trip_s(connected: socket.socket) -> float:
    """Return the kernel's estimate of a connection's round-trip time. Raises `OSError` on failure."""
    return _read_tcp_info(connected, _ROUND_TRIP)[0] / 1e6


def _read_tcp_info(connected: socket.socket, fields: struct.Struct) -> tuple[int, ...]:
    """Read fields of `struct tcp_info`. A field is 0 if the system omits it, as qemu-user does."""
    tcp_info = connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, fields.size)
    return fields.unpack(tcp_info.ljust(fields.size, b"\0"))


class Acceptor:
    """Accepts connections on a listening socket and passes each one to a callback. Create it inside the running
    event loop.
    """

    def __init__(self, listener: socket.socket, take: Callable[[socket.socket, str], None]) -> None:
        """Start accepting connections on `listener`. `take` is called with each new connection and the peer's
        address, and is responsible for closing the connection.
        """
        listener.setblocking(False)
        self._listener = listener
        self._take = take
        self._loop = asyncio.get_running_loop()
        self._pause: asyncio.TimerHandle | None = None
        self._loop.add_reader(listener, self._on_readable)

    def close(self) -> None:
        """Stop accepting connections. The listening socket stays open, and a second call has no effect."""
        if self._pause is not None:
            self._pause.cancel()
        if self._listener.fileno() >= 0:
            self._loop.remove_reader(self._listener)

    def _on_readable(self) -> None:
        self._pause = None
        try:
            connected, address = self._listener.accept()
        except BlockingIOError, InterruptedError, ConnectionAbortedError:
            return
        except OSError:
            self._loop.remove_reader(self._listener)
            self._pause = self._loop.call_later(RETRY_S, self._resume)
            return
        connected.setblocking(False)
        self._take(connected, str(address[0]))

    def _resume(self) -> None:
        self._loop.add_reader(self._listener, self._on_readable)


async def race_connections(
    attempts: Sequence[tuple[float, Callable[[], Awaitable[socket.socket]]]],
) -> tuple[int, socket.socket]:
    """Overlap connection attempts as in RFC 8305, and return the index and the socket of the first that succeeds.

    Each attempt comes with the time that it leaves to the earlier ones. It starts sooner if one of them fails. If all
    fail, the error of the last attempt is raised.
    """
    tasks: list[asyncio.Future[socket.socket]] = []
    winner: asyncio.Future[socket.socket] | None = None
    try:
        while winner is None:
            if len(tasks) < len(attempts):
                tasks.append(asyncio.ensure_future(attempts[len(tasks)][1]()))
            elif all(task.done() for task in tasks):
                return len(tasks) - 1, tasks[-1].result()
            delay_s = attempts[len(tasks)][0] if len(tasks) < len(attempts) else None
            pending = [task for task in tasks if not task.done()]
            await asyncio.wait(pending, timeout=delay_s, return_when=asyncio.FIRST_COMPLETED)
            winner = next((task for task in tasks if task.done() and task.exception() is None), None)
        return tasks.index(winner), winner.result()
    finally:
        for task in tasks:
            if task is not winner:
                task.cancel()
                task.add_done_callback(_close_losing_attempt)


def _close_losing_attempt(attempt: asyncio.Future[socket.socket]) -> None:
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result().close()


def transferred_bytes(connected: socket.socket) -> tuple[int, int]:
    """Return how many bytes a TCP connection has delivered to its peer, and how many it has received."""
    try:
        delivered, received = _read_tcp_info(connected, _TRANSFERRED)
    except OSError:  # the connection has just closed
        return 0, 0
    return delivered, received
