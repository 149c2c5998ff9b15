"""Keeps a client's sockets with the process that opened them.

A forked child closes its copies before any of its own code runs. It can therefore neither read the parent's responses
nor keep the parent's connections open, and it may reuse the descriptors' numbers. A socket is also checked before it is
used again or closed, because a server written in C can fork without Python's hooks, and a daemon can close all
descriptors without a fork.
"""

from __future__ import annotations

import os
import socket
import weakref
from typing import TypeVar

_Socket = TypeVar("_Socket", bound=socket.socket)

_forks = [0]
_sockets: weakref.WeakKeyDictionary[socket.socket, tuple[object, tuple[int, int]]] = weakref.WeakKeyDictionary()
"""The process that opened each socket, and the file that the socket's descriptor referred to."""


def current_process() -> object:
    """Return a value that differs in every descendant of this process, even in one that gets the same process ID."""
    return os.getpid(), _forks[0]


def _identify_file(connection: socket.socket) -> tuple[int, int] | None:
    try:
        status = os.fstat(connection.fileno())
    except OSError:
        return None
    return status.st_dev, status.st_ino


def register(connection: _Socket) -> _Socket:
    """Record that a new socket belongs to this process, and return the socket. Close it with `close`."""
    if (file := _identify_file(connection)) is not None:
        _sockets[connection] = current_process(), file
    return connection


def is_foreign(connection: socket.socket) -> bool:
    """Return whether another process opened the socket, or its descriptor has been closed. It must then not be used."""
    record = _sockets.get(connection)
    return record is not None and record != (current_process(), _identify_file(connection))


def close(connection: socket.socket) -> None:
    """Close this process's copy of a socket without sending anything. A descriptor that was reused stays open."""
    record = _sockets.get(connection)
    if record is not None and record[1] != _identify_file(connection):
        connection.detach()
    connection.close()


def _close_inherited_sockets() -> None:
    _forks[0] += 1
    for connection in list(_sockets):
        close(connection)


os.register_at_fork(after_in_child=_close_inherited_sockets)
