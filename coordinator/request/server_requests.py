"""Sends the coordinator's requests to server agents and site relays: `call` for one, and `call_each` for many. The
requests are the rows of `propagation.operations`.

Invariants:

- No connection carries more requests than its peer accepts. A further request waits for its turn.
- All calls of `call_each` together use at most half of a connection's capacity, so they do not delay a single call.
- A signed request gets its number when it is sent, so requests reach a server in the order of their numbers.
- A server that moves from the coordinator to its site's relay does not count as offline for a single call.
"""

import itertools
import weakref
from collections.abc import Callable, Iterable, Mapping
from typing import Any, cast

import anyio
import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects, names, program
from tiercast_core.propagation import master, operations
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import messages, orders
from tiercast_core.trust import signing

TIMEOUT_S = 10.0  # the API request that waits for the response times out after 30 s
DETAIL_CHARACTERS = 200
MOVING_S = 1.0
"""How long after a server has closed its connection a site relay may still be about to report that server."""

Peer = names.ServerId | names.LinkId
"""A server agent by its server's id, or a site relay by its connection."""
type Signed[Request] = Callable[[names.ServerId, int, orders.CommandSequenceNumber], Request]
"""Builds a signed request from its first three fields, as in `functools.partial(orders.Order, role=role)`."""
Authority = Callable[[], tuple[signing.Signer, int, int] | None]
"""Returns the signer, the generation and the leadership term, or None if this coordinator is not the leader."""


class Failure(msgspec.Struct, frozen=True):
    """Why a request has no response. `code` is a code of `parent.requests`, or the error code of the handler."""

    operation: operations.Operation[Any, Any]
    code: str
    detail: str = ""
    server: str = "the server"
    release: str = ""
    """The version of Tiercast that the server reports."""
    is_abandoned: bool = False
    """Whether the caller's time ran out before the request had any result."""

    @property
    def is_temporary(self) -> bool:
        """Whether the request or its response did not get through, as opposed to being rejected."""
        return self.code in errors.TEMPORARY

    @property
    def may_have_executed(self) -> bool:
        """Whether the request was sent, so that the server may have carried it out."""
        return self.code in {requests.LOST, requests.TIMED_OUT}

    @property
    def is_unsupported(self) -> bool:
        """Whether the server is too old for the operation."""
        return self.code == errors.NotAllowedError.code

    @property
    def error(self) -> errors.TiercastError:
        """The error to report to the user."""
        server, code = self.server, self.code
        see_state = f"run `tiercast describe {server}` to see the server's state"
        if code == requests.BUSY:
            return errors.BusyError(f"the connection to {server} is busy", hint="try again")
        if self.may_have_executed and self.operation.signed:
            return errors.UnknownOutcomeError(f"{server} did not confirm the request", hint=see_state)
        if self.is_temporary:
            return errors.UnreachableError(f"{server} is offline or did not respond ({code})", hint=see_state)
        if self.is_unsupported and self.release == program.VERSION:
            return errors.RefusedError(
                f"a worker process on {server} still runs an older version, which cannot respond to this request",
                hint=f"run `tiercast upgrade refresh`, or `tiercast server refresh --all` on {server}",
            )
        if self.is_unsupported:
            return errors.RefusedError(
                f"{server} runs an older version, which cannot respond to this request",
                hint=f"upgrade {server} first",
            )
        if code == errors.ConflictError.code and self.operation.signed:
            return errors.ConflictError(f"the server agent on {server} has just restarted", hint="try again")
        if code == errors.ProtocolError.code:
            return errors.ProtocolError(f"the response from {server} cannot be read")
        return errors.ProtocolError(f"{server} responded with the unexpected error {self.detail or code}")


class SharedRequest[Request]:
    """Wraps a signed request that names several servers, so that it is built and signed only once."""

    def __init__(self, build: Signed[Request]) -> None:
        self._build = build
        self.encoded: bytes | None = None

    def __call__(self, server: names.ServerId, boot: int, number: orders.CommandSequenceNumber) -> Request:
        return self._build(server, boot, number)


