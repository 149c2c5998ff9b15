"""Implements the `ic` role (site relay). The relay keeps a copy of the coordinator's signed configuration on its
own disk and serves that copy to the servers of its site. It also combines the servers' acknowledgements into one
report.

The relay listens as soon as it has a configuration to serve. It can use the configuration that its own server has
accepted, so a site can start without the coordinator. If the relay's disk is full, the relay disconnects its
servers, which fail over to another relay or to the coordinator. The relay resumes when disk space is available
again.
"""

import contextlib
import functools
import importlib
from typing import TYPE_CHECKING

import anyio
import anyio.to_thread
import msgspec

from coordinator.ic import relay_artifacts, relay_keys, state_machine, timed_relay
from coordinator.runtime import credentials, listener_health, server_state
from coordinator.runtime import former_addresses as runtime_former_addresses
from tiercast import errors
from tiercast.api import job_messages
from tiercast.common import limits, redaction, settings
from tiercast_core import names, role
from tiercast_core.document import core_params
from tiercast_core.hop import bundle_forwarder, driver, enrollment, former_addresses, ledger, parent_requests, streams
from tiercast_core.hop.artifacts import installs
from tiercast_core.hop.outbox import forwarding
from tiercast_core.host import disk, logs
from tiercast_core.propagation import mirror, operations
from tiercast_core.propagation.child import next_target, object_verifier
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import effective, events, join_messages, messages
from tiercast_core.propagation.transfer import encoding
from tiercast_core.support import connection_errors
from tiercast_core.trust import signing

if TYPE_CHECKING:
    from coordinator.ic import relay_etcd

LISTEN_RETRY_S = 2.0
ROOM_S = 2.0  # how often a full disk is tried again
PROBE = "probe"
PROBE_BYTES = 1024 * 1024  # a large document; an even larger one may end in another try

_LOG = logs.Log("ic")


