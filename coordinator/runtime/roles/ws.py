"""Implements the `ws` role, which serves the HTTPS API and forwards every request to the coordinator with the
caller's own token.

The role can run on any server. It always serves the administration API on the master site, and on other sites only
with `admin: true`. Its certificate comes from the cluster's CA. If this server has the authority keys, the
certificate is issued locally. Otherwise the coordinator issues it.

Invariant: the coordinator checks every token itself and never trusts a `ws` role.
"""

import functools
import ssl

import anyio
from aiohttp import web

from coordinator.api.http import answer_cache, forwarding, redirection, server
from coordinator.runtime import credentials, listener_health, server_state
from coordinator.runtime import former_addresses as runtime_former_addresses
from coordinator.runtime.roles import client_credentials, own_certificate, ws_certificate
from tiercast import errors
from tiercast.common import endpoints, settings
from tiercast_core import names, role
from tiercast_core.document import admin_access, core_params
from tiercast_core.hop import former_addresses, mic_client
from tiercast_core.host import logs, metrics, ticks
from tiercast_core.propagation import operations, site_reader
from tiercast_core.propagation.protocol import messages
from tiercast_core.support import connection_errors, metric_catalogue
from tiercast_core.trust import tls

AGAIN_S = 1.0  # without a certificate no client can connect
LONG_POLL_CHECK_S = 10.0
RENEWAL_CHECK_S = 60.0  # interval of the check for renewal

_LOG = logs.Log("ws")