class _RequestSlots:
    """The request slots of one connection. A slot is in use until its request has finished, even if the caller has
    stopped waiting.
    """

    def __init__(self) -> None:
        self.slots = anyio.Semaphore(limits.REQUESTS_IN_FLIGHT, fast_acquire=True)
        self.bulk_slots = anyio.Semaphore(limits.REQUESTS_IN_FLIGHT // 2, fast_acquire=True)


class _Call:
    """One request, from its wait for a slot until its response."""

    def __init__(self, *, is_bulk: bool) -> None:
        self.is_bulk = is_bulk
        self.budget: _RequestSlots | None = None
        self.acquired: list[anyio.Semaphore] = []
        self.is_sent = False
        self.result = (requests.BUSY, b"")
        self.done = anyio.Event()
        self.sent_at = self.answered_at = 0.0

    def release(self) -> None:
        while self.acquired:
            self.acquired.pop().release()


class ServerRequests:
    """The requests to servers and site relays that are waiting for a response."""

    def __init__(
        self,
        machine: master.Master,
        clock: effects.Clock,
        act: Callable[[Iterable[object]], None],
        authority: Authority,
    ) -> None:
        """Create an empty table of pending requests. `machine` produces the messages for each request, and `act`
        sends those messages.
        """
        self._machine, self._clock, self._act, self._authority = machine, clock, act, authority
        self._numbers = itertools.count(1)
        self._waiting: dict[int, _Call] = {}
        self._budgets = weakref.WeakValueDictionary[names.LinkId, _RequestSlots]()

    def __len__(self) -> int:
        return len(self._waiting)

    async def call[Request, Response](
        self,
        operation: operations.Operation[Request, Response],
        peer: Peer,
        request: Request | Signed[Request],
    ) -> Response:
        """Send a request and return the response. Raises `Failure.error` if the request fails."""
        response = await self.try_call(operation, peer, request)
        if isinstance(response, Failure):
            raise response.error
        return response

    async def try_call[Request, Response](
        self,
        operation: operations.Operation[Request, Response],
        peer: Peer,
        request: Request | Signed[Request],
        within_s: float | None = None,
    ) -> Response | Failure:
        """Send a request, and return the response or the failure. An unsigned request changes nothing, so it is
        sent once more if the server has replaced its connection before responding.
        """
        call = _Call(is_bulk=False)
        with anyio.move_on_after(within_s or TIMEOUT_S):
            await self._exchange(call, operation, peer, request)
            is_repeatable = call.result[0] == requests.LOST and not operation.signed
            if (is_repeatable or not call.is_sent) and await self._is_connected_again(peer):
                call = _Call(is_bulk=False)
                await self._exchange(call, operation, peer, request)
        return self._response(call, operation, peer)

    async def _is_connected_again(self, peer: Peer) -> bool:
        """Return whether a server is connected. Wait for a server that has only just closed its connection."""
        if not isinstance(peer, str) or (facts := self._machine.convergence.facts.get(peer)) is None:
            return False
        wait_s = facts.since + MOVING_S - self._clock.monotonic() if facts.heard else 0.0
        with anyio.move_on_after(wait_s):
            while wait_s > 0 and self._route(peer) is None:  # noqa: ASYNC110 too rare to deserve an event
                await anyio.sleep(limits.ROLLUP_FLUSH_S)
        return self._route(peer) is not None

    async def call_each[Key, Request, Response](
        self,
        operation: operations.Operation[Request, Response],
        targets: Mapping[Key, tuple[Peer, Request | Signed[Request]]],
        within_s: float | None = None,
        times: dict[Key, tuple[float, float]] | None = None,
    ) -> dict[Key, Response | Failure]:
        """Send many requests concurrently, and return the response or the failure of each one under its key. A
        request that could not be sent within `within_s` seconds fails as `busy`.

        If `times` is given, it receives the monotonic times at which each request was sent and answered.
        """
        calls = {key: _Call(is_bulk=True) for key in targets}
        with anyio.move_on_after(within_s or TIMEOUT_S):
            async with anyio.create_task_group() as tasks:
                for key, (peer, request) in targets.items():
                    tasks.start_soon(self._exchange, calls[key], operation, peer, request)
        responses: dict[Key, Response | Failure] = {}
        for key, call in calls.items():
            response = self._response(call, operation, targets[key][0])
            responses[key] = response
            if times is not None:
                times[key] = call.sent_at, call.answered_at
        return responses

    def on_response(self, number: int, code: str, data: bytes) -> None:
        """Deliver a response to the request that is waiting for it."""
        if (call := self._waiting.pop(number, None)) is not None:
            call.result, call.answered_at = (code, data), self._clock.monotonic()
            call.release()
            call.done.set()

    def ack(self, server: names.ServerId) -> messages.AckState | None:
        """Return the server's last ack, whether it was sent to the coordinator directly or through a site relay."""
        facts = self._machine.convergence.facts.get(server)
        own = None if facts is None else facts.ack
        return own if facts is not None and facts.links else self._machine.sightings.ack(server) or own

    async def _exchange[Request](
        self,
        call: _Call,
        operation: operations.Operation[Request, Any],
        peer: Peer,
        request: Request | Signed[Request],
    ) -> None:
        number = next(self._numbers)
        try:
            link = await self._acquire_slot(call, peer)
            data = None if link is None else self._encode(operation, peer, request)
            if link is None or data is None:
                call.result = (requests.UNREACHABLE, b"")
                call.done.set()
                return
            self._waiting[number], call.is_sent, call.result = call, True, (requests.TIMED_OUT, b"")
            call.sent_at = self._clock.monotonic()
            self.send(number, peer, operation.name, data)
        finally:
            if not call.is_sent:
                call.release()
        await call.done.wait()

    def send(self, number: int, peer: Peer, verb: str, data: bytes) -> None:
        """Pass an encoded request to the state machine. The result must be passed to `on_response`."""
        now = self._clock.monotonic()
        if isinstance(peer, str):
            self._act(self._machine.ask(number, peer, verb, data, now))
        else:
            self._act(self._machine.ask_relay(number, peer, verb, now, data))

    async def _acquire_slot(self, call: _Call, peer: Peer) -> names.LinkId | None:
        """Wait for a slot on the connection that leads to the peer. Return None if there is no such connection."""
        while (link := self._route(peer)) is not None:
            budget = call.budget = self._budgets.get(link) or self._budgets.setdefault(link, _RequestSlots())
            for slots in (budget.bulk_slots, budget.slots) if call.is_bulk else (budget.slots,):
                await slots.acquire()
                call.acquired.append(slots)
            if self._route(peer) == link:
                break
            call.release()
        return link

    def _route(self, peer: Peer) -> names.LinkId | None:
        return self._machine.route_to(peer) if isinstance(peer, str) else peer

    def _encode[Request](
        self, operation: operations.Operation[Request, Any], peer: Peer, request: Request | Signed[Request]
    ) -> bytes | None:
        """Encode a request. Return None if the request must be signed and cannot be, because the server has not
        reported its boot counter or this coordinator's lease has expired.
        """
        if not operation.signed:
            return operation.encode_request(cast("Request", request))
        assert isinstance(peer, str)
        assert callable(request)
        ack, authority = self.ack(peer), self._authority()
        if ack is None or authority is None:
            return None
        if isinstance(request, SharedRequest) and request.encoded is not None:
            return request.encoded
        signer, generation, term = authority
        number = orders.CommandSequenceNumber(generation, term, next(self._numbers))
        data = operation.encode_request(request(peer, ack.epoch.boot, number), signer)
        if isinstance(request, SharedRequest):
            request.encoded = data
        return data

    def _response[Response](
        self, call: _Call, operation: operations.Operation[Any, Response], peer: Peer
    ) -> Response | Failure:
        code, data = call.result
        if not code:
            try:
                return operation.decode_response(data)
            except errors.ProtocolError as error:
                code, data = error.code, b""
        detail = data[: 4 * DETAIL_CHARACTERS].decode(errors="replace")[:DETAIL_CHARACTERS]
        is_abandoned = not call.done.is_set()
        if not isinstance(peer, str):
            return Failure(operation, code, detail, "the site relay", is_abandoned=is_abandoned)
        admission, ack = self._machine.served.content.admissions.get(peer), self.ack(peer)
        expected = self._machine.convergence.targets.get(peer) or (admission and admission.content)
        return Failure(
            operation,
            code,
            detail,
            expected.name if expected else peer,
            ack.program if ack else "",
            is_abandoned,
        )
