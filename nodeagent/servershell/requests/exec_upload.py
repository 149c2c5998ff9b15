"""Writes one file of `tiercast cp` to a role's state directory.

The agent may run as root, while the role's program controls the directory. Invariants:

- The data is collected outside the state directory, and stays there for a later session if this one is interrupted.
- The destination is replaced in one step, and only by a durable file with the announced digest.
- The destination gives its group and other users no more access than the source.
- The destination's directory is opened one name at a time without following links, so nothing is written elsewhere.
"""

import contextlib
import errno
import hashlib
import os
import pathlib
import shutil
import stat
from collections.abc import Iterator
from typing import BinaryIO

import anyio
import anyio.to_thread

from nodeagent.servershell.requests import exec_stream
from tiercast import errors
from tiercast.api import exec_messages
from tiercast.common import redaction
from tiercast_core.artifacts import store
from tiercast_core.host import file_status, safe_files
from tiercast_core.propagation.protocol import exec_orders

KEPT_S = 7 * 24 * 3600.0  # a site may be offline for days in the middle of an upload
OWN_FOLDER = "files"
"""The part of a state directory in which Tiercast keeps the role's files and the markers of its data."""
MODE = 0o644  # of a new file whose source is as open


def delete_abandoned(folder: pathlib.Path, wall: float) -> None:
    """Delete the data of uploads that nobody has resumed."""
    with contextlib.suppress(OSError):
        for path in folder.iterdir():
            if wall - path.stat().st_mtime > KEPT_S:
                path.unlink()


def _resolve_destination(directory: pathlib.Path, order: exec_orders.Put) -> tuple[pathlib.Path, pathlib.Path]:
    """Return the real state directory, and the path of the destination within it. Raises `RefusedError`."""
    try:
        root = pathlib.Path(os.path.realpath(directory))
        is_directory = order.path.endswith("/") or file_status.is_dir(root / order.path)
        target = pathlib.Path(os.path.realpath(root / order.path / (order.name if is_directory else "")))
    except ValueError, RecursionError:
        raise errors.RefusedError("the path cannot be resolved") from None
    if target == root or not target.is_relative_to(root):
        raise errors.RefusedError(f"{order.path[:200]!r} leads out of the role's state directory")
    if target.is_relative_to(root / OWN_FOLDER):
        raise errors.RefusedError(f"Tiercast manages the directory {OWN_FOLDER}; change its files in the document")
    if file_status.exists(target) and not file_status.is_file(target):
        raise errors.RefusedError(f"the destination {order.path[:200]!r} is not a regular file")
    if not file_status.is_dir(root):
        raise errors.NotFoundError("the role has no state directory yet")
    if not (
        file_status.is_dir(target.parent)
        or (
            order.path.endswith("/")
            and file_status.is_dir(target.parent.parent)
            and not file_status.exists(target.parent)
        )
    ):
        raise errors.NotFoundError("there is no such directory in the role's state directory")
    return root, target.relative_to(root)


def _restrict_mode(mode: int, source_mode: int) -> int:
    """Return `mode` without the access that the source denies to its group and to other users. Whoever may read the
    source keeps the permission to execute the destination.
    """
    return mode & (0o700 | source_mode & 0o066 | (source_mode & 0o044) >> 2)


@contextlib.contextmanager
def _open_directory(root: pathlib.Path, folder: pathlib.Path, source_mode: int) -> Iterator[int]:
    """Open a directory below `root`, and create it for the owner of its parent if it is missing."""
    with contextlib.ExitStack() as stack:
        opened = stack.enter_context(safe_files.open_folder(root, root))
        for name in folder.parts:
            parent, is_new = opened, opened.status(name) is None
            opened = stack.enter_context(parent.child(name, create=True))
            if is_new:
                _copy_owner_and_mode(opened.descriptor, os.fstat(parent.descriptor), _restrict_mode(0o755, source_mode))
        yield opened.descriptor


def _copy_owner_and_mode(descriptor: int, model: os.stat_result, mode: int) -> None:
    if os.geteuid() == 0:
        os.fchown(descriptor, model.st_uid, model.st_gid)
    os.fchmod(descriptor, mode)
    os.fsync(descriptor)


