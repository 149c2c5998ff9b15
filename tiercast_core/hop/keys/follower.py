"""Keeps a local copy of the published keys up to date by receiving updates from one parent at a time. This module
does the I/O, and `keys.receiver` applies and verifies the updates.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

import anyio
import msgspec

from tiercast import errors
from tiercast.common import backoff, redaction
from tiercast_core import names
from tiercast_core.hop import driver, streams
from tiercast_core.hop.keys import connection, replica
from tiercast_core.host import logs, ticks
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import parent_search
from tiercast_core.propagation.keys import messages, receiver
from tiercast_core.trust import signing

RETRY_FIRST_S, RETRY_LIMIT_S = 0.1, 3.0
# The first connection to the coordinator is kept briefly, because the relay is usually just restarting.
RETURN_FIRST_S = 1.0
RECONSIDER_S = 40.0
"""The longest time that a child waits before it tries a better parent. This applies while the parent is not the first
choice, or has published keys that are out of date.

The time exceeds the longest `heartbeat` interval that a site can have.
"""
PARENT_CHECK_S = 2.0  # how soon the connection follows the configuration's connection to another parent

_LOG = logs.Log("keys")
_FAILURES = (errors.TiercastError, OSError, msgspec.DecodeError)

Address = streams.Address


class KeySources(msgspec.Struct, frozen=True):
    """The parents from which a process can currently get its site's published keys. A route also holds the data
    that is needed to authenticate to those parents and to verify their updates.
    """

    admission: mirror.SignedAdmission
    trust: Callable[[], signing.TrustBody]
    parents: Callable[[], parent_search.StreamSources]


class Follower:
    """Receives updates of the published keys for one site relay or server, over a connection to its parent."""

    def __init__(
        self,
        copy: replica.Replica,
        ground: driver.DriverEnv,
        cluster: names.ClusterId,
        servers: Callable[[], Awaitable[messages.Ack]] | None = None,
    ) -> None:
        """Create a follower that keeps `copy`, the local replica of the published keys, up to date.

        A site relay also passes the function `servers`. It reports which revision each of the relay's
        children has stored.
        """
        self._copy, self._env, self._cluster, self._servers = copy, ground, cluster, servers
        self._route: KeySources | None = None
        self._keyring: signing.Keyring | None = None
        self._is_configured = False
        self._scope = anyio.CancelScope()
        self._receiver = receiver.Receiver(None)
        self._failures = self._fallbacks = 0
        self._problem = ""

    def follow(self, route: KeySources | None) -> None:
        """Set the parents from which to receive the published keys. If `route` is None, the document publishes no
        keys, and the local copy is removed.
        """
        old, self._route = self._route, route
        if not self._is_configured or _route_key(old) != _route_key(route):
            self._scope.cancel()
        self._is_configured = True

    async def run(self) -> None:
        """Keep receiving updates from a parent, and reconnect when necessary, until the task is cancelled."""
        await self._copy.load()
        self._receiver = receiver.Receiver(self._copy.verified)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._copy.run_writer)
            await self._follow_routes()

    async def _follow_routes(self) -> None:
        while True:
            with anyio.CancelScope() as self._scope:
                if self._route is not None:
                    await self._cycle_through_parents(self._route)
                elif self._is_configured:
                    self._receiver = receiver.Receiver(None)
                    self._copy.offer(None)
                await anyio.sleep_forever()

    async def adopt(self, whole_update: bytes, created: float) -> bool:
        """Store the published keys from an imported bundle, unless the local copy is newer. `created` is the
        bundle's creation time.

        Return False if this process is not ready to receive published keys yet. Raises `SignatureError` or
        `ProtocolError` if the keys are invalid, and `OSError` if they cannot be stored.
        """
        route, clock = self._route, self._env.clock
        if route is None or not self._copy.loaded.is_set():
            return False
        update = msgspec.structs.replace(messages.UPDATE.decode(whole_update), age_s=max(0.0, clock.wall() - created))
        keyring = signing.Keyring(self._cluster, route.trust())
        new = receiver.Receiver(None).apply_update(update, keyring, route.admission.content.site, clock.monotonic())
        if new is not None and new.head.position > self._receiver.position:
            self._receiver = receiver.Receiver(new)
            self._scope.cancel()  # a parent must learn what the copy now has
            self._copy.offer(new)
        await self._copy.store()
        return True

    async def _cycle_through_parents(self, route: KeySources) -> None:
        order, first = route.parents(), 0
        while True:
            preferred = (*order.preferred[first:], *order.preferred[:first])
            for rank, address in enumerate((*preferred, *order.fallback)):
                try:
                    await self._session(address, route, order, is_fallback=rank > 0)
                except _FAILURES as error:
                    self._report(error)
                    if route.parents() == order:
                        continue
                else:
                    first = first if rank else (first + 1) % len(preferred)
                break
            if route.parents() != order:
                order, first, self._failures, self._fallbacks = route.parents(), 0, 0, 0
            delay_s = backoff.delay_s(self._failures, RETRY_FIRST_S, RETRY_LIMIT_S)
            self._failures += 1
            await anyio.sleep(self._env.random.uniform(delay_s / 2, delay_s))

    def _report(self, error: Exception) -> None:
        """Log a failure to update the published keys. The first failure of an outage is always logged. A later
        failure is logged only if it has a new reason and is not a connectivity error.
        """
        reason = redaction.reason(error)
        if not self._problem or (reason != self._problem and not isinstance(error, errors.UnreachableError)):
            _LOG.warning("cannot update the published keys", reason=reason)
            self._problem = reason

    async def _session(
        self, address: Address, route: KeySources, order: parent_search.StreamSources, *, is_fallback: bool
    ) -> None:
        """Receive updates of the published keys from one parent, and return when it is time to try another parent."""
        assert self._env.own is not None
        assert self._route is not None
        clock, scope = self._env.clock, self._scope
        questions: asyncio.Queue[messages.Update | Exception] = asyncio.Queue()

        def take(message: bytes) -> None:
            try:
                if not scope.cancel_called:
                    update = self._handle_update(message, route)
                    line.pause_s = update.pause_s
                    if update.wants_ack:
                        questions.put_nowait(update)
            except _FAILURES as error:
                questions.put_nowait(error)
                line.transport.abort()
            if questions.qsize() > 1:  # the parent did not wait for an ack
                line.transport.abort()

        line = connection.Connection(take)
        line.on_lost = lambda: questions.put_nowait(
            errors.UnreachableError("the connection for published keys was lost")
        )
        await line.dial(address, self._env.own, self._env.local_address)
        try:
            hello = self._receiver.hello(self._route.admission.raw, is_relay=self._servers is not None)
            line.send(msgspec.msgpack.encode(hello))
            reconsider_at = clock.monotonic() + self._parent_retention_s(is_fallback=is_fallback)

            def is_chosen() -> bool:
                return _is_still_chosen(address, order, route.parents())

            while is_chosen():
                update = await _next_ack_request(line, questions, is_chosen)
                if update is None:
                    continue
                line.send(msgspec.msgpack.encode(await self._ack(update)))
                is_complete = bool(update.head) or not update.patches
                if (
                    is_complete
                    and clock.monotonic() > reconsider_at
                    and (is_fallback or (len(order.preferred) > 1 and self._is_stale))
                ):
                    return
        finally:
            line.transport.abort()

    def _handle_update(self, message: bytes, route: KeySources) -> messages.Update:
        """Decode and verify an update from the parent, and return it. If the update completes a snapshot of the
        published keys, pass the snapshot to the local replica.
        """
        update = messages.UPDATE.decode(message)
        if update.refusal:
            raise errors.UnreachableError(
                f"the parent denied the connection for published keys: {update.refusal[:200]}"
            )
        trust, now = route.trust(), self._env.clock.monotonic()
        if self._keyring is None or self._keyring.body is not trust:
            self._keyring = signing.Keyring(self._cluster, trust)
        new = self._receiver.apply_update(update, self._keyring, route.admission.content.site, now)
        if new is not None:
            self._receiver.current = new
            self._failures, self._problem = 0, ""
            self._copy.offer(new)
        return update

    async def _ack(self, update: messages.Update) -> messages.Ack:
        """Return an ack that tells the parent which revision of the published keys is on disk. If a client may be
        waiting for this confirmation, write the newest snapshot to disk first.
        """
        if (self._servers is None or update.wants_servers) and not self._copy.problem:
            with contextlib.suppress(OSError):  # the ack then reports the older revision
                await self._copy.store()
        below = await self._servers() if update.wants_servers and self._servers else messages.Ack((0, 0))
        return msgspec.structs.replace(
            below, stored=(0, 0) if self._copy.current is None else self._copy.current.stored
        )

    def _parent_retention_s(self, *, is_fallback: bool) -> float:
        """Return how long to keep a new connection before trying a preferable parent.

        If the parent is only a fallback (`is_fallback`), the time starts short and grows with each consecutive
        fallback connection. Call this method once per connection, because it counts the connections.
        """
        self._fallbacks = self._fallbacks + 1 if is_fallback else 0
        return backoff.delay_s(self._fallbacks - 1, RETURN_FIRST_S, RECONSIDER_S) if is_fallback else RECONSIDER_S

    @property
    def _is_stale(self) -> bool:
        current = self._copy.verified
        return current is None or current.age_s(self._env.clock.monotonic()) > RECONSIDER_S


def _is_still_chosen(address: Address, before: parent_search.StreamSources, now: parent_search.StreamSources) -> bool:
    """Return whether a connection to `address`, which was chosen from the parents `before`, should stay open."""
    return now == before or now.preferred[:1] == (address,)


async def _next_ack_request(
    line: connection.Connection,
    questions: asyncio.Queue[messages.Update | Exception],
    is_chosen: Callable[[], bool],
) -> messages.Update | None:
    """Wait for the next update in which the parent asks for an ack, and return that update. Return None if the parent
    falls silent or is no longer the chosen one. If the connection fails first, raise the error that ended it.
    """
    if line.patience_s <= 0 and questions.empty():
        raise errors.UnreachableError("the connection for published keys was lost: the parent has stopped responding")
    scope, question = anyio.CancelScope(), None
    with (
        ticks.poll_in_background(lambda: line.patience_s <= 0 or not is_chosen(), PARENT_CHECK_S, scope.cancel),
        scope,
    ):
        question = await questions.get()
    if isinstance(question, Exception):
        raise question
    return question


def _route_key(route: KeySources | None) -> object:
    return route and route.admission.content.site
