"""Leases that renew themselves, and the locks and elections that are built on these leases.

`Lease.alive` is never true after the lease could have expired at the coordinator. To guarantee this, the client
counts the time to live from the moment at which it sent the last successful renewal.

Renewals run in threads even in an asyncio program, so that a busy event loop does not cost the program its lease.

A lease belongs to the process that created it. A forked child sends no request for an inherited lease, and does not
touch the lease's thread locks, which a thread of the parent may have held during the fork.
"""

import collections
import contextlib
import functools
import logging
import math
import threading
import time
from typing import Self

import msgspec

from tiercast import direct_requests, errors, transactions, transport
from tiercast.api import frames, kv
from tiercast.common import backoff
from tiercast.connection import https, key_requests, polling, time_limits
from tiercast.connection.portable import ownership, runtimes, threads

RENEWALS = 3  # per time to live, at least
FAILOVER_S = 15.0  # a lease with a short time to live is renewed more often, to keep up to this much time in reserve
SHORTEST_INTERVAL_S = 1.0
ATTEMPTS = 20  # per time to live, while no renewal succeeds
REVOKE_PAUSE_MAX_S = 1.0  # between attempts to revoke a lease, while others may be waiting for its lock
REUSE_S, SPARE_THREADS = 0.25, 8  # see `_RenewalThread`
EXIT_S = 60.0  # how long those attempts may delay the program's exit; systemd kills a service after 90 s
_FINAL = (errors.NotFoundError, errors.NotAllowedError, errors.UnauthenticatedError)
_LOG = logging.getLogger("tiercast")
_NO_THREAD = "this process cannot start a thread to renew lease %d, so its lock, registration or keys expire after %g s"
_PAUSED_THREAD = (
    "uWSGI runs without threads, so lease %d is renewed only during requests, and its lock, registration or keys "
    "expire at most %g s after a request; start uWSGI with --enable-threads"
)


def _now() -> float:
    """Return the seconds of a monotonic clock that keeps advancing while the machine is suspended."""
    if not hasattr(time, "clock_gettime"):
        return time.monotonic()  # on Windows, this is such a clock
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class _RenewalThread:
    """The thread that renews a lease. Starting a thread costs a sixth of a free lock, so the thread first sleeps for a
    moment. If its lease ends in that time, the next lease takes the thread over.
    """

    _sleeping = ownership.PerProcess[collections.deque["_RenewalThread"]](
        lambda: collections.deque(maxlen=SPARE_THREADS)
    )

    def __init__(self, lease: "Lease") -> None:
        self._lease, self._free = lease, threading.Lock()
        self._wakes_at = min(_now() + (0.0 if threads.is_in_uwsgi_master() else REUSE_S), lease._next_renewal_at)
        self._thread = threads.start("lease", self._run)

    @classmethod
    def assign(cls, lease: "Lease") -> threading.Thread | None:
        """Return the thread that renews a new lease, or None if no thread can be started."""
        for one in tuple(sleeping := cls._sleeping.get()):
            if one._thread and one._free.acquire(blocking=False):
                try:
                    if not one._lease.alive and _now() < one._wakes_at <= lease._next_renewal_at:
                        one._lease = lease
                        return one._thread
                finally:
                    one._free.release()
        sleeping.append(one := cls(lease))
        return one._thread

    def _run(self) -> None:
        time.sleep(max(0.0, self._wakes_at - _now()))
        self._free.acquire()
        lease = self._lease
        del self._lease  # it would keep its client open
        lease._keep_alive()


