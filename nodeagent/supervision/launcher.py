"""Starts programs in their own sessions, signals them and waits for them to exit. Implements `effects.Launcher` for
Linux.

A process is identified by its pid, start time and boot id. A signal is sent through a pidfd, and only if all three
values match, so another process that has reused the pid is never signalled. Waiting uses a pidfd too and needs
neither threads nor SIGCHLD, so it also works for adopted processes. The launcher reaps only its own children, so it
does not disturb other code that uses subprocesses.

Worker processes outlive the server agent, and the next agent adopts them. Programs, in contrast, must not outlive
their worker process. A worker process therefore creates its launcher with `bound=True`, which makes the kernel
signal each child when its parent exits (PR_SET_PDEATHSIG). `orphans` finds the deeper descendants.
"""

import contextlib
import errno
import os
import pathlib
import signal as signals
import subprocess

import anyio

from nodeagent.supervision import child_setup, output
from tiercast_core import effects
from tiercast_core.host import process_tree, procfs, safe_files
from tiercast_core.support import syscalls

SWEEPS = 5  # rounds of killing a group that may fork meanwhile
REMEMBERED_EXITS = 256


class LinuxLauncher:
    """Starts, signals and awaits processes of this machine."""

    def __init__(self, *, bound: bool = False) -> None:
        """Create the launcher. If `bound` is true, the kernel signals each child when the thread that started it
        exits, so `spawn` must be called from the main thread.
        """
        self._bound = bound
        self._children: set[effects.ProcessId] = set()
        self._ended: dict[effects.ProcessId, int] = {}
        self._logs: dict[effects.ProcessId, str] = {}

    def spawn(self, command: effects.Command) -> effects.ProcessId:
        """Start a command. Raises `OSError` if the command or its directory is missing, or if it may not be run."""
        try:
            child = self._fork(command)
        except subprocess.SubprocessError as error:  # a system call of `child_setup` has failed
            if command.bounds.user > 0:
                safe_files.stat_target(pathlib.Path(command.directory), None)  # names a closed directory
            if problem := child_setup.find_sandbox_problem(command.bounds, command.directory):
                raise OSError(f"this server cannot provide the program's sandbox: {problem}") from error
            raise OSError(
                "this server is not permitted to set the program's user, group, priority or limits"
            ) from error
        child.returncode = 0  # it is reaped below through its descriptor; this object only started it
        return self.add_child(child.pid, command)

    def add_child(self, pid: int, command: effects.Command) -> effects.ProcessId:
        """Register a child process that was started outside the launcher with `command`, so that `wait` can report
        its exit status. Raises `ChildProcessError` if `pid` is not a child of this process.
        """
        stat = procfs.stat(pid)
        if stat is None or stat.parent != os.getpid():
            raise ChildProcessError(errno.ECHILD, os.strerror(errno.ECHILD))
        process = process_tree.identify(stat)
        self._children.add(process)
        self._logs[process] = command.log_path
        return process

    def _fork(self, command: effects.Command) -> subprocess.Popen[bytes]:
        is_attached, has_terminal = command.output >= 0, command.output >= 0 and os.isatty(command.output)
        starter = os.getpid() if self._bound or is_attached else None
        setup = child_setup.prepare(command.bounds, starter, has_terminal=has_terminal, directory=command.directory)
        opened = output.open_pipe if self._bound else output.open_append
        with contextlib.nullcontext(command.output) if is_attached else opened(command) as log:
            source = log if has_terminal else subprocess.DEVNULL
            return subprocess.Popen(
                list(command.argv),
                stdin=source if command.input < 0 else command.input,
                stdout=log,
                stderr=log if command.errors < 0 else command.errors,
                cwd=command.directory,
                env=dict(command.environment),
                close_fds=True,
                umask=command.bounds.umask,
                start_new_session=True,
                # The only way to do it before exec; the function does nothing but a few system calls.
                preexec_fn=setup,  # noqa: PLW1509
            )

    def alive(self, process: effects.ProcessId) -> bool:
        """Return whether `process` is still running. A later process that has reused its pid does not count."""
        return process_tree.is_running(process)

    def kill(self, process: effects.ProcessId, signal: int, *, group: bool) -> None:
        """Signal the process or its whole session. Nothing happens if the process has exited."""
        if process.boot_id != procfs.boot_id():
            return
        if not group:
            process_tree.send(process, signal)
            return
        for _ in range(SWEEPS if signal == signals.SIGKILL else 1):
            members = session_of(process)
            for member in members:
                process_tree.send(member, signal)
            if not members:
                return

    async def wait(self, process: effects.ProcessId) -> effects.Exit:
        """Wait until the process has exited. The exit status is known only for children of this launcher."""
        with process_tree.pidfd(process) as descriptor:
            if descriptor is not None and process not in self._ended:
                await anyio.wait_readable(descriptor)
                self._reap(process, descriptor)
        return effects.Exit(process, self._ended.get(process))

    def _reap(self, process: effects.ProcessId, descriptor: int) -> None:
        if process not in self._children:
            return
        result = os.waitid(syscalls.P_PIDFD, descriptor, os.WEXITED)
        assert result is not None
        self._children.discard(process)
        output.flush(self._logs.pop(process))
        exited = result.si_code == os.CLD_EXITED
        self._ended[process] = result.si_status if exited else -result.si_status
        while len(self._ended) > REMEMBERED_EXITS:
            del self._ended[next(iter(self._ended))]


def session_of(process: effects.ProcessId) -> tuple[effects.ProcessId, ...]:
    """Return the processes in the session that `process` leads or used to lead.

    Reuse of the leader's pid cannot lead to a wrong result, because the kernel reuses a pid only after the session
    with that id has become empty. If an unrelated process now has the leader's pid, the result is empty.
    """
    leader = procfs.stat(process.pid)
    if leader is not None and leader.start_ticks != process.start_ticks:
        return ()
    return tuple(
        effects.ProcessId(stat.pid, stat.start_ticks, process.boot_id)
        for stat in procfs.processes(process.pid)
        if stat.start_ticks >= process.start_ticks
    )
