"""Speaks the protocol of the server agent's local socket: one line of JSON as the request, and lines of JSON as the
responses. The functions return those lines undecoded, because each client has its own types.
"""

from __future__ import annotations

import atexit
import base64
import contextlib
import functools
import itertools
import json
import os
import socket
import time
from collections.abc import Callable, Iterator, Mapping

from . import exceptions, ownership, platforms, runtimes

RESPONSE_S = 30.0
RETRY_S = 0.5
RESTART_S = 30.0  # how long `send` waits for a server agent that is starting or switching to another version
RESPAWN_S = 10.0  # within this time, a service manager restarts an agent that has ended
RESTART_FILE = "restarting"
"""A file in the server's directory. Its modification time says until when the next agent is expected."""
_QUEUE_FULL_S, _RESEND_S = 0.01, 0.1
_REUSE_S = 1.0  # the agent closes an idle connection after 5 s
_BATCH_ENTRIES, _BATCH_BYTES = 1000, 1024 * 1024  # in one request
_BACKLOG_BYTES = 4 * 1024 * 1024  # that a watch reads ahead; more than a socket's buffer holds
_ERROR = b'{"error"'
_TEMPLATE_CHARACTERS = 255
_USE_CLIENT = "use `tiercast.Client`, which connects over the network"
_ERRORS = {kind.code: kind for kind in exceptions.TiercastError.__subclasses__()}


class _DefaultRetry(float):
    """The released default of `retry`. Unlike a number that the caller passes, it applies only to a
    restarting agent.
    """


DEFAULT_RETRY_S = _DefaultRetry(RESTART_S)


@functools.cache
def _encoder() -> json.JSONEncoder:
    """Create the encoder on first use, because most commands need no `json`."""
    return json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


def checked(line: bytes) -> bytes:
    """Return one line of a response unchanged. Raises `TiercastError` if it reports an error or is incomplete."""
    if not line.endswith(b"\n"):
        raise exceptions.UnreachableError("the server agent closed the connection")
    if line.startswith(_ERROR):
        refusal = json.loads(line)
        kind = _ERRORS.get(refusal.get("code"), exceptions.UsageError)
        raise kind(refusal["error"], hint=refusal.get("hint", ""))
    return line


def check_platform() -> None:
    """Raise `UsageError` if this platform has no Unix sockets."""
    if not hasattr(socket, "AF_UNIX"):
        raise exceptions.UsageError(_explain_platform(), hint=_USE_CLIENT)


def _explain_platform() -> str:
    return f"`Local` needs a server agent on the same machine, which runs only on Linux, not on {platforms.name()}"


def unreachable(place: str, error: OSError) -> exceptions.TiercastError:
    """Convert a failure of the socket into an error with a hint for the user."""
    if platforms.name() != platforms.LINUX:
        return exceptions.UnreachableError(_explain_platform(), hint=_USE_CLIENT)
    if isinstance(error, PermissionError):
        return exceptions.NotAllowedError(
            f"this user may not open the server agent's socket {place}",
            hint=(
                "run as root or as the server agent's user; to let a role's program read keys, add their prefixes to "
                "the role's `keys` parameter"
            ),
        )
    cause = os.strerror(error.errno).lower() if error.errno else "the socket's path is not usable"
    return exceptions.UnreachableError(
        f"cannot reach the server agent at {place} ({'timed out' if isinstance(error, TimeoutError) else cause})",
        hint=(
            "check that --dir names the server's directory; if the server is not running, start it "
            "with `tiercast server run`"
        ),
    )


