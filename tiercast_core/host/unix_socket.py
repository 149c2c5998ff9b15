"""Serves and connects to Unix sockets, and recovers if a temporary-file cleaner deletes a socket's file.

The listener checks its file every two seconds, and recreates a missing file. Open connections are unaffected. If the
listening process is still running, a client waits briefly for the file to reappear.
"""

import contextlib
import functools
import os
import pathlib
import socket
import threading
from collections.abc import Awaitable, Callable

import anyio
import anyio.abc

from tiercast.common import limits, redaction
from tiercast_core.host import lock, logs, ticks
from tiercast_core.support import connection_errors

CHECK_INTERVAL_S = 2.0
BACK_S = 5.0  # on a busy machine
PAUSE_S = 0.05

_LOG = logs.Log("sockets")


def make_folder(path: str) -> None:
    """Create the parent directory of a socket. Raises `OSError` on failure."""
    pathlib.Path(path).parent.mkdir(mode=0o700, parents=True, exist_ok=True)


def file_exists(path: str) -> bool:
    """Return whether a file exists at a socket's path, regardless of which user owns the file."""
    return os.path.lexists(path)


async def serve(
    path: str,
    attend: Callable[[anyio.abc.SocketStream], Awaitable[None]],
    *,
    mode: int = 0o600,
    on_problem: Callable[[str], None] = lambda _problem: None,
    task_status: anyio.abc.TaskStatus[None] = anyio.TASK_STATUS_IGNORED,
) -> None:
    """Listen on a Unix socket and call `attend` for each connection, until cancelled. `task_status` is notified
    once the socket is listening. Raises `OSError` if the path cannot be used at startup.

    An exception from `attend` ends only its connection. `on_problem` receives the reason why a removed socket cannot be
    recreated, and an empty string when the socket listens.
    """
    listener = await _listen(path, mode)
    on_problem("")
    task_status.started()
    try:
        async with anyio.create_task_group() as connections:
            while True:
                async with listener, anyio.create_task_group() as listening:
                    listening.start_soon(listener.serve, functools.partial(_attend_safely, attend), connections)
                    fresh = await _recreate_when_removed(path, mode, on_problem)
                    listening.cancel_scope.cancel()
                listener = fresh
    finally:
        with contextlib.suppress(OSError):
            os.unlink(path)  # noqa: PTH108 no await may stand here


async def keep_serving(
    path: str,
    attend: Callable[[anyio.abc.SocketStream], Awaitable[None]],
    on_problem: Callable[[str], None],
    *,
    mode: int = 0o600,
) -> None:
    """Serve a socket that the process can run without. Unlike `serve`, keep trying while the path cannot be used."""
    logged = ""
    while True:
        try:
            await serve(path, attend, mode=mode, on_problem=on_problem)
        except* OSError as errors:
            if (reason := redaction.reason(errors.exceptions[0])) != logged:
                _LOG.warning("cannot open a socket", path=path, reason=reason)
            logged = reason
            on_problem(f"cannot open the socket {path}: {reason}")
        await ticks.sleep_until_tick(CHECK_INTERVAL_S)


async def _attend_safely(
    attend: Callable[[anyio.abc.SocketStream], Awaitable[None]], stream: anyio.abc.SocketStream
) -> None:
    try:
        await attend(stream)
    except Exception as error:  # noqa: BLE001 one connection must not end the process
        connection_errors.report(connection_errors.Listener.LOCAL, error)
        await anyio.aclose_forcefully(stream)


async def _listen(path: str, mode: int) -> anyio.abc.SocketListener:
    make_folder(path)
    return await anyio.create_unix_listener(path, mode=mode, backlog=limits.LISTEN_BACKLOG)


async def _recreate_when_removed(path: str, mode: int, on_problem: Callable[[str], None]) -> anyio.abc.SocketListener:
    """Wait until the socket file has been deleted, then create the file again and return its listener."""
    report = False
    while True:
        await ticks.poll_until(lambda: not file_exists(path), CHECK_INTERVAL_S)
        try:
            fresh = await _listen(path, mode)
        except OSError as problem:
            if not report:
                _LOG.warning("cannot recreate the socket file", path=path, reason=redaction.reason(problem))
            report = True
            on_problem(f"cannot open the socket {path}: {redaction.reason(problem)}")
            continue
        _LOG.warning("recreated the socket file after it was removed", path=path)
        on_problem("")
        return fresh


def connect(connected: socket.socket, path: str, directory: str | pathlib.Path) -> None:
    """Connect to a socket. If the socket file is missing and a process holds the lock of `directory`, block
    briefly until the file is recreated. Raises `OSError` on failure.
    """
    pause = threading.Event()
    for _ in range(round(BACK_S / PAUSE_S)):
        try:
            connected.connect(path)
        except FileNotFoundError, ConnectionRefusedError:  # or it does not listen yet
            if lock.holder_pid(directory) is None:
                raise
        else:
            return
        pause.wait(PAUSE_S)
    connected.connect(path)