class Lease(ownership.Untransferable):
    """A lease that a background thread renews until it is revoked or lost.

    If a renewal takes unusually long, further attempts start concurrently, each at the next address. A slow attempt
    still counts when it succeeds, and an attempt that hangs delays no other.
    """

    _in_foreground = False
    rejection: errors.TiercastError | None = None
    """Why the lease has been lost before its time, if a renewal has found that out."""

    def __init__(self, api: transport.Transport, ttl_s: float) -> None:
        runtimes.run(self._grant(api, ttl_s))

    @classmethod
    async def grant(cls, api: transport.Transport, ttl_s: float, *, in_foreground: bool = False) -> Self:
        """Create a lease through the runtime of `api`. With `in_foreground`, a failed revocation is repeated by the
        caller's thread or not at all, so that nothing is left to do when a command exits.
        """
        lease = cls.__new__(cls)
        lease._in_foreground = in_foreground
        await lease._grant(api, ttl_s)
        return lease

    async def _grant(self, api: transport.Transport, ttl_s: float) -> None:
        transactions.check_ttl(ttl_s)
        self._api = api.on(runtimes.BLOCKING)
        self._owner = ownership.Owner()
        self.ttl_s = ttl_s
        for _ in range(2):
            with contextlib.suppress(errors.NotFoundError):  # the response was delayed until the lease had expired
                await self._request_grant(api)
                break
        else:
            raise errors.TimedOutError(
                f"the coordinator needs longer to grant a lease than its TTL of {ttl_s:g} s",
                hint="try again, or choose a longer TTL",
            )
        self._ended = threading.Event()
        self._stops_renewing = threading.Event()
        """Ends the thread of the renewals. That thread would delay the revocation if it were woken before."""
        self._guarded: tuple[str, int] | None = None
        self._check_due = self._took_s = 0.0
        self._updating = threading.Lock()
        self._renewal: threading.Thread | None = None
        self._thread = _RenewalThread.assign(self)
        if self._thread is None:
            _LOG.warning(_NO_THREAD, self.id, ttl_s)
        elif threads.are_paused_between_requests():
            _LOG.warning(_PAUSED_THREAD, self.id, ttl_s)

    async def _request_grant(self, api: transport.Transport) -> None:
        self._until = _now() + self.ttl_s
        self.id = (await api.submit(f"{key_requests.KV}/leases", {"ttl_s": self.ttl_s})).as_(kv.Lease).lease
        if self._until - _now() < self.ttl_s / 2:  # the grant took long, so most of that time was not the lease's
            self._until = _now() + self.ttl_s
            await api.submit(f"{key_requests.KV}/leases/{self.id}/keepalive")

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the process that owns the lease."""
        return self._owner.is_inherited

    @property
    def alive(self) -> bool:
        """Whether the lease is guaranteed to still exist at the coordinator. Once this property is false, it never
        becomes true again. It is false in a forked child, which does not learn of renewals.
        """
        if self.is_inherited:
            return False
        if _now() >= self._until:
            self._ended.set()
        return not self._ended.is_set()

    @property
    def left_s(self) -> float:
        """The time until the lease may expire unless it is renewed. A suspension of the machine counts."""
        return max(0.0, self._until - _now())

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the lease is lost or revoked. Returns False if `timeout` seconds pass first."""
        deadline = math.inf if timeout is None else _now() + timeout
        while self.alive and _now() < deadline:
            self._ended.wait(min(deadline, self._until) - _now())
        return not self.alive

    def guard(self, key: str, revision: int) -> None:
        """Tie the lease to a key, so that the lease counts as lost once the key is deleted. The key is checked
        `RENEWALS` times per time to live. `revision` is the revision at which the key was created.
        """
        self._guarded, self._check_due = (key, revision), self._until - self.ttl_s + self.ttl_s / RENEWALS

    def revoke(self) -> None:
        """Delete the lease and its keys. If no coordinator responds, a thread keeps trying until the lease expires."""
        runtimes.run(self.end(runtimes.BLOCKING))

    async def end(self, runtime: runtimes.Runtime) -> None:
        """Revoke the lease through a runtime. If this attempt fails or is interrupted, a thread continues."""
        if self.is_inherited:
            return
        self._ended.set()
        try:
            failure = await self._request_revocation(runtime, 0)
        except BaseException as interruption:
            self._revoke_in_background(delays_exit=not isinstance(interruption, KeyboardInterrupt))
            raise
        finally:
            self._stops_renewing.set()
        threads.join_before_fork(self._thread)
        threads.join_before_fork(self._renewal)
        if failure is None:
            return
        has_no_time = self._in_foreground and runtimes.time_left_s(runtime) < math.inf
        if has_no_time or not transport.is_temporary(failure) or _now() >= self._until:
            self._give_up_revoking(failure.message)
        elif self._in_foreground:
            self._keep_revoking()
        else:
            self._revoke_in_background(delays_exit=True)

    async def _request_revocation(self, runtime: runtimes.Runtime, attempt: int) -> errors.TiercastError | None:
        """Make one attempt, and return its error unless the lease is gone."""
        api = self._api.on(runtime).once(min(self.ttl_s / RENEWALS / 2, polling.SLACK_S), skip=attempt)
        try:
            await api.submit(f"{key_requests.KV}/leases/{self.id}/revoke")
        except errors.TiercastError as error:
            return None if isinstance(error, errors.NotFoundError) else error
        return None

    def _revoke_in_background(self, *, delays_exit: bool) -> None:
        if self._in_foreground:
            self._give_up_revoking("the request was interrupted")
        elif threads.start(f"revocation {self.id}", self._keep_revoking, delays_exit=delays_exit) is None:
            self._give_up_revoking("no thread can be started for further attempts")

    def _keep_revoking(self) -> None:
        attempt, deadline = 1, self._until
        while (failure := runtimes.run(self._request_revocation(runtimes.BLOCKING, attempt))) is not None:
            if not threading.main_thread().is_alive():
                deadline = min(deadline, _now() + EXIT_S)
            if not transport.is_temporary(failure) or _now() >= deadline:
                self._give_up_revoking(failure.message)
                return
            if attempt == 1:
                _LOG.warning("cannot release %s yet: %s; retrying", self._describe(), failure.message)
            time.sleep(backoff.delay_s(attempt - 1, transport.PAUSE_S, REVOKE_PAUSE_MAX_S))
            if self.is_inherited:
                return
            attempt += 1

    def _give_up_revoking(self, reason: str) -> None:
        _LOG.warning("could not release %s, which stays until it expires: %s", self._describe(), reason)

    def _describe(self) -> str:
        return f"lease {self.id}" + ("" if self._guarded is None else f" of the key {self._guarded[0]}")

    def _keep_alive(self) -> None:
        attempts, next_attempt, until = 0, 0.0, self._until
        while self._sleep_until(max(self._next_renewal_at, next_attempt)):
            if self._until != until:  # an attempt has succeeded in the meantime
                attempts, until = 0, self._until
                continue
            self._renewal = threads.start(f"renewal {self.id}", functools.partial(self._renew, attempts))
            if self._renewal is None:
                self._renew(attempts)
            pause_s = max(self.ttl_s / ATTEMPTS, 2 * self._took_s)
            attempts, next_attempt = (
                attempts + 1,
                _now() + min(pause_s, self.ttl_s / RENEWALS / 2, FAILOVER_S),
            )

    def _sleep_until(self, deadline: float) -> bool:
        """Wait until a time, and return whether the lease is still alive."""
        while self.alive and _now() < deadline:
            self._stops_renewing.wait(min(deadline, self._until) - _now())
        return self.alive

    @property
    def _next_renewal_at(self) -> float:
        """The time of the next renewal. On a slow line, renewals take at most half of the time."""
        interval_s = max(SHORTEST_INTERVAL_S, self.ttl_s - FAILOVER_S, 2 * self._took_s)
        if self._api.channel is None:
            interval_s = min(interval_s, https.REPEATABLE_IDLE_S)  # only a connected client learns of a move of the API
        return self._until - self.ttl_s + min(interval_s, self.ttl_s / RENEWALS)

    def _renew(self, earlier_attempts: int) -> None:
        api, sent = self._api.once(self.ttl_s, skip=earlier_attempts), _now()
        try:
            api.post(f"{key_requests.KV}/leases/{self.id}/keepalive")
            if self.is_inherited:
                return
            with self._updating:
                if self.alive and sent + self.ttl_s > self._until:
                    self._until, self._took_s = sent + self.ttl_s, _now() - sent
            if self._guarded is not None and _now() >= self._check_due:
                if not exists(api, *self._guarded):
                    self._lose(errors.ConflictError("the lock's key was deleted"))
                self._check_due = sent + self.ttl_s / RENEWALS
        except _FINAL as error:
            self._lose(error)
        except errors.TiercastError:
            pass  # the next attempt is already planned

    def _lose(self, rejection: errors.TiercastError) -> None:
        self.rejection = self.rejection or rejection
        self._ended.set()
        self._stops_renewing.set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.revoke()


