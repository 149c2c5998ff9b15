"""Adds retries and specific error classes to the HTTPS client that the command line uses, for either runtime.

A request for keys or leases goes over a direct connection to the coordinator if there is one, and otherwise over HTTPS.
Every attempt to send a change carries the same idempotency key on both paths, so the coordinator makes the change at
most once.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping

import msgspec

from tiercast import direct, direct_requests, errors, sessions
from tiercast.api import base, frames
from tiercast.connection import api_client, connections, contexts, https
from tiercast.connection.portable import runtimes

PAUSE_S = 0.25
SILENT_S = 5  # a server's machine counts as down after this much silence; a brief packet loss ends sooner
REPEATABLE_S = 500.0  # the coordinator remembers an idempotency key for ten minutes
_UNANSWERED = frozenset({"lost", errors.TimedOutError.code})
"""The errors of a web role that has forwarded a request and received no response."""
ENDS_CONNECTION = frozenset({errors.NoCoordinatorError.code, errors.UnauthenticatedError.code})
"""The errors after which a direct connection is useless. HTTPS then finds the new leader or the new token, if any."""
_ToAsk = Callable[[], api_client.Ask]
_CLASSES = {kind.code: kind for kind in errors.TiercastError.__subclasses__() if kind.__module__ == errors.__name__}


class InvalidDocumentError(errors.TiercastError):
    """The document failed validation. `faults` lists the reasons."""

    code = "invalid"
    faults: tuple[base.Fault, ...] = ()


def connect(system: contexts.Context) -> api_client.Client:
    """Return an HTTPS client that gives up on a silent server early, because the caller repeats its requests."""
    return https.HttpsClient(system, silent_s=SILENT_S, idle_s=https.REPEATABLE_IDLE_S)


def create(system: contexts.Context, retry_s: float) -> "Transport":
    """Return the transport of a new client."""
    client = connect(system)
    channel = direct.Channel(system, client) if isinstance(client, https.HttpsClient) else None
    return Transport(client, retry_s, channel=channel)


def to_answer(response: frames.Response) -> api_client.Answer:
    """Convert a response of a direct connection. Raises `ProblemError` if it is an error."""
    return api_client.answered(400, response.body) if response.code else api_client.Answer(200, response.body)


def is_temporary(error: errors.TiercastError) -> bool:
    """Return whether a request that failed with this error may succeed if it is sent again later."""
    return api_client.code_of(error) in errors.RECOVERABLE


def to_typed_error(error: errors.TiercastError) -> errors.TiercastError:
    """Convert an error response of the API to the exception class for its code."""
    if not isinstance(error, api_client.ProblemError):
        return error
    if error.problem.code == InvalidDocumentError.code:
        first = "".join(f": {fault.message}" for fault in error.problem.errors[:1])
        invalid = InvalidDocumentError(error.message + first, hint=error.hint)
        invalid.faults = error.problem.errors
        return invalid
    fallback = errors.NoCoordinatorError if is_temporary(error) else errors.TiercastError
    return _CLASSES.get(error.problem.code, fallback)(error.message, hint=error.hint)


def _to_attempt_error(cause: errors.TiercastError, to_ask: _ToAsk) -> errors.TiercastError:
    """Like `to_typed_error`, but a write that the coordinator has not answered has an unknown outcome."""
    error = to_typed_error(cause)
    if api_client.code_of(cause) in _UNANSWERED and to_ask().method != "GET":
        error = errors.UnknownOutcomeError(f"{error.message}; the change may or may not have been made")
        error.__cause__ = cause
    return error


def _reject_cached(answer: api_client.Answer) -> api_client.Answer:
    """Return the response if it comes from the coordinator. If it comes from the web role's cache, raise
    `NoCoordinatorError`, because a program would mistake cached data for the current state.
    """
    if answer.as_of:
        raise errors.NoCoordinatorError("no coordinator is responding", hint="try again shortly")
    return answer


class Transport:
    """An API client that retries temporary failures for `retry_s` seconds."""

    def __init__(  # noqa: PLR0913 released as positional parameters
        self,
        client: api_client.Client,
        retry_s: float,
        response_s: float = api_client.ANSWER_S,
        skip: int = 0,
        runtime: runtimes.Runtime = runtimes.BLOCKING,
        channel: direct.Channel | None = None,
        *,
        is_patient: bool = False,
    ) -> None:
        """`is_patient` leaves the retries of a refused connection to `client`, as in the command line."""
        self.channel, self._is_patient = channel, is_patient
        self.runtime = runtime
        self._skip = skip
        self._client = client
        self._retry_s = retry_s
        self._response_s = response_s

    @property
    def place(self) -> str:
        return self._client.place

    @property
    def announced(self) -> str:
        """The addresses of the web roles, as the last response has announced them."""
        return self._client.addresses.announced if isinstance(self._client, https.HttpsClient) else ""

    def once(self, response_s: float = api_client.ANSWER_S, skip: int = 0) -> "Transport":
        """Return a transport that makes a single attempt and waits `response_s` seconds for its response.
        The attempt tries the first `skip` addresses last.
        """
        return Transport(self._client, 0.0, response_s, skip, self.runtime, self.channel)

    def on(self, runtime: runtimes.Runtime) -> "Transport":
        """Return a transport with the same connections whose coroutines wait through `runtime`."""
        return Transport(
            self._client,
            self._retry_s,
            self._response_s,
            self._skip,
            runtime,
            self.channel,
            is_patient=self._is_patient,
        )

    def close(self) -> None:
        """Close the idle connections."""
        if self.channel is not None:
            self.channel.close()
        if isinstance(self._client, https.HttpsClient):
            self._client.close()

    async def pause(self) -> None:
        """Wait before the next attempt."""
        await self.runtime.sleep(PAUSE_S)

    async def attempt(self, ask: api_client.Ask) -> api_client.Answer:
        """Send a request once, with the errors of `api_client.Client`."""
        if isinstance(self._client, https.HttpsClient):
            return await self._client.send(self.runtime, ask)
        limit_s = min(ask.limit_s, runtimes.time_left_s(self.runtime))
        return self._client.call(msgspec.structs.replace(ask, limit_s=limit_s))

    async def call_directly(self, request: direct_requests.Request, timeout_s: float) -> api_client.Answer | None:
        """Send a request over the direct connection. Return None if there is no such connection, the coordinator is
        no longer active or the connection's token has ended, so that the request has had no effect.

        Raises `ProblemError` if the request is rejected, and `UnknownOutcomeError` if its response is lost.
        """
        if self.channel is None:
            return None
        with self.channel.using(self.runtime) as is_allowed:
            connection = await self.channel.connection(self.runtime, direct.CALL_WAIT_S) if is_allowed else None
            if connection is None:
                return None
            exchange = connection.start(request)
            try:
                response = await connection.receive(exchange, timeout_s, extend=True, runtime=self.runtime)
            except OSError as error:
                raise errors.UnknownOutcomeError(
                    f"{connection.url} received the request but did not respond "
                    f"({connections.failure_reason(error)}); the change may or may not have been made",
                    hint="read the keys before you repeat the call",
                ) from error
            finally:
                connection.finish(exchange)
        if response.code in ENDS_CONNECTION:
            connection.retire()
            return None
        return to_answer(response)

    async def _attempt_either_path(
        self,
        request: direct_requests.Request | None,
        to_ask: _ToAsk,
        timeout_s: float,
        call: sessions.Call | None,
    ) -> api_client.Answer:
        """Send a request over the direct connection if possible. Otherwise, or if that connection fails, use HTTPS."""
        # A concurrent attempt exists because the first one is slow, so it takes another path.
        if request is None or self._skip:
            return await self._attempt_https(to_ask(), timeout_s)
        sent_at = time.monotonic()
        try:
            answer = await self.call_directly(request, timeout_s)
        except errors.UnknownOutcomeError as lost:
            if call is not None:
                call.mark_repeated()
            ask = to_ask()
            try:
                # A request that has timed out has used up its attempt.
                if isinstance(lost.__cause__, TimeoutError) or time.monotonic() - sent_at > REPEATABLE_S:
                    raise errors.UnreachableError(f"no answer from {self.place}: timed out")
                return await self._attempt_https(ask, timeout_s)
            except errors.TiercastError as error:
                if ask.method == "GET":
                    raise
                raise lost from error
        return answer or await self._attempt_https(to_ask(), timeout_s)

    async def _attempt_https(self, ask: api_client.Ask, timeout_s: float) -> api_client.Answer:
        ask = msgspec.structs.replace(ask, patient=self._is_patient, timeout_s=timeout_s, skip=self._skip)
        return _reject_cached(await self.attempt(ask))

    async def send(self, ask: api_client.Ask, call: sessions.Call | None = None) -> api_client.Answer:
        """Send a request, and retry temporary failures. Raises `TiercastError` if the request is rejected or the
        retries run out.

        If an earlier attempt may have taken effect, the method raises `UnknownOutcomeError` instead of the last
        attempt's error, which becomes its cause. That includes the attempts of earlier requests of `call`.
        """
        request = None if self.channel is None else direct_requests.translate(ask)
        return await self.send_either(request, lambda: ask, call, ask.timeout_s)

    async def send_either(
        self,
        request: direct_requests.Request | None,
        to_ask: _ToAsk,
        call: sessions.Call | None = None,
        timeout_s: float = api_client.ANSWER_S,
    ) -> api_client.Answer:
        """Like `send`, for a request in its forms for a direct connection and for HTTPS. The latter is
        built on demand.
        """
        timeout_s = min(timeout_s, self._response_s)
        sent = time.monotonic()
        deadline = sent + min(self._retry_s, runtimes.time_left_s(self.runtime) - PAUSE_S)
        lost = None if call is None else call.lost
        while True:
            try:
                answer = await self._attempt_either_path(request, to_ask, timeout_s, call)
            except errors.TiercastError as cause:
                error = _to_attempt_error(cause, to_ask)
            else:
                if answer.is_repeated and call is not None:
                    call.mark_repeated()
                return answer
            if isinstance(error, errors.UnknownOutcomeError):
                lost = sessions.LostAttempt(error, lost.repeatable_until if lost else sent + REPEATABLE_S)
                if call is not None:
                    call.lost = lost
            deadline = min(deadline, lost.repeatable_until) if lost else deadline
            if not is_temporary(error) or time.monotonic() + PAUSE_S > deadline:
                if lost is None or lost.error is error:
                    raise error
                raise lost.error from error
            if call is not None:
                call.mark_repeated()
            await self.pause()
            sent = time.monotonic()

    async def read(self, ask: api_client.Ask) -> api_client.Answer:
        """Send a read to a standby if there is one, and otherwise like `send`."""
        request = None if self.channel is None else direct_requests.translate(ask)
        return await self.read_either(request, lambda: ask, ask.timeout_s)

    async def read_either(
        self, request: direct_requests.Request | None, to_ask: _ToAsk, timeout_s: float = api_client.ANSWER_S
    ) -> api_client.Answer:
        """Like `read`, with the arguments of `send_either`. The active coordinator also gets every request that fails
        on the standby, so the errors are always its own.
        """
        if self.channel is not None and self.channel.standbys and request is not None:
            with self.channel.using(self.runtime) as is_allowed, contextlib.suppress(OSError):
                if is_allowed and (connection := await self.channel.standby(self.runtime, direct.CALL_WAIT_S)):
                    exchange = connection.start(request)
                    try:
                        response = await connection.receive(
                            exchange, min(timeout_s, self._response_s), extend=True, runtime=self.runtime
                        )
                    finally:
                        connection.finish(exchange)
                    if not response.code:
                        return to_answer(response)
        return await self.send_either(request, to_ask, None, timeout_s)

    async def submit(self, path: str, body: Mapping[str, object] | msgspec.Struct | None = None) -> api_client.Answer:
        """Send a POST request with a JSON body and a new idempotency key. Raises the same errors as `send`."""
        data = b"" if body is None else msgspec.json.encode(body)
        with sessions.Call() as call:
            return await self.send(api_client.post(path, data, call.key), call)

    def call(self, ask: api_client.Ask) -> api_client.Answer:
        """The blocking form of `send`."""
        return runtimes.run(self.send(ask))

    def post(self, path: str, body: Mapping[str, object] | msgspec.Struct | None = None) -> api_client.Answer:
        """The blocking form of `submit`."""
        return runtimes.run(self.submit(path, body))

    def follow(self, ask: api_client.Ask) -> Iterator[bytes]:
        return self._client.follow(ask)
