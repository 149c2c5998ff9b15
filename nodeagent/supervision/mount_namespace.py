"""Gives a new process its own view of the file system, like systemd's `PrivateTmp=yes` and `ProtectSystem=strict`.

The parent plans the mounts, and the child makes them between fork and exec. Every process gets a namespace of its own.
The processes of a role share their `/tmp` because it is the same directory on the disk.

Invariants:

- No mount reaches the machine's namespace, whether it is made here or by the program.
- A link that a program has created makes nothing visible or writable.
- The child mounts only the directories that the parent has opened, so a path that is replaced in between fails the
  start.
"""

import contextlib
import errno
import os
import pathlib
import stat
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tiercast.common import redaction
from tiercast_core import effects
from tiercast_core.host import safe_files
from tiercast_core.support import syscalls

TEMPORARY = ("/tmp", "/var/tmp")  # noqa: S108 these are the directories that are replaced
KERNEL_INTERFACES = ("/dev", "/proc", "/sys")
"""The trees that stay writable, as under `ProtectSystem=strict`."""


class Directory(NamedTuple):
    """A path without links, and the status of the directory to which it led when the mounts were planned."""

    path: pathlib.Path
    status: os.stat_result


class Bind(NamedTuple):
    """One bind mount, which includes the mounts below its source."""

    source: Directory
    target: Directory
    is_writable: bool
    """Whether the mount is exempt from `read_only_system`."""


class _Need(NamedTuple):
    """A directory that the program must reach."""

    path: pathlib.Path
    is_writable: bool
    is_declared: bool = False
    """Whether the path is a parameter of the role, and may therefore lead through the program's own files."""


def plan_binds(mounts: effects.Mounts, directory: str) -> list[Bind]:
    """Return the bind mounts for a process that starts in `directory`, in the order in which they are attached. Missing
    parts of the private `/tmp` are created. Raises `OSError` on failure.
    """
    private = dict(_create_private_directories(mounts.private_tmp)) if mounts.private_tmp else {}
    binds = [Bind(source, _find_directory(path), is_writable=True) for path, source in private.items()]
    needs = [(_real_path(need.path), need) for need in _list_needs(mounts, directory)]
    for path, need in sorted(needs, key=lambda item: (len(item[0].parts), not item[1].is_writable)):
        outer = _innermost_bind(binds, path)
        is_hidden = outer is not None and outer.target.path in private
        is_protected = mounts.read_only_system and not (outer and outer.is_writable)
        if path in private or path == path.parent:
            if need.is_writable and (is_hidden or is_protected):
                raise OSError(f"the sandbox would have no effect if it kept {need.path} writable")
        elif is_hidden or (need.is_writable and is_protected):
            source = _open_needed(need, path, pathlib.Path(mounts.state_directories[0]))
            target = _create_mount_point(outer, path) if outer and is_hidden else source
            binds.append(Bind(source, target, need.is_writable))
    linked: list[pathlib.Path] = []
    for path, need in sorted(needs, key=lambda item: len(item[1].path.parts)):
        outer = _innermost_bind(binds, need.path)
        is_hidden = outer is not None and outer.target.path in private and ".." not in need.path.parts
        if outer and is_hidden and path != need.path and not any(map(need.path.is_relative_to, linked)):
            _create_link(outer, need.path, path)
            linked.append(need.path)
    return sorted(binds, key=lambda bind: len(bind.target.path.parts))


def enter(binds: Sequence[Bind], *, read_only_system: bool) -> None:
    """Move this process to a new mount namespace with these mounts. Raises `OSError` with a message that names the
    cause. The process must not run a program after a failure.
    """
    directory = os.getcwd()  # noqa: PTH109 between fork and exec
    with _explain_failure("create a mount namespace"):
        syscalls.enter_new_mount_namespace()
    with contextlib.ExitStack() as descriptors:

        def clone(bind: Bind) -> int:
            with _explain_failure(f"mount {bind.target.path}", since="5.2"), _reopen(bind.source) as source:
                descriptors.callback(os.close, tree := syscalls.clone_mount_tree(source))
                return tree

        trees = {bind: clone(bind) for bind in binds if bind.is_writable}
        if read_only_system:
            with _explain_failure("make the file system read-only", since="5.12"):
                syscalls.make_mount_tree_read_only("/")
        trees |= {bind: clone(bind) for bind in binds if not bind.is_writable}
        for bind in binds:
            with _explain_failure(f"mount {bind.target.path}"), _reopen(bind.target) as target:
                syscalls.attach_mount_tree(trees[bind], target)
    with _explain_failure(f"enter the working directory {directory}"):
        os.chdir(directory)  # the earlier one belongs to a mount that is now read-only or covered


