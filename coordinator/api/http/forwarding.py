"""Forwards a request to the coordinator with the caller's token, waits for the response, and caches the response.

The number of concurrent long polls is limited, so that the connection to the coordinator always has capacity for
other requests. Every request has a timeout. A response that comes from the cache is marked with its age.
"""

from collections import Counter
from collections.abc import Callable
from typing import Protocol

import anyio
import msgspec

from coordinator.api.http import answer_cache
from coordinator.api.requests import parameters
from coordinator.api.responses import problems
from tiercast import errors
from tiercast.api import base, routes, sparse, views
from tiercast.common import limits
from tiercast_core import effects
from tiercast_core.propagation.parent import requests

ENDING = frozenset(
    (
        base.Verb.LOGOUT, base.Verb.TOKEN_REVOKE, base.Verb.PERSON_REMOVE, base.Verb.PERSON_ROLE,
        base.Verb.PERSON_PASSWORD, base.Verb.SSO_CONFIGURE, base.Verb.SSO_DISABLE, base.Verb.SSO_MAP,
        base.Verb.SSO_UNMAP, base.Verb.SSO_REVOKE, base.Verb.POD_CONFIGURE, base.Verb.POD_DISABLE, base.Verb.POD_ALLOW,
        base.Verb.POD_REMOVE,
    )
)  # fmt: skip
"""The API operations that can revoke a token or reduce its rights."""
SHARE = 4  # a token may have this many times as many long polls as there is still room for
UNSHARED = 512  # up to this capacity, one token may use all of it
WARNING_RATIO = 0.9
UPSTREAM_S = requests.ASK_TIMEOUT_S + 5.0  # the link's own timeout is shorter


class Upstream(Protocol):
    """The connection to the coordinator."""

    @property
    def may_wait(self) -> int:
        """The maximum number of concurrent long polls."""
        ...

    async def ask(self, verb: str, data: bytes) -> tuple[str, bytes]:
        """Send a request to the coordinator, and return an error code and the response data.

        On success, the error code is empty. On failure, the data is a JSON `Problem` or is empty. Raises
        `TiercastError` if the request cannot be sent.
        """
        ...


class RequestMetadata(msgspec.Struct, frozen=True):
    """The details that accompany a request to the coordinator: the caller's token and address, the request ID and
    the trace context.
    """

    token: str
    source: str
    request_id: str
    trace: str = ""
    """The `traceparent` header of a request that makes a change."""


class Answer(msgspec.Struct, frozen=True):
    """The coordinator's response, or a cached one."""

    code: str
    data: bytes
    as_of: str = ""


class CoordinatorError(errors.TiercastError):
    """The coordinator has responded with an error. The exception carries the coordinator's error code, message and
    hint.
    """

    def __init__(self, problem: base.Problem) -> None:
        super().__init__(problem.detail, hint=problem.hint)
        self.code = problem.code  # type: ignore[misc]  # MIC's, not ours


def _noop() -> None:
    """Do nothing. This is the default value of the callback `Forwarder.on_ending`."""


class _Indexed(msgspec.Struct, frozen=True):
    index: int = 0


