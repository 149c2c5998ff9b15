"""Works on files in directories that a program can write, without lending the program the rights of root.

A path is opened one name at a time, and the kernel never follows a link. All further work goes through the descriptor
of the directory, so a name that is replaced meanwhile cannot redirect it. `state_dir` is a directory that no program
can replace, such as a role's state directory. The path to `state_dir` is the administrator's, and may contain any link.
A path outside `state_dir` is opened from `/`.

A link is a *program's link* if the link or its directory belongs to a user other than root and this process's user.

Invariants:

- A program's link leads only to what that user can reach and, depending on `SymlinkPolicy`, owns or may read.
- Only regular files are read, so a named pipe blocks nothing. Files are replaced, and never written in place.
- A hard link neither reveals a private file of another user nor changes its owner.
"""

import collections
import contextlib
import enum
import errno
import os
import pathlib
import pwd
import shutil
import stat
import tempfile
from collections.abc import Collection, Iterator
from typing import BinaryIO, Self

from tiercast.common import atomic_file
from tiercast_core.support import syscalls

MAX_LINKS = 40  # as in path_resolution(7)
_NAME_BYTES = 255
_NO_FOLLOW = os.O_NOFOLLOW | os.O_CLOEXEC  # without O_PATH, because the client imports this module on macOS too
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_READ, _SEARCH = 0o4, 0o1


class UnsafePathError(PermissionError):
    """Something is in the way that must not be followed or opened. The message names its path."""


class LinkAccessDeniedError(UnsafePathError):
    """A program's link leads to something that is closed to the program's user."""


class SymlinkPolicy(enum.Enum):
    """Which links a path may contain. Except with `NONE`, the links of root are always followed."""

    NONE = enum.auto()
    OWNED = enum.auto()
    """A program's link must lead to something that its user owns."""
    READABLE = enum.auto()
    """A program's link must lead to something that its user may read. This is enough for an operation that
    only reads.
    """
    ROOTS = enum.auto()
    """Like `OWNED`, but the link itself must belong to root, so that no program can have created it."""


def is_less_privileged(user: int) -> bool:
    """Return whether a user has fewer rights than this process."""
    return user != 0 and user != os.geteuid()


def is_single_path_component(name: str) -> bool:
    """Return whether `name` can only mean one entry of a directory."""
    is_special = name in {"", ".", ".."} or "/" in name or "\0" in name
    return not is_special and len(os.fsencode(name)) <= _NAME_BYTES