class WsRole:
    """One instance of the `ws` role."""

    def __init__(self) -> None:
        self._context: role.Context
        self._params: core_params.WsParams
        self._local_state: server_state.ServerState
        self._certificate: ws_certificate.CertificateManager
        self._redirection: redirection.Redirection
        self._redirected_in = names.NO_VERSION
        """The revision in which the coordinator has last named a successor. The next revision cancels that."""
        self._link: mic_client.Upstream | None = None
        self._runner: web.AppRunner | None = None
        self._tls: ssl.SSLContext | None = None
        self._former: former_addresses.FormerAddresses | None = None
        self._own_certificate = own_certificate.OwnCertificate()
        self._meters = metrics.Metrics()
        self._ends = self._meters.gauge(*metric_catalogue.definition("https_certificate_end_timestamp_seconds"))
        self._unusable = self._expiry = ""
        """Why the operator-supplied certificate cannot be used, or an empty string."""
        self._crowded = ""
        """Says that the long polls are close to their limit, or is empty."""
        self._listeners = listener_health.ListenerHealth(
            {connection_errors.Listener.HTTP, connection_errors.Listener.UNKNOWN}
        )
        self._announced = ""
        """The addresses of the web roles that clients may use."""
        self._renewal_trigger = anyio.Event()
        """An event that triggers an immediate check of whether the HTTPS certificate must be replaced."""
        self._waits = role.Report(role.Health.PROGRESSING, "starting")

    async def start(self, params: core_params.WsParams, context: role.Context) -> None:
        """Connect to the coordinator, and listen if a certificate is available.

        Raises `RoleRefusedError` if the role cannot start.
        """
        self._context, self._params = context, params
        self._redirection = redirection.Redirection(context.clock, self._replacement_url)
        try:
            self._local_state = server_state.load_for_role(context)
        except errors.TiercastError as problem:
            raise server_state.to_role_error(problem, "") from problem
        me = self._local_state.subscriber_identity(messages.ChildKind.WS, context)
        self._link = link = mic_client.Upstream(me, self._local_state.content, self._local_state.driver_env(context))
        link.start(server_state.coordinator_addresses(self._local_state, context.view().body))
        self._announce(context.view().body)
        self._certificate = ws_certificate.CertificateManager(context, self._local_state, link)
        pair = self._certificate.load_saved() or self._certificate.issue_locally()
        if pair is not None:
            await self._listen(pair)
        context.background(self._watch)
        context.background(functools.partial(self._listeners.watch, context))
        context.background(self._monitor_long_poll_load)
        context.background(self._keep_certificate_current)
        layout = settings.ServerDirectoryLayout(context.server_directory)
        context.background(functools.partial(credentials.watch, self._local_state, layout, self._on_credentials))

    def _announce(self, body: bytes) -> None:
        """Take the addresses of the web roles from a document. An isolated copy announces none."""
        assert self._link is not None
        context = self._context
        is_announced = body and not server_state.is_isolated(self._local_state.root)
        expanded = site_reader.read(body, context.server) if is_announced else None
        self._announced = "" if expanded is None else ",".join(admin_access.announced_urls(expanded, context.role))
        self._link.has_alternative = "," in self._announced

    def _on_credentials(self, current: credentials.Credentials) -> None:
        assert self._link is not None
        client_credentials.update(self._link, current)
        self._renewal_trigger.set()

    async def _listen(self, pair: ws_certificate.CertKeyPair) -> None:
        """Start serving the HTTPS API. Raises `RoleRefusedError` if the role cannot start."""
        context, link = self._context, self._link
        assert link is not None
        app = server.application(
            link,
            context.clock,
            context.random,
            self._meters,
            ready=lambda: link.is_connected,
            own=self._local_config,
            admin=self._params.admin or _on_master_site(context),
            servers=lambda: self._announced,
        )
        self._redirection.attach(app)
        link.handlers[operations.WS_REDIRECT.name] = functools.partial(self._redirect, app[server.FORWARDER])
        self._reload_own_certificate()
        self._tls = tls.https_context(pair.certificate, pair.key)
        self._ends.labels("cluster").set(pair.validity[1])
        self._tls.sni_callback = self._own_certificate.select_for_host
        try:
            self._runner = await server.serve(app, context.address, self._params.port, self._tls)
        except OSError as problem:
            raise server_state.to_role_error(problem, f"{context.address}:{self._params.port}") from problem
        self._former = former_addresses.FormerAddresses(self._listen_at)
        await self._former.follow(runtime_former_addresses.from_document(context, context.view().body))

    async def _listen_at(self, address: str) -> former_addresses.Listener:
        assert self._runner is not None
        return await server.add_listener(self._runner, address, self._params.port, self._tls)

    def _replacement_url(self, address: str) -> str:
        """Return the role's current URL if `address` is one of its former addresses."""
        is_former = self._former is not None and address in self._former.addresses
        return f"https://{endpoints.Endpoint(self._context.address, self._params.port)}" if is_former else ""

    def _redirect(self, forwarder: forwarding.Forwarder, data: bytes) -> bytes:
        operation, self._redirected_in = operations.WS_REDIRECT, self._context.view().version
        return operation.encode_response(self._redirection.redirect(operation.decode_request(data), forwarder))

    def _local_config(self) -> answer_cache.LocalConfig | None:
        """Return the configuration that this server has accepted, together with its age. The age is the time since
        the connection to the coordinator was lost.
        """
        view, since = self._context.view(), None if self._link is None else self._link.away_since
        age_s = 0.0 if since is None else self._context.clock.monotonic() - since
        return answer_cache.LocalConfig(view.version, view.digest, view.body, age_s) if view.body else None

    async def _watch(self) -> None:
        assert self._link is not None
        raise await self._link.driver.failed

    async def _monitor_long_poll_load(self) -> None:
        while True:
            await ticks.sleep_until_tick(LONG_POLL_CHECK_S)
            crowded = "" if self._runner is None else self._runner.app[server.FORWARDER].warning()
            if crowded != self._crowded:
                self._crowded = crowded
                self._context.changed()

    async def _keep_certificate_current(self) -> None:
        """Obtain the role's HTTPS certificate and keep renewing it, until cancelled."""
        pair = self._certificate.load_saved()
        while True:
            self._renewal_trigger = anyio.Event()
            if pair is None or self._certificate.needs_renewal(pair):
                try:
                    pair = self._certificate.issue_locally() or await self._certificate.request()
                except errors.TiercastError as problem:
                    self._report_no_certificate(problem)
                else:
                    await self._use_certificate(pair)
            with anyio.move_on_after(AGAIN_S if pair is None else RENEWAL_CHECK_S):
                await self._renewal_trigger.wait()
            self._reload_own_certificate()

    def _reload_own_certificate(self) -> None:
        reason = self._own_certificate.reload(self._params)
        if self._own_certificate.expires_at is None:
            self._ends.remove("own")
        else:
            self._ends.labels("own").set(self._own_certificate.expires_at)
        expiry = self._own_certificate.expiry_warning(self._context.clock.wall())
        if expiry != self._expiry:
            self._expiry = expiry
            self._context.changed()
        if reason != self._unusable:
            self._unusable = reason
            if reason:
                _LOG.warning("cannot use the operator-supplied HTTPS certificate", reason=reason)
            self._context.changed()

    def _report_no_certificate(self, problem: errors.TiercastError) -> None:
        report = role.Report(role.Health.PROGRESSING, "no_certificate", problem.message)
        if report != self._waits:
            self._waits = report
            _LOG.warning("cannot obtain an HTTPS certificate yet", code=problem.code, reason=problem.message)
            self._context.changed()

    async def _use_certificate(self, pair: ws_certificate.CertKeyPair) -> None:
        if self._tls is not None:
            tls.renew_https(self._tls, pair.certificate, pair.key)
            self._ends.labels("cluster").set(pair.validity[1])
            return
        await self._listen(pair)
        self._context.changed()

    async def apply(self, old: core_params.WsParams, new: core_params.WsParams) -> role.Applied:
        if old.port != new.port:
            return role.RestartNeeded("changing the port requires a restart")
        if old.admin != new.admin:
            return role.RestartNeeded("changing `admin` requires a restart")
        self._params = new
        self._reload_own_certificate()
        return role.AppliedHot()

    async def configured(self, view: role.View) -> None:
        self._renewal_trigger.set()  # the document may give this server further names
        if view.version != self._redirected_in:
            self._redirection.successor = ""
        if self._link is not None:
            self._link.follow(server_state.coordinator_addresses(self._local_state, view.body))
            self._announce(view.body)
        if self._former is not None:
            await self._former.follow(runtime_former_addresses.from_document(self._context, view.body))

    async def stop(self) -> None:
        """Finish the pending requests, within the HTTP server's shutdown timeout, and then stop."""
        if self._runner is not None:
            await self._runner.cleanup()
        if self._link is not None:
            await self._link.close()

    def report(self) -> role.Report:
        """Report the role's health. The role stays healthy while the coordinator is unreachable, because the API
        responses already tell clients about the outage.
        """
        if self._runner is None:
            return self._waits
        if self._unusable:
            return role.Report(role.Health.DEGRADED, "certificate", self._unusable)
        if warning := self._listeners.warning:
            return warning
        if self._expiry:
            return role.Report(role.Health.HEALTHY, role.CERTIFICATE_EXPIRES, self._expiry)
        if self._crowded:
            return role.Report(role.Health.HEALTHY, role.NEAR_LIMIT, self._crowded)
        if self._link is not None and not self._link.is_connected:
            return role.Report(role.Health.HEALTHY, "no_coordinator", "no coordinator is responding")
        return role.Report(role.Health.HEALTHY)


def _on_master_site(context: role.Context) -> bool:
    """Return whether this server is on the master site.

    The result is True if the server has no configuration document yet. Only the first server can be in that state,
    just after `tiercast server init`.
    """
    document = ws_certificate.accepted_document(context)
    if document is None:
        return True
    site = document.sites.get(context.site)
    return site is not None and site.type != "communication"
