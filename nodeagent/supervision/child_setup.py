"""Sets up a new process between fork and exec: resets its inherited signals, and sets its user, cgroup, limits
and sandbox.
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
from collections.abc import Callable, Sequence

from tiercast.common import redaction
from tiercast_core import effects
from tiercast_core.host import safe_files
from tiercast_core.support import syscalls

PR_SET_PDEATHSIG = 1
_IOPRIO_WHO_PROCESS = 1
_IOPRIO_SET = {"x86_64": 251, "aarch64": 30, "riscv64": 30}.get(platform.machine())  # glibc has no function for it
_LIBC = ctypes.CDLL(None, use_errno=True)
_MESSAGE_BYTES = 2048  # less than a pipe holds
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
    working directory, which root has entered by then. If a program's link leads there, the user must be able to enter
    it too. Raises `OSError` if the directories of the sandbox are unusable.
    """
    if starter is None and bounds == effects.Bounds():
        return None
    expected = stat_directory(directory) if directory and bounds.user > 0 else None
    enter_sandbox = _prepare_sandbox(bounds, directory)

    def run() -> None:
        _reset_signals()
        if has_terminal:
            fcntl.ioctl(0, termios.TIOCSCTTY, 0)
        if bounds.control_group:
            _enter_cgroup(bounds.control_group)
        enter_sandbox()  # before the limits, which may leave no memory or descriptors for it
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


def _prepare_sandbox(bounds: effects.Bounds, directory: str) -> Callable[[], None]:
    """Return the function with which a new process enters its sandbox, if it has one."""
    mounts = bounds.mounts
    if mounts is not None:
        from nodeagent.supervision import mount_namespace  # noqa: PLC0415 few programs need it

        binds = mount_namespace.plan_binds(mounts, directory)

    def enter() -> None:
        if mounts is not None:
            mount_namespace.enter(binds, read_only_system=mounts.read_only_system)
        if bounds.no_new_privileges:
            try:
                syscalls.forbid_new_privileges()
            except OSError as error:
                raise OSError(f"the kernel has rejected no_new_privileges ({redaction.reason(error)})") from error

    return enter


def _set_ids(bounds: effects.Bounds) -> None:
    if bounds.group != -1:
        os.setgroups(bounds.groups)
        os.setgid(bounds.group)
    if bounds.user != -1:
        os.setuid(bounds.user)


def _switch_user(bounds: effects.Bounds, expected: os.stat_result | None) -> None:
    """Drop the privileges. Unless the working directory is the `expected` one, enter it again as the user."""
    is_expected = expected is not None and os.path.samestat(expected, os.stat("."))  # noqa: PTH116 between fork and exec
    _set_ids(bounds)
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
    return not _try_in_child(lambda: _apply_limits(bounds))


def can_execute(bounds: effects.Bounds, directory: str, path: str) -> bool:
    """Return whether the user in `bounds` may execute a file. A relative `path` starts at the working `directory`."""

    def attempt() -> None:
        _set_ids(bounds)
        if not (os.access(path, os.X_OK) and os.path.isfile(path)):  # noqa: PTH113 never raises
            raise PermissionError(path)

    return not _try_in_child(attempt, directory)


def find_sandbox_problem(bounds: effects.Bounds, directory: str, files: Sequence[str] = ()) -> str:
    """Return why a child of this process cannot enter the sandbox in `bounds`, or why it would miss one of the `files`
    there. Return an empty string if there is no problem. Raises the same errors as `prepare`.
    """
    enter_sandbox = _prepare_sandbox(bounds, directory)

    def attempt() -> None:
        enter_sandbox()
        for path in files:
            if not os.path.isfile(path):  # noqa: PTH113 never raises
                raise OSError(f"private_tmp hides the command {path}; move it out of /tmp and /var/tmp")

    return _try_in_child(attempt, directory)


def _try_in_child(action: Callable[[], None], directory: str | None = None) -> str:
    """Call a function in a short-lived child process. Return the message of its error, or an empty string."""
    reading, writing = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)

    def attempt() -> None:
        try:
            action()
        except (OSError, ValueError) as error:
            os.write(writing, os.fsencode(redaction.reason(error))[:_MESSAGE_BYTES])
            os._exit(1)
        os._exit(0)

    try:
        status = subprocess.call(["/"], cwd=directory, preexec_fn=attempt)  # it exits before the exec
        if status < 0:
            return f"signal {-status} has ended the attempt, as a SystemCallFilter= in the server's unit does"
        return os.fsdecode(os.read(reading, _MESSAGE_BYTES)) if status else ""
    finally:
        os.close(reading)
        os.close(writing)


def _reset_signals() -> None:
    for number in _RESET:
        if signals.getsignal(number) is signals.SIG_IGN:  # as `nohup` does with SIGHUP: it would persist over the exec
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
