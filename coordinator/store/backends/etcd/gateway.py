"""Makes calls to an etcd cluster, with failover, authentication, deadlines and safe retries.

Invariants:

- A write is resent only if it is idempotent or is known not to have been executed.
- If a response has an older revision than an earlier response, the gateway discards the response and stops using
  the etcd cluster.
"""

import asyncio
import contextlib
import enum
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from coordinator.store.backends.etcd import access, keys, latency, logins, members, messages, refusals
from tiercast import errors
from tiercast_core import effects

if TYPE_CHECKING:
    from coordinator.store.backends.etcd import grpc_transactions

CALL_S: Final = 1.8  # deadline of the whole call: a missing quorum must be reported within two seconds
TURN_S: Final = 0.8  # timeout for one member, if other members are available
# Minimum wait for the response to a write. The last attempt may end half this time after `CALL_S`.
WRITE_S: Final = 0.4
BYTES_A_SECOND: Final = 1024 * 1024  # a large request gets extra time for a slow network and a slow disk
PAUSE_S: Final = 0.05
PROBE_S: Final = 10.0  # an etcd that takes longer is unavailable rather than slow
_NOT_SENT: Final = errors.NoQuorumError("no request could be sent to etcd")


class RetryMode(enum.Enum):
    """Whether a call may be retried after an attempt that received no response."""

    READ = "read"
    REPEATABLE = "repeatable"
    """The request is idempotent."""
    ONCE = "once"


class AlreadyAppliedError(Exception):
    """Signals that an etcd request has already taken effect, either through an earlier attempt or through another
    client.
    """


