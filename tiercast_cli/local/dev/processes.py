"""Makes sure that no process outlives `tiercast dev`, even if the command is killed with SIGKILL.

The process that the user has started only forwards signals. Its child, the supervisor, does the work. The supervisor
has its own process group, so it survives a signal to the whole job, and the kernel tells it when its parent has died.
Both processes adopt orphans, so whichever survives finds and kills all descendants.

Signals stay blocked and are fetched explicitly, so none of them interrupts a cleanup.
"""

import contextlib
import enum
import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from typing import IO

from tiercast_core import effects
from tiercast_core.host import process_tree, procfs
from tiercast_core.support import syscalls

KILL_S = 10.0  # for the kernel to remove a killed process
_POLL_S = 0.01
_SI_KERNEL = 0x80
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


class Notice(enum.IntEnum):
    """The signals that have a special meaning for the supervisor."""

    KEYBOARD = signal.SIGUSR1
    """The user has pressed Ctrl-C, and the terminal has already signalled the whole job."""
    ORPHANED = signal.SIGUSR2
    """The parent process has died."""


class Supervisor:
    """The child process of `fork`, which starts and reaps all other processes."""

    def __init__(self, job: int, signals: set[int], former_mask: set[int]) -> None:
        self._job, self._signals, self._former_mask = job, signals, former_mask
        self._children: dict[int, subprocess.Popen[bytes]] = {}

    def start_service(
        self, argv: Sequence[str], environment: Mapping[str, str], log: IO[bytes]
    ) -> subprocess.Popen[bytes]:
        """Start a process in its own session, with a pipe as its standard input."""
        child = subprocess.Popen(  # noqa: S603 this interpreter, with fixed arguments
            argv,
            env=environment,
            cwd="/",
            stdin=subprocess.PIPE,
            stdout=log,
            stderr=log,
            bufsize=0,
            start_new_session=True,
            preexec_fn=lambda: self._prepare_child(signal.SIGTERM),  # noqa: PLW1509 only two system calls
        )
        self._children[child.pid] = child
        return child

    def start_in_job(self, argv: Sequence[str], environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
        """Start a command as a part of the user's job, so that it can use the terminal."""
        child = subprocess.Popen(  # noqa: S603 the user's own command
            argv,
            env=environment,
            close_fds=False,  # such as the job server of make; this process's own descriptors are not inheritable
            process_group=self._job,
            preexec_fn=lambda: self._prepare_child(signal.SIGKILL),  # noqa: PLW1509 as above
        )
        self._children[child.pid] = child
        return child

    def _prepare_child(self, on_parent_exit: int) -> None:
        syscalls.signal_on_parent_exit(on_parent_exit)
        signal.pthread_sigmask(signal.SIG_SETMASK, self._former_mask)

    def wait(self, timeout_s: float | None = None) -> int:
        """Wait until a child exits or a signal arrives. Return the signal if it asks for a stop, and otherwise 0. A
        child that has exited gets its `returncode`.
        """
        received = signal.sigwaitinfo(self._signals) if timeout_s is None else _poll_signals(self._signals, timeout_s)
        for pid, code in _reap().items():
            if pid in self._children:
                self._children.pop(pid).returncode = code
        return 0 if received is None or received.si_signo == signal.SIGCHLD else received.si_signo

    def kill_descendants(self) -> None:
        """Kill every process that this one has started, directly or not."""
        _kill_descendants(set())


def fork() -> Supervisor | int:
    """Fork this process. The child gets a `Supervisor`. The parent waits for the child, and gets its exit code."""
    ignores_hangup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN  # as under nohup
    signals: set[int] = {one for one in (*_STOP_SIGNALS, signal.SIGCHLD) if one != signal.SIGHUP or not ignores_hangup}
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    former_mask: set[int] = {*signal.pthread_sigmask(signal.SIG_BLOCK, {*signals, *Notice, signal.SIGTTOU})}
    parent, job, inherited = os.getpid(), os.getpgrp(), _descendants()
    process_tree.set_subreaper()
    if child := os.fork():
        code = _forward_signals(child, signals)
        if code < 0:
            _kill_descendants(inherited)
        return exit_code(code)
    os.setpgid(0, 0)
    process_tree.set_subreaper()
    syscalls.signal_on_parent_exit(Notice.ORPHANED)
    if os.getppid() != parent:
        signal.raise_signal(Notice.ORPHANED)
    return Supervisor(job, {*signals, *Notice}, former_mask)


def exit_code(returncode: int) -> int:
    """Return the exit code that a shell reports for a process."""
    return 128 - returncode if returncode < 0 else returncode


def _poll_signals(signals: set[int], timeout_s: float) -> signal.struct_siginfo | None:
    """With a timeout, CPython's `sigtimedwait` returns garbage if the process is paused beyond that timeout."""
    deadline = time.monotonic() + timeout_s
    while (received := signal.sigtimedwait(signals, 0)) is None and time.monotonic() < deadline:
        time.sleep(_POLL_S)
    return received


def _forward_signals(child: int, signals: set[int]) -> int:
    while (code := _reap().get(child)) is None:
        received = signal.sigwaitinfo(signals)
        if received.si_signo in {signal.SIGINT, signal.SIGQUIT} and received.si_code == _SI_KERNEL:
            os.kill(child, Notice.KEYBOARD)
        elif received.si_signo != signal.SIGCHLD:
            os.kill(child, received.si_signo)
    return code


def _reap() -> dict[int, int]:
    codes = {}
    with contextlib.suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            codes[ended[0]] = os.waitstatus_to_exitcode(ended[1])
    return codes


def _descendants() -> set[effects.ProcessId]:
    return process_tree.descendants([os.getpid()], procfs.processes())


def _kill_descendants(spared: set[effects.ProcessId]) -> None:
    tried = set(spared)
    while left := _descendants() - tried:  # a process may fork just before it is killed
        for process in left:
            with contextlib.suppress(PermissionError):  # such as a command under sudo
                process_tree.kill_and_wait([process], KILL_S)
        tried |= left
    _reap()
