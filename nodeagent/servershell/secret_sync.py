"""Fetches the secrets that a server's revisions need, stores them encrypted, and deletes those that are no longer
needed. `secret_needs` makes the decisions.

The server needs the secrets of every revision that it may have to run:

- the active revision,
- a prepared revision,
- the revision to which an unconfirmed revision reverts,
- the revision that the server keeps running until its maintenance window opens.
"""

import contextlib
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import anyio
import anyio.to_thread
import msgspec

from coordinator import errors, names
from coordinator.config import expansion, model, secret_references
from coordinator.hop import credentials, driver
from coordinator.host import logs, settings
from coordinator.propagation.parent import requests
from coordinator.propagation.protocol import effective, join_messages, objects
from coordinator.support import redaction
from coordinator.trust import secret_transfer
from nodeagent.servershell import core, events, secret_needs
from nodeagent.supervision import memory_directory, orphans, secret_cache

VERIFY_S = 60.0  # how soon a copy that was damaged or deleted on this server is fetched again
BODY_POLL_S = 0.5  # the body of a prepared revision arrives after its target, without a notification
WARN_AFTER = 5  # failed attempts, which take a few seconds

_LOG = logs.Log("servershell")

Ask = Callable[[str, bytes], Awaitable[tuple[str, bytes]]]
References = frozenset[secret_references.Reference]


class _LastGood(msgspec.Struct):
    """A role's last good parameters as stored on disk. The server keeps the secrets that they refer to, so that the
    role can fall back to them.
    """

    params: Mapping[str, Any]


class SecretSync:
    """Fetches and deletes the secrets of one server. Without TLS, as in some tests, it does nothing."""

    def __init__(
        self,
        layout: settings.Layout,
        env: driver.DriverEnv,
        machine: core.Shell,
        ask: Ask,
        feed: Callable[[events.Stocked], None],
    ) -> None:
        self._feed = feed
        self._layout, self._env, self._machine, self._ask = layout, env, machine, ask
        self._cache = secret_cache.Cache(layout.root)
        self._needs = secret_needs.Needs()
        self._by_document: dict[tuple[names.Digest, names.ServerName], References] = {}
        self._downloads: dict[str, secret_transfer.Download] = {}
        self._wake = anyio.Event()
        self._may_have_secrets = True
        self._lacks_body = False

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
        wanted = await self._wanted()
        longest_s = BODY_POLL_S if self._lacks_body else VERIFY_S if wanted else None
        if wanted is None or not (wanted or self._may_have_secrets):
            return longest_s
        stored, fallback = await anyio.to_thread.run_sync(self._inspect, wanted, self._role_names())
        self._may_have_secrets = bool(wanted or stored)
        if stored != self._machine.running.stock.get("secrets"):
            self._feed(events.Stocked("secrets", stored))
        actions = self._needs.decide(wanted, stored, fallback, self._env.clock.monotonic())
        for pin in actions.delete:
            await anyio.to_thread.run_sync(self._cache.remove, pin)
        if actions.delete:
            await anyio.to_thread.run_sync(self._remove_decrypted, self._role_names())
        pins = {reference.pin for reference in wanted}
        self._downloads = {pin: download for pin, download in self._downloads.items() if pin in pins}
        if actions.fetch is not None:
            await self._fetch(own, actions.fetch)
        if actions.deadline is None:
            return longest_s
        return min(max(0.0, actions.deadline - self._env.clock.monotonic()), longest_s or VERIFY_S)

    async def _wanted(self) -> References | None:
        """Return the secrets that the server needs, or None while it does not know its configuration."""
        admission, target = self._machine.admission, self._machine.intake.content.target
        if admission is not None and admission.state is not objects.AdmissionState.PLACED:
            return frozenset()
        if admission is None or target is None:
            return None
        by_document = {}
        pointers = (target.content.active, *effective.others(target.content))
        digests = {self._machine.running.content.digest, *(pointer.digest for pointer in pointers)}
        for digest in digests:
            key, body = (digest, admission.name), self._machine.intake.shelf.get(digest)
            if key in self._by_document:
                by_document[key] = self._by_document[key]
            elif body is not None and secret_references.may_be_in(body):
                expanded = self._machine.expanded
                if expanded is None or digest != self._machine.running.content.digest:
                    expanded = await anyio.to_thread.run_sync(_expand, body)
                by_document[key] = secret_references.of_server(expanded, admission.name)
            elif body is not None:
                by_document[key] = frozenset()
        self._by_document = by_document
        self._lacks_body = len(by_document) < len(digests)
        return frozenset().union(*by_document.values())

    def _role_names(self) -> frozenset[str]:
        admission, expanded = self._machine.admission, self._machine.expanded
        if admission is None or expanded is None or admission.state is not objects.AdmissionState.PLACED:
            return frozenset()
        return frozenset(
            placed.name for placed in expanded.by_server.get(admission.name, ()) if placed.enabled
        )

    def _inspect(self, wanted: References, role_names: frozenset[str]) -> tuple[frozenset[str], set[str]]:
        """Return two sets of secret versions. The first set holds the usable versions that are stored on this
        server. The second set holds the versions that the roles' last good parameters refer to.
        """
        stored = self._cache.pins() - {
            wanted_secret.pin for wanted_secret in wanted if self._cache.read(wanted_secret.pin) is None
        }
        fallback: set[str] = set()
        for path in self._layout.nodes.glob("*/last-good/*.json") if stored else ():
            if path.stem in role_names:
                with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):
                    params = msgspec.json.decode(path.read_bytes(), type=_LastGood).params
                    fallback.update(reference.pin for reference in secret_references.of_params(params))
        return stored, fallback

    def _remove_decrypted(self, role_names: frozenset[str]) -> None:
        """Delete the decrypted secrets of roles that no longer run on this server. Such files remain if a worker
        process was killed.
        """
        root = self._layout.root
        for name in memory_directory.roles(root) - role_names:
            if not any(orphans.find(node, name) for node in self._layout.nodes.iterdir()):
                memory_directory.remove(root, name)

    async def _fetch(self, own: credentials.Credentials, reference: secret_references.Reference) -> None:
        """Request one chunk of a secret, and store the secret if it is now complete."""
        download = self._downloads.setdefault(reference.pin, secret_transfer.Download(*reference))
        identity = own.identity
        request = msgspec.msgpack.encode(join_messages.Carried("", download.request(identity)))
        code, response = await self._ask(requests.SECRET, request)
        try:
            if code:
                raise errors.UnreachableError(f"the coordinator did not deliver the secret ({code})")
            payload = download.take(identity, response)
            if payload is not None:
                await anyio.to_thread.run_sync(self._cache.write, reference.pin, payload)
                _LOG.info("secret received", name=reference.name, version=reference.version)
        except (OSError, errors.TiercastError) as problem:
            jitter, now = self._env.random.uniform(0.5, 1.0), self._env.clock.monotonic()
            if self._needs.failed(reference.pin, jitter, now) == WARN_AFTER:
                reason = redaction.reason(problem)
                _LOG.warning(
                    "cannot fetch a secret, and will keep trying", name=reference.name, reason=reason
                )


def _expand(body: bytes) -> expansion.Expanded:
    return expansion.expand(model.decode(body))
