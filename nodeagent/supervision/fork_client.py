"""Starts worker processes through a fork server, so that they share the memory of their common code.

The fork server (`nodeagent.main.fork_server`) comes from a fresh interpreter. It inherits no data, descriptor or
environment variable from the server agent, and it exits with the agent. A forked worker process is a child of the
agent, exactly like one that was started directly, and does not depend on the fork server afterwards.

Forking is only an optimization. If it fails, the worker process is started directly.
"""

import contextlib
import functools
import os
import pathlib
import signal
import socket
import subprocess
from collections.abc import Callable

import anyio
import msgspec

from nodeagent.supervision import fork_protocol, launcher, output
from tiercast.common import limits, redaction
from tiercast_core import effects
from tiercast_core.host import logs, process_tree, procfs

_LOG = logs.Log("servershell")
IDLE_S = 30.0
"""How long the fork server may be idle before it is stopped. By then, the server is assumed to have started all of
its worker processes.
"""


class _Server(msgspec.Struct, frozen=True):
    """A running fork server."""

    control: socket.socket
    stop: Callable[[], None]
    is_shared: bool = False
    stays: bool = False


_handed_over: list[_Server] = []


def hand_over_fork_server(pid: int, control: socket.socket, *, stays: bool) -> None:
    """Give the next `ForkClient` a fork server that is a child of this process and shares its memory. `stays` says
    that the fork server is so small that it need not be stopped when it is idle.
    """
    stat = procfs.stat(pid)
    assert stat is not None
    stop = functools.partial(_stop_forked, process_tree.identify(stat))
    _handed_over.append(_Server(control, stop, is_shared=True, stays=stays))


def _stop_forked(process: effects.ProcessId) -> None:
    if process_tree.find(process) is not None:  # otherwise it has exited and has been reaped
        os.kill(process.pid, signal.SIGKILL)
        with contextlib.suppress(ChildProcessError):
            os.waitpid(process.pid, 0)


def _stop_started(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()


class ForkClient:
    """Starts the worker processes of one server. Unless a fork server has been handed over, one is started when it is
    first needed.
    """

    def __init__(self, processes: launcher.LinuxLauncher, directory: pathlib.Path) -> None:
        """Create the client of a fork server that will run in the server's `directory`. The launcher `processes` is
        used to signal the worker processes and to wait for them.
        """
        self._processes = processes
        self._directory = directory
        self._server = _handed_over.pop() if _handed_over else None
        self._one_at_a_time = anyio.Lock()
        self._requested = anyio.Event()
        self._has_rested = False

    @property
    def is_shared(self) -> bool:
        """Whether the fork server shares its memory with the server agent; see `nodeagent.main.shared_start`."""
        return self._server is not None and self._server.is_shared

    @property
    def would_stay(self) -> bool:
        """Whether `spawn` would start a fork server that then keeps running; see `close_when_idle`."""
        return self._has_rested and self._server is None

    async def spawn(self, command: effects.Command) -> effects.ProcessId:
        """Start a worker process. Raises `OSError` on failure."""
        self._requested.set()
        async with self._one_at_a_time:
            with output.open_append(command) as log:
                try:
                    if self._server is not None:
                        # A fork server that has been killed, or exits because of an upgrade, is replaced.
                        with contextlib.suppress(ConnectionError):
                            return await self._fork(command, log)
                    return await self._fork(command, log)
                except OSError as problem:
                    _LOG.warning(
                        "the fork server failed; the worker process is started directly and uses more memory",
                        reason=redaction.reason(problem),
                    )
            return self._processes.spawn(command)

    async def close_when_idle(self, idle_s: float = IDLE_S) -> None:
        """Stop the fork server to free its memory, once no worker process has been requested for `idle_s` seconds.

        This happens only once. A fork server that is started later keeps running, because worker processes share
        memory only if they were forked from the same fork server. See `hand_over_fork_server` for an exception.
        """
        while True:
            self._requested = anyio.Event()
            with anyio.move_on_after(idle_s):
                await self._requested.wait()
            async with self._one_at_a_time:
                if not self._requested.is_set():
                    if self._server is not None and not self._server.stays:
                        self.close()
                    self._has_rested = True
                    return

    def close(self) -> None:
        """Stop the fork server. The worker processes keep running."""
        if self._server is not None:
            server, self._server = self._server, None
            server.control.close()
            server.stop()

    async def _fork(self, command: effects.Command, log: int) -> effects.ProcessId:
        # The agent is a subreaper only during a start, so that it does not collect the orphans of programs.
        process_tree.set_subreaper()
        try:
            with anyio.fail_after(limits.READY_TIMEOUT_S):
                return await self._request(command, log)
        except BaseException:
            self.close()  # its late response would be mistaken for the response to the next request
            raise
        finally:
            process_tree.set_subreaper(enabled=False)

    async def _request(self, command: effects.Command, log: int) -> effects.ProcessId:
        if self._server is None:
            self._server = self._start_server()
        control = self._server.control
        channel, remote = socket_pair()
        with channel:
            with remote:
                socket.send_fds(control, [msgspec.msgpack.encode(command)], [remote.fileno(), log])
            await _receive(control)
            process = self._processes.add_child(int(await _receive(channel)), command)
            with contextlib.suppress(ConnectionError):  # `wait` reports that the process was killed
                channel.send(fork_protocol.PROCEED)
            return process

    def _start_server(self) -> _Server:
        reserve = os.path.realpath(self._directory) + fork_protocol.RESERVE
        control, remote = socket_pair()
        with remote, contextlib.ExitStack() as on_failure:
            on_failure.enter_context(control)
            process = subprocess.Popen(  # noqa: S603 this interpreter, with fixed arguments
                fork_protocol.argv(fork_protocol.COMMAND, str(self._directory), fork_protocol.RESERVE),
                stdin=remote.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,  # a direct start writes the same error to the worker's log
                cwd=self._directory,
                env={**fork_protocol.ENVIRONMENT, "RESERVE": reserve},
                start_new_session=True,
            )
            on_failure.pop_all()
        return _Server(control, functools.partial(_stop_started, process))


def socket_pair() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


async def _receive(source: socket.socket) -> bytes:
    """Return the next message. Raises `ConnectionError` if the other process has exited."""
    await anyio.wait_readable(source)
    if message := source.recv(fork_protocol.MESSAGE_BYTES):
        return message
    raise ConnectionResetError("the fork server or its child exited before the worker process had started")
