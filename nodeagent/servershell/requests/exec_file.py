"""Reads one file of a role's state directory for `tiercast cp`.

The agent may run as root, while the role's program controls the directory. Invariants:

- The file is opened one name at a time without following links, so no link leads out of the directory, even if the
  program creates the link during the request.
- Only a regular file is read.
"""

import hashlib
import os
import pathlib
import stat

import anyio
import anyio.to_thread

from coordinator import errors
from coordinator.support import exec_messages, redaction, wording

DIGEST_BYTES = 1024 * 1024
_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY


def open_within(directory: pathlib.Path, path: str) -> int:
    """Open a regular file below a directory, and return its descriptor. Raises `NotFoundError` or `RefusedError`."""
    opened: list[int] = []
    try:
        root = pathlib.Path(os.path.realpath(directory))
        target = pathlib.Path(os.path.realpath(root / path))
        if not target.is_relative_to(root):
            raise errors.RefusedError("the path leads out of the role's state directory")
        opened.append(os.open(root, _FLAGS | os.O_DIRECTORY))
        for name in target.relative_to(root).parts:
            mode = os.stat(name, dir_fd=opened[-1], follow_symlinks=False).st_mode
            if not (
                stat.S_ISDIR(mode) or stat.S_ISREG(mode)
            ):  # merely opening a device or a pipe has effects
                raise errors.RefusedError("it is not a regular file")
            opened.append(os.open(name, _FLAGS, dir_fd=opened[-1]))
        _check(opened[-1], os.fstat(opened[0]).st_uid)
        return opened.pop()
    except (FileNotFoundError, NotADirectoryError):
        raise errors.NotFoundError("there is no such file in the role's state directory") from None
    except OSError as error:
        raise errors.RefusedError(os.strerror(error.errno or 0)) from None
    except (ValueError, RecursionError):
        raise errors.RefusedError("the path cannot be resolved") from None
    finally:
        for descriptor in opened:
            os.close(descriptor)


def _check(descriptor: int, owner: int) -> None:
    status = os.fstat(descriptor)
    if stat.S_ISDIR(status.st_mode):
        names = sorted(os.listdir(descriptor))
        entries = wording.listing(names, 8).encode(errors="replace").decode()
        raise errors.RefusedError(f"it is a directory, which contains {entries or 'nothing'}")
    if not stat.S_ISREG(status.st_mode):
        raise errors.RefusedError("it is not a regular file")
    if status.st_nlink > 1 and status.st_uid != owner:
        raise errors.RefusedError("it is a hard link to a file of another user")


class File:
    """A session that reads a file, up to the size that the file had when it was opened."""

    def __init__(self, descriptor: int) -> None:
        self._file = os.fdopen(descriptor, "rb", buffering=0)
        self._size = os.fstat(descriptor).st_size
        self._reading = anyio.Lock()
        self._scope = anyio.CancelScope()
        self._sent, self._ended = anyio.Event(), anyio.Event()
        self.outcome: exec_messages.Outcome | None = None

    async def run(self) -> None:
        """Wait until the last byte has been confirmed, and then compute the digest by which the caller notices that
        the file has changed during the transfer.
        """
        try:
            with self._scope:
                await self._sent.wait()
                digest = hashlib.sha256()
                for offset in range(0, self._size, DIGEST_BYTES):
                    await anyio.to_thread.run_sync(digest.update, await self._part(offset, DIGEST_BYTES))
                self._end(exec_messages.Outcome(exec_messages.SUCCEEDED, digest=digest.hexdigest()))
        finally:
            with anyio.CancelScope(shield=True):
                async with self._reading:
                    self._file.close()

    def stop(self, reason: str) -> None:
        self._end(exec_messages.Outcome(exec_messages.STOPPED, detail=reason))

    def _end(self, outcome: exec_messages.Outcome) -> None:
        self.outcome = self.outcome or outcome
        self._ended.set()
        self._scope.cancel()

    async def read(self, offset: int, max_bytes: int, wait_s: float) -> exec_messages.Piece:
        """Return a part of the file. At the end of the file, wait up to `wait_s` for the outcome."""
        data = b""
        if offset > self._size:
            self._end(exec_messages.Outcome(exec_messages.CHANGED))
        elif offset < self._size:
            data = await self._part(offset, max_bytes)
        else:
            self._sent.set()
            with anyio.move_on_after(wait_s):
                await self._ended.wait()
        is_abandoned = self.outcome is not None and self.outcome.state != exec_messages.SUCCEEDED
        return exec_messages.Piece(data, offset + len(data) if is_abandoned else self._size, self.outcome)

    async def _part(self, offset: int, max_bytes: int) -> bytes:
        wanted = min(max_bytes, self._size - offset)
        async with self._reading:
            if self.outcome is not None:
                return b""
            try:
                data = await anyio.to_thread.run_sync(os.pread, self._file.fileno(), wanted, offset)
            except OSError as error:
                self._end(exec_messages.Outcome(exec_messages.FAILED, detail=redaction.reason(error)))
                return b""
        if len(data) < wanted:
            self._end(exec_messages.Outcome(exec_messages.CHANGED))
        return data
