"""Runs a user's command for a `kv` command, and stops the command together with every process that it started.

The command stays in the process group of `tiercast`, so the command can use the terminal. While the command runs,
`tiercast` adopts its orphaned descendants, so that a descendant can still be found after its parent has exited.
"""

import contextlib
import os
import pathlib
import signal
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import IO

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_cli.keys import terminal_signals, watchdog
from tiercast_core import effects
from tiercast_core.host import port_holders, process_tree, procfs
from tiercast_core.support import syscalls

POLL_S = 0.05
SUSPENSION_POLLS = 10  # even a busy machine stops a process within this time
_left_running: set[int] = set()
"""Adopted processes that earlier commands left running. This process must reap them when they exit."""
_running: list[int] = []
"""The pids of the current commands, whose exit statuses belong to their `Popen`, with 0 for one that is starting."""


def reap_orphans() -> None:
    """Reap the children that have exited and that nobody waits for. The first process of a container inherits every
    orphan of that container.
    """
    if 0 in _running:
        return
    exited = process_tree.exited_children() - set(_running)
    for pid in exited if os.getpid() == 1 else exited & _left_running:
        _left_running.discard(pid)
        with contextlib.suppress(ChildProcessError):
            os.waitpid(pid, os.WNOHANG)


class UserCommand:
    """A running command and its descendants."""

    def __init__(self, process: subprocess.Popen[bytes], other_children: frozenset[int]) -> None:
        self.process = process
        self.stopping = False
        """Whether the command was asked to stop. If so, `wait` also stops the daemons that the command started."""
        self.may_have_quit = False
        """Whether SIGQUIT has arrived, after which an exit code of 0 does not prove that the work is done."""
        self.relayed: set[int] = set()
        self.stops_main_only = False
        """Whether a process is asked to stop only after its parent has exited."""
        self.stop_timeout_s = limits.STOP_TIMEOUT_S
        self._other_children = other_children
        self._terminated: set[effects.ProcessId] = set()
        self._kill_at: float | None = None

    def send_signal(self, number: int) -> None:
        """Send a signal to the command and, unless `stops_main_only` is set, to all its descendants."""
        self.stopping = True
        if self.stops_main_only and number != signal.SIGKILL:
            self._send({one for one in self._members() if one.pid == self.process.pid}, number)
        else:
            self._send(self._members(), number)

    def begin_stop_timeout(self) -> None:
        """Let `stop_timeout_s` count from now, for the command and its descendants together."""
        if self._kill_at is None:
            self._kill_at = time.monotonic() + self.stop_timeout_s

    def kill_if_overdue(self) -> None:
        if self._kill_at is not None and time.monotonic() >= self._kill_at:
            self.kill()

    def shares_terminal(self) -> bool:
        """Return whether the signals of this process's terminal reach the command too."""
        return _shares_foreground(self.process.pid)

    def relay(self, number: int, *, missed_terminal: bool = False) -> None:
        """Pass a signal on to the main process only, unless the terminal has sent it to the whole process group."""
        pid = self.process.pid
        self.may_have_quit |= number == signal.SIGQUIT
        self.relayed.add(number)
        if number in {signal.SIGQUIT, signal.SIGWINCH} and not missed_terminal and self.shares_terminal():
            return
        may_suspend = number in {signal.SIGTTIN, signal.SIGTTOU} and not procfs.handles_signal(pid, number)
        with contextlib.suppress(PermissionError):
            self.process.send_signal(number)
        if may_suspend and _becomes_suspended(pid):  # the shell resumes a job only if this process stops too
            handler = signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
            signal.signal(number, handler)

    def wait(self, timeout_s: float | None = None) -> int:
        """Wait for the command to exit, stop the processes that it left behind, and return the command's exit
        status.

        The remaining processes get SIGTERM, and then SIGKILL after `stop_timeout_s`. If the command exited
        on its own, a daemon that it started in a separate session keeps running. If `timeout_s` passes first,
        raises `subprocess.TimeoutExpired`, and the caller can call `wait` again.
        """
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        self.reap()
        status = self.process.wait(timeout_s)
        self.begin_stop_timeout()
        assert self._kill_at is not None
        while members := self._members(daemons=self.stopping):
            if time.monotonic() >= self._kill_at:
                self._send(members, signal.SIGKILL)
            else:
                due = members - self._terminated
                self._send(set(filter(_is_child, due)) if self.stops_main_only else due, signal.SIGTERM)
            if deadline is not None and time.monotonic() >= deadline:
                raise subprocess.TimeoutExpired(self.process.args, timeout_s or 0.0)
            time.sleep(POLL_S)
        return status

    def kill(self) -> None:
        """Kill the command and all its descendants."""
        self._kill_at = time.monotonic()
        self.send_signal(signal.SIGKILL)

    def kill_and_wait(self) -> None:
        """Like `kill`, and wait for the processes, unless the kernel cannot kill them."""
        self.kill()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(limits.STOP_TIMEOUT_S)

    def reap(self) -> None:
        """Reap the command's orphaned descendants that have exited, so that they do not remain as zombies."""
        foreign = self._other_children - _left_running
        for pid in process_tree.exited_children() - foreign - {self.process.pid}:
            _left_running.discard(pid)
            with contextlib.suppress(ChildProcessError):
                os.waitpid(pid, os.WNOHANG)

    def is_listening(self) -> bool:
        """Return whether the command or one of its descendants listens on a TCP port."""
        return port_holders.is_any_listening(one.pid for one in self._members())

    def measure_memory_bytes(self) -> int:
        return procfs.total_memory_bytes(one.pid for one in self._members())

    def _send(self, members: set[effects.ProcessId], number: int) -> None:
        if number == signal.SIGTERM:
            self._terminated |= members
        # Parents come first, so that a script does not start its next step when the current step exits.
        for member in sorted(members, key=lambda member: (member.start_ticks, member.pid)):
            with contextlib.suppress(PermissionError):  # a process of another user, such as sudo, is only waited for
                process_tree.send(member, number)

    def _members(self, *, daemons: bool = True) -> set[effects.ProcessId]:
        session = os.getsid(0)
        processes = [
            stat
            for stat in procfs.processes()
            if stat.pid not in self._other_children and (daemons or stat.session == session)
        ]
        return process_tree.descendants([os.getpid()], processes)


