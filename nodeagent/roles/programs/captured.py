"""Runs an auxiliary command, such as a probe or a check, and returns the end of its output instead of logging it."""

import contextlib
import functools
import os
from collections.abc import Awaitable, Callable

import anyio
import msgspec

from nodeagent.supervision import machine, orphans
from tiercast_core import effects
from tiercast_core.host import ticks
from tiercast_core.support import masking

KEPT_BYTES = 2000
READ_BYTES = 65536  # also kept until the end, so that secrets are masked before the output is cut
DRAINED_S = 0.2  # for output that is still in the pipe after its end


class Outcome(msgspec.Struct, frozen=True):
    """The result of a command. `status` is None if the command timed out."""

    status: int | None
    output: str

    @property
    def is_success(self) -> bool:
        return self.status == 0

    def describe(self, name: str, within_s: float) -> str:
        """Return a sentence that says how the command ended and what it printed."""
        ended = f"did not finish within {within_s:g} s" if self.status is None else machine.describe(self.status)
        return f"{name} {ended}" + (f": {self.output}" if self.output else "")


Runner = Callable[[effects.Launcher, effects.Command, float], Awaitable[Outcome]]


async def run(
    launcher: effects.Launcher, command: effects.Command, within_s: float, *, outlives_program: bool = False
) -> Outcome:
    """Run the command, and return once all of its processes have exited. Raises `OSError` if it cannot be
    started. With `outlives_program`, the clean-up after a run of the role's program does not stop the command.
    """
    reading, writing = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
    spawn = functools.partial(launcher.spawn, msgspec.structs.replace(command, log_path=f"/proc/self/fd/{writing}"))
    with os.fdopen(reading, "rb", buffering=0), contextlib.ExitStack() as stack:
        try:
            process = stack.enter_context(orphans.spared(spawn)) if outlives_program else spawn()
        finally:
            os.close(writing)
        output, status, silent = bytearray(), None, anyio.Event()

        def listen() -> bool:
            if not read_output_tail(reading, output):
                silent.set()
            return not silent.is_set()

        with ticks.watch_readable(reading, listen):
            try:
                with anyio.move_on_after(within_s):
                    status = (await launcher.wait(process)).status
            finally:
                launcher.kill(process, machine.SIGKILL, group=True)
                if status is None:
                    with anyio.CancelScope(shield=True):
                        await launcher.wait(process)
            if not silent.is_set():  # a process that has left its session may hold the pipe open
                await ticks.wait(silent, DRAINED_S)
    return build_outcome(command, status, output)


def build_outcome(command: effects.Command, status: int | None, output: bytearray) -> Outcome:
    """Return the result of a command, with its output on one line and without secrets."""
    masked = masking.masker_for_log(command.log_path).mask(bytes(output))[-KEPT_BYTES:]
    lines = [line.strip() for line in masked.decode(errors="replace").splitlines()]
    return Outcome(status, " / ".join(line for line in lines if line))


def read_output_tail(pipe: int, output: bytearray) -> bool:
    """Read a command's output from a pipe, and keep only its last bytes in `output`. Return False once all writers
    have closed the pipe.
    """
    try:
        chunk = os.read(pipe, READ_BYTES)
    except BlockingIOError:
        return True
    output += chunk
    del output[:-READ_BYTES]
    return bool(chunk)
