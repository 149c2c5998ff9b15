"""Fetches the secrets that a server's revisions need, stores them encrypted, and deletes those that are no longer
needed. `propagation.needs` names those secrets, and `secret_needs` decides when to fetch and delete them.
"""

from collections.abc import Awaitable, Callable

import anyio
import anyio.to_thread
import msgspec

from nodeagent.servershell import core, events
from nodeagent.servershell.downloads import secret_needs, server_needs
from nodeagent.supervision import memory_directory, orphans, secret_cache
from tiercast import errors
from tiercast.common import redaction, settings
from tiercast_core.document import secret_references
from tiercast_core.hop import credentials, driver
from tiercast_core.host import logs
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import join_messages
from tiercast_core.trust import secret_transfer

VERIFY_S = 60.0  # how soon a copy that was damaged or deleted on this server is fetched again
BODY_POLL_S = 0.5  # the body of a prepared revision arrives after its target, without a notification
WARN_AFTER = 5  # failed attempts, which take a few seconds

_LOG = logs.Log("servershell")

Ask = Callable[[str, bytes], Awaitable[tuple[str, bytes]]]
References = frozenset[secret_references.Reference]


class SecretSync:
    """Fetches and deletes the secrets of one server. Without TLS, as in some tests, it does nothing."""

    def __init__(
        self,
        layout: settings.ServerDirectoryLayout,
        env: driver.DriverEnv,
        machine: core.Shell,
        tracker: server_needs.Tracker,
        ask: Ask,
        feed: Callable[[events.StoredItemsChanged], None],
    ) -> None:
        self._feed = feed
        self._layout, self._env, self._machine, self._ask = layout, env, machine, ask
        self._cache = secret_cache.Cache(layout.root)
        self._needs = secret_needs.SecretFetchPlanner()
        self._tracker = tracker
        self._downloads: dict[str, secret_transfer.Download] = {}
        self._wake = anyio.Event()
        self._may_have_secrets = True

    def notify(self) -> None:
        """Wake the task that fetches secrets, because the server's revisions may have changed."""
        self._wake.set()

    async def run(self) -> None:
        """Fetch the needed secrets and delete the unneeded ones until the task is cancelled."""
        own = self._env.own
        while isinstance(own, credentials.Credentials):
            self._wake = anyio.Event()
            try:
                delay_s = await self._step(own)
            except (OSError, errors.TiercastError) as problem:
                _LOG.warning("cannot update the server's secrets", reason=redaction.reason(problem))
                delay_s = secret_needs.RETRY_MAX_S
            with anyio.move_on_after(delay_s):
                await self._wake.wait()

    async def _step(self, own: credentials.Credentials) -> float | None:
        """Delete the unneeded secrets, and request the next missing secret. Return the number of seconds until the
        next step, or None to wait for a notification.
        """
        needed = await self._tracker.current(with_fallbacks=False)
        if needed is None:
            return None
        wanted = needed.secrets
        longest_s = BODY_POLL_S if needed.lacks_document else VERIFY_S if wanted else None
        if not self._may_have_secrets and not wanted:
            return longest_s
        stored = await anyio.to_thread.run_sync(self._stored, wanted)
        self._may_have_secrets = bool(wanted or stored)
        if stored != self._machine.running.stock.get("secrets"):
            self._feed(events.StoredItemsChanged("secrets", stored))
        pins = {reference.pin for reference in wanted}
        if stored - pins:  # a secret may only be deleted if no fallback uses it
            needed = await self._tracker.current(with_fallbacks=True)
            if needed is None or needed.secrets != wanted:
                return 0.0
        actions = self._needs.decide(wanted, stored, needed.kept, self._env.clock.monotonic())
        for pin in actions.delete:
            await anyio.to_thread.run_sync(self._cache.remove, pin)
        if actions.delete:
            await anyio.to_thread.run_sync(self._remove_decrypted, self._tracker.roles)
        self._downloads = {pin: download for pin, download in self._downloads.items() if pin in pins}
        if actions.fetch is not None:
            await self._fetch(own, actions.fetch)
        if actions.deadline is None:
            return longest_s
        return min(max(0.0, actions.deadline - self._env.clock.monotonic()), longest_s or VERIFY_S)

    def _stored(self, wanted: References) -> frozenset[str]:
        """Return the usable secret versions that are stored on this server."""
        return self._cache.pins() - {secret.pin for secret in wanted if self._cache.read(secret.pin) is None}

    def _remove_decrypted(self, role_names: frozenset[str]) -> None:
        """Delete the decrypted secrets of roles that no longer run on this server. Such files remain if a worker
        process was killed.
        """
        root = self._layout.root
        for name in memory_directory.roles(root) - role_names:
            if not any(orphans.find_processes(node, name) for node in self._layout.nodes.iterdir()):
                memory_directory.remove_role_secrets(root, name)

    async def _fetch(self, own: credentials.Credentials, reference: secret_references.Reference) -> None:
        """Request one chunk of a secret, and store the secret if it is now complete."""
        download = self._downloads.setdefault(reference.pin, secret_transfer.Download(*reference))
        identity = own.identity
        request = msgspec.msgpack.encode(
            join_messages.RelayedRequest("", download.request(identity), self._machine.me.claim())
        )
        code, response = await self._ask(requests.SECRET, request)
        try:
            if code:
                raise errors.UnreachableError(f"the coordinator did not deliver the secret ({code})")
            payload = download.handle_response(identity, response)
            if payload is not None:
                await anyio.to_thread.run_sync(self._cache.write, reference.pin, payload)
                _LOG.info("secret received", name=reference.name, version=reference.version)
        except (OSError, errors.TiercastError) as problem:
            jitter, now = self._env.random.uniform(0.5, 1.0), self._env.clock.monotonic()
            if self._needs.record_failure(reference.pin, jitter, now) == WARN_AFTER:
                reason = redaction.reason(problem)
                _LOG.warning("cannot fetch a secret, and will keep trying", name=reference.name, reason=reason)
