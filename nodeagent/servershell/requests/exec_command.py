"""Runs one command of `tiercast exec`, and buffers its output until the coordinator has confirmed it.

Invariants:

- When the outcome is set, no process of the command is left and the output is complete.
- Output beyond `limits.EXEC_OUTPUT_BYTES` is counted and discarded. A terminal's output is never discarded; the
  command waits instead.
"""

import contextlib
import fcntl
import os
import pathlib
import signal
import struct
import termios

import anyio
import anyio.to_thread

from coordinator import effects, limits
from coordinator.host import durations
from coordinator.propagation.protocol import exec_orders
from coordinator.support import exec_messages, redaction
from nodeagent.supervision import accounts, fork_protocol, machine, orphans

READ_BYTES = 64 * 1024
DISCARD_PAUSE_S = 0.01  # a command that prints without end must not keep the agent busy
STOP_S = 3.0  # between the stop signal and SIGKILL
_LAST_READS = 64  # after the processes have exited, at most the content of a pipe is left


class Command:
    """A session that runs a command. `directory` holds the records by which its processes are found."""

    def __init__(self, order: exec_orders.Start, launcher: effects.Launcher, directory: pathlib.Path) -> None:
        self._order, self._launcher, self._directory = order, launcher, directory
        self._descriptor = -1
        self._buffer = bytearray()
        self._confirmed = self._dropped = self._typed = 0
        self._scope, self._stop_reason = anyio.CancelScope(), ""
        self._changed = anyio.Event()
        self.outcome: exec_messages.Outcome | None = None

    async def run(self, account: accounts.Account, variables: dict[str, str]) -> None:
        """Run the command until it exits, times out or is stopped."""
        began, status = anyio.current_time(), None
        try:
            status = await self._supervise(self._spawn(account, variables))
            state, detail = self._judge(status)
        except (OSError, UnicodeError) as error:
            missing = isinstance(error, FileNotFoundError)
            reason = "command not found" if missing else redaction.reason(error)
            state, detail = exec_messages.FAILED, f"cannot run {self._order.command[0][:100]}: {reason}"
        finally:
            if self._descriptor >= 0:
                os.close(self._descriptor)
                self._descriptor = -1
        exit_code = status if status is not None and status >= 0 else None
        duration_s = round(anyio.current_time() - began, 3)
        self.outcome = exec_messages.Outcome(state, exit_code, detail, duration_s, self._dropped)
        self._notify()

    def _judge(self, status: int | None) -> tuple[str, str]:
        if status is not None:
            state = exec_messages.FAILED if status else exec_messages.SUCCEEDED
            return state, machine.describe(status) if status < 0 else ""
        if self._stop_reason:
            return exec_messages.STOPPED, self._stop_reason
        return (
            exec_messages.TIMED_OUT,
            f"stopped after the timeout of {durations.written(self._order.timeout_s)}",
        )

    def _spawn(self, account: accounts.Account, variables: dict[str, str]) -> effects.ProcessId:
        terminal = self._order.terminal
        home = account.home if pathlib.Path(account.home).is_dir() else "/"
        environment = {
            **fork_protocol.ENVIRONMENT,
            "HOME": home,
            "USER": account.name,
            "LOGNAME": account.name,
            "TERM": "dumb" if terminal is None else terminal.kind,
            **variables,
            **orphans.mark(self._directory, self._order.ticket),
        }
        bounds = effects.Bounds(account.user, account.group, account.groups, umask=0o022)
        self._descriptor, far_end = os.pipe() if terminal is None else os.openpty()
        try:
            os.set_blocking(self._descriptor, False)
            os.fchown(far_end, account.user, -1)  # so that the command can open /dev/stdout
            if terminal is not None:
                self._resize(terminal)
            return self._launcher.spawn(
                effects.Command(self._order.command, environment, home, "", bounds, far_end)
            )
        finally:
            os.close(far_end)

    async def _supervise(self, process: effects.ProcessId) -> int | None:
        """Wait for the command, and end whatever is left of it. Return None if the command did not exit in time."""
        ticket, status = self._order.ticket, None
        with contextlib.suppress(OSError):  # on a full disk, the process is found by its other traces
            orphans.record(self._directory, ticket, process)
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._collect)
                with self._scope, anyio.move_on_after(self._order.timeout_s):
                    status = (await self._launcher.wait(process)).status
                stop_signal = signal.SIGTERM if self._order.terminal is None else signal.SIGHUP
                await orphans.ask(self._directory, ticket, stop_signal, STOP_S)
                tasks.cancel_scope.cancel()
        finally:
            with anyio.move_on_after(STOP_S, shield=True):
                self._launcher.kill(process, signal.SIGKILL, group=True)
                await anyio.to_thread.run_sync(orphans.end, self._directory, ticket)
                await self._launcher.wait(process)
        for _ in range(_LAST_READS):
            if not self._take():
                break
        return status

    async def _collect(self) -> None:
        while True:
            while self._order.terminal is not None and len(self._buffer) >= READ_BYTES:
                await self._changed.wait()
            await anyio.wait_readable(self._descriptor)
            if self._take() is False:
                return
            if self._dropped:
                await anyio.sleep(DISCARD_PAUSE_S)

    def _take(self) -> bool | None:
        """Read output. Return None if there is none now, and False at its end."""
        try:
            data = os.read(self._descriptor, READ_BYTES)
        except BlockingIOError:
            return None
        except OSError:  # a terminal reports its end as an error
            return False
        kept = data if self._order.terminal is not None else data[: limits.EXEC_OUTPUT_BYTES - self._size]
        self._buffer += kept
        self._dropped += len(data) - len(kept)
        self._notify()
        return bool(data)

    @property
    def _size(self) -> int:
        return self._confirmed + len(self._buffer)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = anyio.Event()

    def stop(self, reason: str) -> None:
        self._stop_reason = self._stop_reason or reason
        self._scope.cancel()

    async def read(self, offset: int, max_bytes: int, wait_s: float) -> exec_messages.Piece:
        """Forget the output before `offset`, and return what follows. Wait up to `wait_s` for output or, if
        `max_bytes` is 0, for the outcome.
        """
        if self._confirmed < offset <= self._size:
            del self._buffer[: offset - self._confirmed]
            self._confirmed = offset
            self._notify()
        with anyio.move_on_after(wait_s):
            while self.outcome is None and not (max_bytes and self._buffer):
                await self._changed.wait()
        data = bytes(self._buffer[:max_bytes]) if offset == self._confirmed else b""
        return exec_messages.Piece(data, self._size, self.outcome)

    def type(self, order: exec_orders.Input) -> int:
        """Pass new keystrokes to the terminal, as far as it accepts them. Return how many have been passed in total."""
        if self._descriptor >= 0 and self._order.terminal is not None and order.offset <= self._typed:
            with contextlib.suppress(OSError):  # the terminal is full, or the command has just exited
                self._resize(order.terminal)
                self._typed += os.write(self._descriptor, order.data[self._typed - order.offset :])
        return self._typed

    def _resize(self, terminal: exec_messages.Terminal) -> None:
        fcntl.ioctl(
            self._descriptor, termios.TIOCSWINSZ, struct.pack("4H", terminal.rows, terminal.columns, 0, 0)
        )
