"""Defines `tiercast port-forward`, which carries local TCP connections to a port of a server.

Each connection is a session of its own, with its own threads. Invariants:

- The command listens on loopback only.
- The end of one direction does not cut the other, and data that has arrived before an error is passed on.
- A connection that ends abnormally is reset, so the local program never takes a part of a response for the whole.
"""

import contextlib
import itertools
import os
import re
import select
import socket
import struct
import threading

import click

from tiercast import errors
from tiercast.api import exec_messages, remote
from tiercast.common import limits, wording
from tiercast.connection import api_client
from tiercast_cli.console import exits, interrupts, options, session, yes_option
from tiercast_cli.programs.remote import inputs, sessions
from tiercast_core.support import tcp

LOOPBACK = "127.0.0.1"
CONNECTIONS = limits.EXEC_SERVER_CONNECTIONS  # further ones wait in the listener's backlog
POLL_S = 0.5
_PORTS = re.compile(r"(?:([0-9]{0,5}):)?([0-9]{1,5})")


@click.command(
    name="port-forward",
    epilog=options.examples("tiercast port-forward b002-a 8080:8080", "tiercast port-forward b002-a :5432 9000:80"),
)
@click.argument("name", metavar="SERVER")
@click.argument("ports", nargs=-1, required=True, metavar="[LOCAL:]PORT...")
@options.system
@yes_option.accepted
def port_forward(*, name: str, ports: tuple[str, ...]) -> int:
    """Forward local ports to ports of a server, until you press Ctrl-C.

    The command listens on 127.0.0.1 only. If LOCAL is empty, it chooses a free port. The document must list each PORT
    in `exec.ports` of the server's site.
    """
    pairs = [_parse(text) for text in ports]
    console = session.current()
    api = sessions.Sessions(console, console.client())
    target = _target(api, name, [port for _, port in pairs])
    with contextlib.ExitStack() as stack:
        stack.enter_context(interrupts.interruptible())
        listeners = {stack.enter_context(_listen(local)): port for local, port in pairs}
        for listener, port in listeners.items():
            console.say(f"forwarding {LOOPBACK}:{listener.getsockname()[1]} to {target.server}:{port}")
        forwarder = Forwarder(console, api, target.server)
        try:
            forwarder.serve(listeners)
        finally:
            forwarder.stop()
    return exits.Exit.OK


def _parse(text: str) -> tuple[int, int]:
    match = _PORTS.fullmatch(text)
    local, port = (0, 0) if match is None else (int(match[2] if match[1] is None else match[1] or 0), int(match[2]))
    if not (local <= 65535 and 0 < port <= 65535):
        raise errors.UsageError(
            f"invalid ports {text[:40]!r}",
            hint="write PORT or LOCAL:PORT with numbers from 1 to 65535, as in 8080:80",
        )
    return local, port


def _target(api: sessions.Sessions, server: str, ports: list[int]) -> remote.Target:
    targets = api.post("targets", remote.Select(server=server)).as_(remote.Targets).servers
    if len(targets) > 1:
        raise errors.UsageError(f"name exactly one server, not {wording.listing(one.server for one in targets)}")
    (target,) = targets
    if unlisted := [str(port) for port in ports if port not in target.ports]:
        raise errors.NotAllowedError(
            f"`exec.ports` of the site {target.site} does not list {wording.listing(unlisted)}",
            hint=f"add it to the document, as in `exec: {{user: {target.user or 'support'}, ports: [{unlisted[0]}]}}`",
        )
    if not target.online:
        raise errors.UnreachableError(f"{target.server} is offline", hint="try again when the server is online")
    return target


def _listen(port: int) -> socket.socket:
    try:
        return socket.create_server((LOOPBACK, port))
    except OSError as error:
        raise errors.UsageError(
            f"cannot listen on {LOOPBACK}:{port}: {os.strerror(error.errno or 0).lower()}",
            hint="choose another local port, or leave it empty as in :8080",
        ) from None


