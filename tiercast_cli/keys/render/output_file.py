"""Replaces the file of `kv render` atomically, and remembers whether its program has been reloaded.

Invariants:

- A reader sees either the old content or the new content, with the same owner, permissions and extended attributes.
  Only a file with secrets differs: it gives no access to others than its owner and its group.
- The marker of a pending reload exists before the file is replaced. It need not survive a power cut, after which the
  program reads the file anyway.
- A file that a descriptor such as /dev/stdout leads to is never replaced.
- Another user's link is never followed to a file, and leads only to a directory of that user.
"""

import contextlib
import errno
import os
import pathlib
import re
import stat
import tempfile
from collections.abc import Callable, Iterator
from typing import BinaryIO, NamedTuple

from tiercast_core.host import procfs, safe_files

STANDARD_OUTPUT = "-"
_DESCRIPTORS = re.compile(r"/proc/[0-9]+(/task/[0-9]+)?/fd")
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
_ACL = "system.posix_acl_access"
_KEPT_ATTRIBUTES = ("user.", _ACL, "security.selinux")


class MountPointError(OSError):
    """The file is mounted on its own, so no other file can take its place."""


class NewFile(NamedTuple):
    """Content that can be checked at `path`. The argument of `install` says whether a reload must follow."""

    path: pathlib.Path
    install: Callable[[bool], None]


def is_standard_output(path: pathlib.Path) -> bool:
    """Return whether a path is `-`, or leads to this process's standard output as /dev/stdout does."""
    if str(path) == STANDARD_OUTPUT:
        return True
    with contextlib.suppress(OSError):
        for _ in range(safe_files.MAX_LINKS):
            if path.name == "1" and os.path.realpath(path.parent) == os.path.realpath("/proc/self/fd"):
                return True
            path = path.parent / path.readlink()
    return False


class StandardOutput:
    """Takes the place of an `OutputFile`, and prints each new content."""

    def __init__(self, write: Callable[[bytes], None]) -> None:
        self._write = write
        self._printed: bytes | None = None
        self.has_secrets = False

    @contextlib.contextmanager
    def stage(self, content: bytes) -> Iterator[NewFile | None]:
        def install(_needs_reload: bool) -> None:
            self._write(content)
            self._printed = content

        if content == self._printed:
            yield None
            return
        with tempfile.NamedTemporaryFile() as file:
            file.write(content)
            file.flush()
            yield NewFile(pathlib.Path(file.name), install)

    def is_reload_pending(self) -> bool:
        return False

    is_open_to_all = is_reload_pending

    def record_reload(self) -> None:
        """Do nothing, because the next process prints the content and reloads in any case."""

    flush = remove_leftovers = record_reload


class OutputFile:
    """The rendered file. The path is resolved again for each operation. All methods raise `OSError` on failure."""

    def __init__(self, path: pathlib.Path) -> None:
        self._path = path.absolute()
        self.has_secrets = False
        """Whether any content so far has had secrets."""

    def is_open_to_all(self) -> bool:
        with self._open_folder() as (folder, name):
            return (status := folder.status(name)) is not None and bool(status.st_mode & stat.S_IRWXO)

    @contextlib.contextmanager
    def _open_folder(self) -> Iterator[tuple[safe_files.Folder, str]]:
        """Yield the directory and the name of the file, to which links of root or of this user may lead."""
        path = self._path
        for _ in range(safe_files.MAX_LINKS):
            if _DESCRIPTORS.fullmatch(os.path.realpath(path.parent)):
                raise safe_files.UnsafePathError("it is a file descriptor; to print the result, give - as the file")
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

    @contextlib.contextmanager
    def stage(self, content: bytes) -> Iterator[NewFile | None]:
        """Yield a new file with this content, or None if the old file has it. The new file is removed at the end of the
        block, unless it has been installed.
        """
        with self._open_folder() as (folder, name), contextlib.ExitStack() as stack:
            old = None if folder.status(name) is None else stack.enter_context(folder.open_file(name))
            is_same = old is not None and os.fstat(old.fileno()).st_size == len(content) and old.read() == content
            if is_same and not (self.has_secrets and self.is_open_to_all()):
                yield None
                return
            if old is not None and _mount_id(old.fileno()) != _mount_id(folder.descriptor):
                raise MountPointError
            temporary = f".{name}.{os.getpid()}.new"
            folder.remove(temporary)
            stack.callback(folder.remove, temporary)
            _write_like(folder, temporary, content, old, has_secrets=self.has_secrets)

            def install(needs_reload: bool) -> None:
                if needs_reload and folder.status(_marker(name)) is None:
                    os.close(os.open(_marker(name), _CREATE, 0o600, dir_fd=folder.descriptor))
                try:
                    folder.rename(temporary, name)
                except OSError as error:  # not every kernel reports the mount of a descriptor
                    raise MountPointError if error.errno == errno.EBUSY else error from None

            yield NewFile(folder.path / temporary, install)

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


def _mount_id(descriptor: int) -> list[str]:
    lines = pathlib.Path(f"/proc/self/fdinfo/{descriptor}").read_text(encoding="ascii").splitlines()
    return [line for line in lines if line.startswith("mnt_id:")]


def _write_like(
    folder: safe_files.Folder, name: str, content: bytes, old: BinaryIO | None, *, has_secrets: bool
) -> None:
    """Create a file that the same users can access as `old`. Without `old`, the umask decides, or the secrets do."""
    descriptor = os.open(name, _CREATE, 0o666 if old is None and not has_secrets else 0o600, dir_fd=folder.descriptor)
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        if old is not None:
            _copy_access(old.fileno(), file.fileno(), stat.S_IRWXO * has_secrets)
        os.fsync(file.fileno())


def _copy_access(old: int, new: int, denied: int) -> None:
    """Copy the owner, the attributes and the mode, without the permissions in `denied`."""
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
        value = os.getxattr(old, attribute)
        os.setxattr(new, attribute, _deny_others(value) if denied and attribute == _ACL else value)
    # A hard link to another user's program must not produce a second program with that user's rights.
    os.fchmod(new, stat.S_IMODE(status.st_mode) & ~(stat.S_ISUID | stat.S_ISGID | denied))


def _deny_others(acl: bytes) -> bytes:
    """Clear the permissions in the last entry of an access control list, which Linux requires to be that of others."""
    return acl[:-6] + bytes(2) + acl[-4:]


def _list_attributes(descriptor: int) -> list[str]:
    try:
        return [name for name in os.listxattr(descriptor) if name.startswith(_KEPT_ATTRIBUTES)]
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return []
