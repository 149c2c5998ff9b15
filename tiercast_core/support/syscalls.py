"""Provides Linux system calls that are missing from some Python builds. A build lacks them if it targets an old C
library, as conda-forge's Python does.

Some functions here have a counterpart of the same name in `os` or `signal`. They behave like that counterpart, and
call it if it is available. Every function raises `OSError` on failure.
"""

import ctypes
import errno
import os
import signal

P_PIDFD = 3
_MFD_CLOEXEC = 1
_AT_EMPTY_PATH, _STATX_BTIME = 0x1000, 0x800
_AT_FDCWD, _AT_RECURSIVE = -100, 0x8000
_PR_SET_PDEATHSIG, _PR_SET_NO_NEW_PRIVS = 1, 38
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
_CLONE_NEWNS = 0x20000
_MS_RDONLY, _MS_REMOUNT, _MS_BIND, _MS_PRIVATE, _MS_SLAVE = 0x1, 0x20, 0x1000, 0x40000, 0x80000
_MS_REC, _OPEN_TREE_CLONE, _MOUNT_ATTR_RDONLY = 0x4000, 0x1, 0x1
_OPEN_TREE, _MOVE_MOUNT, _MOUNT_SETATTR = 428, 429, 442  # on all processors but Alpha and MIPS
_BOTH_DESCRIPTORS = 0x4 | 0x40  # MOVE_MOUNT_F_EMPTY_PATH and MOVE_MOUNT_T_EMPTY_PATH
_MOVE_MOUNT_SET_GROUP = 0x100
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = (
    424,
    434,
)  # on all processors but Alpha and MIPS; glibc names them from 2.36 on
_LIBC = ctypes.CDLL(None, use_errno=True)


def memfd_create(name: str) -> int:
    """Create an anonymous file in memory, and return a descriptor that child programs do not inherit."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, _MFD_CLOEXEC)
    return _check_result(_LIBC.memfd_create(name.encode(), _MFD_CLOEXEC))


def set_malloc_thresholds(mapped_bytes: int) -> None:
    """Make glibc return freed buffers of at least this size to the kernel, and reuse smaller ones; see mallopt(3).
    Other C libraries do not need the setting, and ignore or lack it.
    """
    if hasattr(_LIBC, "mallopt"):
        _LIBC.mallopt(_M_MMAP_THRESHOLD, mapped_bytes)
        _LIBC.mallopt(_M_TRIM_THRESHOLD, 2 * mapped_bytes)
        # With a heap for each thread, the event loop could not reuse the memory of values that a thread has loaded.
        _LIBC.mallopt(_M_ARENA_MAX, 1)


def release_free_memory() -> None:
    """Make glibc return the free pages of its heap to the kernel; see malloc_trim(3)."""
    if hasattr(_LIBC, "malloc_trim"):
        _LIBC.malloc_trim(ctypes.c_size_t(0))


def change_owner(descriptor: int, user: int, group: int) -> None:
    """Like `os.fchown`, but also for a descriptor that was opened with O_PATH, which may be that of a link."""
    _check_result(_LIBC.fchownat(descriptor, b"", user, group, _AT_EMPTY_PATH))


def birth_time_ns(descriptor: int) -> int | None:
    """Return when a file was created, or None if the system does not tell. No call can change it; see statx(2)."""
    fields = (ctypes.c_int64 * 32)()
    if not hasattr(_LIBC, "statx") or _LIBC.statx(descriptor, b"", _AT_EMPTY_PATH, _STATX_BTIME, fields) < 0:
        return None
    halves = (ctypes.c_uint32 * 64).from_buffer(fields)
    return int(fields[10] * 10**9 + halves[22]) if halves[0] & _STATX_BTIME else None


def inotify_init() -> int:
    """Return a non-blocking inotify(7) descriptor that child programs do not inherit."""
    return _check_result(_LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))


def inotify_add_watch(descriptor: int, path: bytes, mask: int) -> int:
    """Watch `path` for the events in `mask`, and return the number of the watch. A repeated call has no effect."""
    return _check_result(_LIBC.inotify_add_watch(descriptor, path, mask))


def pidfd_open(pid: int) -> int:
    """Return a file descriptor that refers to the process."""
    return os.pidfd_open(pid) if hasattr(os, "pidfd_open") else _checked_syscall(_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """Send a signal to the process that the descriptor refers to."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(descriptor, number)
    else:
        _checked_syscall(_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)


