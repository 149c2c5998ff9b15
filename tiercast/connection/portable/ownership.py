"""Keeps a client's state with the process that created it.

A server written in C, such as uWSGI, forks without running Python's fork hooks. State is therefore checked against
`current_process` whenever it is used, in one of three forms:

- `PerProcess` holds what a child creates again, such as sessions, TLS contexts and thread locks.
- `Owner` marks what a child must leave alone, such as a lease.
- `register` marks a socket. It also records the socket's file, because a daemon can close all descriptors.

If the fork hooks do run, a child also closes its copies of the sockets at once, so that it does not keep the parent's
connections open.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import socket
import sys
import weakref
from collections.abc import Callable
from typing import Generic, NoReturn, TypeVar

_T = TypeVar("_T")
_Socket = TypeVar("_Socket", bound=socket.socket)
_MADV_WIPEONFORK = 18

_marker: mmap.mmap | bytearray = bytearray(1)
"""The generation of this process, or 0 in a new child. Linux clears it in every fork, and elsewhere the hook does."""
if sys.platform == "linux":
    with contextlib.suppress(OSError):  # before Linux 4.14, the process ID must suffice
        _marker = mmap.mmap(-1, mmap.PAGESIZE, flags=mmap.MAP_PRIVATE)
        _marker.madvise(_MADV_WIPEONFORK)
_generation = [0]
"""The copy of `_marker` that a child inherits."""
_sockets: weakref.WeakKeyDictionary[socket.socket, tuple[object, tuple[int, int]]] = weakref.WeakKeyDictionary()
"""The process that opened each socket, and the file that the socket's descriptor referred to."""


def current_process() -> object:
    """Return a value that differs in every descendant of this process, even in one that gets the same process ID."""
    inherited = _generation[0]  # read first, so that concurrent threads of a new child choose the same generation
    if not _marker[0]:
        _marker[0] = _generation[0] = inherited % 255 + 1
    return os.getpid(), _marker[0]


class Untransferable:
    """Tells a program what to do instead of passing this object to a process that is not forked."""

    _INSTEAD = "pass the client, and create the object in that process"

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"a {type(self).__name__} object cannot be passed to another process; {self._INSTEAD}")


class Owner:
    """The process in which this object was created."""

    __slots__ = ("_process",)

    def __init__(self) -> None:
        self._process = current_process()

    @property
    def is_inherited(self) -> bool:
        """Whether the caller runs in a forked child of that process."""
        return self._process != current_process()


class PerProcess(Generic[_T]):
    """A value that each process creates on first use. It takes no lock, which a fork could leave locked."""

    def __init__(self, create: Callable[[], _T], discard: Callable[[_T], None] = lambda _value: None) -> None:
        """A child passes the values of its ancestors to `discard`, possibly more than once."""
        self._create, self._discard = create, discard
        self._values: dict[object, _T] = {}

    def get(self) -> _T:
        process = current_process()
        if process not in self._values:
            for owner, value in self._values.copy().items():
                if owner != process:
                    self._discard(value)
            return self._values.setdefault(process, self._create())
        return self._values[process]


def _identify_file(connection: socket.socket) -> tuple[int, int] | None:
    if sys.platform == "win32":  # it has no fork, and its sockets are not files
        return None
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
    _marker[0] = 0
    for connection in list(_sockets):
        close(connection)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited_sockets)
