"""Serves one direct connection.

Invariants:

- Nothing but a small `Hello` is read before the token has been accepted.
- No batch of a stream is sent unless the token has been checked after the batch's changes were made.
- The requests in progress and the unsent responses are bounded. At a bound, the connection is no longer read.
- A change is never cancelled, because the client may repeat it over another connection and needs its one result.
- An invalid frame ends this connection with an error, and affects no other.
"""

import asyncio
import contextlib
import functools
import secrets
import typing
from collections.abc import Callable

import msgspec

from coordinator.api.direct import backend, outgoing
from coordinator.api.etcd import budgets
from tiercast import errors
from tiercast.api import base, binary_items, frames, kv, readers
from tiercast.common import limits
from tiercast_core.host import logs
from tiercast_core.support import connection_errors

CALLS = 128  # in progress on one connection, without streams and waits
CALL_BYTES = 4 * frames.REQUEST_BYTES  # of those calls
WAITS = 2 * limits.KV_WATCHES  # on one connection, including those that the account's limit has yet to refuse
WAIT_BYTES = 16 * 1024  # of the request for a stream or a wait, which names at most two keys
FRAMES = 16  # handled in one iteration, so that the store replicates the first writes of a burst while others are read
CLOSE_S = 2.0  # for the client to read the reason
SHORTCUT_BYTES = 64 * 1024  # of a request that may be executed without a task
RECEIPT_S = 1.0  # between the `Pong` frames that confirm the parts of a slowly arriving request
_WAITING = frozenset({frames.STREAM, frames.TURN, base.Verb.KV_WATCH})
_READS = frozenset({base.Verb.KV_GET, base.Verb.KV_WATCH})

_GET, _PUT, _ACK = base.Verb.KV_GET.value, base.Verb.KV_PUT.value, base.Verb.KV_ACK.value
_encode_json = msgspec.json.Encoder().encode
_ACKED = _encode_json(readers.Acked())
_PUT_RESPONSES = (kv.Response(op="put"),)

_LOG = logs.Log("direct")


class _Window:
    """The bytes of a stream that the client's program has not read yet."""

    __slots__ = ("reopened", "used_bytes")

    def __init__(self) -> None:
        self.used_bytes = 0
        self.reopened: asyncio.Future[None] | None = None

    def release(self, size_bytes: int) -> None:
        self.used_bytes = max(0, self.used_bytes - size_bytes)
        if self.used_bytes < frames.WINDOW_BYTES and self.reopened and not self.reopened.done():
            self.reopened.set_result(None)


