"""The clients for asyncio programs. They have the same methods as the blocking clients.

Each request to the coordinator runs in a daemon thread, so a cancelled long poll never delays the program's exit.
If you cancel a call that makes a change, the coordinator may still make the change.
"""

import asyncio
import concurrent.futures
import contextlib
import functools
import os
import threading
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, TypeVar

import msgspec

from coordinator import errors, limits
from coordinator.apitypes import kv
from coordinator.client import local_socket
from tiercast import client, items, leases, local, transactions

_P = ParamSpec("_P")
_T = TypeVar("_T")
_LINE_BYTES = 8 * limits.KV_QUOTA_BYTES  # all keys in one response, escaped as JSON
_LOST_CHECK_S = 0.05


async def _in_thread(call: Callable[[], _T], undo: Callable[[_T], None] | None = None) -> _T:
    """Run a blocking function in a thread, and return its result.

    Cancelling the awaiting task does not stop the function. If the function then succeeds, its result is passed to
    `undo`, which can release whatever the function acquired.
    """
    future: concurrent.futures.Future[_T] = concurrent.futures.Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except Exception as error:  # noqa: BLE001 it is raised in the caller's task
            future.set_exception(error)

    def clean_up() -> None:
        if undo is not None and future.exception() is None:
            undo(future.result())

    threading.Thread(target=run, daemon=True).start()
    try:
        return await asyncio.wrap_future(future)
    except asyncio.CancelledError:
        threading.Thread(target=clean_up, daemon=True).start()
        raise


def _awaitable(
    method: Callable[Concatenate[Any, _P], _T],
) -> Callable[Concatenate[Any, _P], Coroutine[Any, Any, _T]]:
    @functools.wraps(method)
    async def call(self: "Client | Local", /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return await _in_thread(lambda: method(self.blocking, *args, **kwargs))

    return call


async def lost(held: leases.Lease | leases.Lock) -> None:
    """Wait until a lease or a lock is lost."""
    while not held.wait_lost(0):  # noqa: ASYNC110 the state belongs to another thread
        await asyncio.sleep(_LOST_CHECK_S)


@contextlib.asynccontextmanager
async def _holding(lock: leases.Lock) -> AsyncIterator[leases.Lock]:
    cancelled = threading.Event()
    try:
        await _in_thread(lambda: lock.acquire(cancelled), lambda _: lock.release())
    finally:
        cancelled.set()
    try:
        yield lock
    except BaseException:
        await _in_thread(lock.release)
        raise
    await _in_thread(lambda: lock.__exit__(None))


class Client:
    """The asyncio form of `tiercast.Client`."""

    def __init__(self, blocking: client.Client | None = None) -> None:
        """Create a client that wraps the blocking client `blocking`. By default, connect to the system that the
        environment variables and the current context select.
        """
        self.blocking = blocking or client.Client()

    get = _awaitable(client.Client.get)
    get_prefix = _awaitable(client.Client.get_prefix)
    put = _awaitable(client.Client.put)
    delete = _awaitable(client.Client.delete)
    txn = _awaitable(client.Client.txn)
    poll = _awaitable(client.Client.poll)
    wait_published = _awaitable(client.Client.wait_published)
    take = _awaitable(client.Client.take)
    leader = _awaitable(client.Client.leader)
    status = _awaitable(client.Client.status)
    apply = _awaitable(client.Client.apply)
    wait = _awaitable(client.Client.wait)

    async def watch(
        self, key: str, *, prefix: bool = False, revision: int = 0
    ) -> AsyncIterator[client.Changes]:
        """Yield the current keys and then their changes. This is the asyncio form of `tiercast.Client.watch`."""
        while True:
            changes = await self.poll(key, prefix=prefix, revision=revision)
            if changes is not None:
                revision = changes.revision + 1
                if changes.events or changes.reset:
                    yield changes

    @contextlib.asynccontextmanager
    async def lease(self, ttl: float = 30.0) -> AsyncIterator[leases.Lease]:
        """Hold a lease for the duration of an `async with` block."""
        lease = await _in_thread(lambda: self.blocking.lease(ttl), leases.Lease.revoke)
        try:
            yield lease
        finally:
            await _in_thread(lease.revoke)

    def lock(
        self,
        name: str,
        *,
        ttl: float = 30.0,
        timeout: float | None = None,
    ) -> contextlib.AbstractAsyncContextManager[leases.Lock]:
        """Hold a lock for the duration of an `async with` block."""
        return _holding(self.blocking.lock(name, ttl=ttl, timeout=timeout))

    def campaign(
        self, election: str, value: str | bytes, *, ttl: float = 30.0, timeout: float | None = None
    ) -> contextlib.AbstractAsyncContextManager[leases.Lock]:
        """Wait to become the leader of an election, and stay the leader for the duration of an `async with` block."""
        return _holding(self.blocking.campaign(election, value, ttl=ttl, timeout=timeout))


class Local:
    """The asyncio form of `tiercast.Local`."""

    def __init__(self, directory: str | os.PathLike[str] | None = None) -> None:
        self.blocking = local.Local(directory)

    read = _awaitable(local.Local.read)
    get = _awaitable(local.Local.get)
    view = _awaitable(local.Local.view)
    put = _awaitable(local.Local.put)
    delete = _awaitable(local.Local.delete)
    send = _awaitable(local.Local.send)

    async def watch(self, key: str, *, prefix: bool = False) -> AsyncIterator[kv.LocalChanges]:
        """Yield the current published keys and then their changes. This is the asyncio form of
        `tiercast.Local.watch`.
        """
        transactions.check_key(key)
        socket_path, has_responded = self.blocking.path, False
        while True:
            try:
                reader, writer = await asyncio.open_unix_connection(socket_path, limit=_LINE_BYTES)
                with contextlib.closing(writer):
                    writer.write(msgspec.json.encode({"watch": "keys", "key": key, "prefix": prefix}) + b"\n")
                    while True:
                        line = local_socket.checked(await reader.readline())
                        has_responded = True
                        yield items.in_batch(msgspec.json.decode(line, type=kv.LocalChanges))
            except OSError as error:
                if not has_responded:
                    raise local_socket.unreachable(socket_path, error) from error
            except errors.UnreachableError:
                if not has_responded:
                    raise
            await asyncio.sleep(local_socket.RETRY_S)