def _is_child(process: effects.ProcessId) -> bool:
    return (stat := process_tree.find(process)) is not None and stat.parent == os.getpid()


def _becomes_suspended(pid: int) -> bool:
    """A process that waits in `sigwait` shows no handler for a signal, but does not stop."""
    for _ in range(SUSPENSION_POLLS):
        time.sleep(POLL_S)
        if (stat := procfs.stat(pid)) is None or stat.state in {"T", "Z"}:
            return stat is not None and stat.state == "T"
    return False


def _shares_foreground(pid: int) -> bool:
    """Return whether this process and another one are both in the foreground of the controlling terminal."""
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:  # noqa: PTH123 a device
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp() == os.getpgid(pid)
    except OSError:
        return False


@contextlib.contextmanager
def start(
    words: Sequence[str],
    environment: Mapping[str, str],
    stdin: int | None = None,
    *,
    is_tied: bool = False,
    mark: int = 0,
    output: IO[bytes] | None = None,
) -> Iterator[UserCommand]:
    """Start a command, and kill it if this process exits within the block.

    If `is_tied`, the command is also killed when this process is. `mark` comes from `watchdog.kill_marked_on_death`,
    and extends that to its descendants. `output` receives stdout and stderr. Raises `UsageError` if the command cannot
    be started.
    """
    other_children = _children()
    process_tree.set_subreaper()
    _running.append(0)
    command = None
    try:
        with _deferring_stop_signals():
            process = spawn(words, environment, stdin, is_tied=is_tied, mark=mark, output=output)
            _running[-1] = process.pid
            command = UserCommand(process, other_children)
        yield command
    except SystemExit, KeyboardInterrupt:
        if command is not None and command.process.returncode is None:
            command.kill_and_wait()
        raise
    finally:
        _left_running.update(_children() - other_children - set(_running))
        process_tree.set_subreaper(enabled=False)
        _running.pop()
        reap_orphans()


@contextlib.contextmanager
def start_check(words: Sequence[str], environment: Mapping[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    """Start a short command without input or output while a `UserCommand` runs, and kill it with its descendants after
    the block. The caller must not let the `UserCommand` reap within the block.
    """
    _running.append(0)
    try:
        with pathlib.Path(os.devnull).open("wb") as nowhere:
            process = spawn(words, environment, subprocess.DEVNULL, is_tied=True, output=nowhere)
        _running[-1] = process.pid
        try:
            yield process
        finally:
            if process.poll() is None:
                descendants = process_tree.descendants([process.pid], procfs.processes())
                with contextlib.suppress(PermissionError):
                    process.kill()
                    process_tree.kill_and_wait(descendants, limits.STOP_TIMEOUT_S)
                process.wait()
    finally:
        _running.pop()


@contextlib.contextmanager
def _deferring_stop_signals() -> Iterator[None]:
    """Run the handlers of stop signals after the block. Unlike a signal mask, this does not pass to a child."""
    is_main = threading.current_thread() is threading.main_thread()
    numbers = [
        one for one in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT) if is_main and callable(signal.getsignal(one))
    ]
    received: list[int] = []
    handlers = {one: signal.signal(one, lambda number, _frame: received.append(number)) for one in numbers}
    try:
        yield
    finally:
        for one, handler in handlers.items():
            signal.signal(one, handler)
        for number in received:
            signal.raise_signal(number)


def _children() -> frozenset[int]:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:  # the usual case needs no scan of all processes
        return frozenset()
    own = os.getpid()
    return frozenset(stat.pid for stat in procfs.processes() if stat.parent == own) | process_tree.exited_children()


def spawn(
    words: Sequence[str],
    environment: Mapping[str, str],
    stdin: int | None = None,
    *,
    is_tied: bool = False,
    mark: int = 0,
    output: IO[bytes] | None = None,
) -> subprocess.Popen[bytes]:
    parent = os.getpid()

    def prepare() -> None:
        terminal_signals.unblock()
        if not is_tied:
            return
        if mark:
            watchdog.mark_process(mark)
        syscalls.signal_on_parent_exit(signal.SIGKILL)
        if os.getppid() != parent:
            os._exit(1)

    try:
        return subprocess.Popen(  # noqa: S603 the user's own command
            words,
            env=environment,
            stdin=stdin,
            stdout=output,
            stderr=output,
            preexec_fn=prepare if is_tied or terminal_signals.is_active() else None,  # noqa: PLW1509 it takes no lock
        )
    except (OSError, ValueError) as error:
        raise start_error(words, error) from error


def start_error(words: Sequence[str], error: Exception) -> errors.UsageError:
    hint = "put an executable and its arguments after --"
    return errors.UsageError(f"{words[0]} cannot be run: {redaction.reason(error)}", hint=hint)
