"""Starts the benchmark's child processes, sends them requests, measures their CPU and memory, and stops them.

No child outlives the benchmark. Most children exit when their standard input closes, and the kernel kills the
others when their parent dies.
"""

import asyncio
import contextlib
import ctypes
import os
import pathlib
import signal
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from bench.propagation import program
from tiercast import errors
from tiercast.common import redaction

END_S = 5.0
ANSWER_S = 120.0
_PR_SET_PDEATHSIG = 1
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_LIBC = ctypes.CDLL(None, use_errno=True)


class FailedError(errors.TiercastError):
    """A program of the benchmark failed."""

    code = "failed"


class Program:
    """One child process of the benchmark."""

    def __init__(self, name: str, process: asyncio.subprocess.Process, log: pathlib.Path) -> None:
        self.name = name
        self._process = process
        self._log = log

    @property
    def pid(self) -> int:
        return self._process.pid

    async def ended(self) -> None:
        """Wait until the process has exited."""
        await self._process.wait()

    async def hear(self, timeout_s: float = ANSWER_S) -> dict[str, Any]:
        """Return the process's next line of output. Raises `FailedError` if the process has failed."""
        assert self._process.stdout is not None
        try:
            line = await asyncio.wait_for(self._process.stdout.readline(), timeout_s)
        except TimeoutError:
            raise FailedError(f"{self.name} did not respond within {timeout_s:.0f} s", hint=self.tail()) from None
        if not line:
            raise FailedError(f"{self.name} exited before it responded", hint=self.tail())
        answer: dict[str, Any] = msgspec.json.decode(line)
        if "failed" in answer:
            raise FailedError(f"{self.name}: {answer['failed']}", hint=self.tail())
        return answer

    async def ask(self, question: dict[str, Any], timeout_s: float = ANSWER_S) -> dict[str, Any]:
        """Send one request and return the response. Raises `FailedError` if the process has failed."""
        assert self._process.stdin is not None
        try:
            self._process.stdin.write(msgspec.json.encode(question) + b"\n")
            await self._process.stdin.drain()
        except BrokenPipeError, ConnectionResetError:
            raise FailedError(f"{self.name} exited unexpectedly", hint=self.tail()) from None
        return await self.hear(timeout_s)

    async def end(self) -> None:
        """Stop the process, first by closing its standard input and then with a signal."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        for stop in (None, signal.SIGTERM, signal.SIGKILL):
            if stop is not None and self._process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    self._process.send_signal(stop)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._process.wait(), END_S)
                return

    def stop(self) -> None:
        """Send SIGTERM to a server that does not read its stdin."""
        with contextlib.suppress(ProcessLookupError):
            self._process.send_signal(signal.SIGTERM)

    def weight(self) -> Weight:
        """Return the process's CPU seconds and memory so far, or zeros after it has exited."""
        cpu_ns = 0
        root = pathlib.Path(f"/proc/{self.pid}")
        try:
            for task in (root / "task").iterdir():
                cpu_ns += int((task / "schedstat").read_text().split()[0])
            pages = int((root / "statm").read_text().split()[1])
        except OSError, IndexError:
            return Weight(0.0, 0)
        return Weight(cpu_ns / 1e9, pages * _PAGE_BYTES)

    def tail(self) -> str:
        """Return the end of the process's standard error, for an error message."""
        with contextlib.suppress(OSError):
            return self._log.read_text(errors="replace")[-600:].strip()
        return ""


class Weight(msgspec.Struct, frozen=True):
    """The CPU time and memory of a process."""

    cpu_s: float
    rss_bytes: int


async def start(
    name: str, argv: Sequence[str], directory: pathlib.Path, environment: Mapping[str, str] | None = None
) -> Program:
    """Start a process, with its standard error in a file in `directory`. Raises `FailedError` if the program does
    not exist.
    """
    log = directory / f"{name}.log"
    with log.open("ab") as errors_file:
        try:
            process = await asyncio.create_subprocess_exec(
                *argv,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=errors_file,
                env={**os.environ, **(environment or {})},
                limit=program.LINE_BYTES,
                start_new_session=True,  # Ctrl-C goes to the benchmark, which ends its programs in order
                preexec_fn=_end_with_parent,
            )
        except OSError as problem:
            raise FailedError(f"{name} cannot be started: {redaction.reason(problem)}") from problem
    return Program(name, process, log)


def _end_with_parent() -> None:
    _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
