"""Sends standard input, or the data of a connection, to sessions.

Invariant: a session learns that its input has ended only if the source has really ended, never after an error.
"""

import fcntl
import os
import select
import stat
import termios
import threading
from collections.abc import Collection
from typing import BinaryIO

from tiercast import errors
from tiercast.common import limits, redaction, units
from tiercast_cli.programs.remote import sessions

PIPE_BYTES = 64 * 1024
REFILL_MS = 5  # a busy writer refills its pipe within this time, which spares a request


def is_redirected(stdin: BinaryIO) -> bool:
    """Return whether standard input is a file, pipe or socket from which data may come. Nothing is read."""
    try:
        descriptor = stdin.fileno()
        status = os.fstat(descriptor)
        if stat.S_ISREG(status.st_mode):
            return os.lseek(descriptor, 0, os.SEEK_CUR) < status.st_size
        if not (stat.S_ISFIFO(status.st_mode) or stat.S_ISSOCK(status.st_mode)):
            return False
        has_data = any(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)))
        return has_data or (stat.S_ISFIFO(status.st_mode) and not _is_readable(descriptor, 0))
    except OSError, ValueError:
        return False


def _is_readable(descriptor: int, within_ms: int) -> bool:
    return bool(select.select([descriptor], [], [], within_ms / 1000)[0])


class SharedInput:
    """Input for several servers. It is read completely first, so that no command starts if it is too large."""

    def __init__(self, api: sessions.Sessions, stdin: BinaryIO) -> None:
        try:
            self._data = stdin.read(limits.EXEC_SHARED_INPUT_BYTES + 1)
        except OSError as error:
            raise _read_error(error) from None
        if len(self._data) > limits.EXEC_SHARED_INPUT_BYTES:
            raise errors.TooLargeError(
                "the input is too large for several servers (limit "
                f"{units.format_size(limits.EXEC_SHARED_INPUT_BYTES)})",
                hint="select one server at a time, or upload the data as an artifact",
            )
        self._api, self.size_bytes = api, len(self._data)
        self._offsets: dict[str, int] = {}
        self._closed: set[str] = set()

    def advance(self, running: Collection[str]) -> bool:
        """Send the next part to each server on which the command is running. Return whether anything was left."""
        waiting = {server: self._offsets.get(server, 0) for server in running if server not in self._closed}
        has_work = bool(waiting)
        while waiting:
            start = min(waiting.values())
            end = min(start + self._api.part_bytes, self.size_bytes)
            servers = [server for server, offset in waiting.items() if offset < end or end == self.size_bytes]
            for server, accepted in self._api.send(
                servers, start, self._data[start:end], last=end == self.size_bytes
            ).items():
                self._offsets[server] = accepted.offset
                if accepted.closed:
                    self._closed.add(server)
            waiting = {server: offset for server, offset in waiting.items() if server not in servers}
        return has_work


class StreamedInput:
    """Input of any length for one session. A thread sends it as it arrives, so that it never waits for the output."""

    def __init__(self, api: sessions.Sessions, descriptor: int) -> None:
        self._api, self._descriptor = api.copy_for_thread(), descriptor
        self._thread: threading.Thread | None = None
        self._error: OSError | errors.TiercastError | None = None
        self._pending, self._has_ended, self._is_abandoned = bytearray(), False, False
        self._read_error: OSError | None = None
        self.size_bytes = 0
        """How much has been read from the source."""

    def advance(self, running: Collection[str]) -> bool:
        """Start the thread once the session is running. Raises the error that has stopped the thread."""
        if self._error is not None:
            is_local = isinstance(self._error, OSError) and not isinstance(self._error, ConnectionError)
            raise _read_error(self._error) if is_local else self._error
        if self._thread is None and running:
            self._thread = threading.Thread(target=self._run, args=(*running,), daemon=True)
            self._thread.start()
        return False

    @property
    def is_finished(self) -> bool:
        """Whether the session has accepted all the input that it will get."""
        return self._thread is not None and not self._thread.is_alive()

    def abandon(self) -> None:
        """Send nothing more, not even the end of the input."""
        self._is_abandoned = True

    def join(self) -> None:
        """Wait until the thread has noticed that the source has ended or was abandoned."""
        if self._thread is not None:
            self._thread.join()

    def _run(self, server: str) -> None:
        try:
            while True:
                self._fill()
                if self._read_error is not None and not self._pending:
                    self._error = self._read_error
                    return
                if self._is_abandoned:
                    return
                offset, part = (
                    self.size_bytes - len(self._pending),
                    bytes(self._pending[: self._api.part_bytes]),
                )
                last = self._has_ended and len(part) == len(self._pending)
                if accepted := self._api.send([server], offset, part, last=last).get(server):
                    if accepted.closed:
                        return
                    del self._pending[: max(0, accepted.offset - offset)]
        except (OSError, errors.TiercastError) as error:
            self._error = error

    def _fill(self) -> None:
        """Wait for data, and then read what else is ready. After an error, the data before it is still sent."""
        wait_ms = 0
        while not (self._has_ended or self._read_error) and len(self._pending) < self._api.part_bytes:
            if self._pending and not _is_readable(self._descriptor, wait_ms):
                return
            select.select([self._descriptor], [], [])  # the descriptor may be non-blocking
            try:
                data = os.read(self._descriptor, PIPE_BYTES)
            except OSError as error:
                self._read_error = error
                return
            self._pending += data
            self.size_bytes += len(data)
            self._has_ended, wait_ms = not data, REFILL_MS if len(self._pending) >= select.PIPE_BUF else 0


def _read_error(error: Exception) -> errors.TiercastError:
    return errors.TiercastError(f"cannot read the input: {redaction.reason(error)}")