def syncfs(path: os.PathLike[str]) -> None:
    """Write the whole file system that contains `path` to disk. For many files, this is much faster than `fsync`."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        _check_result(_LIBC.syncfs(descriptor))
    finally:
        os.close(descriptor)


def signal_on_parent_exit(number: int) -> None:
    """Make the kernel send this process a signal when its parent exits."""
    _check_result(_LIBC.prctl(_PR_SET_PDEATHSIG, int(number), 0, 0, 0))


def forbid_new_privileges() -> None:
    """Make execve(2) ignore setuid bits and file capabilities, in this process and all its descendants."""
    _check_result(_LIBC.prctl(_PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))))


def enter_new_mount_namespace() -> None:
    """Move this process to a new mount namespace, which receives the machine's later mounts but passes none back."""
    _check_result(_LIBC.unshare(_CLONE_NEWNS))
    _mount(None, "/", _MS_REC | _MS_SLAVE)


def clone_mount_tree(directory: int) -> int:
    """Return a descriptor for a detached bind mount of a directory and the mounts below it; see open_tree(2)."""
    flags = _OPEN_TREE_CLONE | os.O_CLOEXEC | _AT_EMPTY_PATH | _AT_RECURSIVE
    return _checked_syscall(_OPEN_TREE, directory, b"", flags)


def attach_mount_tree(tree: int, directory: int) -> None:
    """Mount the result of `clone_mount_tree` on a directory."""
    _checked_syscall(_MOVE_MOUNT, tree, b"", directory, b"", _BOTH_DESCRIPTORS)


def make_mount_tree_read_only(path: str) -> None:
    """Make a mount and all mounts below it read-only in this namespace; see mount_setattr(2)."""
    attributes = bytes((ctypes.c_uint64 * 4)(_MOUNT_ATTR_RDONLY))
    _checked_syscall(_MOUNT_SETATTR, _AT_FDCWD, os.fsencode(path), _AT_RECURSIVE, attributes, len(attributes))


def mounts_propagate(directory: str) -> bool:
    """Return whether the machine will see the mounts that a process makes after `mount_read_only(directory)`. That
    takes shared mounts, as under systemd, and Linux 5.15; see mount_namespaces(7) and move_mount(2).
    """
    with open("/proc/self/mountinfo", "rb") as table:  # noqa: PTH123 worker processes do not need pathlib here
        rows = [line.partition(b" - ")[0].split() for line in table]
    shared = {int(row[0]) for row in rows if any(tag.startswith(b"shared:") for tag in row[6:])}
    if not {_mount_id("/"), _mount_id(directory)} <= shared:
        return False
    try:
        _join_peer_group(-1, -1)
    except OSError as error:
        return error.errno == errno.EBADF  # the kernel has accepted the flags
    return True


def mount_read_only(directory: str) -> None:
    """Make a directory read-only for this process and its descendants, in a new mount namespace."""
    path = point = os.path.realpath(directory)
    kept_flags = os.statvfs(path).f_flag & (os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)  # as in mount(2)
    while point != "/" and _mount_id(parent := os.path.dirname(point)) == _mount_id(path):  # noqa: PTH120 as above
        point = parent
    propagates, original = mounts_propagate(path), os.open(point, os.O_PATH)
    _check_result(_LIBC.unshare(_CLONE_NEWNS))
    # The mount that contains the directory must not pass the read-only mount on to the machine's own namespace.
    _mount(None, point, _MS_PRIVATE if propagates else _MS_SLAVE)
    _mount(path, path, _MS_BIND)
    _mount(None, path, _MS_REMOUNT | _MS_BIND | _MS_RDONLY | kept_flags)
    if propagates and point != path:  # later mounts are passed on again, in both directions
        _join_peer_group(original, copy := os.open(point, os.O_PATH))
        os.close(copy)
    os.close(original)


def _mount_id(path: str) -> int:
    descriptor = os.open(path, os.O_PATH)
    try:
        with open(f"/proc/self/fdinfo/{descriptor}", "rb") as facts:  # noqa: PTH123 as above
            return next(int(line.split()[1]) for line in facts if line.startswith(b"mnt_id:"))
    finally:
        os.close(descriptor)


def _join_peer_group(member: int, mount: int) -> None:
    _checked_syscall(_MOVE_MOUNT, member, b"", mount, b"", _MOVE_MOUNT_SET_GROUP | _BOTH_DESCRIPTORS)


def _mount(source: str | None, target: str, flags: int) -> None:
    _check_result(_LIBC.mount(source and os.fsencode(source), os.fsencode(target), None, ctypes.c_ulong(flags), None))


def _checked_syscall(*arguments: int | bytes) -> int:
    converted = (ctypes.c_long(value) if isinstance(value, int) else value for value in arguments)
    return _check_result(_LIBC.syscall(*converted))


def _check_result(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
