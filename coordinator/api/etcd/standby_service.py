"""Serves the methods of the etcd API on a standby coordinator, by forwarding each call to the active coordinator.

The standby decides nothing about rights, and `resumption` decides what it sends again after a failover. If the standby
becomes the leader itself, its open calls continue at its own service.
"""

import contextlib
import functools
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final

import anyio
from google.protobuf import wrappers_pb2

from coordinator.api.etcd import (
    forwarded_calls,
    health,
    leader_connection,
    leader_route,
    refusals,
    resumption,
    service,
)
from tiercast import errors

PROGRESS_S: Final = 5.0  # between two progress requests on one stream
PROGRESS_PER_S: Final = 200  # for all streams together
SETTLED_S: Final = 2.0  # the failure of a call that has lasted this long belongs to a new outage


class Forwarder(service.Dispatcher):
    """The methods of a standby's port."""

    def __init__(self, route: leader_route.Route) -> None:
        self._route = route
        self._local: service.Service | None = None
        self._streams = 0

    def take_over(self, local: service.Service) -> None:
        """Continue at this coordinator's own service, now that it is the leader."""
        self._local = local
        self._route.close()

    def handler_for(self, row: service.MethodSpec) -> Callable[[Any, Any], Awaitable[Any]]:
        return functools.partial(self._serve_unary if row.stream is None else self._serve_stream, row)

    async def check(self, row: service.MethodSpec, context: Any) -> None:
        exchange = functools.partial(_exchange, b"", bytes)
        await self._forward(row.path + forwarded_calls.CHECK, context, exchange, lambda own: own.check(row, context))

    async def is_serving(self, context: Any) -> bool:
        exchange = functools.partial(
            _exchange, b"", lambda data: wrappers_pb2.Int32Value.FromString(data).value == health.SERVING
        )
        with anyio.move_on_after(leader_route.TAKEOVER_S), contextlib.suppress(refusals.LeaderLostError):
            return bool(await self._forward(health.CHECK, context, exchange, lambda own: own.is_serving(context)))
        return False

    async def _serve_unary(self, row: service.MethodSpec, request: Any, context: Any) -> Any:
        return await self._forward(
            row.path,
            context,
            functools.partial(_exchange, request.SerializeToString(), row.gives.FromString),
            lambda own: own.handler_for(row)(request, context),
            may_repeat=lambda: resumption.may_repeat(row, request),
        )

    async def _serve_stream(self, row: service.MethodSpec, requests: Any, context: Any) -> None:
        await self.check(row, context)  # the port reads a stream's requests only from an authorized client
        session = _Session(row, context, lambda: max(PROGRESS_S, self._streams / PROGRESS_PER_S))
        self._streams += 1
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(session.read_requests, requests)
                await self._forward(row.path, context, session.exchange, session.serve_locally)
                tasks.cancel_scope.cancel()
        except BaseExceptionGroup as several:
            raise service.first_error(several) from several
        finally:
            self._streams -= 1

    async def _forward(
        self,
        path: str,
        context: Any,
        exchange: Callable[[leader_connection.Call], Awaitable[Any]],
        serve_locally: Callable[[service.Service], Awaitable[Any]],
        may_repeat: Callable[[], bool] = lambda: True,
    ) -> Any:
        """Return the result of `exchange` with the leader, or of `serve_locally` after a promotion."""
        headers, deadline = forwarded_calls.headers(path, context), math.inf
        while (call := await self._route.open(context.peer(), headers)) is not None:
            opened = anyio.current_time()
            try:
                with contextlib.closing(call):
                    return await exchange(call)
            except refusals.LeaderLostError:
                now = anyio.current_time()
                if deadline == math.inf or now - opened > SETTLED_S:
                    deadline = now + leader_route.PATIENCE_S
                if now > deadline or not may_repeat():
                    raise
            await anyio.sleep(leader_route.AGAIN_S)
        if self._local is None:
            raise errors.NoCoordinatorError("the etcd port is closing")
        return await serve_locally(self._local)


async def _exchange(request: bytes, parse: Callable[[bytes], Any], call: leader_connection.Call) -> Any:
    await call.send(request)
    call.end_requests()
    response = await call.receive()
    await call.receive()  # the status
    return parse(response or b"")


class _Session:
    """Carries out the decisions of one stream's state machine. For a local handler, it is also the call's context.

    Nothing cancels a write to the client when the leader changes, so a response is never lost halfway.
    """

    def __init__(self, row: service.MethodSpec, context: Any, tick_s: Callable[[], float]) -> None:
        self._row, self._context, self._tick_s = row, context, tick_s
        self._stream = resumption.STREAMS[row.method]()
        self._changed = anyio.Event()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = anyio.Event()

    async def read_requests(self, requests: Any) -> None:
        """Read the client's requests as fast as the leader takes them."""
        async for request in requests:
            self._stream.on_request(request)
            self._notify()
            while self._stream.outbox:
                await self._changed.wait()
        self._stream.on_last_request()
        self._notify()

    async def _take_requests(self, tick_s: Callable[[], float]) -> AsyncIterator[Any]:
        stream, tick = self._stream, anyio.current_time() + tick_s()
        while stream.outbox or not stream.is_complete:
            if stream.outbox:
                yield stream.outbox.popleft()
            elif anyio.current_time() >= tick:
                stream.on_tick()
                tick = anyio.current_time() + tick_s()
            else:
                self._notify()
                with anyio.CancelScope(deadline=tick):
                    await self._changed.wait()

    async def write(self, response: Any) -> None:
        response = self._stream.on_response(response)
        if self._stream.outbox:
            self._notify()
        if response is not None:
            await self._context.write(response)

    async def serve_locally(self, own: service.Service) -> None:
        self._stream.on_reopened()
        await own.handler_for(self._row)(self._take_requests(lambda: math.inf), self)

    async def exchange(self, call: leader_connection.Call) -> None:
        self._stream.on_reopened()
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._send_requests, call)
                while (data := await call.receive(self._context.reserve_response)) is not None:
                    await self.write(self._row.gives.FromString(data))
                tasks.cancel_scope.cancel()
        except BaseExceptionGroup as several:
            raise service.first_error(several) from several

    async def _send_requests(self, call: leader_connection.Call) -> None:
        async for request in self._take_requests(self._tick_s):
            await call.send(request.SerializeToString())
        call.end_requests()
