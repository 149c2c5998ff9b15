"""Provides the directory of a development server: a temporary one, or the one that `--dir` names.

Invariant: a directory with other content, such as that of a real server, is never used.
"""

import contextlib
import os
import pathlib
import shutil
import tempfile
import time
from collections.abc import Iterator

from tiercast import errors
from tiercast.common import limits, settings
from tiercast_core.host import file_status, lock, procfs, staging

MARKER = "tiercast-dev"
"""The file that marks a directory as belonging to a development server."""
SHORT_BASES = ("/tmp", "/var/tmp", "/dev/shm")  # noqa: S108 only for `mkdtemp`
CLEANUP_S = 15.0  # for the processes of a killed `tiercast dev` to stop
_POLL_S = 0.05


class Directory:
    """The paths in the directory of a development server."""

    def __init__(self, root: pathlib.Path) -> None:
        self.root = root
        self.server = settings.ServerDirectoryLayout(root / "server")
        self.client = root / "client"
        """The token, the CA and the client certificate."""
        self.agent_log = root / "agent.log"

    @property
    def has_room_for_sockets(self) -> bool:
        """Whether the path is short enough for a Unix socket with any name."""
        try:
            self.server.socket("x" * limits.UNIX_PATH_BYTES)
        except errors.UsageError:
            return False
        return True


@contextlib.contextmanager
def claim(path: pathlib.Path | None) -> Iterator[Directory]:
    """Yield the locked directory at `path`, or a temporary directory. Raises `InUseError` or `OSError` if the
    directory cannot be used.

    If the path is too long for Unix sockets, the result leads through a symbolic link. A forked process may leave the
    context too, and the lock lasts until both processes have.
    """
    with contextlib.ExitStack() as stack:
        root = _make_temporary(stack, None) if path is None else path.absolute()
        _mark(root)
        stack.enter_context(_lock(root))
        if not Directory(root).has_room_for_sockets:
            base = next((one for one in SHORT_BASES if os.access(one, os.W_OK)), SHORT_BASES[0])
            link = _make_temporary(stack, base) / "link"
            link.symlink_to(root)
            root = link
        yield Directory(root)


def _make_temporary(stack: contextlib.ExitStack, base: str | None) -> pathlib.Path:
    path = pathlib.Path(tempfile.mkdtemp(prefix="tiercast-dev-", dir=base)).absolute()
    stack.callback(_remove, path)
    return path


def _remove(path: pathlib.Path) -> None:
    shutil.rmtree(path, ignore_errors=True)
    if file_status.exists(path):  # artifacts are unpacked into read-only directories
        for parent, _directories, _files in os.walk(path):
            pathlib.Path(parent).chmod(0o700)
        shutil.rmtree(path)


def _mark(root: pathlib.Path) -> None:
    if not file_status.exists(root / MARKER):
        staging.require_empty_directory(root)
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        (root / MARKER).touch()
        (root / ".gitignore").write_text("*\n")  # the directory has private keys, and is often inside a checkout
    if (root / MARKER).stat().st_uid != os.geteuid():
        raise errors.InUseError(f"{root} belongs to another user", hint="specify another directory with --dir")


def _lock(root: pathlib.Path) -> lock.DirectoryLock:
    """Lock the directory. If its last user has just been killed, wait until that user's server has stopped."""
    deadline = time.monotonic() + CLEANUP_S
    while True:
        try:
            return lock.DirectoryLock(root)
        except errors.InUseError as error:
            holder = procfs.stat((root / lock.FILE).read_text(encoding="ascii").strip() or "self")
            if (holder is not None and holder.is_running) or time.monotonic() > deadline:
                hint = "stop the other `tiercast dev`, or specify another directory with --dir"
                raise errors.InUseError(error.message, hint=hint) from None
        time.sleep(_POLL_S)