class Exchange:
    """One request with its responses. Every method raises `TiercastError` on failure."""

    def __init__(self, runtime: runtimes.Runtime, place: str, timeout_s: float | None) -> None:
        self._runtime, self._socket_path, self._timeout_s = runtime, place, timeout_s
        self._socket: socket.socket | None = None
        self._received = bytearray()
        self.is_connected = False
        self._answered_at = 0.0

    async def send(self, request: Mapping[str, object]) -> None:
        line = _encoder().encode(request).encode() + b"\n"
        try:
            if self._socket is None:
                self._socket = ownership.register(socket.socket(socket.AF_UNIX))
                await self._connect(self._socket)
            with contextlib.suppress(BrokenPipeError):  # a denial is sent before the request is read
                await runtimes.send_all(self._runtime, self._socket, line, self._timeout_s)
        except OSError as error:
            raise unreachable(self._socket_path, error) from error

    async def _connect(self, connection: socket.socket) -> None:
        connection.settimeout(0)
        for _ in range(round(RESPONSE_S / _QUEUE_FULL_S)):
            try:
                connection.connect(self._socket_path)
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
                raise unreachable(self._socket_path, error) from error
            if not data:
                break
            self._received += data
        line = bytes(self._received[:end])
        del self._received[:end]
        self._answered_at = time.monotonic()
        return checked(line)

    def take_backlog(self) -> list[bytes]:
        """Return the further responses that have already arrived, up to the first error."""
        assert self._socket is not None
        with contextlib.suppress(OSError):  # `line` reports a failure
            while len(self._received) < _BACKLOG_BYTES and (data := self._socket.recv(64 * 1024)):
                self._received += data
        *lines, _incomplete = bytes(self._received).split(b"\n")
        backlog = [line + b"\n" for line in itertools.takewhile(lambda line: not line.startswith(_ERROR), lines)]
        del self._received[: sum(map(len, backlog))]
        return backlog

    def is_foreign(self) -> bool:
        """Return whether this process has inherited the connection or lost its descriptor."""
        return self._socket is not None and ownership.is_foreign(self._socket)

    def is_reusable(self) -> bool:
        """Return whether the last response is recent, and the agent has not closed the connection since."""
        if self._socket is not None and time.monotonic() < self._answered_at + _REUSE_S and not self.is_foreign():
            try:
                self._socket.recv(1)
            except OSError as error:
                return isinstance(error, BlockingIOError)
        return False

    def close(self) -> None:
        if self._socket is not None:
            ownership.close(self._socket)


_idle: dict[tuple[runtimes.Runtime, str], list[Exchange]] = {}
"""The connections that are kept for the next `send`, because a new connection costs more than an entry."""


def _close_idle() -> None:
    while _idle:
        for exchange in _idle.popitem()[1]:
            exchange.close()


atexit.register(_close_idle)


def _take_idle_exchange(runtime: runtimes.Runtime, place: str) -> Exchange:
    with contextlib.suppress(KeyError, IndexError):
        while True:
            exchange = _idle[runtime, place].pop()
            if exchange.is_reusable():
                return exchange
            exchange.close()
    return Exchange(runtime, place, RESPONSE_S)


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


async def services(runtime: runtimes.Runtime, place: str, template: str) -> bytes:
    """Return the site's services of a role template, or all services."""
    return await ask(runtime, place, {"get": "services", "like": _check_template(template)})


def _check_template(template: object) -> str:
    if not (isinstance(template, str) and template.isprintable() and len(template) <= _TEMPLATE_CHARACTERS):
        raise exceptions.UsageError(
            f"the name of a template must be printable text of at most {_TEMPLATE_CHARACTERS} characters"
        )
    return template


def write_request(kind: str, key: str, value: str | bytes, wait_s: float) -> dict[str, object]:
    """Build the request that writes a reported key or an outbox entry, and that waits up to `wait_s` seconds for the
    coordinator to commit it.
    """
    return {"write": kind, "key": key, "value": _to_base64(value), "encoding": "base64", "wait_s": wait_s}


def _to_base64(value: str | bytes) -> str:
    if not isinstance(value, (str, bytes, bytearray, memoryview)):
        raise exceptions.UsageError(
            f"a value must be a str or bytes, not {type(value).__name__}",
            hint="convert the object first, for example with str() or json.dumps()",
        )
    return base64.b64encode(value.encode() if isinstance(value, str) else value).decode()


async def write(runtime: runtimes.Runtime, place: str, request: Mapping[str, object], wait_s: float) -> bytes:
    """Send the result of `write_request`, and return the last confirmation.

    Raises `UnknownOutcomeError` if the agent has not responded. After any other `TiercastError`, nothing was written.
    """
    exchange = (
        _take_idle_exchange(runtime, place) if "keep" in request else Exchange(runtime, place, RESPONSE_S + wait_s)
    )
    with contextlib.ExitStack() as closing:
        closing.callback(exchange.close)
        try:
            await exchange.send(request)
            line = await exchange.line()
        except exceptions.UnreachableError as error:
            if not exchange.is_connected:
                raise
            raise exceptions.UnknownOutcomeError(
                f"the server agent has not confirmed the write: {error.message}",
                hint=(
                    "the write may have been stored; if you repeat it, an outbox entry without its own "
                    "ID may exist twice"
                ),
            ) from error
        with contextlib.suppress(exceptions.UnreachableError):  # the write is on disk in any case
            line = await exchange.line() if wait_s else line
        if "keep" in request:
            closing.pop_all()
            _idle.setdefault((runtime, place), []).append(exchange)
    return line


def _check_id(sender_id: object) -> None:
    if not (isinstance(sender_id, str) and sender_id and sender_id.isprintable()):
        raise exceptions.UsageError("the ID of an entry must be printable text, and must not be empty")