class Session(asyncio.Protocol):
    """The coordinator's end of a direct connection."""

    listener_kind = connection_errors.Listener.DIRECT

    def __init__(
        self,
        served: backend.Backend,
        budget: budgets.PortMemoryBudget,
        source: str,
        on_closed: Callable[[Session], None],
    ) -> None:
        self._backend, self._source, self._on_closed = served, source, on_closed
        self._budget = budget
        self._loop = asyncio.get_running_loop()
        self._parser = frames.Parser(frames.CLIENT_FRAMES, frames.HELLO_BYTES)
        self._transport: asyncio.Transport
        self._outgoing: outgoing.Outgoing
        self._checks: backend.TokenChecks | None = None
        self._id = secrets.token_hex(6)
        self._shortcut: backend.Shortcut | None = None
        self.calls: dict[int, asyncio.Task[None] | None] = {}
        """The calls in progress. A request that has taken the shortcut has no task."""
        self._call_bytes = 0
        self.waits: dict[int, asyncio.Task[None]] = {}
        self._windows: dict[int, _Window] = {}
        self._is_reading = True
        self.is_closed = False
        self.must_reconnect = False
        self._lost = asyncio.Event()
        self.token = ""
        self.greeted: asyncio.Future[bool] = self._loop.create_future()
        """Becomes true when `Hello` has arrived, and false if the connection ends first."""
        self._active_at = self._receipt_at = self._loop.time()

    def call(self, body: bytes = b"", request_id: str = "") -> base.Call:
        return base.Call(self.token, self._source, request_id or self._id, body)

    def admit(self, checks: backend.TokenChecks) -> None:
        """Start serving requests, after the token has been accepted."""
        self._checks, self._parser.limit_bytes = checks, frames.REQUEST_BYTES
        self._shortcut = self._backend.open_shortcut(self.token)
        self._outgoing.send(frames.Response(frames.CONNECTION))

    def close(self, error: errors.TiercastError) -> None:
        """Send the reason to the client, and close the connection."""
        if not self.is_closed:
            self._outgoing.send(_error_response(frames.CONNECTION, error))
            self._outgoing.flush()
            self._transport.close()
            self._loop.call_later(CLOSE_S, self._transport.abort)
            self._end()

    def ask_to_reconnect(self) -> None:
        """End the waits and reject all further requests, with an error after which the client connects again. The
        connection stays open until the client has read that error.
        """
        self.must_reconnect, self._active_at = True, self._loop.time()
        for number, task in self.waits.items():
            if task.cancel():
                self._outgoing.send(_error_response(number, _reconnect_error()))

    async def wait_until_lost(self) -> None:
        await self._lost.wait()

    def close_if_unused(self, now: float) -> None:
        """Close the connection if it has been idle for long, or if its client has stopped reading."""
        limit_s = limits.KV_ETCD_CONTENDED_S if self._budget.is_contended else limits.KV_ETCD_WATCH_STALL_S
        if self._outgoing.measure_stall_s(now) > limit_s:
            self.close(errors.TimedOutError("the client has stopped reading its responses"))
        elif not self.waits and not self.calls and now - self._active_at > limits.KV_ETCD_IDLE_S:
            self.close(errors.TimedOutError("the connection has been idle for too long"))

    def _end(self, *, by_client: bool = False) -> None:
        self.is_closed = True
        if not self.greeted.done():
            self.greeted.set_result(False)
        for task in self.waits.values():
            task.cancel()
        self.resume_writing()  # the calls that wait for a turn notice the end
        self._backend.disconnect(self._id, by_client=by_client and not self.must_reconnect)
        self._on_closed(self)

    # --- called by the transport --------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = typing.cast("asyncio.Transport", transport)
        self._outgoing = outgoing.Outgoing(self._transport, self._budget, self._read_frames)

    def connection_lost(self, exc: Exception | None) -> None:
        self._lost.set()
        if not self.is_closed:
            self._end(by_client=exc is None or isinstance(exc, ConnectionError))

    def pause_writing(self) -> None:
        self._outgoing.blocked_since = None if self.is_closed else self._loop.time()

    def resume_writing(self) -> None:
        self._outgoing.unblock()

    def data_received(self, data: bytes) -> None:
        self._parser.feed(data)
        self._read_frames()
        if self._checks and self._is_reading and self._parser and self._loop.time() > self._receipt_at:
            self._receipt_at = self._loop.time() + RECEIPT_S
            self._outgoing.send(frames.Pong(is_receipt=True))

    # --- frames -------------------------------------------------------------------------------------------------------

    def _read_frames(self) -> None:
        """Handle the received frames, as far as the connection's limits and its share of this iteration allow."""
        try:
            for _ in range(FRAMES):
                if self.is_closed or self._is_full():
                    break
                if (frame := self._parser.take()) is None:
                    self._set_reading(reading=True)
                    return
                if isinstance(frame, frames.Request) and self._checks is not None:
                    self._start(frame)
                else:
                    self._handle(frame)
            else:
                self._outgoing.schedule()
            self._set_reading(reading=False)
        except errors.ProtocolError as error:
            _LOG.info("closed a direct connection", source=self._source, reason=error.message)
            self.close(error)

    def _is_full(self) -> bool:
        if self._checks is None:
            return self.greeted.done()
        is_blocked = self._outgoing.blocked_since is not None
        return is_blocked or len(self.calls) >= CALLS or self._call_bytes >= CALL_BYTES

    def _set_reading(self, *, reading: bool) -> None:
        if reading != self._is_reading and not self._transport.is_closing():
            self._is_reading = reading
            (self._transport.resume_reading if reading else self._transport.pause_reading)()

    def _handle(self, frame: frames.FromClient) -> None:
        if isinstance(frame, frames.Hello) == self.greeted.done():
            raise errors.ProtocolError("the first frame of a connection, and no other, must be Hello")
        match frame:
            case frames.Hello(token):
                self.token = token
                self.greeted.set_result(True)
            case frames.Cancel(number):
                if number in self.waits:
                    self.waits[number].cancel()
            case frames.Consumed(number, size_bytes):
                if number in self._windows:
                    self._windows[number].release(size_bytes)
            case frames.Request():
                raise AssertionError("a request is not read before the token has been accepted")
            case frames.Ping():
                self._outgoing.send(frames.Pong())

    def _start(self, request: frames.Request) -> None:
        number = request.number
        if number in self.calls or number in self.waits:
            raise errors.ProtocolError(f"request {number} is still in progress, so its number cannot be used")
        if self.must_reconnect:
            self._outgoing.send(_error_response(number, _reconnect_error()))
        elif request.verb == frames.REPORT:
            if self._backend.try_acknowledge(self.token, request.body, self._id):
                self._backend.count(_ACK, "")
            else:
                self._start_call(msgspec.structs.replace(request, verb=_ACK))
        elif request.verb == _ACK and self._backend.try_acknowledge(self.token, request.body, self._id):
            self._send_result(request, _ACKED)
        elif request.verb not in _WAITING:
            if not self._try_shortcut(request):
                self._start_call(request)
        elif len(request.body) > WAIT_BYTES:
            text = f"the request is too large: {len(request.body)} bytes (limit {WAIT_BYTES})"
            self._outgoing.send(_error_response(number, errors.TooLargeError(text)))
        elif len(self.waits) >= WAITS:
            text = f"too many watches on one connection (limit {WAITS})"
            self._outgoing.send(_error_response(number, errors.RefusedError(text)))
        else:
            task = self.waits[number] = self._loop.create_task(self._respond(request))
            task.add_done_callback(lambda _: self.waits.pop(number))

    # --- requests -----------------------------------------------------------------------------------------------------

    def _try_shortcut(self, request: frames.Request) -> bool:
        if self._shortcut is None or len(request.body) > SHORTCUT_BYTES:
            return False
        self.calls[request.number] = None
        if request.verb == _PUT:
            return self._shortcut.start_put(request.body, functools.partial(self._finish_put, request))
        return request.verb == _GET and self._shortcut.start_get(
            request.body, functools.partial(self._finish_get, request)
        )

    def _finish_get(self, request: frames.Request, result: kv.Ranged | None) -> None:
        """Respond to a get that has taken the shortcut. The store calls this method, and must not see an exception."""
        del self.calls[request.number]
        try:
            if result is None:
                self._start_call(request)
            else:
                self._send_result(request, _encode_json(result))
        except Exception as error:  # noqa: BLE001 as above
            self._abort_after_crash(request, error)

    def _finish_put(self, request: frames.Request, revision: int | None) -> None:
        """Like `_finish_get`, for a put."""
        del self.calls[request.number]
        try:
            if revision:
                self._let_watchers_go_first()
                self._send_result(request, _encode_json(kv.Done(revision=revision, responses=_PUT_RESPONSES)))
            else:
                self._start_call(request, is_doubtful=revision is None)
        except Exception as error:  # noqa: BLE001 the store must not see it
            self._abort_after_crash(request, error)

    def _abort_after_crash(self, request: frames.Request, error: Exception) -> None:
        connection_errors.count(connection_errors.Listener.DIRECT, error)
        _LOG.crashed("request failed", verb=request.verb)
        self._loop.call_soon(self._transport.abort)

    def _let_watchers_go_first(self) -> None:
        """Hold the next response until the end of this iteration, in which its change reaches the watchers."""
        if self._shortcut is not None and self._shortcut.favours_watchers:
            self._outgoing.schedule()

    def _send_result(self, request: frames.Request, body: bytes) -> None:
        self._outgoing.send(frames.Response(request.number, "", body))
        self._active_at = self._loop.time()
        self._backend.count(request.verb, "")

    def _start_call(self, request: frames.Request, *, is_doubtful: bool = False) -> None:
        """Pass a request to the ordinary handler. `is_doubtful` says that the shortcut may already have executed it."""
        self._call_bytes += len(request.body)
        self.calls[request.number] = self._loop.create_task(self._run_call(request, is_doubtful=is_doubtful))

    async def _run_call(self, request: frames.Request, *, is_doubtful: bool) -> None:
        try:
            await self._respond(request, is_doubtful=is_doubtful)
        finally:
            del self.calls[request.number]
            self._call_bytes -= len(request.body)

    async def _respond(self, request: frames.Request, *, is_doubtful: bool = False) -> None:
        number, call = request.number, self.call(request.body, request.request_id)
        await self._outgoing.take_turn()
        if self.is_closed:
            return
        try:
            if request.verb == frames.STREAM:
                await self._stream(number, call)
                response = frames.Response(number)
            else:
                body = _encode(await self._backend.respond(request.verb, call), takes_msgpack=request.takes_msgpack)
                if len(body) <= budgets.SMALL_BYTES:
                    if request.verb in _WAITING:
                        await self._outgoing.take_turn()
                elif not self._outgoing.share.has_room(len(body), 1 if request.verb in _READS else budgets.OVERDRAFT):
                    call, size_bytes = _to_repeated_call(request.verb, call, body), len(body)
                    del body
                    body = await self._read_again(request, call, size_bytes)
                response = frames.Response(number, "", body)
        except errors.TiercastError as error:
            response = _error_response(number, _to_unknown_outcome(error) if is_doubtful else error)
        except Exception as error:  # noqa: BLE001 one bad request must not end the coordinator
            connection_errors.count(connection_errors.Listener.DIRECT, error)
            _LOG.crashed("request failed", verb=request.verb)
            text = "the coordinator had an internal error while handling this request"
            response = _error_response(number, errors.TiercastError(text, hint="see the coordinator's log"))
        if response.code != errors.UnauthenticatedError.code:  # a revoked token cannot keep its connection open
            self._active_at = self._loop.time()
        self._backend.count(request.verb, response.code)
        if request.verb not in _WAITING and request.verb not in _READS:
            self._let_watchers_go_first()
        self._outgoing.send(response)

    async def _read_again(self, request: frames.Request, call: base.Call, size_bytes: int) -> bytes:
        """Repeat a read whose response was dropped, as soon as the budget has room for that response."""
        claim = budgets.MessageReservation(self._outgoing.share)
        try:
            await self._outgoing.reserve(claim, size_bytes)
            if self.is_closed:
                return b""
            return _encode(await self._backend.respond(request.verb, call), takes_msgpack=request.takes_msgpack)
        finally:
            # The caller first sends the response, which then counts as buffered.
            self._loop.call_soon(claim.release)

    async def _stream(self, number: int, call: base.Call) -> None:
        """Send the batches of a watch. Return after a reset, or if the token's rights have changed; the client then
        starts a new stream.
        """
        assert self._checks is not None
        rights = await self._checks.current_rights(call)
        with contextlib.closing(await self._backend.watch(call)) as feed:
            window = self._windows[number] = _Window()
            try:
                while await self._send_batch(number, feed, rights):
                    if window.used_bytes >= frames.WINDOW_BYTES:
                        feed.pause()
                        window.reopened = self._loop.create_future()
                        await window.reopened
            finally:
                del self._windows[number]

    async def _send_batch(self, number: int, feed: backend.Feed, rights: object) -> bool:
        """Send the next batch of a stream, and return whether the stream continues."""
        assert self._checks is not None
        claim = budgets.MessageReservation(self._outgoing.share)
        try:
            batch = await feed.next(reserve=functools.partial(self._reserve_batch, feed, claim))
            current = None if self._shortcut is None else self._shortcut.identify()
            if (current or await self._checks.current_rights(self.call())) != rights:
                return False
            if self._outgoing.blocked_since is not None:
                feed.pause()
            await self._outgoing.take_turn()
            body = _encode(batch)
            self._windows[number].used_bytes += len(body)
            self._outgoing.send(frames.Response(number, "", body, more=True))
            return not batch.reset
        finally:
            claim.release()

    async def _reserve_batch(self, feed: backend.Feed, claim: budgets.MessageReservation, size_bytes: int) -> None:
        if size_bytes > budgets.SMALL_BYTES and not claim.resize(size_bytes):
            if self._outgoing.blocked_since is not None:
                feed.pause()
            await self._outgoing.reserve(claim, size_bytes)