class IcRole:
    """One instance of the `ic` role."""

    def __init__(self) -> None:
        self._context: role.Context
        self._local_state: server_state.ServerState
        self._relay: state_machine.Relay | None = None
        self._artifacts: relay_artifacts.RelayArtifacts
        self._timed: timed_relay.TimedRelay
        self._bundle_forwarder: bundle_forwarder.BundleForwarder
        self._driver: driver.Driver | None = None
        self._keys: relay_keys.RelayKeys
        self._outboxes: forwarding.Forwarder
        self._etcd: relay_etcd.RelayEtcd | None = None
        self._params = core_params.IcParams()
        self._upward = parent_requests.PendingRequests(self._send_request)
        self._ready = anyio.Event()
        self._drained = anyio.Event()
        self._listening = False
        self._listeners = listener_health.ListenerHealth(
            set(connection_errors.Listener) - {connection_errors.Listener.HTTP}
        )
        self._without: role.Report | None = None
        """The health report that names the exhausted resource, such as disk space, while the relay is suspended."""
        self._former = former_addresses.FormerAddresses(self._listen_at)
        self._problem = role.Report(role.Health.PROGRESSING, "no_configuration", "waiting for the first configuration")

    async def start(self, params: core_params.IcParams, context: role.Context) -> None:
        """Load the relay's cached configuration and connect to the coordinator. If there is a configuration to
        serve, start listening immediately.
        """
        self._context, self._params = context, params
        try:
            self._local_state = server_state.load_for_role(context)
        except errors.TiercastError as problem:
            raise server_state.to_role_error(problem, "") from problem
        self._keys = relay_keys.RelayKeys(
            context,
            self._local_state,
            self._content,
            self._parent,
            keeps_history=params.etcd_port is not None,
        )
        self._artifacts = relay_artifacts.RelayArtifacts(
            context,
            self._local_state,
            self._content,
            self._parent,
            self._body,
        )
        self._outboxes = forwarding.Forwarder(
            self._local_state.driver_env(context),
            self._local_state.identity.server_id,
            self._content,
            self._parent,
        )
        receiver = bundle_forwarder.Receiver(
            context.role, self._local_state.identity.server_id, lambda: self._machine.verifier, self._on_import,
            self._rows, self._keys.follower.adopt, self._job_report,
        )  # fmt: skip
        self._bundle_forwarder = bundle_forwarder.BundleForwarder(
            settings.ServerDirectoryLayout(context.server_directory).root, receiver
        )
        await self._start_relay()
        context.background(self._watch_resources)
        context.background(functools.partial(self._listeners.watch, context))
        context.background(self._bundle_forwarder.run)
        if params.etcd_port is not None:
            self._open_etcd_port(params.etcd_port)
        layout = settings.ServerDirectoryLayout(context.server_directory)
        context.background(functools.partial(credentials.watch, self._local_state, layout, self._on_credentials))

    def _open_etcd_port(self, port: int) -> None:
        from coordinator.ic import relay_etcd  # noqa: PLC0415 loads much of the coordinator

        self._etcd = relay_etcd.RelayEtcd(
            self._context,
            self._local_state,
            self._content,
            lambda: self._params,
        )
        self._etcd.on_socket_problem = self._listeners.set_socket_problem
        self._context.background(functools.partial(self._etcd.run, self._keys, self._upward, port))

    async def _start_relay(self) -> None:
        """Load the relay's cached configuration and start the relay. Raises `RoleRefusedError` if the relay cannot
        start.
        """
        context = self._context
        try:
            cache = ledger.ConfigCache(disk.DirectoryDisk(context.state_directory, ledger.OFTEN))
            content, body_cache = _load_and_update_cache(self._local_state, cache)
        except errors.TiercastError as problem:
            raise server_state.to_role_error(problem, "") from problem
        me = self._local_state.subscriber_identity(messages.ChildKind.IC, context)
        self._relay = state_machine.Relay(me, content, body_cache, _accept_any_document, floor=cache.load().accepted)
        self._relay.from_bundle = self._bundle_forwarder.answer
        self._timed = timed_relay.TimedRelay(self._relay)
        self._driver = driver.Driver(self._timed, self._local_state.driver_env(context), self._perform, cache)
        view = context.view()
        self._update_parents(
            view.body if self._prefers_server_document(view) else self._body(content.digest) or view.body
        )
        self._driver.start()
        if content.target is not None:
            await self._listen()
        else:
            context.background(self._listen_when_configured)

    def _content(self) -> mirror.Content:
        return self._local_state.content if self._relay is None else self._relay.content

    def _parent(self) -> events.Parent | None:
        return None if self._relay is None or self._without else self._relay.subscriber.parent

    @property
    def _machine(self) -> state_machine.Relay:
        assert self._relay is not None
        return self._relay

    def _rows(self) -> list[messages.Row]:
        return list(self._machine.table.rows.values())

    async def _job_report(self, server: names.ServerId) -> job_messages.Report | None:
        def send(number: int, verb: str, data: bytes) -> None:
            assert self._driver is not None
            self._driver.act(self._machine.request_server(server, number, verb, data, self._context.clock.monotonic()))

        if self._without is not None:
            return None
        request = operations.JOBS.encode_request(job_messages.ReportRequest())
        code, response = await self._upward.ask_through(send, operations.JOBS.name, request)
        try:
            return None if code else operations.JOBS.decode_response(response)
        except errors.ProtocolError:
            return None

    def _on_import(self, outputs: list[object_verifier.Output]) -> None:
        assert self._driver is not None
        self._driver.act(self._machine.forward_imported(outputs, self._context.clock.monotonic()))

    def _on_credentials(self, current: credentials.Credentials) -> None:
        if current.returned and self._relay is not None and self._driver is not None:
            self._driver.act(self._relay.redial(self._context.clock.monotonic()))

    async def _watch_resources(self) -> None:
        """Suspend the relay while disk space or another resource is exhausted, and resume the relay when the
        resource is available again. Any other failure is raised.
        """
        while True:
            assert self._driver is not None
            problem = await self._driver.failed
            code = errors.lacking(problem)
            if not code:
                raise problem
            detail = (
                "the relay cannot store revisions, so its servers are using another parent: "
                f"{redaction.reason(problem)}"
            )
            self._without, self._listening = role.Report(role.Health.DEGRADED, code, detail), False
            _LOG.warning("stopped serving", code=code, reason=redaction.reason(problem))
            self._context.changed()
            self._artifacts.service.close_connections()
            await self._driver.close(f"this site relay cannot store revisions: {redaction.reason(problem)}")
            self._upward.fail_all()
            while not await anyio.to_thread.run_sync(_has_room, self._context.state_directory):  # noqa: ASYNC110 nothing tells when there is
                await anyio.sleep(ROOM_S)
            self._former = former_addresses.FormerAddresses(self._listen_at)
            await self._start_relay()
            self._without = None
            self._context.changed()

    # --- listening ------------------------------------------------------------------------------------------------

    async def _listen(self) -> None:
        """Listen for the site's servers. Raises `RoleRefusedError` if the relay cannot start."""
        assert self._driver is not None
        place = f"{self._context.address}:{self._params.port}"
        try:
            await self._driver.listen(self._context.address, self._params.port, self._stream_router())
        except errors.TiercastError as problem:
            raise server_state.to_role_error(problem, place) from problem
        self._listening = True
        await self._former.follow(runtime_former_addresses.from_document(self._context, self._context.view().body))
        self._context.changed()

    async def _listen_at(self, address: str) -> former_addresses.Listener:
        assert self._driver is not None
        return await self._driver.listen(address, self._params.port, self._stream_router())

    def _stream_router(self) -> streams.Router:
        """Return the handler that serves published keys, artifacts and the join endpoint. The join endpoint
        forwards new machines' requests to the coordinator.
        """

        def shown() -> enrollment.PresentedIdentity:
            return enrollment.PresentedIdentity(self._local_state.own.identity, self._content().trust.content.roots)

        join = functools.partial(self._upward.ask, join_messages.JOIN)
        install = functools.partial(self._upward.ask, join_messages.INSTALL)
        return streams.Router(
            {
                streams.JOIN: enrollment.JoinEndpoint(shown, join, self._context.clock),
                streams.INSTALL: installs.Service(self._artifacts.artifact_cache, install, is_relay=True),
                streams.ARTIFACTS: self._artifacts.service,
                streams.KEYS: self._keys.service,
                streams.OUTBOX: self._outboxes,
            }
        )

    def _send_request(self, number: int, verb: str, data: bytes) -> None:
        assert self._driver is not None
        assert self._relay is not None
        if self._without is not None:
            self._upward.on_response(number, requests.UNREACHABLE, b"")
            return
        self._driver.act(self._relay.request_coordinator(number, verb, data, self._context.clock.monotonic()))

    async def _listen_when_configured(self) -> None:
        """Wait until the relay has a configuration to serve, and then start listening. Keep retrying while the port
        is in use.
        """
        await self._ready.wait()
        while not self._listening:
            try:
                await self._listen()
            except role.RoleRefusedError as problem:
                self._problem = role.Report(role.Health.FAILED, problem.code, problem.detail)
                self._context.changed()
                await anyio.sleep(LISTEN_RETRY_S)

    # --- the subscriber and publisher ------------------------------------------------------------------------------

    def _perform(self, output: object) -> None:
        assert self._relay is not None
        match output:
            case events.Accepted(version, _, body):
                _LOG.info("mirrored", revision=str(version))
                self._update_parents(body)
                self._ready.set()
            case requests.RequestReceived():
                self._context.background(functools.partial(self._respond, self._relay, output))
            case requests.Answered(number, code, data):
                self._upward.on_response(number, code, data)
            case state_machine.Drained():
                self._drained.set()
            case _:
                raise AssertionError(f"unexpected output from the site relay: {output}")

    async def _respond(self, machine: state_machine.Relay, request: requests.RequestReceived) -> None:
        """Respond to a request that the coordinator addresses to the relay itself."""
        try:
            code, data = "", await self._response(request.verb, request.data)
        except operations.FAILURES as error:
            code, data = operations.failure(error)
        if self._driver is not None and machine is self._relay:  # a suspension ends all connections
            self._driver.act(machine.answer(request.link, request.id, code, data, self._context.clock.monotonic()))

    async def _response(self, verb: str, data: bytes) -> bytes:
        trace, read = operations.TRACE, operations.READ_ARTIFACT
        match verb:
            case trace.name:
                return trace.encode_response(self._timed.watch.answer(trace.decode_request(data)))
            case operations.HOLDINGS.name:
                cached = await self._artifacts.digests()
                return operations.HOLDINGS.encode_response(self._machine.list_holdings(cached))
            case read.name:
                return read.encode_response(await self._artifacts.read(read.decode_request(data)))
            case _:
                raise errors.NotAllowedError("a site relay does not have this operation")

    def _body(self, digest: names.Digest) -> bytes | None:
        return self._machine.verifier.bodies.get(digest)

    def _update_parents(self, body: bytes) -> None:
        """Point the relay's upstream connection at the coordinator addresses in the document `body`. The document
        is ignored if only a newer version of Tiercast can read it.
        """
        assert self._relay is not None
        assert self._driver is not None
        if body and (problem := server_state.check_readable(body)) is not None:
            _LOG.warning(
                "cannot read the coordinator addresses from the document; keeping the previous ones",
                reason=problem.detail,
            )
            return
        self._keys.follow(body)
        parents = server_state.coordinator_addresses(self._local_state, body)
        if parents:
            self._driver.act(self._relay.set_parents(parents, self._context.clock.monotonic()))

    # --- the host -------------------------------------------------------------------------------------------------

    async def apply(self, old: core_params.IcParams, new: core_params.IcParams) -> role.Applied:
        if not core_params.keeps_port(old, new):
            return role.RestartNeeded("changing the port requires a restart")
        self._params = new
        if old.etcd_port != new.etcd_port:
            etcd, self._etcd = self._etcd, None
            if etcd is not None:
                await etcd.close()
            self._keys.set_readers(has_readers=new.etcd_port is not None)
            if new.etcd_port is not None:
                await anyio.to_thread.run_sync(_import_etcd_api)
                self._open_etcd_port(new.etcd_port)
        return role.AppliedHot()

    async def configured(self, view: role.View) -> None:
        """Update the relay's addresses after its server has accepted a new configuration document. The document
        determines where the relay listens and where it contacts the coordinator.

        The coordinator's addresses are updated in only two cases:

        - The new document is at least as new as the relay's cached document.
        - The server has reverted an unconfirmed revision.
        """
        if self._relay is not None and self._prefers_server_document(view):
            self._update_parents(view.body)
        if self._listening:
            await self._former.follow(runtime_former_addresses.from_document(self._context, view.body))

    def _prefers_server_document(self, view: role.View) -> bool:
        """Return whether the relay should take the coordinator's address from its server's configuration document
        (`view`). The alternative is the document in the relay's own cache.

        The server's document is preferred if it is at least as new, or if the server has reverted an unconfirmed
        revision.
        """
        assert self._relay is not None
        content = self._relay.content
        unconfirmed = None if content.target is None else content.target.content.unconfirmed
        reverted = unconfirmed is not None and view.digest == unconfirmed.previous.digest
        return bool(view.body) and (reverted or view.version >= content.version)

    async def stop(self) -> None:
        """Keep serving until every connected server has accepted the newest configuration, and then stop."""
        if self._driver is None or self._relay is None:
            return
        if self._listening and not self._driver.failed.done():
            self._driver.act(self._relay.drain(self._context.clock.monotonic()))
            with anyio.move_on_after(limits.DRAIN_S):
                await self._drained.wait()
            self._driver.act(server_state.disconnect_children(self._relay.publisher, "the site relay is stopping"))
        self._artifacts.service.close_connections()
        with anyio.CancelScope(shield=True):
            await self._driver.close("the site relay is stopping")

    def report(self) -> role.Report:
        if self._without is not None:
            return self._without
        if self._driver is not None and self._driver.failed.done():
            return role.Report(role.Health.FAILED, "exception", str(self._driver.failed.result()))
        if self._listening and self._etcd is not None and self._etcd.problem is not None:
            return self._etcd.problem
        if not self._listening:
            return self._problem
        warning = None if self._etcd is None else self._etcd.warning
        return self._keys.problem or self._listeners.warning or warning or role.Report(role.Health.HEALTHY)


