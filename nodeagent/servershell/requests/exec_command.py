"""Runs one command of `tiercast exec`.

Invariants:

- When the outcome is set, no process of the command is left and the output is complete.
- If the output is limited, what exceeds `limits.EXEC_OUTPUT_BYTES` is counted and discarded. Otherwise nothing is
  discarded; the command waits instead.
"""

import contextlib
import fcntl
import os
import pathlib
import pwd
import signal
import struct
import termios

import anyio
import anyio.to_thread
import msgspec

from nodeagent.servershell.requests import exec_stream
from nodeagent.supervision import accounts, fork_protocol, machine, orphans
from tiercast.api import exec_messages
from tiercast.common import durations, limits, redaction, wording
from tiercast_core import effects
from tiercast_core.propagation.protocol import exec_orders

DISCARD_PAUSE_S = 0.01  # a command that prints without end must not keep the agent busy
STOP_S = 3.0  # between the stop signal and SIGKILL
_IUTF8 = 0o40000  # of termios(3); Python names it only since 3.13
_NO_SHELLS = ("", "nologin", "false")
_LAST_READS = 64  # after the processes have exited, at most the content of a pipe is left


def exec_user_command_template(account: accounts.Account, variables: dict[str, str]) -> effects.Command:
    """Return the environment, directory and bounds of a command that runs as the `exec` user."""
    worker = account.home if pathlib.Path(account.home).is_dir() else "/"
    environment = {**fork_protocol.ENVIRONMENT, "HOME": worker, "USER": account.name, "LOGNAME": account.name}
    bounds = effects.Bounds(account.user, account.group, account.groups, umask=0o022)
    return effects.Command((), environment | variables, worker, "", bounds)


def _shell_of(user: int) -> str:
    """Return a user's login shell, or `/bin/sh` for a service account that has none."""
    with contextlib.suppress(KeyError):
        shell = pwd.getpwuid(os.geteuid() if user < 0 else user).pw_shell
        if pathlib.PurePath(shell).name not in _NO_SHELLS:
            return shell
    return "/bin/sh"


def _open_terminal() -> tuple[int, int]:
    """Open a pseudo-terminal in which the backspace key erases a whole UTF-8 character."""
    near_end, far_end = os.openpty()
    input_flags, *others = termios.tcgetattr(far_end)
    termios.tcsetattr(far_end, termios.TCSANOW, [input_flags | _IUTF8, *others])
    return near_end, far_end


