"""Runs the etcd port of a site relay (the `ic` role). The module obtains the port's certificate and decides which
clients may read.

Authorizing a client needs only the configuration document, the membership records and the grants that arrive with
the published keys, so it also works while the site is offline.
"""

import contextlib
import functools
from collections.abc import Callable
from typing import TYPE_CHECKING

import anyio

from coordinator.ic import port_usage, relay_keys
from coordinator.runtime import server_state
from coordinator.runtime.roles import etcd_relay, ws_certificate
from tiercast import errors
from tiercast.common import endpoints, settings
from tiercast_core import role
from tiercast_core.document import core_params
from tiercast_core.hop import parent_requests, streams
from tiercast_core.propagation import mirror
from tiercast_core.propagation.keys import grants
from tiercast_core.trust import peers, tokens

if TYPE_CHECKING:
    from coordinator.api.etcd import listener

RETRY_S = 1.0
RENEWAL_CHECK_S = 5.0


class RelayEtcd:
    """The etcd port of one site relay."""

    def __init__(
        self,
        context: role.Context,
        local_state: server_state.ServerState,
        content: Callable[[], mirror.Content],
        params: Callable[[], core_params.IcParams],
    ) -> None:
        self._context, self._local_state, self._content, self._params = context, local_state, content, params
        self._pair: ws_certificate.CertKeyPair | None = None
        self._usage: port_usage.PortUsage | None = None
        self._scope, self._closed = anyio.CancelScope(), anyio.Event()
        self.on_socket_problem: Callable[[str], None] = lambda _problem: None
        """Receives the state of the socket for the port's metrics; see `unix_socket.serve`."""
        self.problem: role.Report | None = role.Report(
            role.Health.PROGRESSING, "no_certificate", "waiting for a certificate for the etcd port"
        )

    @property
    def warning(self) -> role.Report | None:
        """The report of a healthy relay whose port is close to a limit."""
        return None if self._usage is None else self._usage.warning

    async def run(self, keys: relay_keys.RelayKeys, upward: parent_requests.PendingRequests, port: int) -> None:
        """Serve the relay's etcd port until it is closed or the task is cancelled."""
        try:
            with self._scope:
                await self._serve(keys, upward, port)
        finally:
            self._closed.set()

    async def close(self) -> None:
        """End `run`, and wait until the port is free."""
        self._scope.cancel()
        await self._closed.wait()
        self.on_socket_problem("")

    async def _serve(self, keys: relay_keys.RelayKeys, upward: parent_requests.PendingRequests, port: int) -> None:
        try:
            from coordinator.api.etcd import forwarded_writes, replica_port, replica_reads, service  # noqa: PLC0415 gRPC is an extra
        except ImportError:
            self._report(etcd_relay.EXTRA_MISSING.code, etcd_relay.EXTRA_MISSING.detail)
            return
        certificate = ws_certificate.CertificateManager(self._context, self._local_state, upward)
        self._pair = certificate.load_saved()
        while self._pair is None:
            await self._renew_certificate_and_wait(certificate, RETRY_S)
        await keys.copy.loaded.wait()
        identity = self._local_state.identity
        reads = replica_reads.ReplicaReader(
            keys.copy, service.numeric_id(identity.cluster), service.numeric_id(identity.server_id)
        )
        surroundings = replica_port.RelayCallbacks(
            functools.partial(self._authorize, keys),
            forwarded_writes.Forwarder(upward),
            self._tls,
        )
        own = endpoints.Endpoint(self._context.dns_name or self._context.address, port)
        server = replica_port.Port(reads, surroundings, own)
        self._usage = port_usage.PortUsage(server.measure, self._context.changed)
        layout = settings.ServerDirectoryLayout(self._context.server_directory)
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._usage.watch)
                tasks.start_soon(self._usage.serve_metrics, layout, self.on_socket_problem)
                while self.problem is not None:
                    try:
                        with anyio.CancelScope(shield=True):  # `server.close` would miss a port that is half open
                            await server.listen()
                        self.problem = None
                        self._context.changed()
                    except errors.InUseError as error:
                        self._report("port_taken", error.message)
                        await anyio.sleep(RENEWAL_CHECK_S)
                while True:
                    await self._renew_certificate_and_wait(certificate, RENEWAL_CHECK_S)
        finally:
            with anyio.CancelScope(shield=True):
                await server.close()

    def _report(self, code: str, detail: str) -> None:
        self.problem = role.Report(role.Health.DEGRADED, code, detail)
        self._context.changed()

    async def _renew_certificate_and_wait(self, certificate: ws_certificate.CertificateManager, pause_s: float) -> None:
        """Obtain a certificate for the etcd port if there is none or if renewal is due. Then sleep for `pause_s`
        seconds, unless the first certificate has just been obtained.
        """
        had_none = self._pair is None
        if self._pair is None or certificate.needs_renewal(self._pair):
            with contextlib.suppress(errors.TiercastError):  # the site is offline
                self._pair = certificate.issue_locally() or await certificate.request()
        if self._pair is None or not had_none:
            await anyio.sleep(pause_s)

    def _tls(self) -> listener.Tls:
        from coordinator.api.etcd import listener  # noqa: PLC0415 gRPC is an extra

        assert self._pair is not None
        return listener.Tls(self._pair.certificate, self._pair.key, b"".join(self._local_state.own.roots))

    def _authorize(self, keys: relay_keys.RelayKeys, pem: bytes, token: str) -> grants.Prefixes:
        """Accept a client of the etcd port if it is a server of this site or has a valid token that `etcd_tokens`
        lists, and return the key prefixes that the client may read. Raises `IdentityError` for an unusable
        certificate, and `NotAllowedError` for any other client.
        """
        from coordinator.api.etcd import client_certificates  # noqa: PLC0415 gRPC is an extra

        wall, content = self._context.clock.wall(), self._content()
        client = client_certificates.identify_owner(pem, self._local_state.identity.cluster, wall)
        client_certificates.check_issuer(client.issuer, content.trust.content.roots, "the client")
        if isinstance(client, peers.TokenCertIdentity):
            certificate = client.token
        elif streams.authorize(content, client, b"").site == self._context.site:
            certificate = ""
        else:
            raise errors.NotAllowedError(
                "the client is a server of another site, so it may not use this relay's etcd port"
            )
        newest = keys.copy.verified
        login = (tokens.public_id(token) or "") if token else None
        return grants.readable_prefixes(
            self._params(),
            None if newest is None else newest.head.grants,
            wall,
            certificate=certificate,
            login=login,
        )