class Folder:
    """An open directory. Its methods take the name of one entry, never follow a link, and raise `OSError`."""

    def __init__(self, descriptor: int, path: pathlib.Path) -> None:
        self.descriptor, self.path = descriptor, path

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        os.close(self.descriptor)
        if isinstance(error, OSError) and isinstance(error.filename, str):
            error.filename = str(self.path / error.filename)

    def names(self) -> list[str]:
        return sorted(os.listdir(self.descriptor))  # noqa: PTH208 pathlib takes no descriptor

    def status(self, name: str) -> os.stat_result | None:
        """Return the status of the entry itself, or None if it does not exist."""
        try:
            return os.stat(name, dir_fd=self.descriptor, follow_symlinks=False)
        except FileNotFoundError:
            return None

    def is_folder(self, name: str) -> bool:
        status = self.status(name)
        return status is not None and stat.S_ISDIR(status.st_mode)

    def read_link(self, name: str) -> tuple[str, int]:
        """Return the target and the owner of a link, or an empty target if the entry is not a link."""
        try:
            with _closing(os.open(name, os.O_PATH | _NO_FOLLOW, dir_fd=self.descriptor)) as handle:
                return os.readlink("", dir_fd=handle), os.fstat(handle).st_uid
        except FileNotFoundError:
            return "", -1

    def open_file(self, name: str) -> BinaryIO:
        """Open a regular file for reading."""
        with _closing(os.open(name, os.O_PATH | _NO_FOLLOW, dir_fd=self.descriptor)) as handle:
            status, owner = os.fstat(handle), os.fstat(self.descriptor).st_uid
            is_private = is_less_privileged(owner) and not _permits(status, owner, _READ)
            if is_private and stat.S_ISREG(status.st_mode) and not self._has_no_other_hard_links(name, status):
                raise UnsafePathError(f"{self.path / name} is a hard link to a file of another user")
            return _open_regular(handle, status, self.path / name)

    def _has_no_other_hard_links(self, name: str, opened: os.stat_result) -> bool:
        """The entry is inspected again, because a hard link may have been removed just after it was opened."""
        now = self.status(name)
        is_same = now is not None and os.path.samestat(now, opened) and now.st_ctime_ns == opened.st_ctime_ns
        return now is not None and is_same and now.st_nlink == opened.st_nlink == 1

    def replace(self, name: str, data: bytes, *, durable: bool = True) -> None:
        """Atomically replace a small file that every user may read."""
        try:
            atomic_file.replace(self.descriptor, name, data, durable=durable, mode=0o644)
        except IsADirectoryError as error:
            raise UnsafePathError(f"a directory is in the way of {self.path / name}") from error

    def remove(self, name: str) -> None:
        """Remove an entry that is not a directory, if it exists."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(name, dir_fd=self.descriptor)

    def rename(self, name: str, new_name: str, target: Folder | None = None) -> None:
        os.replace(name, new_name, src_dir_fd=self.descriptor, dst_dir_fd=(target or self).descriptor)

    def move_in(self, source: pathlib.Path, name: str) -> None:
        """Move a file or a tree from a directory that no program can write, which may be on another file system."""
        try:
            os.rename(source, name, dst_dir_fd=self.descriptor)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
            with self.child(self.create_temporary(f"{name}.")) as private:
                status = os.fstat(private.descriptor)
                if status.st_uid != os.geteuid() or status.st_mode & 0o077:
                    raise UnsafePathError(f"{private.path} has been replaced") from None
                shutil.move(source, f"/proc/self/fd/{private.descriptor}/{name}")
                private.rename(name, name, self)
            os.rmdir(private.path.name, dir_fd=self.descriptor)

    def create_temporary(self, prefix: str) -> str:
        """Create a private directory with a random name, and return that name."""
        return pathlib.Path(tempfile.mkdtemp(prefix=prefix, dir=f"/proc/self/fd/{self.descriptor}")).name

    def child(self, name: str, *, create: bool = False) -> Folder:
        """Open a subdirectory."""
        try:
            return Folder(open_child(self.descriptor, name, create=create), self.path / name)
        except NotADirectoryError:
            raise UnsafePathError(f"{self.path / name} is a link or a file instead of a directory") from None

    def walk(self) -> Iterator[tuple[Folder, str]]:
        """Yield the directory and the name of every entry below this one. A directory follows its content."""
        pending = [(self, self.names())]
        try:
            while True:
                folder, names = pending[-1]
                if names and folder.is_folder(names[-1]):
                    with contextlib.suppress(FileNotFoundError):  # the program has just deleted it
                        pending.append((folder.child(names.pop()), []))
                        pending[-1][1].extend(pending[-1][0].names())
                elif names:
                    yield folder, names.pop()
                elif folder is self:
                    return
                else:
                    os.close(pending.pop()[0].descriptor)
                    yield pending[-1][0], folder.path.name
        finally:
            for folder, _names in pending[1:]:
                os.close(folder.descriptor)

    def remove_tree(self, name: str) -> None:
        """Remove an entry with everything below it, if it exists."""
        if not self.is_folder(name):
            self.remove(name)
            return
        with self.child(name) as top:
            for folder, entry in top.walk():
                if folder.is_folder(entry):
                    os.rmdir(entry, dir_fd=folder.descriptor)
                else:
                    folder.remove(entry)
        os.rmdir(name, dir_fd=self.descriptor)

    def handles(self) -> Iterator[tuple[str, int]]:
        """Yield the name of each entry and an O_PATH descriptor for it, which is open until the next step."""
        for name in self.names():
            with (
                contextlib.suppress(FileNotFoundError),
                _closing(os.open(name, os.O_PATH | _NO_FOLLOW, dir_fd=self.descriptor)) as handle,
            ):
                yield name, handle

    def give_from_root(self, name: str, handle: int, user: int, group: int) -> None:
        """Give an entry from `handles` to a user if it is root's, unless it is a link or has further hard links."""
        status = os.fstat(handle)
        is_single = stat.S_ISDIR(status.st_mode) or self._has_no_other_hard_links(name, status)
        if status.st_uid == 0 and is_single and not stat.S_ISLNK(status.st_mode):
            syscalls.change_owner(handle, user, group)

    def change_owner(self, user: int, group: int) -> list[pathlib.Path]:
        """Give this directory and its content to a user. Return the hard links that keep their owner, because the same
        file may also be elsewhere. The links of root stay root's, and no other link becomes root's.
        """
        former = os.fstat(self.descriptor).st_uid
        skipped: dict[tuple[int, int], list[pathlib.Path]] = collections.defaultdict(list)
        for folder, name in self.walk():
            with (
                contextlib.suppress(FileNotFoundError),
                _closing(os.open(name, os.O_PATH | _NO_FOLLOW, dir_fd=folder.descriptor)) as handle,
            ):
                status = os.fstat(handle)
                if stat.S_ISLNK(status.st_mode) and 0 in {status.st_uid, user}:
                    continue
                paths = skipped[status.st_dev, status.st_ino]
                paths.append(folder.path / name)
                is_complete = status.st_uid == former and len(paths) >= status.st_nlink
                if (
                    is_complete or stat.S_ISDIR(status.st_mode) or folder._has_no_other_hard_links(name, status)  # noqa: SLF001 same class
                ):
                    syscalls.change_owner(handle, user, group)
                    del skipped[status.st_dev, status.st_ino]
        os.fchown(self.descriptor, user, group)
        return [path for paths in skipped.values() for path in paths]