class Command(exec_stream.Stream):
    """A session that runs a command. `directory` holds the records by which its processes are found, and belongs to
    this session alone.
    """

    def __init__(self, order: exec_orders.RunCommand, launcher: effects.Launcher, directory: pathlib.Path) -> None:
        super().__init__()
        self._order, self._launcher, self._directory = order, launcher, directory
        self._role = order.role or order.ticket
        self._is_limited = order.terminal is None and not order.is_unlimited
        self._outputs: dict[int, int] = {}
        """The descriptors that the agent reads, by the number that they have in the command."""
        self._input_ends: list[int] = []
        """The reading end of standard input, which shows how much is unread, and the writing end while it is open."""
        self._kept = self._dropped = self._typed = 0
        self._left_running: set[effects.ProcessId] = set()

    async def run(self, setting: effects.Command) -> None:
        """Run the command in the environment, directory and bounds of `setting`, until it exits, times out or is
        stopped.
        """
        began, status, input_bytes = anyio.current_time(), None, 0
        try:
            status = await self._supervise(self._spawn(setting))
            state, detail = self._classify_exit(status)
            input_bytes = self._consumed_input_bytes()
        except (OSError, UnicodeError) as error:
            is_missing = isinstance(error, FileNotFoundError) and error.filename != setting.directory
            reason = "command not found" if is_missing else redaction.reason(error)
            state, detail = exec_messages.FAILED, f"cannot run {self._order.command[0][:100]}: {reason}"
        finally:
            for descriptor in (*self._outputs.values(), *self._input_ends):
                os.close(descriptor)
            self._outputs, self._input_ends = {}, []
            for folder in (self._directory / orphans.RECORDS, self._directory):
                with contextlib.suppress(OSError):
                    folder.rmdir()
        self._end(
            exec_messages.Outcome(
                state,
                status if status is not None and status >= 0 else None,
                detail,
                round(anyio.current_time() - began, 3),
                self._dropped,
                stopped_processes=0 if status is None else len(self._left_running),
                input_bytes=input_bytes,
            )
        )

    def _classify_exit(self, status: int | None) -> tuple[str, str]:
        if status is not None:
            details = [machine.describe(status)] if status < 0 else []
            if self._left_running:
                count = wording.count(len(self._left_running), "process", "processes")
                details.append(f"stopped {count} that the command had left running")
            return exec_messages.FAILED if status else exec_messages.SUCCEEDED, "; ".join(details)
        if self._stop_reason:
            return exec_messages.STOPPED, self._stop_reason
        return (
            exec_messages.TIMED_OUT,
            f"stopped after the timeout of {durations.format_duration(self._order.timeout_s)}",
        )

    def _spawn(self, setting: effects.Command) -> effects.ProcessId:
        order, far_ends = self._order, dict[str, int]()
        environment = {
            "TERM": "dumb",
            **({} if order.terminal is None else {"SHELL": _shell_of(setting.bounds.user)}),
            **setting.environment,
            **({} if order.terminal is None else {"TERM": order.terminal.kind}),
            **orphans.marker_variables(self._directory, self._role),
        }
        try:
            near_end, far_ends["output"] = os.pipe() if order.terminal is None else _open_terminal()
            self._outputs[exec_messages.STDOUT] = near_end
            if order.terminal is not None:
                self._resize(order.terminal)
            if order.separates_errors:
                self._outputs[exec_messages.STDERR], far_ends["errors"] = os.pipe()
            if order.has_input:
                self._input_ends += os.pipe()
                far_ends["input"] = os.dup(self._input_ends[0])
            for descriptor in (*self._outputs.values(), *self._input_ends[1:]):
                os.set_blocking(descriptor, False)
            for descriptor in far_ends.values():
                os.fchown(descriptor, setting.bounds.user, -1)  # so that the command can open /dev/stdout
            return self._launcher.spawn(
                msgspec.structs.replace(setting, argv=order.command, environment=environment, **far_ends)
            )
        finally:
            for descriptor in far_ends.values():
                os.close(descriptor)

    async def _supervise(self, process: effects.ProcessId) -> int | None:
        """Wait for the command, and end whatever is left of it. Return None if the command did not exit in time."""
        status = None
        with contextlib.suppress(OSError):  # on a full disk, the process is found by its other traces
            orphans.record_main_process(self._directory, self._role, process)
        try:
            async with anyio.create_task_group() as tasks:
                for number in self._outputs:
                    tasks.start_soon(self._collect_output, number)
                if self._input_ends:
                    tasks.start_soon(self._pass_input)
                with self._scope, anyio.move_on_after(self._order.timeout_s):
                    status = (await self._launcher.wait(process)).status
                stop_signal = signal.SIGTERM if self._order.terminal is None else signal.SIGHUP
                await orphans.signal_all(self._directory, None, stop_signal, STOP_S, self._left_running)
                tasks.cancel_scope.cancel()
        finally:
            with anyio.move_on_after(STOP_S, shield=True):
                self._launcher.kill(process, signal.SIGKILL, group=True)
                await anyio.to_thread.run_sync(orphans.kill_all, self._directory)
                await self._launcher.wait(process)
        for number in self._outputs:
            for _ in range(_LAST_READS):
                if not self._read_output(number):
                    break
        return status

    async def _pass_input(self) -> None:
        await self._write_input_to(self._input_ends[1])
        os.close(self._input_ends.pop())

    def _consumed_input_bytes(self) -> int:
        """Return how many bytes the command has read from its standard input."""
        if not self._input_ends:
            return 0
        (unread,) = struct.unpack("i", fcntl.ioctl(self._input_ends[0], termios.FIONREAD, bytes(4)))
        return self._accepted - len(self._input) - int(unread)

    async def _collect_output(self, number: int) -> None:
        while True:
            if not self._is_limited:
                await self._wait_for_space()
            await anyio.wait_readable(self._outputs[number])
            if self._read_output(number) is False:
                return
            if self._dropped:
                await anyio.sleep(DISCARD_PAUSE_S)

    def _read_output(self, number: int) -> bool | None:
        """Read output. Return None if there is none now, and False at its end."""
        try:
            data = os.read(self._outputs[number], exec_stream.READ_BYTES)
        except BlockingIOError:
            return None
        except OSError:  # a terminal reports its end as an error
            return False
        kept = data[: limits.EXEC_OUTPUT_BYTES - self._kept] if self._is_limited else data
        self._kept += len(kept)
        self._dropped += len(data) - len(kept)
        self._append(exec_messages.frame(number, kept) if kept and self._order.separates_errors else kept)
        return bool(data)

    def send_keystrokes(self, order: exec_orders.TerminalInput) -> int:
        """Pass new keystrokes to the terminal, as far as it accepts them. Return how many have been passed in total."""
        if self._outputs and self._order.terminal is not None and order.offset <= self._typed:
            with contextlib.suppress(OSError):  # the terminal is full, or the command has just exited
                self._resize(order.terminal)
                keys = order.data[self._typed - order.offset :]
                self._typed += os.write(self._outputs[exec_messages.STDOUT], keys)
        return self._typed

    def _resize(self, terminal: exec_messages.Terminal) -> None:
        size = struct.pack("4H", terminal.rows, terminal.columns, 0, 0)
        fcntl.ioctl(self._outputs[exec_messages.STDOUT], termios.TIOCSWINSZ, size)
