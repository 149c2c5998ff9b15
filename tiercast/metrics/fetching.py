"""Requests a program's metrics over HTTP.

Invariants:

- A request goes to the given address and nowhere else: it uses no proxy, and follows no redirect.
- The response is limited in size and in time, however slowly it arrives, and is never held in memory as a whole.
"""

import contextlib
import http.client
import importlib.util
import io
import queue
import socket
import time
import urllib.parse
from collections.abc import Generator, Iterable, Iterator
from typing import Any, NamedTuple, cast

from tiercast import errors
from tiercast.common import redaction
from tiercast.connection.portable import threads
from tiercast.metrics import comparison, parsing

RESPONSE_BYTES = 16 * 1024 * 1024  # a few thousand routes, each with the buckets of several histograms
RESPONSE_S = 5.0  # for the connection, the response and its parsing together
LAST_READING_S = 0.5  # for which a change waits, so that the time before it is known up to its end
DEFAULT_PATH = "/metrics"
_CHUNK_BYTES = 64 * 1024


class Endpoint(NamedTuple):
    """Where a program serves its metrics."""

    host: str
    port: int
    path: str = DEFAULT_PATH
    probe_paths: tuple[str, ...] = ()
    """The requests for these paths do not count, and neither do those for `path`."""


def parse_url(url: str, option: str, probe_paths: Iterable[str] = ()) -> Endpoint:
    """Raises `UsageError` if the value of `option` is not usable. The error leaves out the URL and its password."""
    hint = "give a URL such as http://127.0.0.1:8080/metrics"
    try:
        parts = urllib.parse.urlsplit(url)
        port = 80 if parts.port is None else parts.port
    except ValueError:
        raise errors.UsageError(f"{option} is not a valid URL", hint=hint) from None
    if parts.scheme != "http" or not (parts.hostname and port and url.isascii() and url.isprintable()) or " " in url:
        raise errors.UsageError(f"{option} must be a URL that begins with http://", hint=hint)
    if "@" in parts.netloc:
        raise errors.UsageError(f"{option} must not contain a user name or a password", hint=hint)
    if importlib.util.find_spec("prometheus_client") is None:
        raise errors.UsageError(f"{option} requires the package prometheus_client", hint="install prometheus-client")
    path = (parts.path or DEFAULT_PATH) + (parts.query and f"?{parts.query}")
    return Endpoint(parts.hostname, port, path, tuple(probe_paths))


def read(endpoint: Endpoint, timeout_s: float = RESPONSE_S) -> comparison.Reading:
    """Return the program's totals, or why they are not known."""
    deadline, path = time.monotonic() + timeout_s, endpoint.path.partition("?")[0]
    ignored = {path, *(one.partition("?")[0] for one in endpoint.probe_paths)}
    try:
        with contextlib.closing(_download(endpoint, deadline)) as chunks:
            return parsing.total(_until(deadline, parsing.select_lines(chunks)), ignored)
    except parsing.UnreadableError as error:
        problem = error.message
    except TimeoutError:
        problem = f"the response took longer than {timeout_s:g} s"
    except http.client.HTTPException:
        problem = "the response is incomplete, or is not HTTP"
    except (OSError, ValueError) as error:
        problem = f"cannot read from port {endpoint.port}: {redaction.reason(error)}"
    return comparison.Reading(problem=problem)


class Sample(NamedTuple):
    """The arguments of `Experiment.on_reading`."""

    reading: comparison.Reading
    requested_at: float
    received_at: float


def take_sample(endpoint: Endpoint, timeout_s: float = RESPONSE_S) -> Sample:
    requested_at = time.monotonic()
    return Sample(read(endpoint, timeout_s), requested_at, time.monotonic())


class BackgroundReader:
    """Reads the metrics in another thread, for a loop that must not wait for them."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint, self._results = endpoint, queue.SimpleQueue[Sample]()
        self.is_reading = False

    def poll(self, read_at: float) -> Sample | None:
        """Begin a reading if it is due, and return one that has ended."""
        if not self.is_reading and (now := time.monotonic()) >= read_at:
            if not threads.start_optional("metrics", lambda: self._results.put(take_sample(self._endpoint))):
                return Sample(comparison.Reading(problem="cannot start a thread"), now, now)
            self.is_reading = True
        with contextlib.suppress(queue.Empty):
            sample, self.is_reading = self._results.get_nowait(), False
            return sample
        return None


def _until(deadline: float, lines: Iterable[bytes]) -> Iterator[bytes]:
    for line in lines:
        _find_time_left_s(deadline)
        yield line


def _find_time_left_s(deadline: float) -> float:
    if (left_s := deadline - time.monotonic()) <= 0:
        raise TimeoutError
    return left_s


class _Receiver(io.RawIOBase):
    """The socket of a response. A socket's own timeout would begin again with each byte."""

    def __init__(self, connection: socket.socket, deadline: float) -> None:
        self._connection, self._deadline, self._size_bytes = connection, deadline, 0

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:  # noqa: ANN401 Python 3.11 has no type for buffers
        self._connection.settimeout(_find_time_left_s(self._deadline))
        self._size_bytes += (received_bytes := self._connection.recv_into(buffer))
        if self._size_bytes > RESPONSE_BYTES:
            raise parsing.UnreadableError(f"the response is too large (limit {RESPONSE_BYTES // 2**20} MiB)")
        return received_bytes


def _download(endpoint: Endpoint, deadline: float) -> Generator[bytes, None, None]:
    connection = http.client.HTTPConnection(endpoint.host, endpoint.port, timeout=_find_time_left_s(deadline))
    with contextlib.closing(connection):
        headers = {"Accept": "text/plain;version=0.0.4", "User-Agent": "tiercast-metrics", "Connection": "close"}
        connection.request("GET", endpoint.path, headers=headers)
        with http.client.HTTPResponse(cast("socket.socket", _Receiver(connection.sock, deadline))) as response:
            response.begin()
            if response.status != http.client.OK:
                raise parsing.UnreadableError(
                    f"GET {endpoint.path.partition('?')[0]} returned status {response.status}"
                )
            while chunk := response.read(_CHUNK_BYTES):
                yield chunk
            if response.length:
                raise http.client.IncompleteRead(b"")
