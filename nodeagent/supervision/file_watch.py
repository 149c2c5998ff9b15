"""Waits for a file to be replaced or deleted, so that a process need not poll the file.

The module uses inotify(7). If the kernel denies a watch, or the file's folder does not exist yet, it polls instead.
"""

import contextlib
import os
import pathlib

import anyio

from tiercast_core.host import ticks
from tiercast_core.support import syscalls

_MOVED_TO, _DELETE, _CLOSE_WRITE = 0x80, 0x200, 0x8
_EVENT_BYTES = 16 * 1024


class FileWatch:
    """Watches one file. The owner reads the file after each `wait`, and calls `close` at the end."""

    def __init__(self, path: pathlib.Path, poll_s: float) -> None:
        self._folder, self._name = os.fsencode(path.parent), os.fsencode(path.name) + b"\0"
        self._poll_s = poll_s
        self._descriptor: int | None = None
        self._watch: int | None = None
        self._changed = anyio.Event()
        self._resources = contextlib.ExitStack()

    async def wait(self, timeout_s: float) -> None:
        """Return when the file may have changed since the previous call returned, and after `timeout_s` at
        the latest.
        """
        before, self._watch = self._watch, self._add_watch()
        if self._descriptor is None or self._watch is None:
            await anyio.sleep(min(timeout_s, self._poll_s))
        elif self._watch == before:  # a change before the watch began has left no event
            await ticks.wait(self._changed, timeout_s)
            self._changed = anyio.Event()

    def close(self) -> None:
        """Release the kernel's watch."""
        self._resources.close()
        self._descriptor = self._watch = None

    def _add_watch(self) -> int | None:
        """Return the number of the folder's watch, which changes if the folder has been replaced."""
        try:
            if self._descriptor is None:
                self._descriptor = descriptor = syscalls.inotify_init()
                self._resources.callback(os.close, descriptor)
                self._resources.enter_context(ticks.watch_readable(descriptor, lambda: self._read_events(descriptor)))
            return syscalls.inotify_add_watch(self._descriptor, self._folder, _MOVED_TO | _DELETE | _CLOSE_WRITE)
        except OSError:
            return None

    def _read_events(self, descriptor: int) -> bool:
        with contextlib.suppress(BlockingIOError):
            if self._name in os.read(descriptor, _EVENT_BYTES):
                self._changed.set()
        return True
