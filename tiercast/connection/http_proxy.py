"""Opens a tunnel through an HTTP proxy. TLS runs inside the tunnel, so the proxy sees neither tokens nor data."""

import base64
import contextlib
import re
import socket
import urllib.parse

import msgspec

DEFAULT_PORT = 1080  # curl's default
RESPONSE_BYTES = 64 * 1024
_STATUS = re.compile(rb"HTTP/\d\.\d +(\d{3})")
_END = re.compile(rb"\r?\n\r?\n")


class ProxyError(OSError):
    """The proxy cannot be used, or it did not open the tunnel."""


class Proxy(msgspec.Struct, frozen=True):
    """The proxy that an environment variable or a setting specifies. Messages must show `label` rather than `url`,
    because the URL may contain a password.
    """

    variable: str
    url: str

    @property
    def label(self) -> str:
        """A description of the proxy for messages: its address without credentials, and the environment variable
        that specifies it.
        """
        try:
            parts = self._parts()
        except ProxyError:
            return f"the proxy in {self.variable}"
        return f"the proxy {parts.netloc.rpartition('@')[2]} ({self.variable})"

    @property
    def address(self) -> tuple[str, int]:
        """The proxy's host and port. Raises `ProxyError` if the URL is invalid."""
        parts = self._parts()
        return parts.hostname or "", parts.port or DEFAULT_PORT

    def request(self, target: str) -> bytes:
        """Return the request for a tunnel to `target` (`host:port`)."""
        parts = self._parts()
        lines = [f"CONNECT {target} HTTP/1.1", f"Host: {target}"]
        if parts.username:
            credentials = urllib.parse.unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
            lines.append(f"Proxy-Authorization: Basic {base64.b64encode(credentials).decode()}")
        return "\r\n".join([*lines, "", ""]).encode()

    def open_tunnel(self, target: str, timeout_s: float | None) -> socket.socket:
        """Return a socket that is connected to `target` (`host:port`) through the proxy. Raises `OSError` on
        failure.
        """
        with contextlib.ExitStack() as on_failure:
            connection = on_failure.enter_context(socket.create_connection(self.address, timeout_s))
            connection.sendall(self.request(target))
            response = Response()
            while not response.feed(connection.recv(RESPONSE_BYTES)):
                pass
            on_failure.pop_all()
        return connection

    def _parts(self) -> urllib.parse.SplitResult:
        malformed = ProxyError("the proxy's address must have the form http://host:port")
        try:
            parts = urllib.parse.urlsplit(self.url if "://" in self.url else f"http://{self.url}")
            if (
                not (parts.hostname or "").encode("idna")
                or parts.port == 0
                or ("@" not in parts.netloc and "@" in self.url)
            ):
                raise malformed
        except ValueError:
            raise malformed from None
        if parts.scheme != "http":
            raise ProxyError("only http:// proxies are supported")
        return parts


def format_target(host: str, port: int) -> str:
    """Return a host and a port in the form that a proxy expects."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class Response:
    """Reads a proxy's response. Nothing follows the response, because the client speaks first in the tunnel."""

    def __init__(self) -> None:
        self._received = b""

    def feed(self, data: bytes) -> bool:
        """Add received bytes, and return whether the tunnel is open. Raises `ProxyError` if it will not be opened."""
        self._received += data
        while end := _END.search(self._received):
            match, self._received = _STATUS.match(self._received), self._received[end.end() :]
            if match is None:
                raise ProxyError("the proxy's response is not HTTP")
            if match[1] == b"407":
                raise ProxyError("the proxy requires a valid user name and password (status 407)")
            if match[1].startswith(b"2"):
                return True
            if not match[1].startswith(b"1"):
                raise ProxyError(f"the proxy did not open the connection (status {match[1].decode()})")
        if not data or len(self._received) > RESPONSE_BYTES:
            raise ProxyError("the proxy sent no complete HTTP response")
        return False
