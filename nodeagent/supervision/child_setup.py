"""Sets up a new process between fork and exec: resets its inherited signals, and sets its user, cgroup and
limits.
"""

import contextlib
import ctypes
import fcntl
import os
import pathlib
import platform
import resource
import signal as signals
import subprocess
import termios
from collections.abc import Callable

from coordinator import effects
from coordinator.host import safe_files
from coordinator.support import syscalls

PR_SET_PDEATHSIG = 1
_IOPRIO_WHO_PROCESS = 1
_IOPRIO_SET = {"x86_64": 251, "aarch64": 30, "riscv64": 30}.get(
    platform.machine()
)  # glibc has no function for it
_LIBC = ctypes.CDLL(None, use_errno=True)
_RESET = sorted(signals.valid_signals() - {signals.SIGKILL, signals.SIGSTOP})


def reset_ignored_signals() -> None:
    """Prevent child processes from inheriting ignored signals. A process started by `nohup`, for example, ignores
    SIGHUP.
    """
    for number in _RESET:
        if number not in {signals.SIGPIPE, signals.SIGXFSZ} and signals.getsignal(number) is signals.SIG_IGN:
            signals.signal(number, lambda _number, _frame: None)  # an exec resets a handler, but not SIG_IGN


def prepare(
    bounds: effects.Bounds, starter: int | None, *, has_terminal: bool = False, directory: str = ""
) -> Callable[[], None] | None:
    """Build the function that a new process runs between fork and exec to set its user, cgroup and limits. Return
    None if there is nothing to set.

    `starter` is the pid of the parent process. If `starter` is given, the new process receives SIGTERM when its
    parent exits. With `has_terminal`, its standard input becomes its controlling terminal. `directory` is the
    working directory, which root has entered by then. If a program's link leads there, the user must be able to enter it too.
    """
    if starter is None and bounds == effects.Bounds():
        return None
    expected = stat_directory(directory) if directory and bounds.user > 0 else None

    def run() -> None:
        _reset_signals()
        if has_terminal:
            fcntl.ioctl(0, termios.TIOCSCTTY, 0)
        if bounds.control_group:
            _enter_cgroup(bounds.control_group)
        _apply_limits(bounds)
        if bounds.read_only:
            with contextlib.suppress(OSError):  # root in a container may not mount
                syscalls.mount_read_only(bounds.read_only)
                os.chdir(os.getcwd())  # noqa: PTH109 the working directory still belongs to the writable mount
        _switch_user(bounds, expected)
        if starter is not None:  # last, because a change of the user resets it
            _LIBC.prctl(PR_SET_PDEATHSIG, int(signals.SIGTERM), 0, 0, 0)
            if os.getppid() != starter:  # it ended between fork and here
                os._exit(1)

    return run


def _switch_user(bounds: effects.Bounds, expected: os.stat_result | None) -> None:
    """Drop the privileges. Unless the working directory is the `expected` one, enter it again as the user."""
    is_expected = expected is not None and os.path.samestat(expected, os.stat("."))  # noqa: PTH116 between fork and exec
    if bounds.group != -1:
        os.setgroups(bounds.groups)
        os.setgid(bounds.group)
    if bounds.user != -1:
        os.setuid(bounds.user)
    if bounds.user > 0 and not is_expected:
        os.chdir(os.getcwd())  # noqa: PTH109 between fork and exec


def stat_directory(directory: str) -> os.stat_result | None:
    """Return the status of a working directory that root may enter for a program, or None."""
    try:
        return safe_files.stat_target(pathlib.Path(directory), None)
    except OSError:
        return None


def can_set_limits(bounds: effects.Bounds) -> bool:
    """Return whether a child of this process may set the resource limits and the priority in `bounds`.

    The answer depends on capabilities and user namespaces, so the function starts a short-lived child process that
    tries to set them.
    """

    def attempt() -> None:
        try:
            _apply_limits(bounds)
        except (OSError, ValueError):
            os._exit(1)
        os._exit(0)

    return subprocess.call(["/"], preexec_fn=attempt) == 0  # the child exits before it would execute anything


def _reset_signals() -> None:
    for number in _RESET:
        if (
            signals.getsignal(number) is signals.SIG_IGN
        ):  # as `nohup` does with SIGHUP: it would persist over the exec
            signals.signal(number, signals.SIG_DFL)
    signals.pthread_sigmask(signals.SIG_SETMASK, ())


def _apply_limits(bounds: effects.Bounds) -> None:
    if bounds.open_files:
        hard = max(bounds.open_files, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
        resource.setrlimit(resource.RLIMIT_NOFILE, (bounds.open_files, hard))
    if bounds.data_bytes:
        resource.setrlimit(resource.RLIMIT_DATA, (bounds.data_bytes, bounds.data_bytes))
    if bounds.nice:
        os.setpriority(os.PRIO_PROCESS, 0, bounds.nice)
    if bounds.io_priority and _IOPRIO_SET is not None:
        _LIBC.syscall(_IOPRIO_SET, _IOPRIO_WHO_PROCESS, 0, bounds.io_priority)


def _enter_cgroup(group: str) -> None:
    try:
        descriptor = os.open(f"{group}/cgroup.procs", os.O_WRONLY | os.O_CLOEXEC)
    except OSError:
        return  # its processes are found without it, too
    try:
        os.write(descriptor, b"0")
    except OSError:
        return
    finally:
        os.close(descriptor)
