"""Authenticates and authorizes each request to the etcd API, and dispatches it through a table of methods.

A method that is not in the table is reported as unimplemented. A handler starts only after the caller has been
authenticated and authorized.
"""

import abc
import contextlib
import functools
import hashlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from typing import TYPE_CHECKING, Any

import anyio
import grpc
import msgspec

from coordinator.api.etcd import (
    client_certificates,
    forms,
    grpc_server,
    health,
    http2_server,
    not_served,
    refusals,
)
from coordinator.request import context as request_context
from coordinator.store import port
from tiercast import errors
from tiercast.api import base
from tiercast.common import limits
from tiercast_core.host import logs
from tiercast_core.support import connection_errors

if TYPE_CHECKING:  # a site relay would otherwise load the whole coordinator
    from coordinator.mic import service as mic_service

TOKEN = "token"  # noqa: S105 the name of the metadata in which etcd's clients show it
AUTHENTICATE = "Authenticate"
LEAST = base.Verb.KV_USAGE
"""The permission that is checked for methods that have no permission of their own. The check applies only if the
port does not require client certificates, because a valid certificate is otherwise enough for those methods.
`Authenticate` is exempt from the check.
"""
_LOG = logs.Log("etcd_api")


class Call(msgspec.Struct, frozen=True):
    """An authorized request to the etcd API, together with its caller."""

    ctx: request_context.RequestContext
    caller: request_context.Caller
    request: Any
    """The protobuf message that the client sent."""
    is_closing: Callable[[], bool] = lambda: False
    """Returns whether the service is closing. If it is not, a cancellation of the handler comes from the client."""
    is_plain: bool = False
    """Whether the client uses the plain-text port."""


Unary = Callable[[Call], Awaitable[Any]]
Write = Callable[[Any], Awaitable[None]]
Room = Callable[[int], Awaitable[None]]
"""A function that waits until a stream may build its next message, which has about the given size in bytes."""
Stream = Callable[
    [request_context.RequestContext, request_context.Caller, AsyncIterator[Any], Write, Room], Awaitable[None]
]


async def skip_reservation(_size_bytes: int) -> None:
    """Return immediately. This is the `Room` of a stream that has no budget."""


class MethodSpec(msgspec.Struct, frozen=True):
    """One entry in the table of etcd API methods. To call the method, a client needs permission for the Tiercast
    operation `verb`. If `verb` is None, a valid client certificate is enough.
    """

    service: str
    method: str
    takes: Any
    gives: Any
    verb: base.Verb | None
    unary: Unary | None = None
    stream: Stream | None = None
    waits: bool = False
    """Whether `unary` can wait for any length of time. Such a call is counted and rechecked like a stream."""

    @property
    def path(self) -> str:
        return f"/{self.service}/{self.method}"

    def only_reads(self, request: Any) -> bool:
        """Return whether the request reads keys or leases and changes nothing."""
        if self.method == "Txn":
            return not forms.has_writes(request)
        return self.verb in {base.Verb.KV_GET, base.Verb.KV_LEASES}


class Dispatcher(abc.ABC):
    """Provides the handlers of a coordinator's etcd port, for both gRPC and JSON."""

    @abc.abstractmethod
    def handler_for(self, row: MethodSpec) -> Callable[[Any, Any], Awaitable[Any]]:
        """Return the gRPC handler for the etcd method that `row` describes. The handler takes two arguments: the
        request (or a stream of requests), and the gRPC context.
        """

    @abc.abstractmethod
    async def check(self, row: MethodSpec, context: Any) -> None:
        """Abort a gRPC call unless the caller has permission for the method that `row` describes."""

    @abc.abstractmethod
    async def is_serving(self, context: Any) -> bool:
        """Return whether the store is available. The caller needs a valid certificate, but no token."""

    def grpc_methods(self, rows: tuple[MethodSpec, ...]) -> dict[str, grpc_server.Method]:
        """Return the gRPC methods by path. The result includes the unsupported methods, which fail with an error
        that names the equivalent Tiercast command.
        """
        methods = {
            row.path: grpc_server.Method(
                row.takes.FromString,
                self.handler_for(row),
                self.authorizer(row),
                is_stream=row.stream is not None,
                only_reads=row.only_reads,
            )
            for row in rows
        }
        for name, commands in not_served.COMMANDS.items():
            for method, command in commands.items():
                methods[f"/{name}/{method}"] = self._unsupported_method(method, command)
        return methods | health.health_service_methods(self.is_serving)

    def authorizer(self, row: MethodSpec) -> http2_server.Authorize | None:
        """Return the function that checks the permission for a method, or None if the method needs no token."""
        return None if row.method == AUTHENTICATE else functools.partial(self.check, row)

    def _unsupported_method(self, method: str, command: str) -> grpc_server.Method:
        async def refuse(context: Any) -> None:
            await self.is_serving(context)  # checks the certificate
            raise refusals.unsupported_error(method, command)

        return grpc_server.Method(bytes, lambda _request, context: refuse(context), refuse)


