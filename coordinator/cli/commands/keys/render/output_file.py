"""Replaces the file of `kv render` atomically, and remembers whether its program has been reloaded.

Invariants:

- A reader sees either the old content or the new content, with the same owner, permissions and extended attributes.
- The marker of a pending reload exists before the file is replaced. It need not survive a power cut, after which the
  program reads the file anyway.
- Another user's link is never followed to a file, and leads only to a directory of that user.
"""

import contextlib
import errno
import os
import pathlib
import re
import stat
from collections.abc import Callable, Iterator
from typing import BinaryIO

from coordinator.host import procfs, safe_files

_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
_ACL = "system.posix_acl_access"
_KEPT_ATTRIBUTES = ("user.", _ACL, "security.selinux")


class OutputFile:
    """The rendered file. The path is resolved again for each operation. All methods raise `OSError` on failure."""

    def __init__(self, path: pathlib.Path) -> None:
        self._path = path.absolute()

    @contextlib.contextmanager
    def _open_folder(self) -> Iterator[tuple[safe_files.Folder, str]]:
        """Yield the directory and the name of the file, to which links of root or of this user may lead."""
        path = self._path
        for _ in range(safe_files.MAX_LINKS):
            with safe_files.open_folder(path.parent, None) as folder:
                status = folder.status(path.name)
                if status is None or not stat.S_ISLNK(status.st_mode):
                    yield folder, path.name
                    return
                target, owner = folder.read_link(path.name)
                if any(map(safe_files.is_less_privileged, (owner, os.fstat(folder.descriptor).st_uid))):
                    raise safe_files.UnsafePathError(f"{path} is a link that another user controls")
                path = path.parent / target
        raise safe_files.UnsafePathError(f"{self._path} leads through too many links")

    def update(self, content: bytes, check: Callable[[pathlib.Path], None], *, needs_reload: bool) -> bool:
        """Replace the file unless it has this content, and return whether it was replaced. `check` gets the path of the
        new file, and raises an exception to keep the old one.
        """
        with self._open_folder() as (folder, name), contextlib.ExitStack() as stack:
            old = None if folder.status(name) is None else stack.enter_context(folder.open_file(name))
            if old is not None and os.fstat(old.fileno()).st_size == len(content) and old.read() == content:
                return False
            temporary = f".{name}.{os.getpid()}.new"
            folder.remove(temporary)
            stack.callback(folder.remove, temporary)
            _write_like(folder, temporary, content, old)
            check(folder.path / temporary)
            if needs_reload and folder.status(_marker(name)) is None:
                os.close(os.open(_marker(name), _CREATE, 0o600, dir_fd=folder.descriptor))
            folder.rename(temporary, name)
            return True

    def is_reload_pending(self) -> bool:
        with self._open_folder() as (folder, name):
            return folder.status(_marker(name)) is not None

    def record_reload(self) -> None:
        with self._open_folder() as (folder, name):
            folder.remove(_marker(name))

    def flush(self) -> None:
        """Make the last replacement survive a power cut. Until then, a power cut may bring back the old content."""
        with self._open_folder() as (folder, _name):
            os.fsync(folder.descriptor)

    def remove_leftovers(self) -> None:
        """Remove the temporary files of processes that were killed."""
        with self._open_folder() as (folder, name):
            for entry in folder.names():
                match = re.fullmatch(rf"\.{re.escape(name)}\.([0-9]+)\.new", entry)
                if match and procfs.stat(match[1]) is None:
                    folder.remove(entry)


def _marker(name: str) -> str:
    return f".{name}.reload"


def _write_like(folder: safe_files.Folder, name: str, content: bytes, old: BinaryIO | None) -> None:
    """Create a file that the same users can access as `old`. Without `old`, the umask decides."""
    descriptor = os.open(name, _CREATE, 0o666 if old is None else 0o600, dir_fd=folder.descriptor)
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        if old is not None:
            _copy_access(old.fileno(), file.fileno())
        os.fsync(file.fileno())


def _copy_access(old: int, new: int) -> None:
    status, created = os.fstat(old), os.fstat(new)
    if (status.st_uid, status.st_gid) != (created.st_uid, created.st_gid):
        try:
            os.fchown(new, status.st_uid, status.st_gid)
        except PermissionError:
            raise PermissionError(
                f"this user cannot give the new file the owner of the old one ({status.st_uid}:{status.st_gid})"
            ) from None
    if _ACL in _list_attributes(new):  # inherited from the directory
        os.removexattr(new, _ACL)
    for attribute in _list_attributes(old):
        os.setxattr(new, attribute, os.getxattr(old, attribute))
    # A hard link to another user's program must not produce a second program with that user's rights.
    os.fchmod(new, stat.S_IMODE(status.st_mode) & ~(stat.S_ISUID | stat.S_ISGID))


def _list_attributes(descriptor: int) -> list[str]:
    try:
        return [name for name in os.listxattr(descriptor) if name.startswith(_KEPT_ATTRIBUTES)]
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return []