def _batches(entries: Mapping[str, str | bytes]) -> list[dict[str, str]]:
    """Encode all entries, and divide them among requests."""
    if not isinstance(entries, Mapping):
        raise exceptions.UsageError(
            f"the entries must be a mapping from IDs to values, not {type(entries).__name__}",
            hint='give each entry its own ID, as in {"receipt-1042": value}',
        )
    batches: list[dict[str, str]] = []
    size_bytes = 0
    for sender_id, value in entries.items():
        _check_id(sender_id)
        coded = _to_base64(value)
        if not batches or len(batches[-1]) == _BATCH_ENTRIES or size_bytes + len(coded) > _BATCH_BYTES:
            batches.append({})
            size_bytes = 0
        batches[-1][sender_id] = coded
        size_bytes += len(coded)
    return batches


def _server_directory(socket_path: str) -> str:
    folder, name = os.path.split(socket_path)
    return folder if name == "keys.sock" else os.path.split(folder)[0]


def _is_restarting(socket_path: str, waited_s: float) -> bool:
    """Return whether an agent that does not respond is about to return. A killed agent cannot announce that, but it
    leaves its socket behind.
    """
    root = _server_directory(socket_path)
    with contextlib.suppress(OSError):
        left_s = os.lstat(f"{root}/{RESTART_FILE}").st_mtime - time.time()  # noqa: TID251 this package has no Clock
        if 0 < left_s <= RESTART_S:  # a later time means that the clock has been set back
            return waited_s < RESTART_S
    return waited_s < RESPAWN_S and os.access(socket_path, os.F_OK)


class Sending:
    """Appends outbox entries, each exactly once even if the server agent restarts during the call."""

    def __init__(
        self,
        runtime: runtimes.Runtime,
        place: str,
        wait_s: float,
        retry_s: float | None,
        *,
        keep: bool = True,
    ) -> None:
        """`retry_s` is how long to wait for an agent. With None or the default, only a restarting agent is waited for.
        With `keep`, the connection stays open for the next entry.
        """
        self._keep = {"keep": True} if keep and not wait_s else {}
        self._runtime, self._socket_path, self._wait_s, self._retry_s = runtime, place, wait_s, retry_s
        self._wait_until = 0.0

    async def send(self, prefix: str, value: str | bytes, sender_id: str | None = None) -> bytes:
        """Return the last confirmation. Raises the errors of `write`, and `ConflictError` if `sender_id` was used for
        another value.
        """
        if sender_id is not None:
            _check_id(sender_id)
        request = write_request("send", prefix, value, self._wait_s)
        line = await self._append(request, {"id": sender_id} if sender_id else {"request": os.urandom(16).hex()})
        return await self._await_commit(line) if self._wait_s else line

    async def send_many(self, prefix: str, entries: Mapping[str, str | bytes]) -> list[bytes]:
        """Append entries in their order, and return the response to each request, which is a list of confirmations.
        Raises the errors of `send`, after which leading entries may have been stored.
        """
        request = write_request("send", prefix, b"", 0.0)
        return [await self._append(request, {"entries": batch}) for batch in _batches(entries)]

    async def _append(self, request: dict[str, object], origin: dict[str, object]) -> bytes:
        """Repeat the request until the agent responds. The agent recognises a repetition by its `origin`."""
        started, unknown_outcome = time.monotonic(), None
        while True:
            self._wait_until = time.monotonic() + self._wait_s
            try:
                return await write(
                    self._runtime,
                    self._socket_path,
                    {**request, **origin, **(self._keep if origin else {})},
                    self._wait_s,
                )
            except (exceptions.UnreachableError, exceptions.UnknownOutcomeError) as error:
                unknown_outcome = error if isinstance(error, exceptions.UnknownOutcomeError) else unknown_outcome
                if not self._may_retry(time.monotonic() - started) or (unknown_outcome and not origin):
                    raise (unknown_outcome or self._with_retry_hint(error)) from error.__cause__
            except exceptions.TiercastError as error:
                if unknown_outcome is not None:
                    raise unknown_outcome from error
                raise
            await self._runtime.sleep(_RESEND_S)

    def _with_retry_hint(self, error: exceptions.TiercastError) -> exceptions.TiercastError:
        if self._retry_s is not None and not isinstance(self._retry_s, _DefaultRetry):
            return error
        advice = "to wait for a stopped agent, pass `retry=SECONDS` to the call or `--retry` to `kv send`"
        return exceptions.UnreachableError(error.message, hint=f"{error.hint}; {advice}" if error.hint else advice)

    def _may_retry(self, waited_s: float) -> bool:
        if self._retry_s is None or isinstance(self._retry_s, _DefaultRetry):
            return _is_restarting(self._socket_path, waited_s)
        has_server = os.access(os.path.dirname(self._socket_path), os.F_OK)  # noqa: PTH120 the path is text
        return has_server and waited_s < self._retry_s

    async def _await_commit(self, line: bytes) -> bytes:
        """If the agent has stopped during the wait for the coordinator, continue that wait with the next agent."""
        written = json.loads(line)
        while not written["committed"] and (left_s := self._wait_until - time.monotonic()) > _RESEND_S:
            await self._runtime.sleep(_RESEND_S)
            request = {"write": "send", "key": written["key"], "stored": True, "wait_s": left_s}
            with contextlib.suppress(exceptions.TiercastError):  # the entry is on disk in any case
                written["committed"] = json.loads(await write(self._runtime, self._socket_path, request, left_s))[
                    "committed"
                ]
        return json.dumps(written).encode()