class Service(Dispatcher):
    """Wraps each method of the etcd API in a gRPC handler that authenticates and authorizes the caller."""

    def __init__(self, served: mic_service.Mic, *, certificates: bool = True) -> None:
        """Create the service. If `certificates` is false, a token alone authenticates the caller."""
        self._mic = served
        self._verified: dict[Hashable, float] = {}
        """The time at which each set of credentials was last verified. Streams with the same credentials share one
        check.
        """
        self.certificates = client_certificates.ClientCertificateChecker(served.ctx, required=certificates)
        self._closing = anyio.Event()

    def close(self) -> None:
        """End the calls that are waiting, with an error that tells their clients to try again."""
        self._closing.set()

    async def is_serving(self, context: Any) -> bool:
        await self.certificates.token_id(context)
        try:
            await self.ctx.store.status()
        except errors.TiercastError:
            return False
        return True

    @property
    def ctx(self) -> request_context.RequestContext:
        return self._mic.ctx

    def handler_for(self, row: MethodSpec) -> Callable[[Any, Any], Awaitable[Any]]:
        if row.stream is not None:
            return self._streaming_handler(row, row.stream)
        assert row.unary is not None, "a row is one or the other"
        return (self._waiting_handler if row.waits else self._unary_handler)(row, row.unary)

    async def check(self, row: MethodSpec, context: Any) -> None:
        try:
            await self._run_authorized(row, context, _return_context_and_caller)
        except errors.TiercastError as error:
            await context.abort(*refusals.status_and_message(error))

    def _unary_handler(self, row: MethodSpec, act: Unary) -> Callable[[Any, Any], Awaitable[Any]]:
        async def answer(request: Any, context: Any) -> Any:
            try:
                is_plain = client_certificates.is_plain(context)
                return await self._run_authorized(
                    row, context, lambda position, caller: act(Call(position, caller, request, is_plain=is_plain))
                )
            except errors.TiercastError as error:
                await context.abort(*refusals.status_and_message(error))
            except Exception as error:
                connection_errors.count(connection_errors.Listener.ETCD, error)
                _LOG.crashed("request failed", method=row.method)
                raise

        return answer

    def _waiting_handler(self, row: MethodSpec, act: Unary) -> Callable[[Any, Any], Awaitable[Any]]:
        return lambda request, context: self._run_long_lived(
            row, context, lambda ctx, caller: act(Call(ctx, caller, request, self._closing.is_set))
        )

    def _streaming_handler(self, row: MethodSpec, act: Stream) -> Callable[[Any, Any], Awaitable[None]]:
        return lambda requests, context: self._run_long_lived(
            row, context, lambda ctx, caller: act(ctx, caller, aiter(requests), context.write, context.reserve_response)
        )

    async def _run_long_lived(
        self,
        row: MethodSpec,
        context: Any,
        act: Callable[[request_context.RequestContext, request_context.Caller], Awaitable[Any]],
    ) -> Any:
        """Authorize the caller, and return the result of `act`, which is cancelled if the permission ends."""
        result = None
        try:
            ctx, caller = await self._run_authorized(row, context, _return_context_and_caller)
            with contextlib.nullcontext() if ctx.kv is None else ctx.kv.ceilings.streams.hold(caller.name):
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._keep_authorizing, row, context)
                    if row.waits:
                        tasks.start_soon(self._fail_when_closing)
                    result = await act(ctx, caller)
                    tasks.cancel_scope.cancel()
        except errors.TiercastError as error:
            await context.abort(*refusals.status_and_message(error))
        except BaseExceptionGroup as several:
            problem = first_error(several)
            if isinstance(problem, ConnectionError) and not row.waits:
                return None  # the client is gone, so the last message could not be sent
            if not isinstance(problem, errors.TiercastError):
                connection_errors.count(connection_errors.Listener.ETCD, problem)
                _LOG.crashed("stream failed", method=row.method)
                raise problem from several
            await context.abort(*refusals.status_and_message(problem))
        return result

    async def _fail_when_closing(self) -> None:
        await self._closing.wait()
        raise errors.NoCoordinatorError("the etcd port is closing")

    async def _keep_authorizing(self, row: MethodSpec, context: Any) -> None:
        """Recheck the permission of a long-lived stream periodically, and raise an error when the permission is
        revoked.
        """
        certificate = tuple(context.auth_context().get(client_certificates.AUTH_PROPERTY, ()))
        credentials = row.method, context.token, certificate, client_certificates.is_plain(context)
        while True:
            await anyio.sleep(AGAIN_S * (1 - SHARED_CHECK))
            now = anyio.current_time()
            if now - self._verified.get(credentials, -math.inf) < AGAIN_S * SHARED_CHECK:
                continue
            try:
                await self._run_authorized(row, context, _return_context_and_caller)
                if len(self._verified) >= limits.KV_ETCD_STREAMS:
                    self._verified.clear()
                self._verified[credentials] = now
            except errors.UnauthenticatedError, errors.NotAllowedError, errors.IdentityError:
                raise
            except errors.TiercastError:
                continue  # temporary, such as a missing quorum

    async def _run_authorized[Answer](
        self,
        row: MethodSpec,
        context: Any,
        act: Callable[[request_context.RequestContext, request_context.Caller], Awaitable[Answer]],
    ) -> Answer:
        """Authenticate and authorize the caller of a method, and then return the result of `act`. Raises
        `UnauthenticatedError`, `IdentityError` or `NotAllowedError` if the caller is rejected.
        """
        source, is_plain = context.peer(), client_certificates.is_plain(context)
        if row.verb is None and ((self.certificates.required and not is_plain) or row.method == AUTHENTICATE):
            await self.certificates.token_id(context)
            return await act(self._mic.ctx, request_context.Caller("", source, row.method, ""))
        if is_plain:
            act = functools.partial(_act_without_tls, act)
        token, token_id = context.token, self.certificates.unverified_token_id(context)
        if client_certificates.needs_own_check(token_id, token):
            await self.certificates.check_token(token_id)  # otherwise `run_authorized` checks this very token
        try:
            call = base.Call(token, source, "", b"")
            return await self._mic.run_authorized(call, row.verb or LEAST, act, certified=token_id)
        except errors.UnauthenticatedError as error:
            if token_id:
                await self.certificates.check_token(token_id)  # a revoked certificate has its own error
            if token:
                raise
            raise refusals.etcd_error(grpc.StatusCode.INVALID_ARGUMENT, refusals.USER_EMPTY) from error