class Gateway:
    """Sends each call to whichever etcd member responds."""

    def __init__(self, used: access.Access, clock: effects.Clock) -> None:
        self.members = members.Members(used, clock)
        self.access = used
        self.clock = clock
        self.logins = logins.Logins(used, self.members, clock)
        self._newest = messages.Header()
        self.over: errors.TiercastError | None = None
        """The error that every call raises once the etcd cluster must no longer be used, or None."""
        self.on_loss: Callable[[str], None] = lambda _reason: None
        """Called with the reason when a response shows that etcd has lost data."""
        self.doubtful = False
        """Whether the last call to etcd found no quorum. If so, the store tests for a quorum with a read before the
        next write.
        """
        self.patience_s = 0.0
        """Extra seconds that are added to the timeout of every call, for callers that do not need to fail fast."""
        self.latency: latency.Latency | None = None
        """If set, etcd's response times are measured, and the timeouts grow while etcd is slow."""
        self._probing: asyncio.Task[None] | None = None
        self._channels: dict[str, grpc_transactions.Channel] = {}

    def enable_grpc(self) -> None:
        """Send small transactions over gRPC from now on, if the extra is installed and the endpoint serves gRPC."""
        with contextlib.suppress(ImportError):
            from coordinator.store.backends.etcd import grpc_transactions  # noqa: PLC0415 it needs an extra

            endpoints = self.access.address.endpoints
            self._channels = self._channels or {one: grpc_transactions.Channel(self.access, one) for one in endpoints}

    @property
    def slow_s(self) -> float:
        """Return etcd's longest recent response time, or 0 if etcd is not slow."""
        return 0.0 if self.latency is None else self.latency.slow_s(self.clock.monotonic())

    def timeout_s(self, normal_s: float) -> float:
        """Return a timeout for one request, which is longer than `normal_s` while etcd is slow."""
        return normal_s + 2 * self.slow_s

    @property
    def call_timeout_s(self) -> float:
        """Return the timeout for a whole call with its retries, apart from the time that a slow login takes."""
        # After a failure, a call takes four requests: the version, the login, the cluster ID and the request itself.
        return CALL_S + self.patience_s + 4 * self.slow_s

    def probe_latency(self) -> None:
        """Measure in the background how long etcd needs for a write, without the usual deadline."""
        if self.latency is not None and (self._probing is None or self._probing.done()):
            self._probing = asyncio.ensure_future(self._probe_latency())

    async def _probe_latency(self) -> None:
        # A nested transaction passes through etcd's log, as a write does, although it changes nothing.
        body = messages.encode({"success": [{"request_txn": {}}]})
        token = self.logins.token
        headers = {messages.HAS_LEADER: "true"} | ({"Authorization": token} if token else {})
        begun = self.clock.monotonic()
        with contextlib.suppress(members.NotSentError, members.UnansweredError):
            with contextlib.suppress(members.RefusedError):  # a refusal is a response too
                await self.members.request(
                    self.members.current, messages.TXN, body, messages.Txn, headers=headers, limit_s=PROBE_S
                )
            self._record_latency(begun, body)

    def _record_latency(self, begun: float, body: bytes) -> None:
        if self.latency is not None:
            now = self.clock.monotonic()
            self.latency.record(now - begun - len(body) / BYTES_A_SECOND, now)
            if self.latency.begin_measurement(now):
                self.probe_latency()

    @property
    def revision(self) -> int:
        """Return the highest revision seen in any response."""
        return self._newest.revision

    @property
    def term(self) -> int:
        return self._newest.raft_term

    async def call[A](
        self,
        path: str,
        message: messages.Message,
        answer: type[A],
        sending: RetryMode = RetryMode.READ,
        done: type[errors.TiercastError] | None = None,
    ) -> A:
        """Send a request to etcd, with retries, and return the response.

        Raises `NoQuorumError` if the request was not executed, and `UnknownOutcomeError` if it may have been
        executed. If etcd rejects the request, the corresponding error is raised.

        etcd rejects some requests if they have already been executed. For such a request, pass the type of that
        rejection as `done`. If one attempt gets no response and a retry then fails with `done`, the call raises
        `AlreadyAppliedError`.
        """
        call = _Call(self, sending, messages.encode(message), done)
        while True:
            if self.over is not None:
                raise self.over
            member = self.members.current
            try:
                return await self._send_request(call, member, path, message, answer)
            except members.NotSentError as error:
                call.record_unusable(member, error.error)
            except members.UnansweredError as error:
                call.may_have_executed = call.may_have_executed or call.sent
                call.record_failure(error.error)
            except members.RefusedError as refused:
                call.handle_error_response(refused)
            except (errors.IdentityError, errors.RefusedError) as error:
                call.record_unusable(member, error)
            self.members.mark_failed(member)
            await call.wait_before_retry()

    async def _send_request[A](
        self, call: _Call, member: members.Member, path: str, message: messages.Message, answer: type[A]
    ) -> A:
        call.sent = False
        if not member.known:
            await self._check(call, member)
        headers = await self.headers(call, member)
        before, call.sent, begun = self._newest, True, self.clock.monotonic()
        channel = self._channels.get(member.endpoint) if answer is messages.Txn else None
        limit_s = call.attempt_timeout_s
        if channel is None or (value := cast("A | None", await channel.send(message, headers, limit_s))) is None:
            value = await self.members.request(member, path, call.body, answer, headers=headers, limit_s=limit_s)
        self.doubtful = False
        self._record_latency(begun, call.body)
        header = getattr(value, "header", None)
        if path in {messages.RANGE, messages.TXN} and isinstance(header, messages.Header):
            self._check_no_data_loss(before, header, member)
        return value

    async def _check(self, call: _Call, member: members.Member) -> None:
        """Check that an etcd member runs a supported version and belongs to the same etcd cluster as the other
        members.

        etcd reveals its cluster id only to an authenticated user. The check therefore logs in first, so a member of
        another cluster may receive the password (over TLS). Raises the errors of `members.probe`, `members.request` and
        `members.check_cluster`.
        """
        async with member.checking:
            if member.known:
                return
            if member is not self.members.current:  # the member has failed in another call
                text = f"etcd at {member.endpoint} is not responding"
                raise members.NotSentError(errors.NoQuorumError(text))
            await self.members.probe(member, call.attempt_timeout_s)
            guard = {"key": keys.guard_key(self.access.address.prefix), "keys_only": True, "serializable": True}
            headers = await self.headers(call, member)
            try:
                answer = await self.members.request(
                    member,
                    messages.RANGE,
                    messages.encode(guard),
                    messages.Range,
                    headers=headers,
                    limit_s=call.attempt_timeout_s,
                )
            except members.UnansweredError:
                # The member has just reported its version, and this read needs no quorum, so suspect the token.
                # etcd delays a request until its log reaches the index in the token, and an etcd that was
                # restored from a backup may never reach that index.
                self.forget_token()
                raise
            member.store_cluster = answer.header.cluster_id if answer.kvs else 0
            self.members.check_cluster(member, answer.header.cluster_id)
            member.known = True

    def _check_no_data_loss(self, before: messages.Header, header: messages.Header, member: members.Member) -> None:
        """Raise `NeedsRecoveryError` if a response shows that the etcd cluster has lost data.

        `header` belongs to the response. `before` is the newest header that the gateway had seen when it sent the
        request. Data was lost if the revision or the term in `header` is older than in `before`.
        """
        if header.revision < before.revision or header.raft_term < before.raft_term:
            current, previous = (f"{item.revision} in term {item.raft_term}" for item in (header, before))
            self.over = errors.NeedsRecoveryError(
                f"etcd at {member.endpoint} has gone back to older data: revision {current} (previously {previous})",
                hint="etcd was restored from a backup or lost its disk; run `tiercast store recover` to "
                "rebuild the store",
            )
            self.on_loss(self.over.message)
            raise self.over
        if header.revision > self._newest.revision:
            self._newest = header

    async def call_member[A](self, member: members.Member, path: str, message: messages.Message, answer: type[A]) -> A:
        """Send a request to the given etcd member without failing over, even if the member has no quorum. Raises
        the errors of `members.request`.
        """
        try:
            return await self._call_member(member, path, message, answer)
        except members.RefusedError as refused:
            if refused.fate is not refusals.ErrorOutcome.LOGIN or not self.access.user:
                raise
            self.forget_token()
            return await self._call_member(member, path, message, answer)

    async def _call_member[A](self, member: members.Member, path: str, message: messages.Message, answer: type[A]) -> A:
        call = _Call(self, RetryMode.READ)
        headers: dict[str, str] = {}
        while not headers:
            try:
                headers = await self.headers(call, member)
            except logins.PendingError:
                if call.remaining_s <= 0:
                    raise
        headers.pop(messages.HAS_LEADER)
        body = messages.encode(message)
        return await self.members.request(member, path, body, answer, headers=headers, limit_s=call.attempt_timeout_s)

    # --- authentication -----------------------------------------------------------------------------------------------

    async def headers(self, call: _Call, member: members.Member) -> dict[str, str]:
        """Return the HTTP headers for an etcd request. If a user is configured, they include the auth token, and the
        method logs in if necessary. Raises the errors of `Logins.log_in`.
        """
        result = {messages.HAS_LEADER: "true"}
        if self.access.user:
            while not self.logins.token:
                await self.logins.log_in(member, wait_s=call.attempt_timeout_s, check_s=self.call_timeout_s)
            result["Authorization"] = self.logins.token
        return result

    async def stream_headers(self, member: members.Member) -> dict[str, str]:
        """Return the HTTP headers for a watch request to an etcd member. If the member's version and cluster have
        not been checked yet, check them first. Raises the errors of `members.request` and `members.probe`.
        """
        call = _Call(self, RetryMode.READ)
        if not member.known:
            await self._check(call, member)
        return await self.headers(call, member)

    def forget_token(self) -> None:
        """Discard the auth token, so that the next request logs in again."""
        self.logins.token = ""

    async def close(self) -> None:
        self.latency = None
        if self._probing is not None:
            self._probing.cancel()
            await asyncio.wait((self._probing,))
        while self._channels:
            await self._channels.popitem()[1].close()
        await self.logins.close()
        await self.members.close()


