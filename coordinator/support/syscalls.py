"""Provides Linux system calls that are missing from some Python builds. A build lacks them if it targets an old C
library, as conda-forge's Python does.

Some functions here have a counterpart of the same name in `os` or `signal`. They behave like that counterpart, and
call it if it is available. Every function raises `OSError` on failure.
"""

import ctypes
import os
import signal

P_PIDFD = 3
_MFD_CLOEXEC = 1
_PR_SET_PDEATHSIG = 1
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3
_CLONE_NEWNET, _CLONE_NEWNS = 0x40000000, 0x20000
_MS_RDONLY, _MS_REMOUNT, _MS_BIND, _MS_SLAVE = 0x1, 0x20, 0x1000, 0x80000
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = (
    424,
    434,
)  # on all processors but Alpha and MIPS; glibc names them from 2.36 on
_LIBC = ctypes.CDLL(None, use_errno=True)


def memfd_create(name: str) -> int:
    """Create an anonymous file in memory, and return a descriptor that child programs do not inherit."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, _MFD_CLOEXEC)
    return _checked(_LIBC.memfd_create(name.encode(), _MFD_CLOEXEC))


def fix_allocation_thresholds(mapped_bytes: int) -> None:
    """Make glibc return freed buffers of at least this size to the kernel, and reuse smaller ones; see mallopt(3).
    Other C libraries do not need the setting, and ignore or lack it.
    """
    if hasattr(_LIBC, "mallopt"):
        _LIBC.mallopt(_M_MMAP_THRESHOLD, mapped_bytes)
        _LIBC.mallopt(_M_TRIM_THRESHOLD, 2 * mapped_bytes)


def pidfd_open(pid: int) -> int:
    """Return a file descriptor that refers to the process."""
    return os.pidfd_open(pid) if hasattr(os, "pidfd_open") else _call(_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """Send a signal to the process that the descriptor refers to."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(descriptor, number)
    else:
        _call(_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)


def syncfs(path: os.PathLike[str]) -> None:
    """Write the whole file system that contains `path` to disk. For many files, this is much faster than `fsync`."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        _checked(_LIBC.syncfs(descriptor))
    finally:
        os.close(descriptor)


def signal_on_parent_exit(number: int) -> None:
    """Make the kernel send this process a signal when its parent exits."""
    _checked(_LIBC.prctl(_PR_SET_PDEATHSIG, int(number), 0, 0, 0))


def enter_new_network() -> None:
    """Move this thread, and the processes that it starts from now on, to a new network namespace."""
    _checked(_LIBC.unshare(_CLONE_NEWNET))


def mount_read_only(directory: str) -> None:
    """Make a directory read-only for this process and its descendants, in a new mount namespace."""
    path = parent = os.fsencode(os.path.realpath(directory))
    kept_flags = os.statvfs(path).f_flag & (
        os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC
    )  # equal to those of mount(2)
    _checked(_LIBC.unshare(_CLONE_NEWNS))
    # The mount that contains the directory must not pass the new mount on to the machine's own namespace.
    while (result := _mount(None, parent, _MS_SLAVE)) < 0 and parent != b"/":
        parent = os.path.dirname(parent)  # noqa: PTH120 paths are bytes
    _checked(result)
    _checked(_mount(path, path, _MS_BIND))
    _checked(_mount(None, path, _MS_REMOUNT | _MS_BIND | _MS_RDONLY | kept_flags))


def _mount(source: bytes | None, target: bytes, flags: int) -> int:
    return int(_LIBC.mount(source, target, None, ctypes.c_ulong(flags), None))


def _call(*arguments: int) -> int:
    return _checked(_LIBC.syscall(*map(ctypes.c_long, arguments)))


def _checked(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