class Forwarder:
    """Forwards API requests to the coordinator over one connection, and falls back to cached responses if no
    coordinator is reachable.
    """

    def __init__(
        self,
        upstream: Upstream,
        clock: effects.Clock,
        memory: answer_cache.ResponseCache,
        connections: int = limits.LONG_POLLS,
    ) -> None:
        """`connections` is the number of client connections that the process can keep open for long polls."""
        self._connections = connections
        self._by_token: Counter[str] = Counter()
        self._watches: set[anyio.CancelScope] = set()
        self.clock = clock
        self._upstream = upstream
        self._kept = memory
        self.waiting = 0
        """The number of pending long polls."""
        self.on_ending: Callable[[], None] = _noop
        """Called after the coordinator has carried out one of the operations in `ENDING`."""

    async def ask(self, route: routes.Route, metadata: RequestMetadata, request: msgspec.Struct | None) -> Answer:
        """Forward a request to the coordinator, and return the response.

        If the client's wait time exceeds the limit for a single long poll, the request is repeated until the state
        changes or the time is up. Raises `TiercastError` if no response can be obtained.
        """
        wait_s = getattr(request, "wait_s", 0.0)
        if wait_s <= 0:
            return await self._forward_with_cache(route, metadata, request)
        assert request is not None
        self._check_room(route, metadata.token)
        self.waiting += 1
        self._by_token[metadata.token] += 1
        scope = anyio.CancelScope()
        if route.verb is base.Verb.KV_WATCH:
            self._watches.add(scope)
        try:
            with scope:
                return await self._long_poll(route, metadata, request, wait_s)
            return await self._long_poll(route, metadata, request, 0.0)
        finally:
            self._watches.discard(scope)
            self.waiting -= 1
            self._by_token[metadata.token] -= 1
            if not self._by_token[metadata.token]:
                del self._by_token[metadata.token]

    def end_watches(self) -> None:
        """Respond to the pending watches of keys now, as if their time were up."""
        for scope in self._watches:
            scope.cancel()

    @property
    def capacity(self) -> int:
        """The maximum number of concurrent long polls."""
        return min(self._upstream.may_wait, self._connections)

    def warning(self) -> str:
        """Return a warning if a token's long polls will soon be refused, and an empty string otherwise."""
        largest = max(self._by_token.values(), default=0)
        if self.waiting + largest / SHARE <= WARNING_RATIO * self.capacity:
            return ""
        return f"its watches and other long polls are close to their limit of {self.capacity}"

    def _check_room(self, route: routes.Route, token: str) -> None:
        """Raise an error unless the token may start another long poll. The more long polls a token has, the more room
        it must leave for others. A watch gets an error that clients do not retry, because its events would be late.
        """
        free, own = self.capacity - self.waiting, self._by_token[token]
        if free > 0 and (own < SHARE * free or self.capacity <= UNSHARED):
            return
        kind = errors.NoSpaceError if route.verb is base.Verb.KV_WATCH else errors.BusyError
        raise kind(
            f"too many long-polling requests at this web role: {self.waiting}, of which {own} have this token (limit "
            f"{self.capacity})",
            hint="send the request without waiting, or use another web role",
        )

    async def _long_poll(
        self, route: routes.Route, metadata: RequestMetadata, request: msgspec.Struct, wait_s: float
    ) -> Answer:
        end, index = self.clock.monotonic() + wait_s, getattr(request, "index", None)
        while True:
            left_s = max(0.0, end - self.clock.monotonic())
            poll_request = msgspec.structs.replace(request, wait_s=min(left_s, parameters.WAIT_S))
            code, data = await self._send(route.verb, metadata, poll_request)
            is_last_poll = left_s <= parameters.WAIT_S or index is None
            if code or is_last_poll or msgspec.json.decode(data, type=_Indexed).index > (index or 0):
                return Answer(code, data)

    async def _forward_with_cache(
        self, route: routes.Route, metadata: RequestMetadata, request: msgspec.Struct | None
    ) -> Answer:
        if not route.cached:
            return Answer(*await self._send(route.verb, metadata, request))
        question, now = answer_cache.request_key(request), self.clock.monotonic()
        try:
            code, data = await self._send(route.verb, metadata, request)
        except errors.TiercastError as problem:
            before = self._cached_response(problem.code, route, metadata, question)
            if before is None:
                raise
            return before
        if not code:
            self._kept.put(metadata.token, route.verb, question, data, now)
        return self._cached_response(code, route, metadata, question) or Answer(code, data)

    def _cached_response(
        self, code: str, route: routes.Route, metadata: RequestMetadata, question: bytes
    ) -> Answer | None:
        if code not in errors.OUTAGE:
            return None
        answer = self._kept.get(metadata.token, route.verb, question, self.clock.monotonic())
        return None if answer is None else Answer("", answer.data, answer.header)

    async def events(self, metadata: RequestMetadata, request: views.Events) -> views.EventsView:
        """Fetch events for a client of the event stream. Raises `TiercastError` if the coordinator rejects the
        request or is unreachable.
        """
        code, data = await self._send(base.Verb.EVENTS, metadata, request)
        if code:
            raise CoordinatorError(problems.from_response(code, data))
        return msgspec.json.decode(data, type=views.EventsView)

    async def verify_token(self, metadata: RequestMetadata) -> None:
        """Ask the coordinator to verify the caller's token. Raises `CoordinatorError` if the coordinator rejects the
        token, and another `TiercastError` if the coordinator cannot be reached.
        """
        code, data = await self._send(base.Verb.WHOAMI, metadata, None)
        if code:
            raise CoordinatorError(problems.from_response(code, data))

    async def _send(
        self, verb: base.Verb, metadata: RequestMetadata, request: msgspec.Struct | None
    ) -> tuple[str, bytes]:
        body = b"{}" if request is None else sparse.encode(request)
        call = base.Call(metadata.token, metadata.source, metadata.request_id, body, metadata.trace)
        try:
            with anyio.fail_after(UPSTREAM_S):
                code, data = await self._upstream.ask(verb, msgspec.msgpack.encode(call))
        except TimeoutError:
            raise errors.TimedOutError("the coordinator did not respond in time", hint="try again") from None
        if code == errors.NotAllowedError.code and not data:  # from the relay; MIC itself gives a reason
            raise errors.NoCoordinatorError(
                "the certificate of this web role has expired and is being renewed", hint="try again shortly"
            )
        logged_out = verb is base.Verb.LOGOUT and not code
        self._kept.invalidate_caller(metadata.token, verb, errors.UnauthenticatedError.code if logged_out else code)
        if verb in ENDING and not code:
            self.on_ending()
        return code, data
