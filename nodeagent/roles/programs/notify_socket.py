"""The socket on which a program reports its state, as in sd_notify(3): datagrams of `NAME=value` lines.

The socket has an abstract address with a random name, so that a program of any user can reach it. Messages are
accepted only from root, from the user of this process and from the program's own user.
"""

import os
import socket
import struct
from collections.abc import Iterator, Mapping

import anyio

from tiercast_core import effects

MESSAGE_BYTES = 4096
BATCH = 1024  # more than the kernel queues (net.unix.max_dgram_qlen), yet a flood cannot block the event loop
_CREDENTIALS = struct.Struct("iII")  # pid, uid, gid: unix(7)


class Listener:
    """The sd_notify(3) socket of one program. All runs of the program use the same socket."""

    def __init__(self, random: effects.Random) -> None:
        """Create the socket and bind it to a random abstract address. Raises `OSError` on failure."""
        name = f"tiercast-{random.token(16)}"
        self.address = f"@{name}"
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        self._socket.bind(f"\0{name}")

    def close(self) -> None:
        self._socket.close()

    async def wait(self) -> None:
        """Wait until an sd_notify(3) message from the program is ready to be read."""
        await anyio.wait_readable(self._socket)

    def receive(self, user: int) -> Iterator[Mapping[str, str]]:
        """Yield the queued sd_notify(3) messages without blocking. Only messages from root, from this process's
        user and from the user id `user` are accepted.

        A program that sends `BARRIER=1` attaches a file descriptor, and waits until the receiver closes the
        descriptor. The kernel closes it automatically here, because the buffer for ancillary data has space only
        for the sender's credentials.
        """
        for _ in range(BATCH):
            try:
                data, ancillary, _flags, _peer = self._socket.recvmsg(
                    MESSAGE_BYTES, socket.CMSG_SPACE(_CREDENTIALS.size)
                )
            except BlockingIOError:
                return
            if any(_sender(*item) in {0, os.geteuid(), user} for item in ancillary):
                yield _parse(data)


def _sender(level: int, kind: int, payload: bytes) -> int | None:
    """Return the sender's user id as the kernel reports it, or None for other ancillary data."""
    if (level, kind) != (socket.SOL_SOCKET, socket.SCM_CREDENTIALS):
        return None
    user: int = _CREDENTIALS.unpack(payload[: _CREDENTIALS.size])[1]
    return user


def _parse(data: bytes) -> Mapping[str, str]:
    lines = (line.partition("=") for line in data.decode(errors="replace").split("\n"))
    return {name: value for name, equals, value in lines if equals}