def _move_to_destination(file: BinaryIO, partial: pathlib.Path, folder: int, name: str, source_mode: int) -> None:
    """Move the collected data to its destination, with the owner and the mode of the file that it replaces."""
    model, mode = os.fstat(folder), MODE
    with contextlib.suppress(FileNotFoundError):
        replaced = os.stat(name, dir_fd=folder, follow_symlinks=False)
        if stat.S_ISREG(replaced.st_mode) and replaced.st_nlink == 1:
            model, mode = replaced, replaced.st_mode & 0o777
    mode = _restrict_mode(mode, source_mode)
    _copy_owner_and_mode(file.fileno(), model, mode)
    try:
        os.rename(partial, name, dst_dir_fd=folder)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        _copy_across_file_systems(file, folder, f".tiercast-{partial.name[:16]}", name, model, mode)
        partial.unlink()
    os.fsync(folder)


def _copy_across_file_systems(
    file: BinaryIO, folder: int, temporary: str, name: str, model: os.stat_result, mode: int
) -> None:
    """Publish a file on another file system."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(temporary, dir_fd=folder)
    try:
        with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder), "wb") as copy:
            file.seek(0)
            shutil.copyfileobj(file, copy)
            copy.flush()
            _copy_owner_and_mode(copy.fileno(), model, mode)
        os.rename(temporary, name, src_dir_fd=folder, dst_dir_fd=folder)
    finally:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary, dir_fd=folder)


class Upload(exec_stream.Stream):
    """A session that receives a file. `directory` is the role's state directory, and `folder` collects the data."""

    def __init__(self, order: exec_orders.Put, directory: pathlib.Path, folder: pathlib.Path) -> None:
        super().__init__()
        self._order, self._directory = order, directory
        self.partial = (
            folder / hashlib.sha256(f"{directory}\0{order.path}\0{order.name}\0{order.digest}".encode()).hexdigest()
        )

    def open(self) -> BinaryIO:
        """Check the destination, and open the data of earlier sessions. Raises `TiercastError` or `OSError`."""
        root, _ = _resolve_destination(self._directory, self._order)
        self.partial.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        if file_status.exists(self.partial) and self.partial.stat().st_size <= self._order.size_bytes:
            self._accepted = self.partial.stat().st_size
        for place in (self.partial.parent, root):
            store.check_space(place, self._order.size_bytes - self._accepted)
        return self.partial.open("a+b" if self._accepted else "w+b")

    async def run(self, file: BinaryIO) -> None:
        outcome = None
        try:
            with file, self._scope:
                while self._input or not self._has_input_ended:
                    await self._wait_until(lambda: bool(self._input) or self._has_input_ended)
                    if self._accepted > self._order.size_bytes:
                        break
                    del self._input[: await anyio.to_thread.run_sync(file.write, bytes(self._input))]
                    self._notify()
                outcome = await anyio.to_thread.run_sync(self._finish, file)
        except (OSError, errors.TiercastError) as error:
            self.partial.unlink(missing_ok=True)
            outcome = exec_messages.Outcome(exec_messages.FAILED, detail=redaction.reason(error))
        self._end(outcome or exec_messages.Outcome(exec_messages.STOPPED, detail=self._stop_reason))

    async def wait_ended(self) -> None:
        await self._wait_until(lambda: self.outcome is not None)

    def _finish(self, file: BinaryIO) -> exec_messages.Outcome:
        file.flush()
        file.seek(0)
        digest = hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[call-overload]  # a buffered file
        if (digest, self._accepted) != (self._order.digest, self._order.size_bytes):
            self.partial.unlink()
            return exec_messages.Outcome(exec_messages.CHANGED)
        root, target = _resolve_destination(self._directory, self._order)
        with _open_directory(root, target.parent, self._order.mode) as folder:
            _move_to_destination(file, self.partial, folder, target.name, self._order.mode)
        path = os.fsencode(target).decode(errors="replace")
        return exec_messages.Outcome(exec_messages.SUCCEEDED, detail=path, digest=digest)
