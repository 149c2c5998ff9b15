"""Parses and runs the readiness check of `kv exec --ready`: a command, an HTTP request or a TCP connection.

Invariant: a request goes to the given address and nowhere else. It uses no proxy, and follows no redirect.
"""

import contextlib
import http.client
import queue
import re
import shutil
import socket
import ssl
import time
import urllib.parse
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from tiercast import errors
from tiercast.common import redaction
from tiercast.connection.portable import threads
from tiercast_cli.keys import kv_programs, user_command

CHECK_S = 10.0  # the longest time for one readiness check
PASSING_STATUSES = range(200, 400)  # as for the probe of a role or a pod
_BODY_BYTES = 64 * 1024  # are read, because a server logs an error if its response is cut off
_LOOPBACK = ("127.0.0.1", "::1")
_ADDRESS = re.compile(r"tcp:|\w+://", re.IGNORECASE)
_HINT = "give a URL such as http://localhost:8080/health, a port as in tcp:8080, or a command"


class Address(NamedTuple):
    scheme: str
    host: str
    """An empty host stands for both loopback addresses."""
    port: int
    path: str


class Check(NamedTuple):
    words: Sequence[str]
    """The command, or else the address as it was given."""
    address: Address | None = None

    def run(self, environment: Mapping[str, str], is_obsolete: Callable[[], bool]) -> str:
        """Run the check once, and return how it has failed, or an empty string. `is_obsolete` ends the wait."""
        deadline = time.monotonic() + CHECK_S

        def is_over() -> bool:
            return time.monotonic() >= deadline or is_obsolete()

        if self.address is None:
            failure = _run_command(self.words, environment, is_over)
        else:
            failure = _run_in_background(self.address, is_over)
        return f"did not finish within {CHECK_S:g} s" if failure is None else failure


def parse_option(text: str, search_path: str | None) -> Check:
    """Raises `UsageError` if the value of `--ready` is not usable."""
    if _ADDRESS.match(address := text.strip()):
        return Check([address], _parse_address(address))
    words = kv_programs.split_command("--ready", text)
    if not shutil.which(words[0], path=search_path):
        raise errors.UsageError(f"--ready cannot be run: {words[0]} is not an executable program", hint=_HINT)
    return Check(words)


def _parse_address(text: str) -> Address:
    """The errors leave out the URL, which may contain a password."""
    url = re.sub(r"(?i)^tcp:(?=\d+$)", "tcp://:", text)
    url = re.sub(r"(?i)^tcp:(?!//)", "tcp://", url)
    try:
        parts = urllib.parse.urlsplit(url)
        port = {"http": 80, "https": 443}.get(parts.scheme) if parts.port is None else parts.port
    except ValueError:
        raise errors.UsageError("--ready has an invalid host or port", hint=_HINT) from None
    if parts.scheme not in {"http", "https", "tcp"}:
        raise errors.UsageError(f"--ready does not support the scheme {parts.scheme}", hint=_HINT)
    if "@" in parts.netloc:
        raise errors.UsageError("--ready must not contain a user name or a password", hint=_HINT)
    if not re.fullmatch(r"[!-~]+", text):
        raise errors.UsageError("the address in --ready must be ASCII text without spaces", hint=_HINT)
    if not port:
        raise errors.UsageError("--ready has an invalid host or port", hint=_HINT)
    path = parts.path + (parts.query and f"?{parts.query}")
    if parts.scheme == "tcp" and path:
        raise errors.UsageError("a TCP check in --ready cannot have a path", hint=_HINT)
    return Address(parts.scheme, parts.hostname or "", port, path)


def _run_command(words: Sequence[str], environment: Mapping[str, str], is_over: Callable[[], bool]) -> str | None:
    try:
        with user_command.start_check(words, environment) as check:
            while (status := check.poll()) is None:
                if is_over():
                    return None
                time.sleep(user_command.POLL_S)
    except errors.UsageError:
        return "could not be run"
    return f"exited with code {kv_programs.exit_code(status)}" if status else ""


def _run_in_background(address: Address, is_over: Callable[[], bool]) -> str | None:
    results = queue.SimpleQueue[str | None]()
    if not threads.start_optional("readiness check", lambda: results.put(_probe(address))):
        return "could not be run"
    while not is_over():
        with contextlib.suppress(queue.Empty):
            return results.get(timeout=user_command.POLL_S)
    return None


def _probe(address: Address) -> str | None:
    """Return None after a timeout."""
    try:
        with _connect(address) as connection:
            if address.scheme == "tcp":
                return ""
            status = _request(address, connection)
    except TimeoutError:
        return None
    except (OSError, ValueError) as error:
        return f"got no response from port {address.port}: {redaction.reason(error)}"
    except http.client.HTTPException:
        return f"got a response from port {address.port} that is not HTTP"
    return "" if status in PASSING_STATUSES else f"got the status {status}"


def _connect(address: Address) -> socket.socket:
    """An image may have no /etc/hosts, so `localhost` is not resolved."""
    failures = []
    for host in _LOOPBACK if address.host in {"", "localhost"} else [address.host]:
        try:
            return socket.create_connection((host, address.port), CHECK_S)
        except OSError as error:
            failures.append(error)
    raise failures[0]


def _request(address: Address, connection: socket.socket) -> int:
    host = address.host or "localhost"
    with contextlib.closing(http.client.HTTPConnection(host, address.port)) as client:
        client.sock = connection
        if address.scheme == "https":  # as in Kubernetes: the request has no secret, and no certificate names localhost
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            client.sock = context.wrap_socket(connection, server_hostname=host)
        client.request("GET", address.path or "/", headers={"User-Agent": "tiercast-probe", "Connection": "close"})
        with client.getresponse() as response:
            response.read(_BODY_BYTES)
            return response.status
