"""Chooses an HTTP proxy from the environment as curl does, and opens a tunnel through it.

TLS runs inside the tunnel and is verified against the context's CA, so the proxy sees neither tokens nor data.
"""

import base64
import contextlib
import http.client
import ipaddress
import socket
import urllib.parse
from collections.abc import Mapping

import msgspec

VARIABLES = ("https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY")
"""The environment variables that name a proxy, in order of precedence."""
DEFAULT_PORT = 1080  # curl's default


class ProxyError(OSError):
    """The proxy cannot be used, or it did not open the tunnel."""


class Proxy(msgspec.Struct, frozen=True):
    """The proxy that an environment variable specifies. Messages must show `label` rather than `url`, because the
    URL may contain a password.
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

    def tunnel(self, target: str, timeout_s: float | None) -> socket.socket:
        """Return a socket that is connected to `target` (`host:port`) through the proxy. Raises `OSError` on
        failure.
        """
        parts = self._parts()
        lines = [f"CONNECT {target} HTTP/1.1", f"Host: {target}"]
        if parts.username:
            credentials = urllib.parse.unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
            lines.append(f"Proxy-Authorization: Basic {base64.b64encode(credentials).decode()}")
        with contextlib.ExitStack() as on_failure:
            connection = socket.create_connection((parts.hostname, parts.port or DEFAULT_PORT), timeout_s)
            on_failure.enter_context(connection)
            connection.sendall("\r\n".join([*lines, "", ""]).encode())
            with http.client.HTTPResponse(connection, method="CONNECT") as response:
                response.begin()
            if response.status == http.HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
                raise ProxyError("the proxy requires a valid user name and password (status 407)")
            if not 200 <= response.status < 300:
                raise ProxyError(f"the proxy did not open the connection (status {response.status})")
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


def choose(environment: Mapping[str, str], host: str) -> Proxy | None:
    """Return the proxy to use for a host, or None for a direct connection. A proxy is never used for localhost or a
    loopback address.
    """
    variable = next((name for name in VARIABLES if environment.get(name, "").strip()), None)
    if variable is None:
        return None
    exceptions = environment.get("no_proxy") or environment.get("NO_PROXY") or ""
    entries = [*exceptions.replace(",", " ").split(), "localhost", "127.0.0.0/8", "::1"]
    if any(_matches(entry.lower(), host.lower()) for entry in entries):
        return None
    return Proxy(variable, environment[variable].strip())


def _matches(entry: str, host: str) -> bool:
    """Return whether an entry of NO_PROXY matches a host. An entry is `*`, a domain (which includes its
    subdomains), an IP address or a network.
    """
    if entry == "*":
        return True
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return f".{host.rstrip('.')}".endswith(f".{entry.strip('.')}")
    try:
        return address in ipaddress.ip_network(entry.strip("[]"), strict=False)
    except ValueError:
        return False
