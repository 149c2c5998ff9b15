"""Controls a store member in another process, with msgpack frames over a Unix socket next to the member's
directory.

Only benchmarks and tests use this; the coordinator embeds its member. Every request gets exactly one response
unless its connection closes.
"""

import asyncio
import pathlib
import struct
from collections.abc import Callable

import msgspec

from coordinator.store import commands, port
from coordinator.store.backends import raft
from tiercast import errors

_HEAD = struct.Struct("<I")


class Commit(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A request to commit a transaction. If the transaction already has a request id, the store uses that id."""

    number: int
    txn: commands.Txn


class Get(msgspec.Struct, frozen=True, array_like=True, tag=2):
    number: int
    key: bytes


class Scan(msgspec.Struct, frozen=True, array_like=True, tag=3):
    number: int
    prefix: bytes


class Open(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A request to open a client session. Within a session, the store recognises a repeated request by its id."""

    number: int


class StatusQuery(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A request for the member's status and its number of fsyncs."""

    number: int


class Break(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """A request to inject a fault into the member's process. Only members that tests start support it."""

    number: int
    what: str
    value: float


Request = Commit | Get | Scan | Open | StatusQuery | Break


class Reply(msgspec.Struct, frozen=True, array_like=True):
    """The response to any request. If the request failed, `code` is the error code from `tiercast.errors`."""

    number: int
    code: str = ""
    detail: str = ""
    succeeded: bool = False
    revision: int = 0
    repeated: bool = False
    items: tuple[port.KeyValue, ...] = ()
    session: int = 0
    status: port.StoreStatus | None = None
    syncs: int = 0


_ENCODER = msgspec.msgpack.Encoder()
_REQUEST: msgspec.msgpack.Decoder[Request] = msgspec.msgpack.Decoder(Request)
_REPLY = msgspec.msgpack.Decoder(Reply)


def path(base: pathlib.Path, name: str) -> pathlib.Path:
    """Return the path of a member's socket."""
    return base / f"{name}.socket"


class Service:
    """Serves requests for one store member on a Unix socket."""

    def __init__(
        self,
        store: raft.RaftStore,
        syncs: Callable[[], int],
        broken: Callable[[str, float], None] | None = None,
    ) -> None:
        self._store = store
        self._syncs = syncs
        self._break = broken
        self._tasks: set[asyncio.Task[None]] = set()

    async def serve(self, path: pathlib.Path) -> None:
        """Serve requests until the task is cancelled."""
        await asyncio.to_thread(path.unlink, missing_ok=True)
        server = await asyncio.start_unix_server(self._attend, path)
        async with server:
            await server.serve_forever()

    async def _attend(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                request = _REQUEST.decode(await _read(reader))
                task = asyncio.get_running_loop().create_task(self._answer(request, writer))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
        except asyncio.IncompleteReadError, ConnectionError:
            writer.close()

    async def _answer(self, request: Request, writer: asyncio.StreamWriter) -> None:
        try:
            reply = await self._done(request)
        except errors.TiercastError as problem:
            reply = Reply(request.number, problem.code, problem.message)
        _write(writer, reply)

    async def _done(self, request: Request) -> Reply:
        number = request.number
        match request:
            case Commit(_, txn):
                done = await self._store.commit(txn)
                items = tuple(i for r in done.responses if isinstance(r, port.Ranged) for i in r.items)
                return Reply(
                    number,
                    succeeded=done.succeeded,
                    revision=done.revision,
                    repeated=done.repeated,
                    items=items,
                )
            case Get(_, key):
                item = await self._store.get(key)
                return Reply(number, items=() if item is None else (item,))
            case Scan(_, prefix):
                scan = await self._store.scan(prefix)
                return Reply(number, items=scan.items, revision=scan.revision)
            case Open():
                return Reply(number, session=await self._store.open_session())
            case StatusQuery():
                return Reply(number, status=await self._store.status(), syncs=self._syncs())
            case Break(_, fault, value):
                if self._break is None:
                    raise errors.NotAllowedError("this store member does not support fault injection")
                self._break(fault, value)
                return Reply(number)


class Remote:
    """A connection to a member's process. After a `ConnectionError`, the result of a request is unknown."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writer = writer
        self._numbers = 0
        self._waiting: dict[int, asyncio.Future[Reply]] = {}
        self._reading = asyncio.get_running_loop().create_task(self._read(reader))

    @property
    def closed(self) -> bool:
        return self._reading.done()

    async def commit(self, txn: commands.Txn) -> Reply:
        """Commit a transaction. Raises `TiercastError` if the store rejects it, and `ConnectionError` if its
        result is unknown.
        """
        return await self._request(Commit(self._next(), txn))

    async def get(self, key: bytes) -> port.KeyValue | None:
        items = (await self._request(Get(self._next(), key))).items
        return items[0] if items else None

    async def scan(self, prefix: bytes) -> tuple[port.KeyValue, ...]:
        return (await self._request(Scan(self._next(), prefix))).items

    async def open_session(self) -> int:
        return (await self._request(Open(self._next()))).session

    async def query_status(self) -> tuple[port.StoreStatus, int]:
        """Return the member's status and the number of journal syncs."""
        reply = await self._request(StatusQuery(self._next()))
        assert reply.status is not None
        return reply.status, reply.syncs

    async def break_(self, what: str, value: float) -> None:
        await self._request(Break(self._next(), what, value))

    async def close(self) -> None:
        self._writer.transport.abort()
        await asyncio.gather(self._reading, return_exceptions=True)

    def _next(self) -> int:
        self._numbers += 1
        return self._numbers

    async def _request(self, request: Request) -> Reply:
        if self.closed:
            raise ConnectionResetError("the connection to the store member is closed")
        answer: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        self._waiting[request.number] = answer
        try:
            _write(self._writer, request)
            reply = await answer
        finally:
            self._waiting.pop(request.number, None)
        if reply.code:
            raise KINDS.get(reply.code, errors.TiercastError)(reply.detail)
        return reply

    async def _read(self, reader: asyncio.StreamReader) -> None:
        try:
            while True:
                reply = _REPLY.decode(await _read(reader))
                answer = self._waiting.get(reply.number)
                if answer is not None and not answer.done():
                    answer.set_result(reply)
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            self._writer.close()
            for answer in self._waiting.values():
                if not answer.done():
                    answer.set_exception(
                        ConnectionResetError("the store member closed the connection before it responded")
                    )


KINDS = {kind.code: kind for kind in errors.TiercastError.__subclasses__()}
"""The exception class for each error code in a response."""


async def dial(base: pathlib.Path, name: str) -> Remote:
    """Connect to a member's socket. Raises `OSError` if no process listens on it."""
    return Remote(*await asyncio.open_unix_connection(path(base, name)))


def _write(writer: asyncio.StreamWriter, value: Request | Reply) -> None:
    data = _ENCODER.encode(value)
    writer.writelines((_HEAD.pack(len(data)), data))


async def _read(reader: asyncio.StreamReader) -> bytes:
    (size,) = _HEAD.unpack(await reader.readexactly(_HEAD.size))
    return await reader.readexactly(size)
