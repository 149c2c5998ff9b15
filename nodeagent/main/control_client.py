"""Sends requests to this machine's server agent over its Unix socket.

The functions block and are meant for the command line. They work even while the server is disconnected from the
rest of the system.
"""

import socket
import threading
from collections.abc import Callable

from tiercast import errors
from tiercast.common import clock, limits, redaction, settings
from tiercast_core import names
from tiercast_core.host import disk, file_status, lock
from tiercast_core.propagation.protocol import messages, objects, wire
from tiercast_core.trust import authority

SOCKET = "shell"  # the module `shell` has the same constant, but its import would double the cost of a liveness probe
TIMEOUT_S = 35.0  # longer than a relayed request may take

STOP_S = limits.SERVER_STOP_TIMEOUT_S + 15.0  # the time for its nodes, and for the ServerShell itself
POLL_INTERVAL_S = 0.05


def request_with_code(
    layout: settings.ServerDirectoryLayout, cluster: names.ClusterId, verb: str, data: bytes = b""
) -> tuple[str, bytes]:
    """Send a request and return its error code and response. The code is empty on success. Raises
    `UnreachableError` if the server agent does not respond.
    """
    path = layout.socket(SOCKET)
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connected:
            connected.settimeout(TIMEOUT_S)
            if connected.connect_ex(path):
                from tiercast_core.host import unix_socket  # noqa: PLC0415 it loads asyncio

                unix_socket.connect(connected, path, layout.root)
            return _ask(connected, cluster, verb, data)
    except (OSError, EOFError) as problem:
        hint = f"if the server is not running, start it with `tiercast server run --dir {layout.quoted_root}`"
        raise errors.UnreachableError(
            f"cannot reach the server agent at {path} ({redaction.reason(problem)})", hint=hint
        ) from problem


def request(layout: settings.ServerDirectoryLayout, verb: str, data: bytes = b"") -> bytes:
    """Send a request to the server agent and return its response. Raises `NotFoundError` if the directory has no
    server, `UnreachableError` if the agent does not respond, and `RefusedError` or `NotAllowedError` if it
    rejects the request.
    """
    if not file_status.is_dir(layout.identity):
        hint = "pass the server's directory with --dir"
        raise errors.NotFoundError(f"no server found in {layout.root}", hint=hint)
    identity = authority.Identity.load(disk.DirectoryDisk(layout.root))
    code, answer = request_with_code(layout, identity.cluster, verb, data)
    if code == "no_node":
        raise errors.RefusedError("the role's worker process is still starting", hint="try again in a moment")
    if code:
        raise errors.NotAllowedError(f"the server agent rejected the request ({code})")
    return answer


def wait_for_exit(
    layout: settings.ServerDirectoryLayout,
    within_s: float,
    on_draining: Callable[[str], None] = lambda _role: None,
) -> None:
    """Wait until no server agent uses the directory. Raises `TimedOutError` if the agent is still running after
    `within_s` seconds, not counting the time in which a program drains.
    """
    from nodeagent.supervision import stop_deadline  # noqa: PLC0415 it loads asyncio

    pause = threading.Event()
    deadline = stop_deadline.DrainAwareDeadline(layout.nodes, within_s, clock.SystemClock().monotonic, on_draining)
    while _is_locked(layout):
        if deadline.has_passed():
            hint = (
                "check what is still running with `tiercast server status --dir "
                f"{layout.quoted_root}`, or read the server's logs"
            )
            raise errors.TimedOutError(f"the server did not stop within {within_s:.0f} s", hint=hint)
        pause.wait(POLL_INTERVAL_S)


def _is_locked(layout: settings.ServerDirectoryLayout) -> bool:
    """Return whether a server agent holds the lock on the server's directory.

    The lock shows more reliably than the socket whether an agent is running. An agent deletes its socket shortly
    before it exits, but the next agent cannot start until the lock is free.
    """
    try:
        lock.DirectoryLock(layout.root).release()
    except errors.InUseError:
        return True
    return False


def _ask(connection: socket.socket, cluster: names.ClusterId, verb: str, data: bytes) -> tuple[str, bytes]:
    numbers = objects.SerialNumbers()
    local = messages.ChildKind.LOCAL
    hello = messages.Hello(messages.GREETING, cluster, local, "command", 0, numbers, "", b"", None)
    connection.sendall(wire.encode(hello))
    frame = _receive(connection)
    if isinstance(frame, messages.Bye):
        raise errors.NotAllowedError(f"the server agent rejected the connection ({frame.reason})")
    connection.sendall(wire.encode(messages.Ask(1, verb, "", True, data)))
    parts: list[bytes] = []
    while True:
        frame = _receive(connection)
        if isinstance(frame, messages.Answer):
            parts.append(frame.data)
            if frame.last:
                return frame.code, b"".join(parts)


def _receive(connection: socket.socket) -> messages.AnyFrame:
    size = int.from_bytes(_receive_exactly(connection, wire.HEADER_BYTES), "big")
    return wire.decode(_receive_exactly(connection, size))


def _receive_exactly(connection: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        piece = connection.recv(size - len(data))
        if not piece:
            raise EOFError("the server agent closed the connection")
        data += piece
    return bytes(data)