class Watch:
    """Follows published keys or services. Once the agent has responded, the watch reconnects whenever the agent
    restarts.
    """

    def __init__(
        self, runtime: runtimes.Runtime, place: str, key: str, *, prefix: bool, previous: bool = False
    ) -> None:
        self._runtime, self._socket_path = runtime, place
        self._request: dict[str, object] = {"watch": "keys", "key": key, "prefix": prefix}
        self._exchange: Exchange | None = None
        self._has_responded = False
        self._unread: list[bytes] = []
        self._items: dict[bytes, object] | None = {} if previous else None
        """The current items, from which the previous values are taken, so that they work with any agent."""

    @classmethod
    def of_services(cls, runtime: runtimes.Runtime, place: str, template: str) -> Watch:
        """Return a watch whose every response is the whole list of services."""
        watch = cls(runtime, place, "", prefix=False)
        watch._request = {"watch": "services", "like": _check_template(template)}
        return watch

    async def next(self, on_outage: Callable[[str], None] = lambda _reason: None) -> bytes:
        """Return all changes that have arrived as one batch, or the latest list of services. A forked process gets its
        own connection, and starts with all keys.
        """
        if self._exchange is not None and self._exchange.is_foreign():
            self.close()
        lines = self._unread or [await self._receive(on_outage)]
        assert self._exchange is not None
        lines += self._exchange.take_backlog()
        line, self._unread = _merge_batches(lines) if self._request["watch"] == "keys" else (lines[-1], [])
        return line if self._items is None else _add_previous_values(line, self._items)

    async def _receive(self, on_outage: Callable[[str], None]) -> bytes:
        while True:
            try:
                if self._exchange is None:
                    self._exchange = Exchange(self._runtime, self._socket_path, None)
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
        self._exchange, self._unread = None, []


def _add_previous_values(line: bytes, items: dict[bytes, object]) -> bytes:
    """Apply a batch to `items`, and return the batch with the items that it has replaced."""
    batch = json.loads(line)
    if batch.get("reset"):
        items.clear()
    for event in batch.get("events", ()):
        item = event["item"]
        key = base64.b64decode(item["key"]) if item.get("encoding") else item["key"].encode()
        event["previous"] = items.pop(key, None)
        if event["type"] == "put":
            items[key] = item
    return _encoder().encode(batch).encode()


def _merge_batches(lines: list[bytes]) -> tuple[bytes, list[bytes]]:
    """Return the leading batches as one, and the remaining batches. A reset lists keys, so it is never merged."""
    if len(lines) == 1:
        return lines[0], []
    batches = list(itertools.takewhile(lambda batch: not batch.get("reset"), map(json.loads, lines)))
    if not batches:
        return lines[0], lines[1:]
    events = [event for batch in batches for event in batch.get("events", ())]
    return _encoder().encode({**batches[-1], "events": events}).encode(), lines[len(batches) :]


def watch(
    place: str,
    key: str,
    *,
    prefix: bool,
    on_outage: Callable[[str], None] = lambda _reason: None,
    runtime: runtimes.Runtime = runtimes.BLOCKING,
    previous: bool = False,
) -> Iterator[bytes]:
    """Yield the batches of a `Watch` in a blocking program."""
    return _follow(Watch(runtime, place, key, prefix=prefix, previous=previous), on_outage)


def watch_services(
    place: str,
    template: str,
    *,
    on_outage: Callable[[str], None] = lambda _reason: None,
    runtime: runtimes.Runtime = runtimes.BLOCKING,
) -> Iterator[bytes]:
    """Yield the current list of services, and then the whole list after each change, in a blocking program."""
    return _follow(Watch.of_services(runtime, place, template), on_outage)


def _follow(changes: Watch, on_outage: Callable[[str], None]) -> Iterator[bytes]:
    with contextlib.closing(changes):
        while True:
            yield runtimes.run(changes.next(on_outage))