def _import_etcd_api() -> None:
    """Import the modules of the etcd port. A running relay calls this in a thread, so that it keeps responding."""
    with contextlib.suppress(ImportError):  # `RelayEtcd` reports a missing package
        importlib.import_module("coordinator.ic.relay_etcd")
        importlib.import_module("coordinator.api.etcd.replica_port")


def _has_room(directory: str) -> bool:
    try:
        probe_disk = disk.DirectoryDisk(directory)
        probe_disk.write(PROBE, bytes(PROBE_BYTES))
        probe_disk.remove(PROBE)
    except OSError:
        return False
    return True


def _accept_any_document(_body: bytes) -> object_verifier.Refusal | None:
    """Accept a document without checking whether this version can read it. The relay only needs a valid signature
    and digest, because the site's servers may run a newer version than the relay.
    """
    return None


def _load_and_update_cache(
    local_state: server_state.ServerState, cache: ledger.ConfigCache
) -> tuple[mirror.Content, encoding.BodyCache]:
    """Load and verify the relay's cached configuration. If the local server has accepted newer signed objects, add
    them to the cache durably. Raises `DamagedError` if the stored configuration is corrupt.
    """
    content, body = _load_cache(local_state, cache)
    added = _newer_objects(local_state, content, cache.load())
    has_new_target = any(isinstance(signed, mirror.SignedTarget) for signed in added)
    content = content.with_objects(added)
    body = local_state.body if has_new_target else body
    raws = {mirror.ledger_key(signed): signed.raw for signed in added if signed.raw}
    if raws:
        known = (content.digest, body) if has_new_target and body is not None else None
        cache.store(raws, known, (content.digest, *cache.load().bodies))
    body_cache = server_state.body_cache_with(content.digest, body)
    for pointer in () if content.target is None else effective.other_revisions(content.target.content):
        if (cached_body := cache.body(pointer.digest)) is not None:
            body_cache.add(pointer.digest, cached_body)
    return content, body_cache


