"""Serves the socket `run/view.sock`, through which local programs read their server's configuration and the
published keys, acknowledge their settings, list the site's services, and write reported keys and outbox entries.

A request is one line of JSON, such as `{"watch": "view"}`. The response is one line with the current state. For a
watch, another line follows after each change. The socket works even if the server has no network connection.

Invariants:

- Updates are never queued. A slow reader skips to the newest state.
- Only root and the server agent's user may read the configuration.
- Other users connect to `keys.sock`, and may use only the key prefixes that their roles list. They may also list
  the services, and read the names of the server and its site.
"""

import contextlib
import functools
import os
import re
import select
import socket
import struct
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from typing import Annotated, Literal

import anyio
import anyio.abc
import msgspec

from nodeagent.servershell.local import local_keys, local_readers, local_view, local_writes
from nodeagent.servershell.outbox import log
from tiercast import errors
from tiercast.api import kv, measurements, readers, service_messages
from tiercast.common import limits, redaction
from tiercast_core.document import published_keys
from tiercast_core.host import logs, unix_socket
from tiercast_core.support import metric_catalogue

_LOG = logs.Log("window")
CROWDED_RATIO, RELIEVED_RATIO = 0.9, 0.8  # they differ, so that short connections cause no stream of acks
SOCKET = "view"
ASK_S = 5.0
STUCK_S = 60.0  # for a client that does not read although there is new data
HANG_UP_S = 2.0  # how often a client that has ended its input is checked
ASK_BYTES = 8 * limits.STORE_KEY_BYTES  # a key, escaped as JSON
WRITE_BYTES = ASK_BYTES + 6 * limits.OUTBOX_ENTRY_BYTES  # a value, escaped as JSON

_VALUES = re.compile(rb'"value"|"entries"')
_GONE = (anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError, OSError)
"""The exceptions that mean that the client has disconnected or did not read in time. `OSError` includes
`TimeoutError`.
"""

What = Literal["view", "document"]
ViewSource = Callable[[], tuple[local_view.LocalView, bytes]]
"""A function that returns this server's view of the configuration, and the whole document as canonical JSON (empty
if the server has none).
"""

ServiceSource = Callable[[str], AsyncGenerator[service_messages.ServiceList]]
"""A function that yields the site's current services of a template, and then the whole list after each change."""


class LocalRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A local program's request on the socket. Exactly one of `get`, `watch`, `write` and `ack` is set."""

    get: Literal[What, "keys", "services", "names", "freeze", "kept"] | None = None
    watch: Literal[What, "keys", "services"] | None = None
    key: str = ""
    prefix: bool = False
    write: local_writes.Kind | None = None
    value: str | None = None
    encoding: kv.Encoding = ""
    """The encoding of `value`."""
    wait_s: Annotated[float, msgspec.Meta(ge=0)] = 0.0
    """If set, a second response follows when the coordinator has committed the write, or after this time."""
    id: str = ""
    """The sender's own ID for an outbox entry. A `send` that repeats the ID appends nothing."""
    request: str = ""
    """Like `id`, but it is remembered only for a short time and not through a power cut, which makes it cheaper."""
    stored: bool = False
    """Whether `key` is that of an entry which is already stored, so that the request only waits for its commit."""
    keep: bool = False
    """Whether the client may send another request on this connection after a write without `wait_s`."""
    entries: dict[str, str] | None = None
    """Instead of `value` and `id`, the values of several outbox entries by their IDs. The response is a list."""

    like: str = ""
    """The role template whose services are requested. If it is empty, all services are listed. For `kept`, it is
    the name of a program.
    """
    ack: readers.Ack | None = None


class ErrorResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """The error response to a local program's invalid request. The server agent then closes the connection."""

    error: str
    code: str = ""
    hint: str = ""


