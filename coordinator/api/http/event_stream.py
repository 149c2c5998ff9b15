"""Streams events to many clients as server-sent events. The clients that may see the same form of an event share
one feed, in which each event is encoded once and a single long poll to the coordinator serves them all. The
coordinator states in each response which form it holds, so a response never reaches the feed of other rights.

If no long poll is pending, the next client that needs events sends the poll with its own token. The coordinator
still checks the token of every client at these times:

- when the client connects,
- when the client has missed events,
- every `RECHECK_S` seconds,
- after each request through this web role that may have revoked a token.

Each feed has one buffer of the last `RING` events, so the server stores only the ID of each client's last
event. A client that has fallen further behind receives a `reset` event with the current state. A client that stops
reading is disconnected after `WRITE_S`.
"""

import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Iterator

import anyio
import msgspec
from aiohttp import web

from tiercast import errors
from tiercast.api import views
from tiercast_core import effects
from tiercast_core.host import metrics
from tiercast_core.support import metric_catalogue

VIEWERS = 600
RING = 1_024
KEEP_ALIVE_S = 15.0  # shorter than the idle timeout of proxies
RECHECK_S = 60.0  # a client that has lost its permission by another server gets events for at most this long
WRITE_S = 20.0
AGAIN_S = 1.0  # interval of requests while no MIC answers
CONTENT_TYPE = "text/event-stream"
_ALIVE = b": keep-alive\n\n"
_AWAY = b'event: coordinator\ndata: {"state":"away"}\n\n'
_BACK = b'event: coordinator\ndata: {"state":"active"}\n\n'

Ask = Callable[[views.Events], Awaitable[views.EventsView]]
"""Requests events with the client's own token. Raises `TiercastError` if the request fails."""


def encode_event(kind: str, number: str, data: bytes) -> bytes:
    """Encode one event in the server-sent events format. `data` must be JSON without line breaks."""
    return b"id: %s\nevent: %s\ndata: %s\n\n" % (number.encode(), kind.encode(), data)


class EventBuffer:
    """A buffer of the most recent events, already encoded for sending to clients.

    Event numbers are valid only within one leadership term of the coordinator, so the buffer holds the events of a
    single term. A client may have received its last event in another term. For such clients, the buffer can also
    hold a `reset` event, which describes the state just before the oldest buffered event.
    """

    def __init__(self) -> None:
        self.last = ""
        self._term = ""
        self._first = 0
        """The number of the event that precedes the oldest event in the buffer."""
        self._base = b""
        """The encoded `reset` event that describes the state before the oldest buffered event, or empty bytes."""
        self._kept: deque[bytes] = deque()

    def reset(self, last: str, base: bytes = b"") -> None:
        """Empty the event buffer, and make it continue after the event with the ID `last`. If `base` is given, it
        is an encoded `reset` event, which describes the whole state as of the event `last`.
        """
        term, number = _parse_event_id(last)
        self.last, self._term, self._first, self._base = last, term, number, base
        self._kept.clear()

    def add(self, events: tuple[views.Event, ...]) -> None:
        for event in events:
            term, number = _parse_event_id(event.id)
            if (term, number) != (self._term, self._first + len(self._kept) + 1):
                continue  # added already
            self._kept.append(encode_event(event.kind, event.id, msgspec.json.encode(event)))
            if len(self._kept) > RING:
                self._kept.popleft()
                self._first += 1
                self._base = b""
            self.last = event.id

    def events_after(self, last: str) -> bytes | None:
        """Return the encoded events that follow the event ID `last`, or None if the buffer no longer has all of
        them.

        If `last` belongs to another leadership term and the buffer has a `reset` event, return the `reset` event
        followed by all buffered events.
        """
        term, number = _parse_event_id(last)
        if term == self._term and number >= self._first:
            return b"".join(list(self._kept)[number - self._first :])
        return self._base + b"".join(self._kept) if self._base and term != self._term else None


def _parse_event_id(last: str) -> tuple[str, int]:
    term, _, number = last.partition(".")
    return term, int(number) if number.isdecimal() and len(number) <= 15 else -1


class EventStreamHub:
    """Admits the clients of the event stream, and assigns each client to the feed that matches its rights."""

    def __init__(self, clock: effects.Clock, meters: metrics.Metrics) -> None:
        self._clock = clock
        self._feeds = {hidden: _Feed(output_hidden=hidden) for hidden in (False, True)}
        self._viewers = 0
        self.recheck_count = 0
        """The number of requests so far that may have revoked a token. When it increases, every client's token is
        checked again.
        """
        self._gauge = meters.gauge(*metric_catalogue.definition("http_event_viewers"))

    async def serve(self, request: web.Request, ask: Ask, after: str, headers: dict[str, str]) -> web.StreamResponse:
        """Stream events to one client until it disconnects. Raises `BusyError` if there are too many clients, and
        `TiercastError` if the first request to the coordinator for this client fails.
        """
        if self._viewers >= VIEWERS:
            raise errors.BusyError(
                f"too many clients are following events (limit {VIEWERS})",
                hint="try again later, or use another web role",
            )
        self._viewers += 1
        self._gauge.set(self._viewers)
        try:
            first = await ask(views.Events(after=after))
            response = web.StreamResponse(headers={**headers, "X-Accel-Buffering": "no"})
            response.content_type = CONTENT_TYPE
            await response.prepare(request)
            await _StreamClient(self, self._feeds[first.output_hidden], response, ask).follow(first)
            if request.transport is not None and response.keep_alive is False:
                request.transport.abort()  # discard what it has not read
            return response
        finally:
            self._viewers -= 1
            self._gauge.set(self._viewers)

    def recheck_tokens(self) -> None:
        """Recheck every client's token immediately, because a token may have been revoked."""
        self.recheck_count += 1
        for feed in self._feeds.values():
            feed.pending.cancel()  # its response is requested again

    @property
    def now(self) -> float:
        return self._clock.monotonic()