AGAIN_S = 5.0  # the longest time that a stream continues after its permission has ended
SHARED_CHECK = 0.2  # the part of that time for which one check counts for all streams with the same credentials


def first_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first error in nested exception groups."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


async def _act_without_tls[Answer](
    act: Callable[[request_context.RequestContext, request_context.Caller], Awaitable[Answer]],
    ctx: request_context.RequestContext,
    caller: request_context.Caller,
) -> Answer:
    client_certificates.check_plain_token(caller.person)
    return await act(ctx, caller)


async def _return_context_and_caller(
    ctx: request_context.RequestContext, caller: request_context.Caller
) -> tuple[request_context.RequestContext, request_context.Caller]:
    return ctx, caller


@functools.lru_cache(maxsize=64)
def numeric_id(name: str) -> int:
    """Derive a numeric id from the name of a cluster or a member, because etcd's API identifies both by number."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:7], "big")


async def build_header(ctx: request_context.RequestContext, make: Any, revision: int = 0) -> Any:
    """Build the header of a response. If `revision` is 0, the header has the store's current revision."""
    return await fill_header(ctx, make(), revision)


async def fill_header(ctx: request_context.RequestContext, header: Any, revision: int = 0) -> Any:
    """Fill in the header of an existing etcd response, and return the header. This is faster than building a new
    header with `header` and copying it.
    """
    progress = None if ctx.kv is None else ctx.kv.replica
    if progress is None and revision and isinstance(ctx.store, port.External):  # its status takes four requests
        return set_header(ctx, header, revision, ctx.store.term)
    current = await ctx.store.status() if progress is None else progress
    return set_header(ctx, header, revision or current.revision, current.term)


def set_header(ctx: request_context.RequestContext, header: Any, revision: int, term: int) -> Any:
    """Like `fill_header`, for a caller that knows the store's revision and Raft term."""
    header.cluster_id = numeric_id(ctx.deps.cluster)
    header.member_id = numeric_id(ctx.deps.server_id)
    header.revision = revision
    header.raft_term = term or (0 if ctx.leadership is None else ctx.leadership.term)
    return header