class LocalViewServer:
    """Serves this server's configuration and the published keys to local programs over a Unix socket."""

    def __init__(
        self,
        look: ViewSource,
        keys: local_keys.Keys | None = None,
        writes: local_writes.LocalWrites | None = None,
        watch_services: ServiceSource | None = None,
        on_crowded: Callable[[bool], None] = lambda _is_crowded: None,
        reports: local_readers.LocalReaders | None = None,
    ) -> None:
        """`on_crowded` is called when the number of connections comes close to its limit, and when it has
        fallen again.
        """
        self._on_crowded, self._is_crowded = on_crowded, False
        self._watch_services = watch_services
        self.find_freeze: Callable[[], local_view.LocalFreeze] = local_view.LocalFreeze
        self.answer_turn: Callable[[readers.Ack], Awaitable[readers.Acked]] | None = None
        self._keys, self._writes, self._reports = keys, writes, reports
        self._get_view = look
        self._seen: local_view.LocalView | None = None
        self._lines: dict[What, bytes] = {}
        self._view_changed = anyio.Event()
        self._open = 0

    def notify(self) -> None:
        """Send the server's configuration to all watching clients if it has changed. The call is cheap if nothing
        has changed or no client is connected.
        """
        if self._open and self._refresh():
            self._view_changed.set()
            self._view_changed = anyio.Event()

    def _refresh(self) -> bool:
        snapshot, _document = self._get_view()
        if snapshot == self._seen:
            return False
        self._seen, self._lines = snapshot, {}
        return True

    def _line(self, subject: What) -> bytes:
        if subject not in self._lines:
            snapshot, document = self._get_view()
            self._lines[subject] = local_view.encode_line(snapshot, document if subject == "document" else None)
        return self._lines[subject]

    async def serve(self, path: str, *, task_status: anyio.abc.TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Accept local clients on the Unix socket at `path` until cancelled. Raises `OSError` if the path cannot be
        used.
        """
        await unix_socket.serve(path, self._serve_client, task_status=task_status)

    async def serve_other_users(self, path: str, on_problem: Callable[[str], None] = lambda _problem: None) -> None:
        """Serve the published keys on a socket that every user can open. The socket is created only once a role on
        this server has a `keys` parameter. If the socket cannot be created, `on_problem` receives the reason.
        """
        assert self._keys is not None
        await self._keys.listed.wait()
        await unix_socket.keep_serving(path, self._serve_client, on_problem, mode=0o666)

    async def _serve_client(self, stream: anyio.abc.SocketStream) -> None:
        self._count_connections(1)
        try:
            async with stream:
                try:
                    await self._answer(stream)
                except errors.TiercastError as error:
                    await _send_error(stream, error)
        except _GONE as disconnect:
            _LOG.debug("a local client disconnected", reason=type(disconnect).__name__)
        finally:
            self._count_connections(-1)

    def _count_connections(self, change: int) -> None:
        self._open += change
        ratio = RELIEVED_RATIO if self._is_crowded else CROWDED_RATIO
        if (self._open > ratio * limits.LOCAL_WATCHERS) != self._is_crowded:
            self._is_crowded = not self._is_crowded
            self._on_crowded(self._is_crowded)

    def metrics(self) -> Iterator[measurements.Family]:
        yield metric_catalogue.value("local_socket_connections", self._open)
        yield metric_catalogue.value("local_socket_connections_limit", limits.LOCAL_WATCHERS)

    async def _answer(self, stream: anyio.abc.SocketStream) -> None:
        raw = stream.extra(anyio.abc.SocketAttribute.raw_socket)  # noqa: S610 anyio's, no query
        pid, uid = _peer_of(raw)
        is_owner = uid in {0, os.geteuid()}
        if not is_owner and (self._keys is None or not self._keys.granted_prefixes(uid)):
            raise errors.NotAllowedError(
                f"access is denied for uid {uid}: none of this user's roles has a `keys` parameter",
                hint="run as root, or list prefixes in the `keys` parameter of the program's role",
            )
        if self._open > limits.LOCAL_WATCHERS:
            raise errors.TooLargeError(
                f"too many programs are connected to the server agent's local socket (limit {limits.LOCAL_WATCHERS})"
            )
        request = await _read_request(stream)
        while request.write is not None:
            await self._answer_write(stream, request, None if is_owner else uid)
            if request.wait_s or not request.keep:
                return
            beginning = await self._serve_further_sends(stream, raw, None if is_owner else uid)
            request = await _read_request(stream, beginning)
        if request.ack is not None:
            await _send(stream, await self._record(request.ack, local_readers.Sender(pid, uid, is_owner)))
        elif request.get == "kept" and self._keys is not None:
            allowed = (b"",) if is_owner else self._keys.granted_prefixes(uid)
            await _send(stream, self._keys.reader.read_kept(uid, pid, request.key, request.like, allowed))
        else:
            await self._answer_read(stream, request, None if is_owner else uid)

    async def _record(self, ack: readers.Ack, sender: local_readers.Sender) -> readers.Acked:
        if self._reports is None or self._keys is None:
            raise errors.UsageError("this socket does not accept acknowledgements")
        self._reports.record(ack, sender, (b"",) if sender.is_owner else self._keys.granted_prefixes(sender.uid))
        self._keys.reader.note_report(sender.uid, sender.pid, ack)
        if ack.role and sender.is_owner and self.answer_turn is not None:
            return await self.answer_turn(ack)
        return readers.Acked()

    async def _answer_read(self, stream: anyio.abc.SocketStream, request: LocalRequest, uid: int | None) -> None:
        subject = request.get or request.watch
        assert subject is not None, "the request must have exactly one of `get` and `watch`"
        if subject == "keys" or subject == "kept":  # noqa: PLR1714 a set would not narrow the type
            await self._answer_keys(stream, request, uid)
            return
        if subject == "services":
            await _while_connected(stream, functools.partial(self._stream_services, stream, request, uid))
            return
        if subject == "names":
            await _send(stream, local_view.look_up_names(*self._get_view(), request.like))
            return
        if uid is not None:
            raise errors.NotAllowedError("only root and the server agent's user may read the configuration")
        if subject == "freeze":
            withdrawals = (self._keys and self._keys.reader.withdrawals) or msgspec.UNSET
            await _send(stream, msgspec.structs.replace(self.find_freeze(), withdrawals=withdrawals))
            return
        self.notify()  # for all clients: those already connected must receive the change too
        if request.watch is None:
            await stream.send(self._line(subject))
        else:
            await _while_connected(stream, functools.partial(self._stream_changes, stream, subject))

    async def _stream_services(self, stream: anyio.abc.SocketStream, request: LocalRequest, uid: int | None) -> None:
        if self._watch_services is None:
            raise errors.UsageError("this socket does not list services")
        async with contextlib.aclosing(self._watch_services(request.like)) as lists:
            async for services in lists:
                if uid is not None and not (self._keys and self._keys.granted_prefixes(uid)):
                    raise errors.NotAllowedError(f"the roles of uid {uid} no longer have a `keys` parameter")
                await _send(stream, services)
                if request.watch is None:
                    return

    async def _serve_further_sends(self, stream: anyio.abc.SocketStream, raw: socket.socket, uid: int | None) -> bytes:
        """Serve the next requests of a kept connection in bursts. Return the beginning of the first request that
        needs the ordinary path.
        """
        assert self._writes is not None
        assert self._keys is not None
        while True:
            with anyio.fail_after(ASK_S):
                data = await stream.receive()
            if (request := _parse_single_send(data)) is None:
                return data
            allowed = (b"",) if uid is None else self._keys.granted_prefixes(uid)
            parse = functools.partial(_parse_entry, request.key)
            burst = await self._writes.serve_burst(request.key, allowed, raw, data, parse)
            if burst.unsent:
                with anyio.fail_after(STUCK_S):
                    await stream.send(burst.unsent)
            if burst.unread:
                return burst.unread

    async def _answer_keys(self, stream: anyio.abc.SocketStream, request: LocalRequest, uid: int | None) -> None:
        keys = self._keys
        if keys is None:
            raise errors.UsageError("this socket does not serve published keys")
        selection = local_keys.Selection(
            published_keys.absolute_key(request.key),
            request.prefix,
            lambda: (b"",) if uid is None else keys.granted_prefixes(uid),
        )

        async def follow() -> None:
            async with contextlib.aclosing(keys.reader.watch(selection)) as watch:
                async for changes in watch:
                    await _send(stream, changes)

        if request.watch is not None:
            await _while_connected(stream, follow)
        elif self._writes is None:
            await _send(stream, await keys.reader.read(selection))
        else:
            await _send(stream, await self._writes.read(selection, keys.reader))

    async def _answer_write(self, stream: anyio.abc.SocketStream, request: LocalRequest, uid: int | None) -> None:
        writes = self._writes
        if writes is None or self._keys is None or request.write is None or request.prefix:
            raise errors.UsageError("this socket cannot write the requested keys")
        if request.value is None and request.write != "delete" and request.entries is None and not request.stored:
            raise errors.UsageError(f"a {request.write} has no value", hint='for an empty value, write "value": ""')
        value = local_writes.decode_value(request.value or "", request.encoding)
        allowed = (b"",) if uid is None else self._keys.granted_prefixes(uid)
        if request.entries is not None:
            await _send(stream, await writes.send_many(request.key, _parse_batch_entries(request), allowed))
            return
        if request.stored:
            written, is_committed = await writes.find(request.key, allowed)
        else:
            origin = log.SendIdentity(request.id, request.request)
            written, is_committed = await writes.write(request.write, request.key, value, allowed, origin)
        await _send(stream, written)

        async def confirm() -> None:
            committed = await writes.wait(is_committed, request.wait_s)
            await _send(stream, msgspec.structs.replace(written, committed=committed))

        if request.wait_s:
            await _while_connected(stream, confirm)

    async def _stream_changes(self, stream: anyio.abc.SocketStream, subject: What) -> None:
        sent: bytes = b""
        while True:
            changed, line = self._view_changed, self._line(subject)
            if line is not sent and line != sent:
                with anyio.fail_after(STUCK_S):
                    await stream.send(line)
                sent = line
            elif changed is self._view_changed:
                await changed.wait()


def _parse_single_send(data: bytes) -> LocalRequest | None:
    """Return the request if `data` is one whole line that sends one entry, waits for nothing and keeps the
    connection.
    """
    if data.find(b"\n") != len(data) - 1:
        return None
    try:
        request = msgspec.json.decode(data, type=LocalRequest)
    except msgspec.DecodeError:
        return None
    is_other = request.get or request.watch or request.ack or request.prefix or request.wait_s or request.stored
    return request if request.write == "send" and request.keep and request.entries is None and not is_other else None


def _parse_entry(key: str, data: bytes) -> tuple[bytes, log.SendIdentity] | None:
    request = _parse_single_send(data)
    if request is None or request.key != key or request.value is None:
        return None
    return local_writes.decode_value(request.value, request.encoding), log.SendIdentity(request.id, request.request)


def _parse_batch_entries(request: LocalRequest) -> list[tuple[str, bytes]]:
    if request.write != "send" or request.value or request.id or request.wait_s or request.stored:
        raise errors.UsageError("only a `send` without `value`, `id` and `wait_s` can have `entries`")
    entries = (request.entries or {}).items()
    return [(sender_id, local_writes.decode_value(value, request.encoding)) for sender_id, value in entries]


def _peer_of(connection: socket.socket) -> tuple[int, int]:
    credentials = struct.Struct("3i")
    pid, uid, _gid = credentials.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, credentials.size))
    return pid, uid


async def _send(stream: anyio.abc.SocketStream, response: msgspec.Struct | list[kv.LocalWrite]) -> None:
    with anyio.fail_after(STUCK_S):
        await stream.send(msgspec.json.encode(response) + b"\n")


async def _send_error(stream: anyio.abc.SocketStream, error: errors.TiercastError) -> None:
    await _send(stream, ErrorResponse(error.message, error.code, error.hint))


async def _while_connected(stream: anyio.abc.SocketStream, follow: Callable[[], Awaitable[None]]) -> None:
    """Run `follow`, which streams changes to a client, until it fails or the client disconnects."""
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(_wait_for_disconnect, stream, tasks.cancel_scope)
        with contextlib.suppress(*_GONE):
            try:
                await follow()
            except errors.TiercastError as error:
                await _send_error(stream, error)
        tasks.cancel_scope.cancel()


async def _read_request(stream: anyio.abc.SocketStream, part: bytes = b"") -> LocalRequest:
    """Read and validate the client's request. Raises `UsageError` if the request is malformed."""
    data = bytearray(part)
    try:
        if b"\n" not in part:
            with (
                anyio.fail_after(ASK_S),
                contextlib.suppress(anyio.EndOfStream),
            ):  # the last newline is optional
                while b"\n" not in part and len(data) <= (WRITE_BYTES if _VALUES.search(data) else ASK_BYTES):
                    data += (part := await stream.receive())
        request = msgspec.json.decode(data.partition(b"\n")[0], type=LocalRequest)
    except (*_GONE, msgspec.DecodeError) as error:
        reason = "no request arrived in time" if isinstance(error, _GONE) else redaction.reason(error)
        raise errors.UsageError(
            f'the request must be one line of JSON, such as {{"watch": "view"}} ({reason})'
        ) from error
    if [request.get, request.watch, request.write, request.ack].count(None) != 3:
        raise errors.UsageError(
            'the request must be one line of JSON, such as {"watch": "view"} or {"get": "document"}'
        )
    return request


async def _wait_for_disconnect(stream: anyio.abc.SocketStream, scope: anyio.CancelScope) -> None:
    """Wait until the client disconnects; further input is ignored."""
    with contextlib.suppress(*_GONE):
        with contextlib.suppress(anyio.EndOfStream):
            while True:
                await stream.receive(ASK_BYTES)
        raw = stream.extra(anyio.abc.SocketAttribute.raw_socket)  # noqa: S610 anyio's, no query
        while _is_reading(raw):  # noqa: ASYNC110 after the end of the input, a hang-up makes no new event
            await anyio.sleep(HANG_UP_S)
    scope.cancel()


def _is_reading(connection: socket.socket) -> bool:
    """Return whether a client that has ended its input still takes responses, as `socat` and `nc -N` do."""
    hang_up = select.poll()
    hang_up.register(connection, select.POLLHUP)
    return not hang_up.poll(0)
