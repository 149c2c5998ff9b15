"""Speaks the protocol of the server agent's local socket: one line of JSON as the request, and lines of JSON as the
responses. The functions return those lines undecoded, because each client has its own types.
"""

from __future__ import annotations

import base64
import contextlib
import json
import socket
from collections.abc import Callable, Iterator, Mapping

from . import exceptions, runtimes

RESPONSE_S = 30.0
RETRY_S = 0.5
_QUEUE_FULL_S = 0.01
_ERRORS = {kind.code: kind for kind in exceptions.TiercastError.__subclasses__()}


def checked(line: bytes) -> bytes:
    """Return one line of a response unchanged. Raises `TiercastError` if it reports an error or is incomplete."""
    if not line.endswith(b"\n"):
        raise exceptions.UnreachableError("the server agent closed the connection")
    if line.startswith(b'{"error"'):
        refusal = json.loads(line)
        kind = _ERRORS.get(refusal.get("code"), exceptions.UsageError)
        raise kind(refusal["error"], hint=refusal.get("hint", ""))
    return line


def unreachable(place: str, error: OSError) -> exceptions.TiercastError:
    """Convert a failure of the socket into an error with a hint for the user."""
    if isinstance(error, PermissionError):
        return exceptions.NotAllowedError(
            f"this user may not open the server agent's socket {place}",
            hint="run as root or as the server agent's user; to let a role's program read keys, add their prefixes to the role's `keys` parameter",
        )
    return exceptions.UnreachableError(
        f"cannot reach the server agent at {place} ({(error.strerror or str(error)).lower()})",
        hint="check that --dir names the server's directory; if the server is not running, start it with `tiercast server run`",
    )


class Exchange:
    """One request with its responses. Every method raises `TiercastError` on failure."""

    def __init__(self, runtime: runtimes.Runtime, place: str, timeout_s: float | None) -> None:
        self._runtime, self._place, self._timeout_s = runtime, place, timeout_s
        self._socket: socket.socket | None = None
        self._received = bytearray()
        self.is_connected = False

    async def send(self, request: Mapping[str, object]) -> None:
        line = json.dumps(request, ensure_ascii=False, separators=(",", ":")).encode() + b"\n"
        try:
            self._socket = socket.socket(socket.AF_UNIX)
            await self._connect(self._socket)
            with contextlib.suppress(BrokenPipeError):  # a denial is sent before the request is read
                await runtimes.send_all(self._runtime, self._socket, line, self._timeout_s)
        except OSError as error:
            raise unreachable(self._place, error) from error

    async def _connect(self, connection: socket.socket) -> None:
        connection.settimeout(0)
        for _ in range(round(RESPONSE_S / _QUEUE_FULL_S)):
            try:
                connection.connect(self._place)
            except BlockingIOError:  # the agent's queue of connections is full
                await self._runtime.sleep(_QUEUE_FULL_S)
            else:
                self.is_connected = True
                return
        raise TimeoutError("timed out")

    async def line(self) -> bytes:
        """Return the next response."""
        assert self._socket is not None
        searched = 0
        while not (end := self._received.find(b"\n", searched) + 1):
            searched = len(self._received)
            try:
                data = await runtimes.receive(self._runtime, self._socket, self._timeout_s)
            except OSError as error:
                raise unreachable(self._place, error) from error
            if not data:
                break
            self._received += data
        line = bytes(self._received[:end])
        del self._received[:end]
        return checked(line)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()


async def ask(runtime: runtimes.Runtime, place: str, request: Mapping[str, object]) -> bytes:
    """Send a request and return its response."""
    with contextlib.closing(Exchange(runtime, place, RESPONSE_S)) as exchange:
        await exchange.send(request)
        return await exchange.line()


async def read(runtime: runtimes.Runtime, place: str, key: str, *, prefix: bool) -> bytes:
    """Return one key, or all keys with a prefix."""
    return await ask(runtime, place, {"get": "keys", "key": key, "prefix": prefix})


async def view(runtime: runtimes.Runtime, place: str, *, document: bool) -> bytes:
    """Return the configuration that the server has accepted."""
    return await ask(runtime, place, {"get": "document" if document else "view"})


def write_request(kind: str, key: str, value: str | bytes, wait_s: float) -> dict[str, object]:
    """Build the request that writes a reported key or an outbox entry, and that waits up to `wait_s` seconds for the
    coordinator to commit it.
    """
    if not isinstance(value, (str, bytes, bytearray, memoryview)):
        raise exceptions.UsageError(
            f"a value must be a str or bytes, not {type(value).__name__}",
            hint="convert the object first, for example with str() or json.dumps()",
        )
    coded = base64.b64encode(value.encode() if isinstance(value, str) else value).decode()
    return {"write": kind, "key": key, "value": coded, "encoding": "base64", "wait_s": wait_s}


async def write(runtime: runtimes.Runtime, place: str, request: Mapping[str, object], wait_s: float) -> bytes:
    """Send the result of `write_request`, and return the last confirmation.

    Raises `UnknownOutcomeError` if the agent has not responded. After any other `TiercastError`, nothing was written.
    """
    with contextlib.closing(Exchange(runtime, place, RESPONSE_S + wait_s)) as exchange:
        try:
            await exchange.send(request)
            line = await exchange.line()
        except exceptions.UnreachableError as error:
            if not exchange.is_connected:
                raise
            raise exceptions.UnknownOutcomeError(
                f"the server agent has not confirmed the write: {error.message}",
                hint="the write may have been stored; if you repeat it, an outbox entry may exist twice",
            ) from error
        with contextlib.suppress(exceptions.UnreachableError):  # the write is on disk in any case
            line = await exchange.line() if wait_s else line
    return line


class Watch:
    """Follows published keys. Once the agent has responded, the watch reconnects whenever the agent restarts."""

    def __init__(self, runtime: runtimes.Runtime, place: str, key: str, *, prefix: bool) -> None:
        self._runtime, self._place = runtime, place
        self._request = {"watch": "keys", "key": key, "prefix": prefix}
        self._exchange: Exchange | None = None
        self._has_responded = False

    async def next(self, on_outage: Callable[[str], None] = lambda _reason: None) -> bytes:
        """Return the next batch of changes."""
        while True:
            try:
                if self._exchange is None:
                    self._exchange = Exchange(self._runtime, self._place, None)
                    await self._exchange.send(self._request)
                line = await self._exchange.line()
            except exceptions.UnreachableError as error:
                self.close()
                if not self._has_responded:
                    raise
                on_outage(error.message)
                await self._runtime.sleep(RETRY_S)
            else:
                self._has_responded = True
                return line

    def close(self) -> None:
        if self._exchange is not None:
            self._exchange.close()
        self._exchange = None


def watch(
    place: str, key: str, *, prefix: bool, on_outage: Callable[[str], None] = lambda _reason: None
) -> Iterator[bytes]:
    """Yield the batches of a `Watch` in a blocking program."""
    with contextlib.closing(Watch(runtimes.BLOCKING, place, key, prefix=prefix)) as changes:
        while True:
            yield runtimes.run(changes.next(on_outage))