class _Call:
    """Tracks the deadline and the retries of one call to etcd."""

    def __init__(
        self, gateway: Gateway, sending: RetryMode, body: bytes = b"", done: type[errors.TiercastError] | None = None
    ) -> None:
        self._gateway = gateway
        self._sending = sending
        self.body, self.done, self._more_s = body, done, len(body) / BYTES_A_SECOND
        self._until = gateway.clock.monotonic() + gateway.call_timeout_s + self._more_s
        self._earlier_logins_s = gateway.logins.waited_s
        self.last: errors.TiercastError = _NOT_SENT
        self.sent = False
        self.may_have_executed = False
        """Whether a member may already have executed the request."""
        self._unusable_endpoints: set[str] = set()

    @property
    def attempt_timeout_s(self) -> float:
        left = max(WRITE_S if self.sent and self._is_unexecuted_write else 0.05, self.remaining_s)
        return left if len(self._gateway.members) == 1 else min(left, self._gateway.timeout_s(TURN_S) + self._more_s)

    @property
    def _is_unexecuted_write(self) -> bool:
        """Return whether this call is a write that etcd has certainly not executed so far. Cancelling an attempt in
        flight would lose this certainty, and the write's outcome would be unknown.
        """
        return self._sending is not RetryMode.READ and not self.may_have_executed

    @property
    def remaining_s(self) -> float:
        """Return the time until the deadline, which moves while an available member is slow to complete a login."""
        login_s = min(self._gateway.logins.waited_s - self._earlier_logins_s, logins.LOGIN_S)
        return self._until + login_s - self._gateway.clock.monotonic()

    def record_failure(self, error: errors.TiercastError) -> None:
        """Record why an attempt failed. If the attempt was cut short by the call's deadline, the previous attempt's
        error is kept, because it is more informative.
        """
        if self.remaining_s > 0 or self.last is _NOT_SENT:
            self.last = error

    def record_unusable(self, member: members.Member, error: errors.TiercastError) -> None:
        """Record that the request could not be sent to this etcd member. If none of the members is usable, raise
        `error`.
        """
        if isinstance(error, errors.NoQuorumError):
            self.record_failure(error)
        else:
            self.last = error
            self._unusable_endpoints.add(member.endpoint)
            if len(self._unusable_endpoints) == len(self._gateway.members):
                raise self._final_error(error)

    def handle_error_response(self, refused: members.RefusedError) -> None:
        """Handle an error response from etcd. The error is raised unless another attempt can succeed."""
        self.last = refused.error
        match refused.fate:
            case refusals.ErrorOutcome.REFUSED:
                if self.may_have_executed and self.done is not None and isinstance(refused.error, self.done):
                    raise AlreadyAppliedError
                raise self._final_error(refused.error)
            case refusals.ErrorOutcome.UNKNOWN:
                self.may_have_executed = self.may_have_executed or self.sent
            case refusals.ErrorOutcome.LOGIN:
                self._gateway.forget_token()
                if not self._gateway.access.user:
                    raise self._final_error(refused.error)
            case refusals.ErrorOutcome.NOT_NOW:
                pass

    async def wait_before_retry(self) -> None:
        """Wait before the next attempt, or raise the last error if no further attempt is allowed."""
        if self.may_have_executed and self._sending is RetryMode.ONCE:
            raise self._final_error(self.last)
        if self.remaining_s <= PAUSE_S + (WRITE_S / 2 if self._is_unexecuted_write else 0.0):
            self._gateway.doubtful = True
            self._gateway.probe_latency()
            raise self._final_error(self.last)
        await asyncio.sleep(PAUSE_S)

    def _final_error(self, last: errors.TiercastError) -> errors.TiercastError:
        """Return the error with which the whole call fails. If a write may have been executed, the result is always
        an `UnknownOutcomeError`.
        """
        if not self.may_have_executed or self._sending is RetryMode.READ:
            return last
        return errors.UnknownOutcomeError(f"it is unknown whether etcd executed the request: {last.message}")
