"""Receives the identity provider's redirect on the loopback interface during `tiercast login --sso`.

The listener accepts only the redirect that belongs to the login in progress. The listener logs nothing, because the
redirect's URL contains the authorization code.
"""

import contextlib
import http.server
import socketserver
import threading
from collections.abc import Callable, Iterator

from tiercast.api import sso

POLL_S = 0.05  # how long stopping the listener may take
_RECEIVED = "Tiercast has received the response of the identity provider. Close this tab and return to your terminal."
_UNKNOWN = "This address does not belong to the login that is in progress."


class Listener(socketserver.ThreadingTCPServer):
    """An HTTP server on 127.0.0.1 that waits for the login redirect. If the callback `accept` returns true for a
    redirect's query string, the server passes the query string to the callback `deliver`.
    """

    allow_reuse_address = True
    daemon_threads = True  # browsers open spare connections, on which they may never send a request

    def __init__(self, port: int, accept: Callable[[str], bool], deliver: Callable[[str], None]) -> None:
        """Open the port. Raises `OSError` on failure."""
        super().__init__(("127.0.0.1", port), _Handler)
        self.accept = accept
        self.deliver = deliver

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Serve requests in a thread, and close the port when the context ends."""
        threading.Thread(target=self.serve_forever, args=(POLL_S,), daemon=True).start()
        try:
            yield
        finally:
            self.shutdown()
            self.server_close()


class _Handler(http.server.BaseHTTPRequestHandler):
    server: Listener
    timeout = 30.0

    def handle(self) -> None:
        with contextlib.suppress(OSError):  # the browser has closed the connection
            super().handle()

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        is_expected = path == sso.CALLBACK and self.server.accept(query)
        body = f"{_RECEIVED if is_expected else _UNKNOWN}\n".encode()
        try:
            self.send_response(200 if is_expected else 404)
            self.send_header("Content-Type", "text/plain; charset=utf-8")
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Cache-Control", "no-store")
            self.end_headers()
            self.wfile.write(body)
        finally:
            if is_expected:  # after the response, because the command may exit at once
                self.server.deliver(query)

    def log_message(self, *_arguments: object) -> None:
        """Log nothing."""
