"""Reads one file of a role's state directory for `tiercast cp`.

The agent may run as root, while the role's program controls the directory. Invariants:

- The file is opened one name at a time without following links, so no link leads out of the directory, even if the
  program creates the link during the request.
- Only a regular file is read.
"""

import hashlib
import os
import pathlib

import anyio
import anyio.to_thread

from tiercast import errors
from tiercast.api import exec_messages
from tiercast.common import redaction, wording
from tiercast_core.host import file_status, safe_files

DIGEST_BYTES = 1024 * 1024


def open_within(directory: pathlib.Path, path: str) -> int:
    """Open a regular file below a directory, and return its descriptor. Raises `NotFoundError` or `RefusedError`."""
    try:
        root = pathlib.Path(os.path.realpath(directory))
        target = pathlib.Path(os.path.realpath(root / path))
        if not target.is_relative_to(root):
            raise errors.RefusedError(f"{path[:200]!r} leads out of the role's state directory")
        is_directory = file_status.is_dir(target)
        if not (is_directory or file_status.is_dir(target.parent)):
            raise NotADirectoryError  # noqa: TRY301 reported like a missing file
        with safe_files.open_folder(
            target if is_directory else target.parent, root, safe_files.SymlinkPolicy.NONE
        ) as folder:
            if is_directory:
                entries = wording.listing(folder.names(), 8).encode(errors="replace").decode()
                raise errors.RefusedError(f"it is a directory, which contains {entries or 'nothing'}")
            with folder.open_file(target.name) as file:
                status = os.fstat(file.fileno())
                if status.st_nlink > 1 and status.st_uid != root.stat().st_uid:
                    raise errors.RefusedError(f"{path[:200]!r} is a hard link to a file of another user")
                return os.dup(file.fileno())
    except safe_files.UnsafePathError as error:
        raise errors.RefusedError(redaction.reason(error).encode(errors="replace").decode()) from None
    except FileNotFoundError, NotADirectoryError:
        raise errors.NotFoundError("there is no such file in the role's state directory") from None
    except OSError as error:
        raise errors.RefusedError(os.strerror(error.errno or 0)) from None
    except ValueError, RecursionError:
        raise errors.RefusedError("the path cannot be resolved") from None


class FileReadSession:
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

    async def read(self, offset: int, max_bytes: int, wait_s: float) -> exec_messages.OutputChunk:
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
        return exec_messages.OutputChunk(data, offset + len(data) if is_abandoned else self._size, self.outcome)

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
