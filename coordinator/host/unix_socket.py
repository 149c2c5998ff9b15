"""Unix sockets of a server whose files come back: a cleaner of temporary files may take them away under a running program.

Law: who listens looks once a second whether the file is there, and makes it again; connections that are open go on. Who
connects waits for that as long as the program that listens runs.
"""

import contextlib
import os
import pathlib
import socket
import threading
from collections.abc import Awaitable, Callable

import anyio
import anyio.abc

from coordinator import limits
from coordinator.host import lock, logs
from coordinator.support import redaction

LOOK_S = 1.0
BACK_S = 5.0  # on a busy machine
PAUSE_S = 0.05

_LOG = logs.Log("sockets")


def make_folder(path: str) -> None:
    """Of a socket. Raises `OSError`."""
    pathlib.Path(path).parent.mkdir(mode=0o700, parents=True, exist_ok=True)


def there(path: str) -> bool:
    """Whether its file is; whose it is does not matter."""
    return os.path.lexists(path)


async def serve(
    path: str,
    attend: Callable[[anyio.abc.SocketStream], Awaitable[None]],
    *,
    task_status: anyio.abc.TaskStatus[None] = anyio.TASK_STATUS_IGNORED,
) -> None:
    """Serve until cancelled; reports its start once it listens. Raises `OSError` if the path cannot be used at first."""
    listener = await _listen(path)
    task_status.started()
    try:
        async with anyio.create_task_group() as connections:
            while True:
                async with listener, anyio.create_task_group() as listening:
                    listening.start_soon(listener.serve, attend, connections)
                    fresh = await _replaced(path)
                    listening.cancel_scope.cancel()
                listener = fresh
    finally:
        with contextlib.suppress(OSError):
            os.unlink(path)  # noqa: PTH108 no await may stand here


async def _listen(path: str) -> anyio.abc.SocketListener:
    make_folder(path)
    return await anyio.create_unix_listener(path, mode=0o600, backlog=limits.LISTEN_BACKLOG)


async def _replaced(path: str) -> anyio.abc.SocketListener:
    """Once the file has gone: a listener at a new one."""
    report = False
    while True:
        await anyio.sleep(LOOK_S)
        if there(path):
            continue
        try:
            fresh = await _listen(path)
        except OSError as problem:
            if not report:
                _LOG.warning("socket not made again", path=path, reason=redaction.reason(problem))
            report = True
            continue
        _LOG.warning("socket was removed, and made again", path=path)
        return fresh


def connect(connected: socket.socket, path: str, directory: str | pathlib.Path) -> None:
    """Blocking; waits for a socket that was removed while a program holds the lock of `directory`. Raises `OSError`."""
    pause = threading.Event()
    for _ in range(round(BACK_S / PAUSE_S)):
        try:
            connected.connect(path)
        except (FileNotFoundError, ConnectionRefusedError):  # or it does not listen yet
            if lock.holder(directory) is None:
                raise
        else:
            return
        pause.wait(PAUSE_S)
    connected.connect(path)
