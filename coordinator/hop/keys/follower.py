"""Keeps a replica of the published keys current by following one parent at a time. `keys.receiver` makes the
decisions.
"""

import itertools
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import anyio
import msgspec

from coordinator import errors, limits, names
from coordinator.hop import driver, store_stream
from coordinator.hop.keys import replica
from coordinator.host import logs
from coordinator.propagation import mirror
from coordinator.propagation.keys import messages, receiver
from coordinator.support import backoff, redaction
from coordinator.trust import signing

SERVICE: Final = store_stream.Service(messages.PREFACE, 4 * limits.STORE_VALUE_BYTES, 20.0)
RETRY_FIRST_S, RETRY_LIMIT_S = 0.1, 3.0
RECONSIDER_S = 30.0  # how long a child stays with the coordinator, or with a relay that has no fresh keys

_LOG = logs.Log("keys")

Address = tuple[str, int]


class Route(msgspec.Struct, frozen=True):
    """Where a process can currently get its site's keys."""

    admission: mirror.SignedAdmission
    trust: Callable[[], signing.TrustBody]
    preferred: Sequence[Address]
    fallback: Sequence[Address] = ()


class Follower:
    """The connection of one relay or server to its parent."""

    def __init__(
        self,
        copy: replica.Replica,
        ground: driver.DriverEnv,
        cluster: names.ClusterId,
        servers: Callable[[], Mapping[names.ServerName, messages.Stored]] | None = None,
    ) -> None:
        """Create a follower. A relay passes `servers`, a function that returns the revision that each of its
        servers has stored.
        """
        self._copy, self._ground, self._cluster, self._servers = copy, ground, cluster, servers
        self._route: Route | None = None
        self._keyring: signing.Keyring | None = None
        self._is_configured = False
        self._scope = anyio.CancelScope()
        self._receiver = receiver.Receiver(None)
        self._failures = 0
        self._problem = ""
        self.is_connected = False

    def follow(self, route: Route | None) -> None:
        """Set the parents to follow. If `route` is None, the document publishes no keys, and the local copy is
        removed.
        """
        old, self._route = self._route, route
        if not self._is_configured or _places(old) != _places(route):
            self._scope.cancel()
        self._is_configured = True

    async def run(self) -> None:
        """Run until cancelled."""
        await self._copy.load()
        self._receiver = receiver.Receiver(self._copy.current)
        while True:
            with anyio.CancelScope() as self._scope:
                if self._route is not None:
                    await self._search(self._route)
                elif self._is_configured:
                    await self._clear()
                await anyio.sleep_forever()

    async def adopt(self, whole_update: bytes, created: float) -> bool:
        """Adopt the keys from a bundle, unless the local copy is newer. Return False if no keys are expected yet.

        Raises `SignatureError`, `ProtocolError` or `OSError`.
        """
        route, clock = self._route, self._ground.clock
        if route is None or not self._copy.loaded.is_set():
            return False
        update = msgspec.structs.replace(
            messages.UPDATE.decode(whole_update), age_s=max(0.0, clock.wall() - created)
        )
        keyring = signing.Keyring(self._cluster, route.trust())
        new = receiver.Receiver(None).take(update, keyring, route.admission.content.site, clock.monotonic())
        if new is not None and new.head.position > self._receiver.position:
            self._receiver = receiver.Receiver(new)
            self._scope.cancel()  # a parent must learn what the copy now has
            await self._copy.accept(new)
        return True

    async def _clear(self) -> None:
        self._receiver = receiver.Receiver(None)
        try:
            await self._copy.clear()
        except OSError as error:
            _LOG.warning(
                "cannot remove the keys that are no longer published", reason=redaction.reason(error)
            )

    async def _search(self, route: Route) -> None:
        for attempt in itertools.count():
            first = attempt % max(1, len(route.preferred))
            for address in (*route.preferred[first:], *route.preferred[:first], *route.fallback):
                try:
                    await self._session(address, route)
                    break
                except (errors.TiercastError, OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
                    self._report(error)
            delay_s = backoff.delay_s(self._failures, RETRY_FIRST_S, RETRY_LIMIT_S)
            self._failures += 1
            await anyio.sleep(self._ground.random.uniform(delay_s / 2, delay_s))

    def _report(self, error: Exception) -> None:
        """Log the first failure of an outage. After that, log a failure only if its reason is new and is not a
        connectivity error.
        """
        reason = redaction.reason(error)
        if not self._problem or (reason != self._problem and not isinstance(error, errors.UnreachableError)):
            _LOG.warning("cannot update the published keys", reason=reason)
            self._problem = reason

    async def _session(self, address: Address, route: Route) -> None:
        """Receive updates from one parent, and return when it is time to try a better parent."""
        assert self._ground.own is not None
        assert self._route is not None
        stream = await store_stream.dial(*address, self._ground.own, self._ground.local_address, SERVICE)
        clock = self._ground.clock
        try:
            hello = self._receiver.hello(self._route.admission.raw, is_relay=self._servers is not None)
            await stream.send(msgspec.msgpack.encode(hello))
            reconsider_at = clock.monotonic() + RECONSIDER_S
            while True:
                update = messages.UPDATE.decode(await stream.receive())
                await stream.send(msgspec.msgpack.encode(await self._take(update, route)))
                self.is_connected = True
                is_complete = bool(update.head) or not update.patches
                if is_complete and clock.monotonic() > reconsider_at and self._may_improve(address, route):
                    return
        finally:
            self.is_connected = False
            stream.close()

    async def _take(self, update: messages.Update, route: Route) -> messages.Ack:
        if update.refusal:
            raise errors.UnreachableError(f"the parent denied the connection: {update.refusal[:200]}")
        trust, now = route.trust(), self._ground.clock.monotonic()
        if self._keyring is None or self._keyring.body is not trust:
            self._keyring = signing.Keyring(self._cluster, trust)
        new = self._receiver.take(update, self._keyring, route.admission.content.site, now)
        if new is not None:
            await self._copy.accept(new)
            self._receiver.current = new
            self._failures, self._problem = 0, ""
        servers = self._servers() if update.wants_servers and self._servers is not None else {}
        return messages.Ack(self._receiver.position[:2], servers)

    def _may_improve(self, address: Address, route: Route) -> bool:
        if address not in route.preferred:
            return bool(route.preferred)
        current = self._copy.current
        is_stale = current is None or current.age_s(self._ground.clock.monotonic()) > RECONSIDER_S
        return is_stale and len(route.preferred) > 1


def _places(route: Route | None) -> object:
    return route and (route.admission.content.site, route.preferred, route.fallback)
