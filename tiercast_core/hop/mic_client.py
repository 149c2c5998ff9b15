"""Connects a web role or a domain centre to the coordinator. The role sends requests over the connection, but does
not answer any requests.

The connection's state machine is a `Subscriber` with added request handling. The state machine stores nothing on
disk. It also receives no configuration, because the role uses the configuration of its own server.

Invariant: every request completes. If there is no connection, the request fails immediately as `unreachable`.
"""

import asyncio
from collections.abc import Callable

import anyio

from tiercast import errors
from tiercast.api import routes
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.hop import driver
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier, subscriber
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.propagation.transfer import encoding

_NO_LINK = names.LinkId(0)
LINK_WAIT_S = 3.0  # a restarting MIC is back within this time, so that callers do not notice
CUT_OFF_S = 10.0  # longer than a failover, so another web role probably has a coordinator
_LONG_POLLS = frozenset(
    route.verb.value for route in routes.ROUTES if "wait_s" in getattr(route.request, "__struct_fields__", ())
)

Output = (
    events.Dial
    | events.Send
    | events.Authenticated
    | events.Close
    | events.Store
    | events.LogEntry
    | requests.Answered
    | subscriber.ParentConnected
    | subscriber.ParentDisconnected
)
_INNER = events.Dial | events.Send | events.Authenticated | events.Close | events.Store | events.LogEntry


class ClientMachine:
    """The state machine with which a web role or a domain centre connects to the coordinator and sends it requests."""

    def __init__(self, me: subscriber.Me, content: mirror.Content) -> None:
        """Create the state machine. Of the signed objects in `content`, it uses only the trust bundle and this
        server's own membership record.
        """
        own = content.admissions.get(me.server_id)
        admissions = {} if own is None else {me.server_id: own}
        receiver = object_verifier.Verifier(
            mirror.Content(content.trust, admissions=admissions),
            encoding.BodyCache(),
            me.cluster,
            _accept_any_document,
        )
        self.subscriber = subscriber.Subscriber(me, receiver, boot=0)
        self.asks = requests.RequestTracker()
        self.asks.accepted = limits.REQUESTS_IN_FLIGHT + limits.LONG_POLLS
        self.handlers: dict[str, Callable[[bytes], bytes]] = {}
        """The functions that respond to the coordinator's requests, by operation."""

    @property
    def deadline(self) -> float:
        """Return when the next `Tick` is due."""
        own, other = min(self.subscriber.deadline, self.subscriber.search.successor_due_at), self.asks.deadline
        return own if other is None else min(own, other)

    def handle(self, event: events.Input, now: float) -> tuple[Output, ...]:
        """Handle a tick or an event on the connection."""
        match event:
            case events.FrameReceived(link, messages.Answer() as answer):
                self.subscriber.search.record_response(link, now)
                return self._filter_outputs(self.asks.on_response(link, answer))
            case events.FrameReceived(link, messages.Ask() as ask):
                return self._filter_outputs(self.asks.on_request(link, ask))
            case events.Tick():
                outputs = (*self.asks.tick(now), *self.subscriber.handle(event, now))
                return self._filter_outputs((*outputs, *self.subscriber.search.seek_successor(now)))
            case events.Disconnected(link):
                return self._filter_outputs((*self.asks.on_disconnect(link), *self.subscriber.handle(event, now)))
            case _:
                return self._filter_outputs(self.subscriber.handle(event, now))

    def ask(self, number: int, verb: str, data: bytes, now: float) -> tuple[Output, ...]:
        """Send a request to the coordinator. The result arrives as `Answered(number, ...)`."""
        owner = requests.Requester(None, number)
        if verb not in _LONG_POLLS:
            self.subscriber.search.expect_response(now)
        return self._filter_outputs(self.asks.ask(owner, self.subscriber.link, verb, "", data, now))

    def follow(self, parents: tuple[events.Parent, ...], now: float) -> tuple[Output, ...]:
        """Set the coordinator's addresses."""
        return self._filter_outputs(self.subscriber.set_parents(parents, now))

    def redial(self, now: float) -> tuple[Output, ...]:
        """Reconnect after a certificate renewal; see `Subscriber.redial`."""
        return self._filter_outputs(self.subscriber.redial(now))

    def accept_signed_objects(self, objects: tuple[bytes, ...], now: float) -> tuple[Output, ...]:
        """Accept newer signed objects, such as a trust bundle, from the local server. The objects are not written
        to disk, so they take effect immediately.
        """
        subscriber_ = self.subscriber
        verifier_outputs = self.subscriber.verifier.on_offer(_NO_LINK, messages.Offer(objects, None))
        tickets = [store.ticket for store in verifier_outputs if isinstance(store, events.Store)]
        outputs = [output for output in verifier_outputs if not isinstance(output, events.Store)]
        for ticket in tickets:
            outputs += subscriber_.handle(events.StoreResult(ticket), now)  # type: ignore[arg-type]
        return self._filter_outputs(tuple(outputs))

    def drained(self, _link: names.LinkId, _now: float) -> tuple[Output, ...]:
        """Ignore the notification that a write buffer has drained, because this state machine never sends chunks of
        documents.
        """
        return ()

    def _filter_outputs(self, inner: tuple[subscriber.Output | requests.Output, ...]) -> tuple[Output, ...]:
        outputs: list[Output] = []
        for output in inner:
            if isinstance(output, events.Close):  # the end of a connection to a frozen peer is reported much later
                outputs += self._filter_outputs(self.asks.on_disconnect(output.link))
            if isinstance(output, requests.RequestReceived):
                outputs += self._filter_outputs(self.asks.answer(output.link, output.id, *self._respond(output)))
            elif isinstance(
                output,
                _INNER | requests.Answered | subscriber.ParentConnected | subscriber.ParentDisconnected,
            ):
                outputs.append(output)
        return tuple(outputs)

    def _respond(self, request: requests.RequestReceived) -> tuple[str, bytes]:
        if (handler := self.handlers.get(request.verb)) is None:
            return errors.NotAllowedError.code, b""
        try:
            return "", handler(request.data)
        except errors.TiercastError as error:
            return error.code, b""