def _list_needs(mounts: effects.Mounts, directory: str) -> Iterator[_Need]:
    for path in (*filter(os.path.isdir, KERNEL_INTERFACES), *mounts.state_directories):
        yield _Need(pathlib.Path(path), is_writable=True)
    for path in filter(os.path.isdir, mounts.server_directories):
        yield _Need(pathlib.Path(path), is_writable=False)
    if mounts.data_directory:
        yield _Need(pathlib.Path(mounts.data_directory), is_writable=True, is_declared=True)
    yield _Need(pathlib.Path(directory), is_writable=False, is_declared=True)


def _innermost_bind(binds: Sequence[Bind], path: pathlib.Path) -> Bind | None:
    outer = (bind for bind in binds if path.is_relative_to(bind.target.path))
    return max(outer, key=lambda bind: len(bind.target.path.parts), default=None)


def _real_path(path: str | pathlib.Path) -> pathlib.Path:
    return pathlib.Path(os.path.realpath(path))


def _find_directory(path: pathlib.Path) -> Directory:
    return Directory(path, path.stat())


def _open_needed(need: _Need, real_path: pathlib.Path, state_dir: pathlib.Path) -> Directory:
    start = state_dir if need.is_declared else need.path
    try:
        with safe_files.open_folder(need.path, start, safe_files.SymlinkPolicy.ROOTS) as folder:
            return Directory(real_path, os.fstat(folder.descriptor))
    except FileNotFoundError:
        raise OSError(f"{need.path} does not exist, and the program cannot create it in the sandbox") from None


def _create_private_directories(parent: str) -> Iterator[tuple[pathlib.Path, Directory]]:
    """Yield each of the machine's temporary directories with its replacement. Only root can enter `parent`."""
    path = pathlib.Path(parent)
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with safe_files.open_folder(path, path, create=True) as folder:
        for target in dict.fromkeys(map(_real_path, filter(os.path.isdir, TEMPORARY))):
            with folder.child("-".join(target.parts[1:]), create=True) as child:
                os.fchmod(child.descriptor, 0o1777)
                yield target, Directory(_real_path(child.path), os.fstat(child.descriptor))


@contextlib.contextmanager
def _open_private(private: Bind, path: pathlib.Path) -> Iterator[safe_files.Folder]:
    """Create and open the directory that the program sees as `path`, which lies in a private temporary directory."""
    with contextlib.ExitStack() as folders:
        folder = folders.enter_context(safe_files.open_folder(private.source.path, private.source.path))
        for name in path.relative_to(private.target.path).parts:
            folder = folders.enter_context(folder.child(name, create=True))
            status = os.fstat(folder.descriptor)
            if status.st_uid == os.geteuid():
                os.fchmod(folder.descriptor, stat.S_IMODE(status.st_mode) | 0o055)
        yield folder


def _create_mount_point(private: Bind, path: pathlib.Path) -> Directory:
    with _open_private(private, path) as folder:
        return Directory(path, os.fstat(folder.descriptor))


def _create_link(private: Bind, path: pathlib.Path, real_path: pathlib.Path) -> None:
    """Keep a path working that leads through a link in the machine's temporary directory."""
    with _open_private(private, path.parent) as folder, contextlib.suppress(FileExistsError):
        os.symlink(real_path, path.name, dir_fd=folder.descriptor)


@contextlib.contextmanager
def _reopen(directory: Directory) -> Iterator[int]:
    """Open a directory in the current namespace, because a mount cannot use a descriptor from another namespace."""
    descriptor = os.open(directory.path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        if not os.path.samestat(os.fstat(descriptor), directory.status):
            raise OSError("the directory has just been replaced")
        yield descriptor
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def _explain_failure(action: str, since: str = "") -> Iterator[None]:
    """`since` is the first version of Linux that has the system call."""
    try:
        yield
    except OSError as error:
        cause = redaction.reason(error)
        if error.errno == errno.ENOSYS and since:
            cause = f"that needs Linux {since} or newer, without a filter of its system calls"
        elif error.errno in {errno.EPERM, errno.EACCES}:
            cause += (
                "; the server agent must run as root with CAP_SYS_ADMIN, and its systemd unit or container must "
                "allow namespaces and mounts"
            )
        raise OSError(f"cannot {action}: {cause}") from error