def exists(api: transport.Transport, key: str, revision: int) -> bool:
    """Return whether `key` still exists with the creation revision `revision`. A key that was deleted and created
    again does not count.
    """
    page = runtimes.run(api.send(key_requests.get("keys", {"key": key, "keys_only": True}))).as_(kv.Ranged)
    return any(item.create_revision == revision for item in page.items)


class Lock(ownership.Untransferable):
    """A distributed lock that clients acquire in the order in which they requested it. `tiercast kv lock` and
    `etcdctl lock` use the same locks. The lock is not reentrant. With a `limit` above 1, it is a semaphore.
    """

    _in_foreground = False  # see `Lease.grant`

    def __init__(
        self,
        api: transport.Transport,
        name: str,
        value: str | bytes,
        ttl_s: float,
        timeout: float | None,
        limit: int = 1,
    ) -> None:
        transactions.check_key(name)
        if type(limit) is not int or not 1 <= limit <= key_requests.MOST_HOLDERS:
            raise errors.UsageError(
                f"invalid limit of a semaphore: {limit!r} (must be an int from 1 to {key_requests.MOST_HOLDERS})"
            )
        if not name.strip("/"):
            raise errors.UsageError("the name of a lock must not be empty")
        self._api, self._name, self._value = api, name, value
        self._ttl_s, self._timeout, self._limit = ttl_s, timeout, limit
        self._lease: Lease | None = None
        self._is_acquired = False
        self._obstacle = ""
        self.key = ""
        self.revision = 0
        """A fencing token. Each holder of the lock gets a greater value than all earlier holders. The holders of a
        semaphore get different values, in the order of their requests.
        """

    @property
    def held(self) -> bool:
        """Whether this process holds the lock. If someone deletes the lock's key, this property becomes false only
        after about a third of the time to live.
        """
        return self._is_acquired and self._lease is not None and self._lease.alive

    @property
    def condition(self) -> transactions.Compare:
        """Return a condition for `Client.txn` that is true only while this client holds the lock."""
        return transactions.Compare(self.key, "create", "=", self.revision)

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the lock is lost or released. Returns False if `timeout` seconds pass first."""
        return self._lease is None or self._lease.wait_lost(timeout)

    def acquire(self, cancelled: threading.Event | None = None) -> None:
        """Wait for the lock. Raises `TimedOutError` after the timeout or once `cancelled` is set."""
        runtimes.run(self.enter(runtimes.BLOCKING, cancelled))

    async def enter(self, runtime: runtimes.Runtime, cancelled: threading.Event | None = None) -> None:
        """Acquire the lock through a runtime. An interrupted call leaves the lock's queue."""
        if self._lease is not None and not self._lease.is_inherited:
            raise errors.UsageError(
                f"this Lock object already holds or is waiting for the lock {self._name}",
                hint="release the lock before you acquire it again",
            )
        self._obstacle = ""
        limited = runtime if self._timeout is None else runtimes.Limited(runtime, time_limits.limit_s(self._timeout))
        try:
            await self._wait_in_queue(self._api.on(limited), cancelled)
        except BaseException:
            can_wait = self._in_foreground and self._timeout is None
            with contextlib.suppress(runtimes.Interrupted):  # a thread continues
                await self.leave(runtime if can_wait else runtimes.Limited(runtime, time_limits.LEAVE_S))
            raise
        self._is_acquired = True

    async def _wait_in_queue(self, api: transport.Transport, cancelled: threading.Event | None) -> None:
        deadline, hint = math.inf if self._timeout is None else _now() + self._timeout, ""
        try:
            while not await self._try_acquire(api, deadline):
                if _now() >= deadline or (cancelled is not None and cancelled.is_set()):
                    break
            else:
                return
        except (runtimes.Interrupted, errors.TiercastError) as error:
            is_rejection = isinstance(error, errors.TiercastError) and not transport.is_temporary(error)
            if is_rejection or runtimes.time_left_s(api.runtime) > 0:
                raise
            hint = "no coordinator has responded in time"
        kind = "lock" if self._limit == 1 else "semaphore"
        raise errors.TimedOutError(f"gave up waiting for the {kind} {self._name}", hint=self._obstacle or hint)

    async def _try_acquire(self, api: transport.Transport, deadline: float) -> bool:
        """Make one attempt to acquire the lock, and return whether it succeeded.

        If this client is not yet in the lock's queue, it joins the queue first. If other clients are ahead in the
        queue, wait briefly before returning False.
        """
        try:
            is_alone = (self._lease is None or not self._lease.alive) and await self._join(api)
            if (lease := self._lease) is None or is_alone:
                return lease is not None and lease.alive
            up_to_own, revision = await key_requests.read_queue(api.send, self._name, self.revision + 1)
            queued = [item for item in up_to_own if item.create_revision < self.revision]
            wait_s = min(self._ttl_s / RENEWALS, key_requests.POLL_S, max(0.0, deadline - _now()))
            is_turn = key_requests.is_turn(self._name, queued, self._limit)
            self._on_queue([] if is_turn else queued)
            if is_turn:
                if any((item.create_revision, item.lease) == (self.revision, lease.id) for item in up_to_own):
                    return lease.alive
                await self.leave(api.runtime)
            elif self._limit > 1:
                until = _now() + wait_s
                await key_requests.wait_for_permit(
                    api.send, self._name, self._limit, (queued, revision), lambda: until - _now()
                )
            else:
                is_first = await self._wait_at_coordinator(api, wait_s)
                if is_first is None:
                    await key_requests.wait_for_turn(api.send, queued, revision, wait_s)
                elif is_first:
                    return lease.alive
        except errors.TiercastError as error:
            self._on_error(error)
            if not transport.is_temporary(error) or _now() + transport.PAUSE_S >= deadline:
                raise
            await api.pause()
        return False

    def _on_error(self, error: errors.TiercastError) -> None:
        """Let a subclass see each failed attempt."""

    def _on_queue(self, ahead: list[kv.Item]) -> None:
        """Log other keys that block the lock, because a caller without a timeout would wait for ever in silence."""
        obstacle = key_requests.describe_obstacle(self._name, ahead)
        if obstacle and obstacle != self._obstacle:
            _LOG.warning("%s", obstacle)
        self._obstacle = obstacle

    async def _wait_at_coordinator(self, api: transport.Transport, wait_s: float) -> bool | None:
        """Let the coordinator wait in the queue, and return whether this client is now the first. Return None if there
        is no direct connection.
        """
        queue = key_requests.lock_queue_prefix(self._name)
        turn = kv.AwaitTurn(queue=queue, key=self.key, revision=self.revision, wait_s=wait_s)
        request = direct_requests.Request(frames.TURN, msgspec.json.encode(turn))
        try:
            answer = await api.call_directly(request, wait_s + polling.SLACK_S)
        except errors.UnknownOutcomeError:  # the key is still in the queue, and the caller reads the queue again
            return False
        except errors.TiercastError as error:
            raise transport.to_typed_error(error) from None
        return None if answer is None else answer.as_(kv.Turn).first

    async def _join(self, api: transport.Transport) -> bool:
        """Join the lock's queue, unless an outage outlasts the new lease. Return True if the queue was empty."""
        await self.leave(api.runtime)
        lease = await Lease.grant(api, self._ttl_s, in_foreground=self._in_foreground)
        self.key = key_requests.queue_key(self._name, lease.id, self._limit)
        try:
            request = transactions.request((), [transactions.Put(self.key, self._value, lease.id)], ())
            queue = key_requests.to_base64(key_requests.lock_queue_prefix(self._name).encode())
            operations = (*request.success, kv.Operation(op="get", key=queue, prefix=True, limit=1))
            request = msgspec.structs.replace(request, success=operations)
            done = (await api.submit(f"{key_requests.KV}/txn", request)).as_(kv.Done)
        except BaseException as error:
            with contextlib.suppress(runtimes.Interrupted):  # a thread continues
                await lease.end(api.runtime)
            if isinstance(error, errors.NotFoundError):
                return False
            raise
        self._lease, self.revision = lease, done.revision
        lease.guard(self.key, self.revision)
        found = [item.create_revision for one in done.responses if not one.more for item in one.items]
        return found == [self.revision] and not done.repeated

    def release(self) -> None:
        """Release the lock if this client holds it, or stop waiting for the lock otherwise."""
        runtimes.run(self.leave(runtimes.BLOCKING))

    async def leave(self, runtime: runtimes.Runtime, *, check_held: bool = False) -> None:
        """Release the lock through a runtime. With `check_held`, raises `ConflictError` if the lock had been lost."""
        was_lost = self._is_acquired and not self.held
        lease, self._lease, self._is_acquired = self._lease, None, False
        if lease is None or lease.is_inherited:
            return
        await lease.end(runtime)
        if was_lost and check_held:
            raise errors.ConflictError(
                f"the lock {self._name} was lost before the work was finished",
                hint="check the result of the work, because another process may have held the lock at the same time",
            )

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Release the lock. Raises `ConflictError` if it was lost while the block ran."""
        runtimes.run(self.leave(runtimes.BLOCKING, check_held=kind is None))