def _accept_any_document(_body: bytes) -> object_verifier.Refusal | None:
    """Accept any document without validation. This placeholder is never called, because the coordinator sends no
    documents to a web role or a domain centre over this connection.
    """
    return None


class Upstream:
    """A client connection to the coordinator, which combines the `ClientMachine` state machine with its driver. An
    instance must be created inside a running event loop.
    """

    def __init__(self, me: subscriber.Me, content: mirror.Content, ground: driver.DriverEnv) -> None:
        self._clock = ground.clock
        self._machine = ClientMachine(me, content)
        self.handlers = self._machine.handlers
        self.driver = driver.Driver(self._machine, ground, self._perform)
        self._numbers = 0
        self._answers: dict[int, Callable[[str, bytes], None]] = {}
        self._up = anyio.Event()
        self.away_since: float | None = self._clock.monotonic()
        """The monotonic time since which the coordinator has been disconnected, or None while it is connected."""
        self.has_alternative = False
        """Whether callers can turn to another web role, so that a long outage should not make them wait."""

    def start(self, parents: tuple[events.Parent, ...]) -> None:
        self.follow(parents)
        self.driver.start()

    def follow(self, parents: tuple[events.Parent, ...]) -> None:
        """Set the coordinator's addresses. If `parents` is empty, the previous addresses are kept."""
        if parents:
            self.driver.act(self._machine.follow(parents, self._clock.monotonic()))

    @property
    def may_wait(self) -> int:
        """Return the maximum number of pending long-polling requests on this connection. Above that number, the
        coordinator could reject the connection's other requests.
        """
        return limits.LONG_POLLS

    @property
    def is_connected(self) -> bool:
        return self.away_since is None

    def redial(self) -> None:
        """Reconnect to the coordinator after a certificate renewal. A connection that was opened with an expired
        certificate would otherwise stay restricted.
        """
        now = self._clock.monotonic()
        self.driver.act(self._machine.redial(now))

    def accept_signed_objects(self, objects: tuple[bytes, ...]) -> None:
        """Accept the current trust bundle and membership record of this role's server."""
        self.driver.act(self._machine.accept_signed_objects(objects, self._clock.monotonic()))

    async def ask(self, verb: str, data: bytes) -> tuple[str, bytes]:
        """Send a request to the coordinator and return its (code, data). The code is empty on success. Raises
        `NoCoordinatorError` if no coordinator responds.
        """
        since = self.away_since
        if since is not None and not (self.has_alternative and self._clock.monotonic() - since > CUT_OFF_S):
            with anyio.move_on_after(LINK_WAIT_S):
                await self._up.wait()
        if not self.is_connected:
            hint = "running roles are not affected; try again shortly"
            raise errors.NoCoordinatorError("no coordinator is responding", hint=hint)
        self._numbers += 1
        number = self._numbers
        result: asyncio.Future[tuple[str, bytes]] = asyncio.get_running_loop().create_future()

        def answered(code: str, answer: bytes) -> None:
            if not result.done():
                result.set_result((code, answer))

        self._answers[number] = answered
        try:
            self.driver.act(self._machine.ask(number, verb, data, self._clock.monotonic()))
            return await result
        finally:
            self._answers.pop(number, None)

    def _perform(self, output: object) -> None:
        match output:
            case requests.Answered(number, code, data):
                callback = self._answers.get(number)
                if callback is not None:
                    callback(code, data)
            case subscriber.ParentConnected():
                self.away_since = None
                self._up.set()
            case subscriber.ParentDisconnected():
                self.away_since = self._clock.monotonic()
                self._up = anyio.Event()
            case _:
                raise AssertionError(f"unexpected output from the state machine: {output}")

    async def close(self) -> None:
        await self.driver.close("stopped")
        for callback in list(self._answers.values()):
            callback(requests.LOST, b"")
