"""Renews the server's certificate at half of its lifetime, when the CA changes, and on request.

The request travels to the coordinator through the server's current parent. Until the response arrives, the server
keeps using its current certificate, even if that certificate has expired.

Invariants:

- A new key is stored durably before the request for it is sent, and a new certificate is stored durably before it
  is used. The disk therefore always holds an identity that the system accepts.
- Every part of a response is verified against the CAs and signing keys that the server already trusts.
"""

import functools
from collections.abc import Awaitable, Callable

import anyio
import anyio.to_thread
import msgspec

from nodeagent.servershell import core
from nodeagent.servershell.monitoring import status
from tiercast import errors
from tiercast.common import backoff, redaction, settings
from tiercast_core.hop import credentials, driver
from tiercast_core.host import disk, logs, ticks
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import join_messages
from tiercast_core.trust import authority, certificate_renewal, certificates, signing

POLL_INTERVAL_S = 1.0  # while a renewal is due
IDLE_POLL_FACTOR = 4  # otherwise only the clocks can change without a notification
SKEW_S = 300.0  # as at a join; reported in steps, so that a drift does not cause an ack every second
SPREAD_S = 5.0  # so that a thousand servers that learn of another CA do not send requests at once
AGAIN_MIN_S, AGAIN_MAX_S = 2.0, 60.0
SAYS_AFTER_S = 5.0  # with a new key in use: until then the roles of this server use the old one too
SETTLED_S = 3600.0  # limits the requests of a server with a wrong clock

_LOG = logs.Log("servershell")


Ask = Callable[[str, bytes], Awaitable[tuple[str, bytes]]]
"""Sends an operation and its data to the coordinator, and returns the code and the data of the response. The code
is empty on success.
"""