def open_child(parent: int, name: str, *, create: bool) -> int:
    """Open a subdirectory that is not a link. With `create`, a missing one is created durably with mode 0700."""
    try:
        return os.open(name, _DIRECTORY, dir_fd=parent)
    except FileNotFoundError:
        if not create:
            raise
    with contextlib.suppress(FileExistsError):
        os.mkdir(name, 0o700, dir_fd=parent)
    os.fsync(parent)
    return os.open(name, _DIRECTORY, dir_fd=parent)


def open_folder(
    path: pathlib.Path,
    state_dir: pathlib.Path | None,
    links: SymlinkPolicy = SymlinkPolicy.OWNED,
    *,
    create: bool = False,
) -> Folder:
    """Open a directory, and with `create` also create what is missing up to `state_dir`. Raises `OSError`
    on failure.
    """
    try:
        with _resolve(path, state_dir, links) as (handle, status):
            if not stat.S_ISDIR(status.st_mode):
                raise UnsafePathError(f"{path} is not a directory")
            return Folder(os.open(".", _DIRECTORY, dir_fd=handle), path)
    except FileNotFoundError:
        if not create or state_dir is None:
            raise
    if path == state_dir:
        state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        return open_folder(path, state_dir, links)
    with open_folder(path.parent, state_dir, links, create=True) as parent:
        return parent.child(path.name, create=True)


def open_target(path: pathlib.Path, state_dir: pathlib.Path | None, links: SymlinkPolicy) -> BinaryIO:
    """Open the regular file to which a path leads, which may itself be a link. Raises `OSError` on failure."""
    with _resolve(path, state_dir, links) as (handle, status):
        return _open_regular(handle, status, path)


def stat_target(path: pathlib.Path, state_dir: pathlib.Path | None, user: int = 0) -> os.stat_result:
    """Return the status of what a path leads to. If the program of `user` has chosen the path, the path counts as that
    program's link. Raises `OSError` on failure.
    """
    with _resolve(path, state_dir, SymlinkPolicy.READABLE, user) as (_handle, status):
        return status


def read(path: pathlib.Path, state_dir: pathlib.Path | None, max_bytes: int) -> bytes:
    """Return the beginning of a regular file. Raises `OSError` on failure."""
    with open_folder(path.parent, state_dir) as folder, folder.open_file(path.name) as file:
        return file.read(max_bytes)


def replace(path: pathlib.Path, state_dir: pathlib.Path | None, data: bytes, *, durable: bool = True) -> None:
    """Like `Folder.replace`. Raises `OSError` on failure."""
    with open_folder(path.parent, state_dir) as folder:
        folder.replace(path.name, data, durable=durable)


def remove(path: pathlib.Path, state_dir: pathlib.Path | None) -> None:
    """Remove a file if it exists. Raises `OSError` on failure."""
    with contextlib.suppress(FileNotFoundError), open_folder(path.parent, state_dir) as folder:
        folder.remove(path.name)


