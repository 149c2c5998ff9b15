"""Serve the socket `run/view.sock`, from which programs on this machine read their server's view of the
configuration.

A request is one line of JSON, such as `{"watch": "view"}` or `{"get": "document"}`. The response is a line with
the current view and, for `watch`, another line after each change. No network or parent is needed.

A slow reader receives only the newest view. All readers receive the same bytes, which are encoded once. Only
programs of the agent's user and of root are served.
"""

import contextlib
from collections.abc import Callable
from typing import Literal

import anyio
import anyio.abc
import msgspec

from coordinator import errors, limits
from coordinator.hop import link
from coordinator.host import logs, unix_socket
from coordinator.support import redaction
from nodeagent.servershell import local_view

_LOG = logs.Log("window")
SOCKET = "view"
ASK_S = 5.0
STUCK_S = 60.0  # for a client that does not read although there is new data
ASK_BYTES = 1024

_GONE = (anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError, OSError)
"""The client has disconnected, or did not read in time (`TimeoutError` is an `OSError`)."""

What = Literal["view", "document"]
Look = Callable[[], tuple[local_view.Outlook, bytes]]
"""Returns the current view, and the document as canonical JSON (empty if there is none)."""


class Asked(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request; exactly one field is set."""

    get: What | None = None
    watch: What | None = None


class Refused(msgspec.Struct, frozen=True):
    """The answer to an invalid request; the connection closes after it."""

    error: str


class Window:
    """Serves the view to local programs."""

    def __init__(self, look: Look) -> None:
        self._look = look
        self._seen: local_view.Outlook | None = None
        self._lines: dict[What, bytes] = {}
        self._news = anyio.Event()
        self._open = 0

    def notify(self) -> None:
        """Check for a change and inform all clients; cheap without a change or without clients."""
        if self._open and self._refresh():
            self._news.set()
            self._news = anyio.Event()

    def _refresh(self) -> bool:
        outlook, _document = self._look()
        if outlook == self._seen:
            return False
        self._seen, self._lines = outlook, {}
        return True

    def _line(self, what: What) -> bytes:
        if what not in self._lines:
            outlook, document = self._look()
            self._lines[what] = local_view.line(outlook, document if what == "document" else None)
        return self._lines[what]

    async def serve(
        self, path: str, *, task_status: anyio.abc.TaskStatus[None] = anyio.TASK_STATUS_IGNORED
    ) -> None:
        """Serve until cancelled. Raises `OSError` if the path cannot be used."""
        await unix_socket.serve(path, self._attend, task_status=task_status)

    async def _attend(self, stream: anyio.abc.SocketStream) -> None:
        self._open += 1
        try:
            async with stream:
                await self._answer(stream)
        except _GONE as gone:
            _LOG.debug("a program has gone", reason=type(gone).__name__)
        finally:
            self._open -= 1

    async def _answer(self, stream: anyio.abc.SocketStream) -> None:
        try:
            raw = stream.extra(anyio.abc.SocketAttribute.raw_socket)  # noqa: S610 anyio's, no query
            link.unix_peer(raw)
            if self._open > limits.LOCAL_WATCHERS:
                raise errors.TooLargeError(f"too many programs are connected (limit {limits.LOCAL_WATCHERS})")
            request = await _read_request(stream)
        except errors.TiercastError as problem:
            await stream.send(msgspec.json.encode(Refused(problem.message)) + b"\n")
            return
        self.notify()  # for all clients: those already connected must receive the change too
        if request.watch is None:
            assert request.get is not None, "one of them is asked for"
            await stream.send(self._line(request.get))
            return
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(_until_gone, stream, tasks.cancel_scope)
            with contextlib.suppress(*_GONE):
                await self._follow(stream, request.watch)
            tasks.cancel_scope.cancel()

    async def _follow(self, stream: anyio.abc.SocketStream, what: What) -> None:
        sent: bytes = b""
        while True:
            news, line = self._news, self._line(what)
            if line is not sent and line != sent:
                with anyio.fail_after(STUCK_S):
                    await stream.send(line)
                sent = line
            elif news is self._news:
                await news.wait()


async def _read_request(stream: anyio.abc.SocketStream) -> Asked:
    """Raises `UsageError`."""
    data = b""
    try:
        with anyio.fail_after(ASK_S):
            while b"\n" not in data and len(data) <= ASK_BYTES:
                data += await stream.receive(ASK_BYTES)
        request = msgspec.json.decode(data.partition(b"\n")[0], type=Asked)
    except (*_GONE, msgspec.DecodeError, UnicodeDecodeError) as wrong:
        why = "none came in time" if isinstance(wrong, _GONE) else redaction.reason(wrong)
        raise errors.UsageError(f'one line asks, such as {{"watch": "view"}} ({why})') from wrong
    if (request.get is None) == (request.watch is None):
        raise errors.UsageError('one line asks, such as {"watch": "view"} or {"get": "document"}')
    return request


async def _until_gone(stream: anyio.abc.SocketStream, scope: anyio.CancelScope) -> None:
    """Wait until the client disconnects; further input is ignored."""
    try:
        while True:
            await stream.receive(ASK_BYTES)
    except _GONE:
        scope.cancel()
