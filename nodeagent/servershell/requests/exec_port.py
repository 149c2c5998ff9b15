"""Carries one connection of `tiercast port-forward` to a port of this server.

Invariant: the connection is made from the address that it goes to, so it cannot leave this machine.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterable

import anyio

from coordinator import errors
from coordinator.support import exec_messages, redaction
from nodeagent.servershell.requests import exec_stream

CONNECT_S = 2.0  # per address; on the same machine, only a full backlog or a firewall takes longer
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
    """A session that lasts until the program on the server has closed the connection."""

    async def run(self, connection: socket.socket) -> None:
        with connection:
            outcome = None
            with self._scope:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._send, connection)
                    outcome = await self._receive(connection)
                    tasks.cancel_scope.cancel()
            if outcome is None:  # a reset tells the program that its input is incomplete
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._end(outcome or exec_messages.Outcome(exec_messages.STOPPED, detail=self._stop_reason))

    async def _send(self, connection: socket.socket) -> None:
        try:
            await self._feed(connection.fileno())
            connection.shutdown(socket.SHUT_WR)
        except OSError:  # the program has closed the connection, but its last response may still be unread
            self._has_input_ended = True
            self._notify()

    async def _receive(self, connection: socket.socket) -> exec_messages.Outcome:
        while True:
            await self._wait_for_space()
            await anyio.wait_readable(connection)
            try:
                data = connection.recv(exec_stream.READ_BYTES)
            except BlockingIOError:
                continue
            except OSError as error:
                return exec_messages.Outcome(exec_messages.FAILED, detail=redaction.reason(error))
            if not data:
                return exec_messages.Outcome(exec_messages.SUCCEEDED)
            self._append(data)