def remove_tree(path: pathlib.Path, state_dir: pathlib.Path | None) -> None:
    """Remove a file or a directory with its content, if it exists. Raises `OSError` on failure."""
    with contextlib.suppress(FileNotFoundError), open_folder(path.parent, state_dir) as folder:
        folder.remove_tree(path.name)


def exists(path: pathlib.Path, state_dir: pathlib.Path | None) -> bool:
    """Return whether there is an entry of any type at `path`."""
    with contextlib.suppress(OSError), open_folder(path.parent, state_dir) as folder:
        return folder.status(path.name) is not None
    return False


def find_core_role_files(state: pathlib.Path, name: str) -> list[pathlib.Path]:
    """Return the files of this name that Tiercast's own roles keep in their directories below `state`. A file in the
    directory of a program with its own user could be forged, and is omitted.
    """
    state_dirs = (
        state_dir
        for state_dir in sorted(state.glob("*"))
        if state_dir.is_dir() and state_dir.stat().st_uid in {0, state.stat().st_uid}
    )
    return [state_dir / name for state_dir in state_dirs if os.path.lexists(state_dir / name)]


@contextlib.contextmanager
def _resolve(
    path: pathlib.Path, state_dir: pathlib.Path | None, links: SymlinkPolicy, user: int = 0
) -> Iterator[tuple[int, os.stat_result]]:
    """Yield an O_PATH descriptor and the status of what `path` leads to."""
    is_below = state_dir is not None and path.parts[: len(state_dir.parts)] == state_dir.parts
    start, names = (str(state_dir), path.parts[len(state_dir.parts) :]) if state_dir and is_below else (".", path.parts)
    pending, followed = list(reversed(names)), 0
    users = set(filter(is_less_privileged, [user]))
    handle = os.open("/" if start == "." and path.is_absolute() else start, os.O_PATH | os.O_CLOEXEC)
    try:
        status = os.fstat(handle)
        while pending:
            if not stat.S_ISDIR(status.st_mode):
                raise UnsafePathError(f"{path} leads through a file that is not a directory")
            _check_access(path, status, users, _SEARCH)
            child = os.open(pending.pop(), os.O_PATH | _NO_FOLLOW, dir_fd=handle)
            child_status = os.fstat(child)
            if stat.S_ISLNK(child_status.st_mode):
                with _closing(child):
                    pending += reversed(pathlib.PurePath(os.readlink("", dir_fd=child)).parts)
                users.update(filter(is_less_privileged, (status.st_uid, child_status.st_uid)))
                if links is SymlinkPolicy.ROOTS and is_less_privileged(child_status.st_uid):
                    raise UnsafePathError(f"{path} leads through a link that does not belong to root")
                if links is SymlinkPolicy.NONE or (followed := followed + 1) > MAX_LINKS:
                    raise UnsafePathError(f"{path} leads through a link that cannot be followed")
            else:
                os.close(handle)
                handle, status = child, child_status
        if links is not SymlinkPolicy.READABLE and users - {status.st_uid}:
            raise UnsafePathError(f"{path} leads through a program's link to the files of another user")
        _check_access(path, status, users, _READ)
        yield handle, status
    except OSError as error:
        if error.errno is not None:
            error.filename = str(path)
        raise
    finally:
        os.close(handle)


def _check_access(path: pathlib.Path, status: os.stat_result, users: Collection[int], access: int) -> None:
    if not all(_permits(status, user, access) for user in users):
        raise LinkAccessDeniedError(f"{path} leads through a program's link to files that are closed to its user")


def _permits(status: os.stat_result, user: int, access: int) -> bool:
    """Return whether the mode of a file gives a user the access. An owner could always change the mode."""
    for_group, for_others = bool(status.st_mode >> 3 & access), bool(status.st_mode & access)
    if status.st_uid == user or for_group == for_others:
        return status.st_uid == user or for_others
    try:
        entry = pwd.getpwuid(user)
    except KeyError:
        return for_others
    return for_group if status.st_gid in os.getgrouplist(entry.pw_name, entry.pw_gid) else for_others


def _open_regular(handle: int, status: os.stat_result, path: pathlib.Path) -> BinaryIO:
    if not stat.S_ISREG(status.st_mode):  # merely opening a device or a pipe has effects
        raise UnsafePathError(f"{path} is not a regular file")
    # With O_NONBLOCK, a lease of the file's owner cannot delay the call either.
    return os.fdopen(os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb", 0)


@contextlib.contextmanager
def _closing(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)
