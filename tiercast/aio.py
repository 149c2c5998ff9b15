"""The clients for asyncio programs. They have the same methods as the blocking clients, and run the same code.

Cancelling a call ends its wait at the coordinator and releases its lease, lock or outbox entry. If you cancel a call
that makes a change, the coordinator may still make the change.
"""

import asyncio
import concurrent.futures
import contextlib
import contextvars
import functools
import inspect
import math
import os
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator, Mapping
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

import msgspec

from tiercast import (
    aio_closable,
    client,
    entries,
    items,
    leases,
    local,
    operations,
    outcome,
    registrations,
    transactions,
    transport,
    watches,
)
from tiercast.api import base, kv, service_messages
from tiercast.common import backoff
from tiercast.connection import api_client, contexts, local_socket, taking
from tiercast.connection.portable import agent, ownership, runtimes
from tiercast.settings import callbacks, live, measured, models, sources

_P = ParamSpec("_P")
_T = TypeVar("_T")
_LOST_CHECK_S = 0.05
_POLL_S, _POLL_MAX_S = 0.001, 0.05  # between checks of a socket that the event loop cannot watch


class _Asyncio:
    """The runtime that waits in the running event loop."""

    async def sleep(self, duration_s: float) -> None:
        await asyncio.sleep(duration_s)

    async def wait(self, connection: socket.socket, timeout_s: float | None, *, write: bool = False) -> None:
        loop, descriptor = asyncio.get_running_loop(), connection.fileno()
        is_ready: asyncio.Future[bool] = loop.create_future()

        def wake(*, result: bool) -> None:
            if not is_ready.done():
                is_ready.set_result(result)

        # The loop reports sockets before timers, so a response that arrived while the loop was busy still counts.
        try:
            (loop.add_writer if write else loop.add_reader)(descriptor, functools.partial(wake, result=True))
        except RuntimeError:  # the loop does not implement these methods
            await self._poll(connection, math.inf if timeout_s is None else timeout_s, write=write)
            return
        timer = None if timeout_s is None else loop.call_later(timeout_s, functools.partial(wake, result=False))
        try:
            if not await is_ready:
                raise TimeoutError("timed out")
        finally:
            (loop.remove_writer if write else loop.remove_reader)(descriptor)
            if timer is not None:
                timer.cancel()

    async def _poll(self, connection: socket.socket, timeout_s: float, *, write: bool) -> None:
        """Wait in the default event loop of Windows, which cannot report that a socket is ready."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        pauses_s = backoff.delays_s(_POLL_S, _POLL_MAX_S)
        while True:
            try:
                return await runtimes.BLOCKING.wait(connection, 0.0, write=write)
            except TimeoutError:
                if (left_s := deadline - loop.time()) <= 0:
                    raise
            await asyncio.sleep(min(next(pauses_s), left_s))


_ASYNCIO = _Asyncio()


def _method(
    operation: Callable[Concatenate[transport.Transport, _P], Coroutine[Any, Any, _T]],
) -> Callable[Concatenate[Any, _P], Coroutine[Any, Any, _T]]:
    @functools.wraps(getattr(client.Client, operation.__name__))
    async def call(self: "Client", /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return await operation(self._api, *args, **kwargs)

    return call


async def _handle(
    process: Callable[[entries.Entry], object],
    thread: concurrent.futures.Executor,
    entry: entries.Entry,
    finish: Callable[[], None],
) -> None:
    """Run the handler of `take`. A plain function may block, so it runs in `thread`."""
    if inspect.iscoroutinefunction(process):
        result: object = process(entry)
    else:
        call = asyncio.wrap_future(thread.submit(contextvars.copy_context().run, entries.call_handler, process, entry))
        try:
            result = await asyncio.shield(call)
        except asyncio.CancelledError:
            # A thread cannot be interrupted, and no other consumer may get the entry while the function runs.
            with contextlib.suppress(Exception):
                late_result = await asyncio.shield(call)
                entries.check_finished(late_result)
                if not isinstance(late_result, concurrent.futures.Future):
                    finish()
            raise
    while isinstance(result, concurrent.futures.Future) or inspect.isawaitable(result):
        result = await (_await_future(result) if isinstance(result, concurrent.futures.Future) else result)
    entries.check_finished(result)
    finish()


async def _await_future(future: concurrent.futures.Future[object]) -> object:
    """Await a future that a handler has returned. `asyncio.wrap_future` can hang if the future holds
    `StopIteration`.
    """
    finished: concurrent.futures.Future[None] = concurrent.futures.Future()
    finished.set_running_or_notify_cancel()
    future.add_done_callback(lambda _future: finished.set_result(None))
    try:
        await asyncio.wrap_future(finished)
    finally:
        future.cancel()
    return entries.call_handler(future.result)


def _in_running_loop(callback: Callable[[_T], object]) -> Callable[[_T], callbacks.Pending | None]:
    """Return a function through which any thread has this loop run `callback`, one call at a time. If the loop has been
    closed or belongs to a parent process, the thread runs the callback in a loop of its own.
    """
    loop, owner, turn = asyncio.get_running_loop(), ownership.Owner(), asyncio.Lock()

    async def call(value: _T, lock: asyncio.Lock) -> None:
        async with lock:
            if inspect.isawaitable(result := callback(value)):
                await result

    def submit(value: _T) -> callbacks.Pending | None:
        if owner.is_inherited or loop.is_closed():
            asyncio.run(call(value, asyncio.Lock()))
            return None
        return callbacks.Pending(asyncio.run_coroutine_threadsafe(call(value, turn), loop))

    return submit


class _LoopClient:
    """Sends the requests of a blocking function from the event loop, so that a cancellation interrupts them."""

    def __init__(self, system: contexts.Context, loop: asyncio.AbstractEventLoop, stop: asyncio.Future[None]) -> None:
        self._api = transport.Transport(transport.connect(system), 0.0, runtime=_ASYNCIO)
        self._loop, self._stop = loop, stop
        self.place = self._api.place

    def call(self, ask: api_client.Ask) -> api_client.Answer:
        if self._stop.done():
            raise concurrent.futures.CancelledError
        return asyncio.run_coroutine_threadsafe(self._send(ask), self._loop).result()

    async def _send(self, ask: api_client.Ask) -> api_client.Answer:
        request = asyncio.ensure_future(self._api.attempt(ask))
        await asyncio.wait((request, self._stop), return_when=asyncio.FIRST_COMPLETED)
        request.cancel()
        return await request

    def follow(self, ask: api_client.Ask) -> Iterator[bytes]:
        return self._api.follow(ask)


async def lost(held: leases.Lease | leases.Lock) -> None:
    """Wait until a lease or a lock is lost."""
    while not held.wait_lost(0):  # noqa: ASYNC110 the state belongs to another thread
        await asyncio.sleep(_LOST_CHECK_S)


@contextlib.asynccontextmanager
async def _hold_lock(lock: leases.Lock) -> AsyncIterator[leases.Lock]:
    await lock.enter(_ASYNCIO)
    try:
        yield lock
    except BaseException:
        await lock.leave(_ASYNCIO)
        raise
    await lock.leave(_ASYNCIO, check_held=True)


class Client:
    """The asyncio form of `tiercast.Client`."""

    def __init__(self, blocking: client.Client | None = None) -> None:
        """Create a client that shares the settings and connections of `blocking`. By default, connect to the system
        that the environment variables and the current context select.
        """
        self.blocking = blocking or client.Client()

    @property
    def _api(self) -> transport.Transport:
        return self.blocking._api.on(_ASYNCIO)

    get = _method(operations.get)
    get_prefix = _method(operations.get_prefix)
    history = _method(operations.history)
    put = _method(operations.put)
    delete = _method(operations.delete)
    update = _method(operations.update)
    txn = _method(operations.txn)
    poll = _method(operations.poll)
    wait_published = _method(operations.wait_published)
    leader = _method(operations.leader)
    services = _method(operations.services)
    status = _method(operations.status)
    apply = _method(operations.apply)

    def close(self, *, watches: bool | None = None) -> None:
        """Like `tiercast.Client.close`, for the connections and watches of this client and of `blocking`."""
        self.blocking.close(watches=watches)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close(watches=True)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close(watches=True)

    async def take(
        self,
        prefix: str,
        process: Callable[[entries.Entry], object],
        *,
        follow: bool = False,
        ttl: float = 30.0,
        batch: int = 1,
        keep_going: bool = False,
    ) -> int:
        """The asyncio form of `tiercast.Client.take`. An entry is removed after `process` has been awaited.

        A plain function runs in a thread, and a cancellation takes effect when the current call has returned. A
        coroutine cannot raise `StopIteration`, so a handler's one arrives as the cause of a `RuntimeError`.
        """
        thread = concurrent.futures.ThreadPoolExecutor(1, "tiercast handler")
        try:
            handle = functools.partial(_handle, process, thread)
            return await entries.consume(
                self._api, prefix, handle, ttl, taking.ConsumerOptions(follow, batch, keep_going)
            )
        finally:
            thread.shutdown(wait=False)

    async def wait(self, applied: base.Applied, *, timeout: float = 300.0) -> outcome.Outcome:
        """The asyncio form of `tiercast.Client.wait`. The code that follows a change is shared with the command line,
        and runs in a thread that a cancellation ends.
        """
        from tiercast import rollouts  # noqa: PLC0415 only this method needs the types of rollouts and migrations

        loop, owner = asyncio.get_running_loop(), self.blocking
        stop: asyncio.Future[None] = loop.create_future()
        connect = functools.partial(_LoopClient, loop=loop, stop=stop)
        thread = concurrent.futures.ThreadPoolExecutor(1, "tiercast wait")
        waiting = loop.run_in_executor(
            thread, rollouts.wait, applied, timeout, owner._system, connect, owner._add_address
        )
        thread.shutdown(wait=False)
        try:
            return await asyncio.shield(waiting)
        finally:
            stop.set_result(None)
            await asyncio.gather(waiting, return_exceptions=True)

    def watch(
        self, key: str, *, prefix: bool = False, revision: int = 0, previous: bool = False
    ) -> aio_closable.Watch[client.Changes]:
        """Yield the current keys and then their changes. This is the asyncio form of `tiercast.Client.watch`."""

        async def follow() -> AsyncGenerator[client.Changes, None]:
            with contextlib.closing(watches.Watch(key, revision, prefix=prefix, previous=previous)) as watch:
                while True:
                    yield await watch.next(self._api)

        return aio_closable.Watch(self.blocking, follow())

    async def settings(  # noqa: PLR0913 as in the blocking client
        self,
        prefix: str,
        model: type[_T],
        *,
        cache: str | os.PathLike[str] | None = None,
        on_change: Callable[[_T], object] | None = None,
        secrets: str | None = None,
        ignore_unknown: bool = False,
        secret_cache: str | os.PathLike[str] | None = None,
        allow_empty: bool = False,
        allow_base: bool = False,
        metrics: str | None = None,
    ) -> live.Settings[_T]:
        """The asyncio form of `tiercast.Client.settings`. `on_change` runs in the event loop, and may be `async`."""
        owner = self.blocking
        converter = models.Model(model, ignore_unknown=ignore_unknown, has_secrets=secrets is not None)
        source = sources.Store(lambda: owner._api, prefix, secrets, secret_cache, allow_empty=allow_empty)
        source.wants_base = allow_base
        settings = measured.create(owner, source, converter, cache, metrics)
        await settings.begin(_ASYNCIO, None if on_change is None else _in_running_loop(on_change))
        return settings

    @contextlib.asynccontextmanager
    async def lease(self, ttl: float = 30.0) -> AsyncIterator[leases.Lease]:
        """Hold a lease for the duration of an `async with` block."""
        lease = await leases.Lease.grant(self._api, ttl)
        try:
            yield lease
        finally:
            await lease.end(_ASYNCIO)

    @contextlib.asynccontextmanager
    async def register(
        self, key: str, value: str | bytes, ttl: float = 10.0
    ) -> AsyncIterator[registrations.Registration]:
        """Keep a key in the store for the duration of an `async with` block, and write it again after an outage."""
        registration = self.blocking.register(key, value, ttl)
        await registration.begin(_ASYNCIO)
        try:
            yield registration
        finally:
            await registration.end(_ASYNCIO)

    def lock(
        self,
        name: str,
        *,
        ttl: float = 30.0,
        timeout: float | None = None,
    ) -> contextlib.AbstractAsyncContextManager[leases.Lock]:
        """Hold a lock for the duration of an `async with` block."""
        return _hold_lock(self.blocking.lock(name, ttl=ttl, timeout=timeout))

    def semaphore(
        self, name: str, limit: int, *, ttl: float = 30.0, timeout: float | None = None
    ) -> contextlib.AbstractAsyncContextManager[leases.Lock]:
        """Be one of at most `limit` holders of a lock for the duration of an `async with` block."""
        return _hold_lock(self.blocking.semaphore(name, limit, ttl=ttl, timeout=timeout))

    def campaign(
        self, election: str, value: str | bytes, *, ttl: float = 30.0, timeout: float | None = None
    ) -> contextlib.AbstractAsyncContextManager[leases.Lock]:
        """Wait to become the leader of an election, and stay the leader for the duration of an `async with` block."""
        return _hold_lock(self.blocking.campaign(election, value, ttl=ttl, timeout=timeout))


class Local:
    """The asyncio form of `tiercast.Local`."""

    def __init__(self, directory: str | os.PathLike[str] | None = None) -> None:
        self.blocking = local.Local(directory)

    def close(self) -> None:
        """End the watches and the settings of this client."""
        self.blocking.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def read(self, key: str, *, prefix: bool = False) -> kv.LocalKeys:
        return await local.read(_ASYNCIO, self.blocking.path, key, prefix=prefix)

    async def get(self, key: str) -> kv.Item | None:
        return next(iter((await self.read(key)).items), None)

    async def settings(  # noqa: PLR0913 as in the blocking client
        self,
        prefix: str,
        model: type[_T],
        *,
        cache: str | os.PathLike[str] | None = None,
        on_change: Callable[[_T], object] | None = None,
        ignore_unknown: bool = False,
        allow_empty: bool = False,
        metrics: str | None = None,
    ) -> live.Settings[_T]:
        """The asyncio form of `tiercast.Local.settings`. `on_change` runs in the event loop, and may be `async`."""
        settings = local.create_settings(
            self.blocking, prefix, model, cache, metrics, ignore_unknown=ignore_unknown, allow_empty=allow_empty
        )
        await settings.begin(_ASYNCIO, None if on_change is None else _in_running_loop(on_change))
        return settings

    async def services(self, template: str = "") -> service_messages.ServiceList:
        with local_socket.converting_errors():
            line = await agent.services(_ASYNCIO, self.blocking.path, template)
        return msgspec.json.decode(line, type=service_messages.ServiceList)

    def watch_services(self, template: str = "") -> aio_closable.Watch[service_messages.ServiceList]:
        async def follow() -> AsyncGenerator[service_messages.ServiceList, None]:
            with (
                local_socket.converting_errors(),
                contextlib.closing(agent.Watch.of_services(_ASYNCIO, self.blocking.path, template)) as lists,
            ):
                while True:
                    yield msgspec.json.decode(await lists.next(), type=service_messages.ServiceList)

        return aio_closable.Watch(self.blocking, follow())

    async def view(self, *, document: bool = False) -> dict[str, Any]:
        return await local.view(_ASYNCIO, self.blocking.path, document=document)

    async def put(self, key: str, value: str | bytes, *, wait: float = 0.0) -> kv.LocalWrite:
        return await local.write(_ASYNCIO, self.blocking.path, "put", key, value, wait)

    async def delete(self, key: str, *, wait: float = 0.0) -> kv.LocalWrite:
        return await local.write(_ASYNCIO, self.blocking.path, "delete", key, b"", wait)

    async def send(
        self,
        prefix: str,
        value: str | bytes,
        *,
        wait: float = 0.0,
        id: str | None = None,  # noqa: A002 as in the result
        retry: float = agent.DEFAULT_RETRY_S,
    ) -> kv.LocalWrite:
        return await local.send(agent.Sending(_ASYNCIO, self.blocking.path, wait, retry), prefix, value, id)

    async def send_many(
        self, prefix: str, entries: Mapping[str, str | bytes], *, retry: float = agent.DEFAULT_RETRY_S
    ) -> list[kv.LocalWrite]:
        return await local.send_many(agent.Sending(_ASYNCIO, self.blocking.path, 0.0, retry), prefix, entries)

    def watch(self, key: str, *, prefix: bool = False, previous: bool = False) -> aio_closable.Watch[kv.LocalChanges]:
        """Yield the current published keys and then their changes. This is the asyncio form of
        `tiercast.Local.watch`.
        """

        async def follow() -> AsyncGenerator[kv.LocalChanges, None]:
            transactions.check_key(key)
            changes = agent.Watch(_ASYNCIO, self.blocking.path, key, prefix=prefix, previous=previous)
            with contextlib.closing(changes), local_socket.converting_errors():
                while True:
                    yield items.name_batch_keys(msgspec.json.decode(await changes.next(), type=kv.LocalChanges))

        return aio_closable.Watch(self.blocking, follow())
