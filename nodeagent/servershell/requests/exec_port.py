"""Carries one connection of `tiercast port-forward` to a port of this server.

Invariants:

- The connection is made from the address that it goes to, so it cannot leave this machine.
- The end of one direction does not cut the other.
"""

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Iterable

import anyio

from nodeagent.servershell.requests import exec_stream
from tiercast import errors
from tiercast.api import exec_messages
from tiercast.common import limits, redaction
from tiercast_core.support import tcp

CONNECT_S = 2.0  # per address; on the same machine, only a full backlog or a firewall takes longer
DELIVER_S = limits.EXEC_SILENT_S / 2  # the coordinator waits twice as long for a session to stop
LOOPBACK = ("127.0.0.1", "::1")


async def connect(addresses: Iterable[str], port: int) -> socket.socket:
    """Connect to the port on the first of the server's addresses that listens, or else on loopback. Raises
    `RefusedError` if there is none.
    """
    for address in dict.fromkeys((*addresses, *LOOPBACK)):
        try:
            with anyio.fail_after(CONNECT_S):
                return await _connect(address, port)
        except OSError:
            continue
    raise errors.RefusedError(f"nothing accepts connections on port {port}")


async def _connect(address: str, port: int) -> socket.socket:
    ((family, kind, _, _, target), *_) = socket.getaddrinfo(
        address, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST
    )
    connection = socket.socket(family, kind)
    try:
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.bind((address, 0))
        if (code := connection.connect_ex(target)) == errno.EINPROGRESS:
            await anyio.wait_writable(connection)
            code = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            raise OSError(code, os.strerror(code))  # noqa: TRY301 the socket must be closed
    except BaseException:
        connection.close()
        raise
    return connection


class Connection(exec_stream.Stream):
    """A session that lasts until both directions of a connection have ended. Without `half_close`, it ends with the
    program's output, because an older caller has no other way to learn of that end.
    """

    def __init__(self, *, half_close: bool = False) -> None:
        super().__init__()
        self._half_close = half_close
        self._failure = ""

    async def run(self, connection: socket.socket) -> None:
        with connection:
            outcome = None
            with self._scope:
                outcome = await self._relay(connection)
            if outcome is None and self._stop_reason == exec_stream.ON_REQUEST:
                await self._deliver(connection)
            if outcome is None:  # a reset tells the program that the caller has gone away
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._end(outcome or exec_messages.Outcome(exec_messages.STOPPED, detail=self._stop_reason))

    async def _relay(self, connection: socket.socket) -> exec_messages.Outcome:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._send, connection)
            if await self._receive(connection) and self._half_close:
                self._end_output()
            else:
                tasks.cancel_scope.cancel()
        state = exec_messages.FAILED if self._failure else exec_messages.SUCCEEDED
        return exec_messages.Outcome(state, detail=self._failure)

    async def _send(self, connection: socket.socket) -> None:
        try:
            await self._write_input_to(connection.fileno())
        except OSError:  # the program's last response may still be unread
            self._failure = "the program closed the connection before it had read all of its input"
            self._has_input_ended = True
            self._notify()
        else:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_WR)

    async def _receive(self, connection: socket.socket) -> bool:
        """Collect the program's output, and return whether it has ended in an orderly way."""
        while True:
            await self._wait_for_space()
            await anyio.wait_readable(connection)
            try:
                data = connection.recv(exec_stream.READ_BYTES)
            except BlockingIOError:
                continue
            except OSError as error:
                self._failure = redaction.reason(error)
                return False
            if not data:
                return True
            self._append(data)

    async def _deliver(self, connection: socket.socket) -> None:
        """Pass on the input that a caller has sent before it went away. The program's output is discarded, so that the
        program does not wait for a reader.
        """
        with anyio.move_on_after(DELIVER_S), contextlib.suppress(OSError):
            while self._input or tcp.has_unacknowledged_data(connection):
                with contextlib.suppress(BlockingIOError):
                    del self._input[: connection.send(self._input)]
                with contextlib.suppress(BlockingIOError):
                    connection.recv(exec_stream.BUFFER_BYTES)
                await anyio.sleep(tcp.DELIVERY_PAUSE_S)
            if self._has_input_ended:
                connection.shutdown(socket.SHUT_WR)