def _to_repeated_call(verb: str, call: base.Call, body: bytes) -> base.Call:
    """Return the call that replaces a dropped response. Raises `UnknownOutcomeError` for a change, which only the
    client may repeat.
    """
    if verb not in _READS:
        raise errors.UnknownOutcomeError(
            "the response was dropped because too many responses are unread; the change may have been made",
            hint="repeat the request with the same request ID",
        )
    if verb == base.Verb.KV_WATCH and not (poll := msgspec.json.decode(call.body, type=kv.Watch)).revision:
        batch = msgspec.json.decode(body, type=kv.Watched)
        first = min(one[0].item.mod_revision for one in (batch.events, batch.types) if one)
        poll = msgspec.structs.replace(poll, revision=first)
        return msgspec.structs.replace(call, body=msgspec.json.encode(poll))
    return call


def _reconnect_error() -> errors.NoCoordinatorError:
    return errors.NoCoordinatorError("the API is moving to another address", hint="connect again")


def _to_unknown_outcome(error: errors.TiercastError) -> errors.UnknownOutcomeError:
    """Return the error for a failed repetition of a put, which says nothing about the first attempt."""
    return errors.UnknownOutcomeError(
        f"the store did not confirm whether the put was committed, and a second attempt failed: {error.message}",
        hint="read the key to see whether it was written, or repeat the request with the same request ID",
    )


def _encode(result: msgspec.Struct, *, takes_msgpack: bool = False) -> bytes:
    body = (takes_msgpack and binary_items.encode(result)) or _encode_json(result)
    if len(body) > frames.RESULT_BYTES:
        raise errors.ProtocolError(f"the system's response is too large (limit {frames.RESULT_BYTES} bytes)")
    return body


def _error_response(number: int, error: errors.TiercastError) -> frames.Response:
    problem = base.Problem(error.code, error.message, error.hint)
    return frames.Response(number, error.code, msgspec.json.encode(problem))