class Renewer:
    """Renews the server's certificate in the background. If the server runs without TLS, as in tests, nothing is
    renewed.
    """

    def __init__(
        self,
        layout: settings.ServerDirectoryLayout,
        ground: driver.DriverEnv,
        machine: core.Shell,
        used: driver.Driver,
        ask: Ask,
    ) -> None:
        self._root = disk.DirectoryDisk(layout.root)
        self._env = ground
        self._machine = machine
        self._driver = used
        self._own = ground.own if isinstance(ground.own, credentials.Credentials) else None
        self._ask = ask
        self._wake = anyio.Event()
        self._shown = status.CertificateInfo()
        self._is_requested = (
            self._root.read(authority.NEXT_KEY_FILE) is not None
        )  # an earlier process began the renewal
        self._new_key = False
        self._due_at: float | None = None
        self._settled_until = 0.0
        self._says_from = 0.0
        self._last_renewal_ca = b""
        """The newest trusted CA at the time of the last renewal. If the coordinator lacks that CA's key, it issues
        the certificate under another CA, and this field keeps the server from renewing again and again.
        """
        self._notified_of: object = None
        self._parsed: tuple[authority.Identity, float, float, str] | None = None
        self._failures = 0
        self._last_warning = ""
        if self._own is not None:
            trust = machine.content.trust.content
            self._own.trust(trust.roots, trust.revoked)
            machine.set_certificate_info(
                self._certificate_details(self._own), ground.clock.monotonic()
            )  # so that the first ack contains it

    def renew_now(self, *, new_key: bool) -> None:
        """Renew the certificate now instead of at half of its lifetime. If `new_key` is set, replace the private
        key too.
        """
        self._is_requested, self._due_at = True, None
        self._new_key = self._new_key or new_key
        self._wake.set()

    def notify(self) -> None:
        """Check the certificate now if the trust bundle or the server's membership record has changed."""
        current = self._machine.content.trust.raw, self._machine.admission
        if current != self._notified_of:
            self._notified_of = current
            self._wake.set()

    async def run(self) -> None:
        """Renew the certificate whenever a renewal is due, until the task is cancelled."""
        while self._own is not None:
            self._apply_credentials(self._own)
            now = self._env.clock.monotonic()
            if not self._is_due(self._own):
                self._due_at = None
            elif self._due_at is None:
                spread = 0.0 if self._is_requested else self._env.random.uniform(0.0, SPREAD_S)
                self._due_at = now + spread
            elif now >= self._due_at:
                await self._try_renewal(self._own)
                continue
            self._wake = anyio.Event()
            if self._due_at is None:
                await ticks.poll_until(
                    functools.partial(self._needs_attention, self._own),
                    IDLE_POLL_FACTOR * POLL_INTERVAL_S,
                    self._wake,
                )
            else:
                await ticks.wait(self._wake, 0.0 if now >= self._due_at else POLL_INTERVAL_S)

    # --- when to renew ------------------------------------------------------------------------------------------------

    def _needs_attention(self, own: credentials.Credentials) -> bool:
        return self._is_due(own) or self._certificate_details(own) != self._shown

    def _apply_credentials(self, own: credentials.Credentials) -> None:
        """Apply the current trusted CAs and revocations to new TLS handshakes, and update the certificate details
        in the server's status.
        """
        trust = self._machine.content.trust.content
        own.trust(trust.roots, trust.revoked)
        self._shown = self._certificate_details(own)
        self._driver.act(self._machine.set_certificate_info(self._shown, self._env.clock.monotonic()))

    def _certificate_details(self, own: credentials.Credentials) -> status.CertificateInfo:
        identity, wall = own.identity, self._env.clock.wall()
        _begins, until, public = self._parse(identity)
        ahead_s = self._machine.subscriber.freshness.ahead_s(wall, self._env.clock.monotonic())
        minutes = round(ahead_s / SKEW_S) * round(SKEW_S / 60)
        return status.CertificateInfo(signing.ca_short_id(identity.ca_pem), public, until, until < wall, minutes)

    def _parse(self, identity: authority.Identity) -> tuple[float, float, str]:
        """Return the start and the end of the certificate's validity, and the public key."""
        if self._parsed is None or self._parsed[0] is not identity:
            begins, ends = certificates.validity(identity.cert_pem)
            self._parsed = identity, begins, ends, certificates.public_pem(identity.key_pem).decode()
        return self._parsed[1:]

    def _is_due(self, own: credentials.Credentials) -> bool:
        roots, membership = self._machine.content.trust.content.roots, self._machine.admission
        has_newer_ca = bool(roots) and roots[-1].strip() != own.identity.ca_pem.strip()
        if self._is_requested or (has_newer_ca and roots[-1] != self._last_renewal_ca):
            return True
        if membership is not None and membership.former and self._env.clock.monotonic() >= self._says_from:
            return True  # the cluster waits for a report that the new key is used
        begins, ends, _public = self._parse(own.identity)
        is_past_half = self._env.clock.wall() > (begins + ends) / 2
        return is_past_half and self._env.clock.monotonic() >= self._settled_until

    # --- renewal ------------------------------------------------------------------------------------------------------

    async def _try_renewal(self, own: credentials.Credentials) -> None:
        try:
            await self._renew_once(own)
        except (errors.TiercastError, OSError) as problem:
            self._failures += 1
            # One failure is expected, because reporting a new key closes the connections of the old key.
            if self._failures > 1 and redaction.reason(problem) != self._last_warning:
                self._last_warning = redaction.reason(problem)
                _LOG.warning("could not renew the server's certificate yet", reason=self._last_warning)
            longest_s = backoff.delay_s(self._failures, AGAIN_MIN_S, AGAIN_MAX_S)
            pause = self._env.random.uniform(AGAIN_MIN_S, longest_s)
            self._due_at = self._env.clock.monotonic() + pause
            self._wake = anyio.Event()
            with anyio.move_on_after(min(pause, POLL_INTERVAL_S)):
                await self._wake.wait()
            return
        self._is_requested, self._due_at, self._last_warning = False, None, ""
        self._failures = 0
        self._settled_until = self._env.clock.monotonic() + SETTLED_S

    async def _renew_once(self, own: credentials.Credentials) -> None:
        """Make one attempt to renew the certificate. Raises `TiercastError` or `OSError`, in which case nothing
        has changed except that a new key may have been stored.
        """
        old = own.identity
        key = await anyio.to_thread.run_sync(self._key, old)
        same_key = key == old.key_pem
        request = certificate_renewal.request(old.cluster, old.server_id, old.key_pem, key, uses=same_key)
        answer = await self._send_request(request)
        identity = self._verify_response(answer, old, key)
        now = self._env.clock.monotonic()
        self._driver.act(self._machine.accept_objects((answer.trust, answer.admission), now))
        await anyio.to_thread.run_sync(self._save_identity, identity)
        reconnect = own.is_expired or old.ca_pem != identity.ca_pem
        own.renew(identity)
        if reconnect:  # few permissions left, or soon none: each server at its own time, before the old CA is removed
            self._driver.act(self._machine.redial(now))
        self._last_renewal_ca = next(reversed(self._machine.content.trust.content.roots), b"")
        self._new_key = False
        self._says_from = now + (0.0 if same_key else SAYS_AFTER_S)
        until = certificates.validity(identity.cert_pem)[1]
        _LOG.info(
            "identity renewed",
            new_key=not same_key,
            until=int(until),
            ca=signing.ca_short_id(identity.ca_pem),
        )

    def _key(self, old: authority.Identity) -> bytes:
        """Return the private key for the next certificate. If a new key was requested, create the key and store it
        durably first. Otherwise return the current key.
        """
        next_key = self._root.read(authority.NEXT_KEY_FILE)
        if next_key is None and self._new_key:
            next_key = certificates.new_key()
            self._root.write(authority.NEXT_KEY_FILE, next_key)
        return old.key_pem if next_key is None else next_key

    def _save_identity(self, identity: authority.Identity) -> None:
        identity.replace(self._root)
        if self._root.read(authority.NEXT_KEY_FILE) == identity.key_pem:
            self._root.remove(authority.NEXT_KEY_FILE)

    async def _send_request(self, request: bytes) -> certificate_renewal.RenewalResponse:
        carried = join_messages.RelayedRequest("", request, self._machine.me.claim())
        code, data = await self._ask(requests.RENEW, join_messages.encode(carried))
        if code:
            raise errors.UnreachableError(f"the request to renew the certificate failed ({code})")
        try:
            return msgspec.json.decode(data, type=certificate_renewal.RenewalResponse)
        except msgspec.DecodeError as error:
            raise errors.ProtocolError(
                "cannot read the coordinator's response to the certificate renewal request"
            ) from error

    def _verify_response(
        self, answer: certificate_renewal.RenewalResponse, old: authority.Identity, key: bytes
    ) -> authority.Identity:
        """Verify the response to a certificate renewal, and return the server's new identity. The check is needed
        because a server that relayed the response could have forged it.

        Raises `SignatureError`, `DamagedError` or `IdentityError` unless the response contains a valid certificate
        for this server from a trusted CA.
        """
        body = self._machine.verifier.keyring.verify_update(answer.trust).body
        if answer.ca_pem.strip() not in {root.strip() for root in body.roots}:
            raise errors.IdentityError("the renewed certificate was issued by a CA that this server does not trust")
        subject = certificates.verify_identity(key, answer.certificate_pem, answer.ca_pem)
        if subject != (old.cluster, old.server_id):
            raise errors.IdentityError("the renewed certificate belongs to another server")
        return authority.Identity(old.server_id, old.cluster, key, answer.certificate_pem, answer.ca_pem)
