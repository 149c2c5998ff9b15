"""Answers the readiness probes of a load balancer or a kubelet for `kv exec --ready-port`.

Invariant: the port needs no login, so a response tells nothing but whether the program is ready.
"""

import contextlib
import http
import http.server
import socket
import socketserver
import threading
from collections.abc import Iterator
from typing import override

from tiercast import errors
from tiercast.common import redaction
from tiercast.connection.portable import threads

IDLE_S = 2.0  # a probe sends its request as soon as it has connected
_POLL_S = 0.2


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    request_queue_size = 128

    def __init__(self, port: int) -> None:
        self.address_family = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET
        self.readiness = threading.Event()
        super().__init__(("", port), _Handler)

    @override
    def server_bind(self) -> None:
        if self.address_family == socket.AF_INET6:
            self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        super().server_bind()

    @override
    def handle_error(self, request: object, client_address: object) -> None:
        """A client that disconnects early does not belong in the program's log."""


class _Handler(http.server.BaseHTTPRequestHandler):
    server: _Server
    timeout = IDLE_S

    def do_GET(self) -> None:
        self.send_error(http.HTTPStatus.OK if self.server.readiness.is_set() else http.HTTPStatus.SERVICE_UNAVAILABLE)

    do_HEAD = do_OPTIONS = do_GET  # noqa: N815 the names of http.server; HAProxy sends OPTIONS

    @override
    def send_error(self, code: int, message: str | None = None, explain: str | None = None) -> None:
        """Send only a status. The default would name the version of Python, and quote the request."""
        self.send_response_only(code)
        self.send_header("Content-Length", "0")
        self.end_headers()

    @override
    def log_message(self, format: str, *args: object) -> None:
        """Probes do not belong in the program's log."""


@contextlib.contextmanager
def serving(port: int) -> Iterator[threading.Event]:
    """Listen on all addresses, and respond with 200 while the yielded event is set, and otherwise with 503."""
    try:
        server = _Server(port)
    except OSError as error:
        hint = "choose a port that neither the program nor another process uses"
        raise errors.UsageError(f"--ready-port cannot listen on {port}: {redaction.reason(error)}", hint=hint) from None
    with server:
        if not threads.start_optional("ready port", lambda: server.serve_forever(_POLL_S)):
            raise errors.UsageError("--ready-port cannot start a thread", hint="raise the limit on processes")
        try:
            yield server.readiness
        finally:
            server.shutdown()