def _newer_objects(
    local_state: server_state.ServerState, content: mirror.Content, stored: ledger.Contents
) -> tuple[mirror.AnySigned, ...]:
    """Return the signed objects that the relay should copy from its own server, because the server's version is
    newer than the cached one. The candidates are the trust bundle, this server's membership record and the
    configuration.

    The server's configuration is left out in two cases:

    - The configuration is older than the newest version that the relay has ever accepted (`stored.accepted`). This
      rule applies even if the relay has lost the document of that version.
    - The configuration is an unconfirmed revision, and the cache lacks the document to revert to. The site's
      servers may request that document from the relay.
    """
    server, me = local_state.content, local_state.identity.server_id
    added: list[mirror.AnySigned] = []
    if server.trust.content.serial > content.trust.content.serial or not content.trust.raw:
        added.append(server.trust)
    own, cached = server.admissions.get(me), content.admissions.get(me)
    if own is not None and (cached is None or own.content.serial > cached.content.serial):
        added.append(own)
    ahead = server.numbers.target > content.numbers.target and server.version >= stored.accepted
    if (
        server.target is not None
        and ahead
        and set(next_target.digests_needed_for_revert(server.target)) <= set(stored.bodies)
    ):
        assert server.record is not None
        added += [server.record, server.target]
    return tuple(added)


def _load_cache(
    local_state: server_state.ServerState, cache: ledger.ConfigCache
) -> tuple[mirror.Content, bytes | None]:
    """Load the relay's own cache. Anything that cannot be read or verified counts as missing and is fetched
    again.
    """
    keyring = signing.Keyring.from_trusted_bundle(local_state.first_trust, local_state.identity.cluster)
    try:
        content = mirror.from_ledger({mirror.TRUST_KEY: local_state.first_trust, **cache.load().objects}, keyring)
    except errors.SignatureError as problem:
        _LOG.error("the relay's configuration cache failed verification", reason=problem.message)
        return mirror.Content(local_state.content.trust), None
    body = None if content.target is None else cache.body(names.Digest(content.digest))
    if body is None or content.record is None:
        return msgspec.structs.replace(content, target=None, record=None), None
    return content, body