class Forwarder:
    """Carries the connections of one command."""

    def __init__(self, console: session.Session, api: sessions.Sessions, server: str) -> None:
        self._console, self._api, self._server = console, api, server
        self._numbers = itertools.count(1)
        self._open: set[socket.socket] = set()
        self._denial: errors.TiercastError | None = None
        self._is_stopping = False

    def serve(self, listeners: dict[socket.socket, int]) -> None:
        """Accept connections until the permission is withdrawn, and then raise that error."""
        with self._api.keep_alive():
            while self._denial is None:
                for listener in select.select(listeners if len(self._open) < CONNECTIONS else (), [], [], POLL_S)[0]:
                    with contextlib.suppress(ConnectionError):  # the client has given up already
                        connection, _ = listener.accept()
                        self._open.add(connection)
                        arguments = connection, listeners[listener], next(self._numbers)
                        threading.Thread(target=self._handle_connection, args=arguments, daemon=True).start()
        raise self._denial

    def stop(self) -> None:
        """Have the open connections reset when the process exits."""
        self._is_stopping = True
        for connection in tuple(self._open):
            _reset_on_close(connection)

    def _handle_connection(self, connection: socket.socket, port: int, number: int) -> None:
        api = self._api.copy_for_thread()
        pump, problem = inputs.StreamedInput(api, connection.fileno()), ""
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            view = self._relay(
                api,
                connection,
                pump,
                remote.Connect(id=api.id, server=self._server, port=port, number=number, half_close=True),
            )
            if view.state == exec_messages.FORBIDDEN:
                self._denial = errors.NotAllowedError(f"cannot forward to {self._server}:{port}: {view.detail}")
            if view.state != exec_messages.SUCCEEDED or view.size:
                problem = view.detail or (
                    f"the server is {view.state}" if view.state == exec_messages.OFFLINE else "it was cut"
                )
        except errors.TiercastError as error:
            if api_client.code_of(error) in {errors.NotAllowedError.code, errors.UnauthenticatedError.code}:
                self._denial = error
            problem = error.message
        except OSError:
            pass  # the local program has closed the connection
        if problem and self._denial is None and not self._is_stopping:
            self._console.message(f"a connection to {self._server}:{port} failed: {problem}")
        self._close(connection, pump, is_reset=bool(problem))

    def _relay(
        self,
        api: sessions.Sessions,
        connection: socket.socket,
        pump: inputs.StreamedInput,
        request: remote.Connect,
    ) -> remote.Session:
        """Move data until the session has ended. Return its last state, whose size is what did not arrive."""
        view, offset, has_reader = _connect(api, request), 0, True
        try:
            while view.state == exec_messages.RUNNING:
                if not has_reader and pump.is_finished:
                    raise BrokenPipeError
                pump.advance((view.server,))
                (view,) = api.read({view.server: offset})
                offset += len(view.data)
                has_reader = has_reader and _pass_on(connection, view)
        finally:
            api.stop_if_running(view, offset)
        return remote.Session(view.server, view.state, size=max(0, view.size - offset), detail=view.detail)

    def _close(self, connection: socket.socket, pump: inputs.StreamedInput, *, is_reset: bool) -> None:
        """Close a connection, but only after the thread that reads its descriptor has ended."""
        pump.abandon()
        while tcp.has_unacknowledged_data(connection):
            self._console.sleep(tcp.DELIVERY_PAUSE_S)
        if is_reset:
            _reset_on_close(connection)
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RD if is_reset else socket.SHUT_RDWR)
        pump.join()
        connection.close()
        self._open.discard(connection)


def _connect(api: sessions.Sessions, request: remote.Connect) -> remote.Session:
    return api.post("connect", request).as_(remote.Sessions).sessions[0]


def _pass_on(connection: socket.socket, view: remote.Session) -> bool:
    """Send data to the local program. Return False if the program has closed the connection."""
    try:
        connection.sendall(view.data)
        if view.half_closed:
            connection.shutdown(socket.SHUT_WR)
    except OSError:
        return False
    return True


def _reset_on_close(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