class _Feed:
    """The buffer of events and the long poll that the clients with the same rights share."""

    def __init__(self, *, output_hidden: bool) -> None:
        self._output_hidden = output_hidden
        self._ring = EventBuffer()
        self._viewers = 0
        self._asking = False
        self._away = False
        self._updated = anyio.Event()
        self.pending = anyio.CancelScope()

    @contextlib.contextmanager
    def subscription(self, last: str) -> Iterator[None]:
        """Count a client while it follows the feed. `last` is the ID of the last event that the client has
        received. If no other client is using the buffer, the buffer is emptied and continues from that event.
        """
        if not self._viewers:
            self._ring.reset(last)
        self._viewers += 1
        try:
            yield
        finally:
            self._viewers -= 1

    def check(self, view: views.EventsView) -> None:
        """Raise `NotAllowedError` if a response was made for other rights than those of this feed. The error ends
        the stream of the requesting client, and the client joins the other feed when it reconnects.
        """
        if view.output_hidden != self._output_hidden:
            raise errors.NotAllowedError("the rights of the token have changed")

    def events_after(self, last: str) -> tuple[bytes | None, str]:
        """Return the events that a client has missed (None if they are no longer available), and the id of the
        newest event.
        """
        return self._ring.events_after(last), self._ring.last

    @property
    def is_offline(self) -> bool:
        return self._away

    async def wait_for_events(self, ask: Ask) -> None:
        """Wait until new events may be available, or until a keep-alive is due. If no long poll to the coordinator
        is pending, send one with `ask` on behalf of all clients.
        """
        if self._asking:
            with anyio.move_on_after(KEEP_ALIVE_S):
                await self._updated.wait()
            return
        self._asking = True
        try:
            with anyio.CancelScope() as self.pending:
                await self._request(ask)
        finally:
            self._asking = False
            self._updated.set()
            self._updated = anyio.Event()

    async def _request(self, ask: Ask) -> None:
        try:
            wait_s = 0.0 if self._away else KEEP_ALIVE_S  # answer at once, so that clients learn of MIC's return
            view = await ask(views.Events(after=self._ring.last, wait_s=wait_s))
        except errors.TiercastError as problem:
            if problem.code not in errors.TEMPORARY:
                raise
            self._away = problem.code in errors.OUTAGE
            await anyio.sleep(AGAIN_S)
            return
        self.check(view)
        self._away = False
        if view.state is not None:
            self._ring.reset(view.last, encode_event("reset", view.last, msgspec.json.encode(view.state)))
        else:
            self._ring.add(view.events)


class _StreamClient:
    """One client of the event stream. Records the last event that was sent to the client, and when the client's
    token was last checked.
    """

    def __init__(self, hub: EventStreamHub, feed: _Feed, response: web.StreamResponse, ask: Ask) -> None:
        self._hub = hub
        self._feed = feed
        self._response = response
        self._ask = ask
        self._last = ""
        self._away = False
        self._checked = hub.now
        self._recheck_count = hub.recheck_count
        self._wrote = self._checked

    async def follow(self, first: views.EventsView) -> None:
        """Send events until the client disconnects, or loses its permission."""
        try:
            await self._send_view(first)
            with self._feed.subscription(self._last):
                while True:
                    await self._feed.wait_for_events(self._ask)
                    await self._send_new()
                    await self._check()
        except errors.TiercastError, ConnectionError:
            return

    async def _send_new(self) -> None:
        data, last = self._feed.events_after(self._last)
        if data is None:
            await self._fetch_missed_events()
        elif data:
            self._last = last
            await self._write(data)
        if self._feed.is_offline != self._away:
            self._away = self._feed.is_offline
            await self._write(_AWAY if self._away else _BACK)
        if self._hub.now - self._wrote >= KEEP_ALIVE_S - AGAIN_S:
            await self._write(_ALIVE)

    async def _check(self) -> None:
        due = self._hub.now - self._checked >= RECHECK_S
        # another token may end during the question
        while due or self._hub.recheck_count != self._recheck_count:
            due, self._recheck_count = False, self._hub.recheck_count
            await self._fetch_missed_events()

    async def _fetch_missed_events(self) -> None:
        """Fetch the events that this client has missed, using the client's own token so that the coordinator also
        verifies the token. If the coordinator is unreachable, the client stays connected.
        """
        try:
            view = await self._ask(views.Events(after=self._last))
        except errors.TiercastError as problem:
            if problem.code not in errors.TEMPORARY:
                raise
            await anyio.sleep(AGAIN_S)
            return
        self._feed.check(view)
        self._checked = self._hub.now
        await self._send_view(view)

    async def _send_view(self, view: views.EventsView) -> None:
        self._last = view.last
        if view.state is not None:
            kind = "reset" if view.reset else "state"
            await self._write(encode_event(kind, view.last, msgspec.json.encode(view.state)))
            return
        data = b"".join(encode_event(event.kind, event.id, msgspec.json.encode(event)) for event in view.events)
        await self._write(data or _ALIVE)

    async def _write(self, data: bytes) -> None:
        """Write to the client. Raises `ConnectionError` if the client does not read."""
        with anyio.move_on_after(WRITE_S) as scope:
            await self._response.write(data)
        if scope.cancelled_caught:
            self._response.force_close()
            raise ConnectionResetError("an event stream client stopped reading")
        self._wrote = self._hub.now
