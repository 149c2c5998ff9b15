"""Runs a role's periodic commands, such as its health probe, without forking the worker process each time.

A command with its own user or cgroup needs a full fork, which for a worker process costs more CPU time than the rest
of an idle server. After a few successful runs, a small process (the *starter*) therefore takes on the role's user,
cgroup and limits, and starts the commands with posix_spawn(3). Whenever the starter is missing, busy or fails, the
command runs directly.
"""

import contextlib
import os
import pathlib
import socket
import sys
from collections.abc import Sequence

import anyio
import msgspec

from nodeagent.roles.programs import captured
from nodeagent.supervision import child_setup, machine, orphans
from tiercast_core import effects
from tiercast_core.host import procfs, ticks

AFTER_RUNS = 3.0
"""How many runs in a row must succeed before a starter is created. The number doubles whenever a starter is lost."""
SCAN_RUNS = 16
"""The starter kills a command's process group. Other leftovers are searched for only once in this many runs."""
_SCRIPT = str(pathlib.Path(__file__).with_name("probe_starter_main.py"))
_RESPONSE_BYTES = 16


class ProbeRunner:
    """Runs the periodic commands of one role. The owner calls `close` before it looks for leftover processes."""

    def __init__(self) -> None:
        self._starter: _Starter | None = None
        self._successes, self._required = 0, AFTER_RUNS

    async def run(self, launcher: effects.Launcher, command: effects.Command, within_s: float) -> captured.Outcome:
        """Run a command like `captured.run`."""
        starter = self._starter
        if starter is not None and not starter.is_busy:
            outcome = None
            try:
                outcome = await starter.run(command, within_s)
            finally:
                if starter is not self._starter:
                    outcome = outcome or captured.Outcome(-machine.SIGKILL, "")  # the role is being cleaned up
                elif starter.is_spent:
                    self._required *= 2
                    await self.close()
            if outcome is not None:
                return outcome
        outcome = await captured.run(launcher, command, within_s)
        self._successes = self._successes + 1 if outcome.is_success else 0
        # A starter with its own mount namespace could miss later mounts, which a probe may check.
        has_mounts = command.bounds.read_only or command.bounds.mounts is not None
        if self._starter is None and self._successes >= self._required and not has_mounts:
            try:
                self._starter = _Starter(launcher, command)
            except OSError:
                self._required *= 2
        return outcome

    async def close(self) -> None:
        """Kill the starter and its commands, and wait until the starter has exited."""
        starter, self._starter, self._successes = self._starter, None, 0
        if starter is not None:
            await starter.close()


class _Starter:
    """One starter process, which leads the session of the commands that it runs."""

    def __init__(self, launcher: effects.Launcher, command: effects.Command) -> None:
        """Start the process. It gets the role's environment only after it has dropped its privileges."""
        self.is_busy = False
        self.is_spent = False
        """Whether the process must be killed, because it has failed or a command has left processes behind."""
        self._launcher, self._setting, self._is_ready = launcher, _inherited_settings(command), False
        bounds, directory = command.bounds, child_setup.stat_directory(command.directory)
        expected = {"TIERCAST_DIRECTORY_ID": f"{directory.st_dev}:{directory.st_ino}"} if directory else {}
        with contextlib.ExitStack() as own, contextlib.ExitStack() as lent:
            self._control, control = socket.socketpair()
            own.enter_context(self._control).setblocking(False)
            lent.enter_context(control)
            self._output, writing = os.pipe2(os.O_CLOEXEC)
            own.callback(os.close, self._output)
            lent.callback(os.close, writing)
            os.set_blocking(self._output, False)
            if bounds.user != -1:
                os.fchown(writing, bounds.user, bounds.group)  # a command may reopen /dev/stderr
            self._process = launcher.spawn(
                msgspec.structs.replace(
                    command,
                    argv=(sys.executable, "-I", "-S", _SCRIPT, *map(str, (bounds.user, bounds.group, *bounds.groups))),
                    environment={k: v for k, v in command.environment.items() if k in {orphans.MARK,
                    orphans.ROLE_MARK}} | expected,
                    bounds=msgspec.structs.replace(bounds, user=-1, group=-1, groups=()),
                    input=control.fileno(), output=control.fileno(), errors=writing,
                )
            )  # fmt: skip
            self._descriptors = own.pop_all()
        self._is_closed, self._runs = False, 0

    async def run(self, command: effects.Command, within_s: float) -> captured.Outcome | None:
        """Run a command. Return None if it must be run directly instead."""
        self.is_busy = self.is_spent = True
        try:
            if not self._is_ready and not _is_readable(self._control):
                self.is_spent = False  # the starter's own start must not count towards the timeout
                return None
            self._is_ready = self._is_ready or bool(self._control.recv(_RESPONSE_BYTES))
            is_usable = self._is_ready and _inherited_settings(command) == self._setting
            return await self._exchange(command, within_s) if is_usable else None
        except OSError, ValueError:
            return None
        finally:
            self.is_busy = False
            if self._is_closed:
                self._descriptors.close()

    async def _exchange(self, command: effects.Command, within_s: float) -> captured.Outcome:
        """Raises `OSError` or `ValueError` if the starter has exited."""
        variables = [f"{name}={value}" for name, value in command.environment.items()]
        self._control.sendall(_encode_line(variables) + _encode_line(command.argv))
        output, is_over = bytearray(), anyio.Event()
        with (
            ticks.watch_readable(self._output, lambda: captured.read_output_tail(self._output, output)),
            ticks.watch_readable(self._control.fileno(), is_over.set),
        ):
            await ticks.wait(is_over, within_s)
        captured.read_output_tail(self._output, output)
        if not _is_readable(self._control):
            return captured.build_outcome(command, None, output)
        status, pid = int(self._control.recv(_RESPONSE_BYTES)), self._process.pid
        self._runs += 1
        self.is_spent = self._runs % SCAN_RUNS == 0 and any(one.pid != pid for one in procfs.processes(pid))
        return captured.build_outcome(command, status, output)

    async def close(self) -> None:
        self._is_closed = True
        if not self.is_busy:
            self._descriptors.close()
        self._launcher.kill(self._process, machine.SIGKILL, group=True)
        with anyio.CancelScope(shield=True):
            await self._launcher.wait(self._process)


def _inherited_settings(command: effects.Command) -> object:
    """Return what a command inherits from the starter. The working directory may be replaced under the same name."""
    directory = os.stat(command.directory)  # noqa: PTH116 pathlib would double the cost
    return command.bounds, directory.st_dev, directory.st_ino


def _is_readable(control: socket.socket) -> bool:
    try:
        control.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return False
    return True


def _encode_line(words: Sequence[str]) -> bytes:
    """Raises `ValueError` if a word contains a NUL character."""
    text = "\0".join(words)
    if text.count("\0") >= len(words):
        raise ValueError("a word contains a NUL character")
    return f"{os.fsencode(text).hex()}\n".encode()
