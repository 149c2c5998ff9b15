"""The server agent (ServerShell), the root process of a server. It carries out the outputs of its state machine,
`core`.

The agent starts each worker process in its own session and records it on disk, so that a restarted agent adopts
the running workers instead of restarting them. The outputs for one worker are carried out in order. Slow work,
such as scanning all processes or deleting a directory, runs in a thread and delays neither other workers nor
connections.
"""

import contextlib
import functools
import os
import pathlib
from collections.abc import Awaitable, Callable
from typing import Any

import anyio
import anyio.abc
import anyio.to_thread
import msgspec

from nodeagent.servershell import (
    certificate_renewal,
    core,
    events,
    idle_jobs,
    listeners,
    own_report,
    probation,
    saved_heartbeats,
    upgrader,
)
from nodeagent.servershell.checks import port_check, prepared_checks, rehearsal, restart_check
from nodeagent.servershell.downloads import (
    imported_bundle,
    releases,
    secret_sync,
    server_needs,
    site_revision,
)
from nodeagent.servershell.local import (
    local_keys,
    local_readers,
    local_view,
    local_writes,
    restart_notice,
    role_evidence,
    view_socket,
    withdrawn_settings,
)
from nodeagent.servershell.monitoring import (
    full_disk,
    listener_warning,
    machine_probe,
    own_metrics,
    role_metrics,
    timed,
)
from nodeagent.servershell.old_data import program_data, start_check
from nodeagent.servershell.requests import exec_requests, job_requests, programs, store_orders
from nodeagent.servershell.restarts import peer_replicas, settings_turns
from nodeagent.servershell.services import on_demand
from nodeagent.servershell.standbys import failover, promotion
from nodeagent.servershell.upgrades import installation
from nodeagent.servershell.workers import node_folder
from nodeagent.supervision import (
    active_state,
    fork_client,
    fork_protocol,
    machine,
    orphans,
    reaping,
    server_time,
    spec,
)
from tiercast import errors
from tiercast.api import machine_facts, measurements
from tiercast.common import atomic_file, limits, redaction, settings
from tiercast_core import effects, names, role
from tiercast_core.document import topology
from tiercast_core.hop import (
    credentials,
    driver,
    enrollment,
    former_addresses,
    ledger,
    parent_requests,
    streams,
    voter_links,
)
from tiercast_core.host import disk, logs, procfs, role_types, ticks
from tiercast_core.propagation import mirror, operations, stopwatch
from tiercast_core.propagation.child import prepared_body, subscriber
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import effective, join_messages, messages
from tiercast_core.propagation.protocol import events as protocol_events
from tiercast_core.propagation.transfer import encoding
from tiercast_core.support import connection_errors, machine_metrics
from tiercast_core.trust import authority, signing

_LOG = logs.Log("servershell")
PROCESS_FILE = "process.json"
READERS_FOLDER = "readers"
SOCKET = "shell"
_BOOTS_PER_START = 1 << 20  # starts of nodes during one run of a ServerShell


class AgentEnv(msgspec.Struct, frozen=True):
    """The directory, identity and dependencies of a server agent."""

    layout: settings.ServerDirectoryLayout
    identity: authority.Identity
    trust: bytes
    """The signed list of trusted keys (`trust`) that is stored with the server's identity. The local configuration
    cache may have a newer one.
    """
    joined: tuple[protocol_events.Parent, ...]
    ground: driver.DriverEnv
    launcher: effects.Launcher
    forks: fork_client.ForkClient | None = None
    """Starts the worker processes. If it is None, the launcher starts them directly."""
    versions: installation.Installation | None = None
    """The installed versions, or None if the server cannot upgrade itself."""
    listens: bool = True
    """Whether the agent accepts connections from other servers."""


def open_cache(layout: settings.ServerDirectoryLayout) -> ledger.ConfigCache:
    """Open the server's local configuration cache (the ledger). Raises `DamagedError` if the cache is corrupt,
    and `OSError` if it cannot be read.
    """
    return ledger.ConfigCache(disk.DirectoryDisk(layout.ledger, ledger.OFTEN))


def load(place: AgentEnv, book: ledger.ConfigCache) -> tuple[mirror.Content, encoding.BodyCache, names.Version]:
    """Load and verify the configuration in the server's local cache. A part that cannot be verified or read is
    ignored, and is fetched again later.

    Return the signed objects, the cached documents, and the lowest version that the server may accept.
    """
    stored = book.load()
    keyring = signing.Keyring.from_trusted_bundle(place.trust, place.identity.cluster)
    first = mirror.Content(mirror.SignedTrust(place.trust, keyring.body))
    bodies = encoding.BodyCache()
    try:
        content = mirror.from_ledger({mirror.TRUST_KEY: place.trust, **stored.objects}, keyring)
    except errors.SignatureError as problem:
        _LOG.error("the local configuration cache failed verification", reason=problem.message)
        return first, bodies, stored.accepted
    if content.target is None:
        return content, bodies, stored.accepted
    body = book.body(content.digest)
    if body is None or content.record is None:
        _LOG.error("the document of the accepted revision is missing", revision=content.version.revision)
        return msgspec.structs.replace(content, target=None, record=None), bodies, stored.accepted
    bodies.add(content.digest, body)
    for pointer in effective.other_revisions(content.target.content):
        if (other_body := book.body(pointer.digest)) is not None:
            bodies.add(pointer.digest, other_body)
    return content, bodies, stored.accepted


def _bind_handler[Request, Response](
    operation: operations.Operation[Request, Response],
    handler: Callable[[Request], Awaitable[Response]],
) -> tuple[str, Callable[[Any], Awaitable[Any]]]:
    """Pair an operation with its handler, so that the type checker compares their types."""
    return operation.name, handler


class ServerShell:
    """The server agent, which is the root process of a server. It receives the configuration and supervises the
    worker processes.
    """

    is_switching = False
    """Whether `run` has returned because the launcher must start another version."""

    def __init__(self, place: AgentEnv, book: ledger.ConfigCache) -> None:
        """Set up the agent inside the running event loop."""
        self._env, env = place, place.ground
        self._layout, self._cache = place.layout, book
        self._clock = server_time.PersistentClock(place.layout.root, env.clock)
        content, bodies, floor = load(place, self._cache)
        self._probation = probation.Probation(place.layout.root, place.identity.server_id)
        boot = self._cache.increment_boot_counter()
        self.machine = core.Shell(self._subscriber_identity(), content, bodies, boot, place.joined, floor)
        self._restore_saved_state()
        self._timed = timed.TimedAgent(self.machine)
        self.driver = driver.Driver(self._timed, env, self._perform, self._cache)
        needs = server_needs.Tracker(place.layout.nodes, self.machine, env.clock.monotonic)
        self._releases = releases.ArtifactDownloader(place.layout, self.machine, needs, env, self.driver.feed)
        self._prepared_checks = prepared_checks.PreparedChecks()
        self._start_check = start_check.StartCheck(place.layout.root, self.machine, self.driver.feed)
        sources = (needs, self._releases, self._start_check)
        self._upgrader = (
            None
            if place.versions is None
            else upgrader.Upgrader(place.versions, self.machine, sources, env.clock, self.driver.feed)
        )
        self._node_boots = boot * _BOOTS_PER_START
        self._keys = local_keys.PublishedKeysReplica(place.layout, self.machine, env)
        self._writes = local_writes.LocalWrites(place.layout, self.machine, env)
        self._upward = parent_requests.PendingRequests(self._ask)
        self._services = self._create_service_directory()
        self._readers = local_readers.LocalReaders(
            self._keys.copy,
            self.machine,
            place.layout.run / READERS_FOLDER,
            role_evidence.RoleFiles(place.layout.logs, place.layout.state),
        )
        self._window = self._create_local_socket()
        self._saved_settings = withdrawn_settings.Sweeper(place.layout.root, self.machine)
        self._programs = programs.ProgramRequests(place.layout, lambda: self.machine.nodes)
        self._jobs = job_requests.JobRequests(place.layout.root, self.machine, self._clock)
        terms = exec_requests.ExecPolicyReader(self.machine)
        self._exec = exec_requests.ExecRequests(place.layout, place.launcher, env.random, terms, terms.running_role)
        self._store_orders = store_orders.StoreOrders(place.layout, self.machine, place.launcher)
        self._renewing = certificate_renewal.Renewer(place.layout, env, self.machine, self.driver, self._upward.ask)
        self._bundle = imported_bundle.ImportedBundle(
            place.layout.root, self.machine, self.driver, env.clock, self._keys.adopt, self._upward.ask
        )
        self._secrets = secret_sync.SecretSync(
            place.layout, env, self.machine, needs, self._bundle.ask, self.driver.feed
        )
        self._site_revision = site_revision.SiteRevisionLookup(
            env, self.machine, book, self._upward.ask, self.driver.feed
        )
        self._failover = failover.Failover(place.layout, self.machine, env, boot)
        self._set_up_streams()
        self._tasks: anyio.abc.TaskGroup
        self._stopped = anyio.Event()
        self._orders: dict[names.NodeName, anyio.Lock] = {}
        self._last_signals: dict[names.NodeName, tuple[effects.ProcessId, int]] = {}

    def _create_local_socket(self) -> view_socket.LocalViewServer:
        server = view_socket.LocalViewServer(
            self._local_view,
            self._keys,
            self._writes,
            self._services.watch,
            lambda is_crowded: self.driver.act(self.machine.set_socket_crowded(is_crowded)),
            self._readers,
        )
        server.find_freeze = lambda: local_view.find_freeze(
            self.machine.admission, self.machine.content, self.machine.expanded, self._clock.wall()
        )
        return server

    def _create_service_directory(self) -> on_demand.LazyServiceDirectory:
        return on_demand.LazyServiceDirectory(
            self.machine, self._env.ground, lambda: self._tasks, self.driver, self._upward
        )

    def _set_up_streams(self) -> None:
        """Create the handlers of the streams that other servers open to this one."""
        place = self._env
        join = functools.partial(self._upward.ask, join_messages.JOIN)
        assert place.ground.own is not None
        join_endpoint = enrollment.JoinEndpoint(self._presented_identity, join, place.ground.clock)
        self._voters = voter_links.Listener(place.ground.own, self._failover.respond_to_server)
        turns = settings_turns.SiteTurns(self.machine, place.ground)
        self._window.answer_turn, self._readers.on_query = turns.answer, turns.on_query
        replicas = peer_replicas.Listener(
            place.ground.own,
            lambda: self.machine.subscriber.ack,
            own_report.PeerInfoProvider(self.machine),
            self._services.serve_peer,
            self._addresses,
            turns.serve_peer,
        )
        self._streams = streams.Router(
            {streams.JOIN: join_endpoint, streams.VOTES: self._voters, streams.REPLICAS: replicas}
        )

    def _subscriber_identity(self) -> subscriber.Me:
        identity, kind = self._env.identity, messages.ChildKind.SHELL
        return subscriber.Me(identity.cluster, kind, "", identity.server_id, lambda: self._probation.claim)

    def _restore_saved_state(self) -> None:
        """Tell the state machine which revision ran before the agent started, since when that revision is unconfirmed,
        and which positions of the store the server has seen.
        """
        if (began := self._cache.unconfirmed_accepted_at()) is not None:
            self.machine.running.resume(began, procfs.boot_id())
        if (running_record := self._cache.running_revision()) is not None:
            self.machine.revisions.restore(running_record, self._cache.body)
        self.machine.revisions.mark_restore_complete()
        self._heartbeats = saved_heartbeats.SavedHeartbeats(
            disk.DirectoryDisk(self._layout.ledger),
            self.machine.subscriber.freshness.seen,
            self.machine.verifier.keyring,
        )

    async def run(self, ready: Callable[[], None]) -> None:
        """Run the server agent until a stop request has stopped all worker processes, or until the task is
        cancelled. Cancelling leaves the worker processes running.

        `ready` is called when the start is complete. If the driver of the agent's connections fails, the driver's
        error is raised.
        """
        if self._upgrader is not None and self._upgrader.return_if_obstructed():
            self._announce_switch()
            return
        await self.driver.listen_unix(self._layout.socket(SOCKET))
        idle = idle_jobs.IdleJobs(self._layout.root, self.machine, self._clock, self.driver.feed)
        try:
            async with anyio.create_task_group() as tasks:
                self._tasks = tasks
                stale_directories = self._adopt_running_workers()
                self.driver.start()
                for directory in stale_directories:  # before anything starts: these programs may run elsewhere by now
                    await self._stop_leftovers(directory)
                self.driver.feed(events.AdoptionFinished())
                self._start_key_tasks(tasks)
                await tasks.start(self._window.serve, self._layout.socket(view_socket.SOCKET))
                await tasks.start(self._listeners.run)
                tasks.start_soon(self._listener_warning.run)
                tasks.start_soon(self._renewing.run)
                tasks.start_soon(self._probation.run, self.machine.subscriber, self._env.ground.clock)
                tasks.start_soon(self._exec.run)
                tasks.start_soon(self._secrets.run)
                tasks.start_soon(self._site_revision.run)
                tasks.start_soon(self._bundle.bundle_forwarder.run)
                tasks.start_soon(self._releases.run)
                tasks.start_soon(self._store_orders.supervise)
                tasks.start_soon(self._raise_on_driver_failure)
                tasks.start_soon(self._failover.run)
                tasks.start_soon(reaping.run)
                tasks.start_soon(self._upgrade)
                tasks.start_soon(idle.run)
                self._start_upkeep_tasks(tasks)
                ready()
                await self._stopped.wait()
                await self._failover.leave()
                tasks.cancel_scope.cancel()
        finally:
            with anyio.CancelScope(shield=True):
                await self._close()

    async def _close(self) -> None:
        if self._env.forks is not None:
            self._env.forks.close()
        self._voters.close()
        await self.driver.close("ServerShell stops")
        await self._failover.votes.close()
        await self._heartbeats.save()

    async def _maintain_persistent_clock(self) -> None:
        while True:
            self._observe_coordinator_time()
            if not self._clock.is_stored:
                await anyio.to_thread.run_sync(self._clock.store)
            await ticks.sleep_until_tick(limits.FRESH_S if self._clock.is_compared else limits.HEARTBEAT_S)

    def _observe_coordinator_time(self) -> None:
        freshness, now = self.machine.subscriber.freshness, self._clock.monotonic()
        coordinator_wall = freshness.coordinator_time(now)
        is_current = coordinator_wall and freshness.is_live and not freshness.is_coordinator_silent(now)
        self._clock.observe(coordinator_wall, current_since=freshness.received if is_current else None)

    def _start_upkeep_tasks(self, tasks: anyio.abc.TaskGroup) -> None:
        tasks.start_soon(self._start_check.run)
        tasks.start_soon(self._maintain_persistent_clock)
        tasks.start_soon(self._heartbeats.run)
        if self._env.forks is not None:
            tasks.start_soon(self._env.forks.close_when_idle)

    def _start_key_tasks(self, tasks: anyio.abc.TaskGroup) -> None:
        disks = full_disk.FullDiskMonitor(
            self._layout, lambda mount: self.driver.act(self.machine.set_full_disk(mount))
        )
        tasks.start_soon(disks.run)
        tasks.start_soon(self._keys.run, disks.report_failed_write)
        tasks.start_soon(self._saved_settings.run)
        tasks.start_soon(self._readers.announce_failures, self._request_survey)
        tasks.start_soon(self._readers.trials.run, lambda: self.machine.subscriber.freshness.interval_s)
        self.machine.owes_goodbye = self._readers.trials.owes_goodbye
        tasks.start_soon(self._writes.run, disks.report_failed_write)
        on_problem = functools.partial(self._listener_warning.set_problem, "keys")
        tasks.start_soon(self._window.serve_other_users, str(self._layout.keys_socket), on_problem)

    async def _request_survey(self) -> None:
        """Make the running staged changes ask this site about its programs."""
        await self._upward.ask(operations.SETTINGS_FAILED.name, b"")

    async def _say_goodbye_and_stop(self) -> None:
        await self._readers.trials.say_goodbye(self._request_survey)
        self.stop()

    async def _upgrade(self) -> None:
        if self._upgrader is not None:
            await self._upgrader.run()
            self._announce_switch()
            self._tasks.cancel_scope.cancel()

    def _announce_switch(self) -> None:
        self.is_switching = True
        restart_notice.announce_start(self._layout)

    def _ask(self, number: int, verb: str, data: bytes) -> None:
        now = self._env.ground.clock.monotonic()
        self.driver.act(self.machine.request_coordinator(number, verb, data, now))

    def _presented_identity(self) -> enrollment.PresentedIdentity:
        """Return this server's identity and CA certificates, which it presents to machines that want to join."""
        own = self._env.ground.own
        identity = own.identity if isinstance(own, credentials.Credentials) else self._env.identity
        return enrollment.PresentedIdentity(identity, self.machine.content.trust.content.roots)

    def _local_view(self) -> tuple[local_view.LocalView, bytes]:
        """Return the configuration as local programs see it: this server's view, and the whole document."""
        content = self.machine.running.content
        body = self.machine.verifier.bodies.get(content.digest) if content.target is not None else None
        return local_view.build(self.machine.admission, content, self.machine.expanded), body or b""

    def _prepares_second_schema(self) -> bool:
        target = self.machine.content.target
        prepared = None if target is None else target.content.prepared
        return target is not None and prepared is not None and prepared.revision in target.content.second_schema

    async def _check_prepared(self, _request: None) -> prepared_body.PrepareStatus:
        """Report this server's progress with the prepared revision. The report also lists any roles of the revision
        that cannot work on this server.
        """
        own, body = self.machine.admission, self.machine.prepared_body
        content = (
            self.machine.verifier.holding.status()
        )  # another revision may be prepared before the check is complete
        if body is None or own is None:
            return content
        content = await self._releases.check_prepared(content) or content
        check_env = rehearsal.CheckEnv(
            own.name, self._layout, self._catalogue, self._env.launcher, self._prepares_second_schema()
        )
        return await self._prepared_checks.with_problems(content, check_env, body, self.machine.expanded)

    async def _assess_restart_need(self, change: events.AssessChange) -> None:
        content, server = self.machine.content_of(change.planned.name), change.planned.roles[0].server
        assert server is not None
        is_second = content.target is not None and content.version.revision in content.target.content.second_schema
        check_env = rehearsal.CheckEnv(server, self._layout, self._catalogue, self._env.launcher, is_second)
        restarts = await restart_check.restarts_all_programs(check_env, change.running, change.planned)
        self.driver.feed(events.ChangeAssessed(change.planned, restarts))

    async def _import_bundle_file(self, _request: None) -> bytes:
        code, answer = await self._bundle.bundle_forwarder.adopt()
        if code:
            raise operations.RejectedError(code, answer.decode())
        return answer

    async def _revision_timings(self, request: stopwatch.TraceRequest) -> stopwatch.Timings:
        """Report how long this server took to store a revision and to make its roles ready."""
        return self._timed.watch.answer(request)

    async def _aggregatable_metrics(self, _request: None) -> measurements.ServerMetrics:
        """Report the restart counts and the certificate expiry, which the coordinator aggregates over all servers."""
        histories = await self._programs.histories()
        return own_metrics.counts(self.machine.status(self._env.ground.clock.monotonic()), histories)

    async def _metrics(self, _request: None) -> tuple[measurements.Family, ...]:
        histories = await self._programs.histories()
        now = self.machine.status(self._env.ground.clock.monotonic())
        machine_ = await anyio.to_thread.run_sync(own_metrics.measure, self._layout, now.nodes)
        facts = await self._machine_facts(None)
        return (
            *own_metrics.metric_families(now, histories, machine_),
            *machine_metrics.machine_families([({}, facts)]),
            *self._window.metrics(),
            *own_metrics.connection_error_metrics(connection_errors.tally().total, machine_),
            *await role_metrics.read(self._layout),
        )

    async def _machine_facts(self, _request: None) -> machine_facts.Facts:
        workers = {name: self._directory(item.name) for item in self.machine.nodes.values() for name in item.roles}
        clock = self._env.ground.clock
        facts = await anyio.to_thread.run_sync(
            machine_probe.measure, self._layout.root, workers, clock, self._cpu_times
        )
        until = self.machine.status(clock.monotonic()).certificate_until
        self._writes.notify()  # each new leader asks for the facts
        return msgspec.structs.replace(facts, certificate_until=until, outbox=await self._writes.backlog())

    @functools.cached_property
    def _listeners(self) -> listeners.Listeners:
        on_problem = functools.partial(self._listener_warning.set_problem, "port")
        return listeners.Listeners(self._listen_at, self._addresses, on_problem)

    @functools.cached_property
    def _listener_warning(self) -> listener_warning.ListenerWarning:
        return listener_warning.ListenerWarning(
            lambda warning: self.driver.act(self.machine.set_listener_warning(warning))
        )

    @functools.cached_property
    def _cpu_times(self) -> machine_probe.CpuTimes:
        return machine_probe.CpuTimes()

    @functools.cached_property
    def _handlers(self) -> dict[str, Callable[[Any], Awaitable[Any]]]:
        """The handlers of the requests that need access to the machine, by operation."""
        return dict(
            (
                _bind_handler(operations.CHECK, self._check_prepared),
                _bind_handler(operations.TRACE, self._revision_timings),
                _bind_handler(operations.PORTS, port_check.check),
                _bind_handler(operations.METRICS, self._metrics),
                _bind_handler(operations.MACHINE, self._machine_facts),
                _bind_handler(operations.SERVICES, self._services.report),
                _bind_handler(operations.READERS, self._readers.respond),
                _bind_handler(operations.COUNTS, self._aggregatable_metrics),
                _bind_handler(operations.LOG, self._programs.log),
                _bind_handler(operations.EXITS, self._programs.exits),
                _bind_handler(operations.STORE, self._store_orders.execute),
                _bind_handler(operations.JOBS, self._jobs.report),
                _bind_handler(operations.JOB_START, self._jobs.start),
                _bind_handler(operations.JOB_RESULT, self._jobs.result),
                _bind_handler(operations.EXEC_TICKET, self._exec.issue_ticket),
                _bind_handler(operations.EXEC_START, self._exec.start),
                _bind_handler(operations.EXEC_OPEN, self._exec.open),
                _bind_handler(operations.EXEC_READ, self._exec.read),
                _bind_handler(operations.EXEC_INPUT, self._exec.input),
                _bind_handler(operations.EXEC_PUT, self._exec.put),
                _bind_handler(operations.EXEC_CONNECT, self._exec.connect),
                _bind_handler(operations.EXEC_WRITE, self._exec.write),
                _bind_handler(operations.IMPORT, self._import_bundle_file),
                _bind_handler(operations.PROMOTE, self._promote),
            )
        )

    async def _respond(self, request: requests.RequestReceived | events.FailoverDecisionsReceived) -> None:
        """Dispatch a request that needs I/O on this machine to its handler. The state machine performs no I/O, so
        it cannot answer such a request itself.
        """
        if isinstance(request, events.FailoverDecisionsReceived):
            answer = await self._failover.respond_to_coordinator(request.decisions)
            code, data = "", operations.ACTIVITY.encode_response(answer)
        else:
            operation = operations.TABLE[request.verb]
            try:
                response = await self._handlers[request.verb](self.machine.decode_request(operation, request.data))
                code, data = "", operation.encode_response(response)
            except operations.FAILURES as error:
                code, data = operations.failure(error)
        now_s = self._env.ground.clock.monotonic()
        self.driver.act(self.machine.answer(request.link, request.id, code, data, now_s))

    async def _promote(self, data: bytes) -> bytes:
        """Handle `tiercast server promote`."""
        try:
            request = msgspec.json.decode(data, type=promotion.Request)
        except msgspec.DecodeError as error:
            raise errors.UsageError("the request cannot be read") from error
        response = promotion.respond(self._failover.votes, request, active_state.now_s())
        self._failover.notify()
        return msgspec.json.encode(response)

    @functools.cached_property
    def _catalogue(self) -> role.Catalogue:
        return role_types.with_builtin_job(role_types.load())

    def stop(self) -> None:
        """Stop every worker process, and then this process."""
        self.driver.feed(events.StopNodes())

    async def _raise_on_driver_failure(self) -> None:
        problem = await self.driver.failed
        raise problem

    # --- listening ------------------------------------------------------------------------------------------------

    def _addresses(self) -> tuple[str, ...]:
        own = self.machine.admission
        return () if own is None or not self._env.listens else listeners.addresses(self.machine.expanded, own.name)

    async def _listen_at(self, address: str) -> former_addresses.Listener:
        return await self.driver.listen(address, limits.PORT_SHELL, self._streams)

    # --- nodes ----------------------------------------------------------------------------------------------------

    def _directory(self, name: names.NodeName) -> pathlib.Path:
        return self._layout.nodes / name

    def _adopt_running_workers(self) -> tuple[pathlib.Path, ...]:
        """Resume supervising the worker processes that are still running from before the server agent restarted.
        Return the directories of the worker processes that have exited, for the caller to clean up.
        """
        self._layout.nodes.mkdir(mode=0o700, exist_ok=True)
        stale_directories = []
        for directory in sorted(self._layout.nodes.iterdir()):
            process = read_process(directory)
            name = names.NodeName(directory.name)
            if process is not None and self._env.launcher.alive(process):
                _LOG.info("node adopted", node=name, pid=process.pid)
                self.driver.feed(events.NodeAdopted(name, process))
                self._tasks.start_soon(self._wait_for_worker_exit, name, process)
            else:
                stale_directories.append(directory)
        return tuple(stale_directories)

    def _worker_lock(self, name: names.NodeName) -> anyio.Lock:
        """Return the lock that serializes the start, cleanup and removal of one worker process. Tasks acquire the
        lock in the order in which they request it.
        """
        return self._orders.setdefault(name, anyio.Lock())

    def _perform(self, output: object) -> None:
        match output:
            case events.StateChanged():
                self._services.notify()
            case events.SpawnNode():
                self._tasks.start_soon(self._spawn, output, self.machine.content_of(output.name).version)
            case events.SignalNode(name, process, signal, group):
                _LOG.info("node signalled", node=name, pid=process.pid, signal=signal)
                self._last_signals[name] = process, signal
                self._env.launcher.kill(process, signal, group=group)
            case events.NodeGone(name):
                self._tasks.start_soon(self._remove_worker_folder, name)
            case events.RaiseBootCounter() | events.UnconfirmedStarted():
                self._store(output)
            case events.AllStopped():
                self._stopped.set()
            case events.RenewCertificate(new_key):
                self._renewing.renew_now(new_key=new_key)
            case requests.Answered(number, code, data):
                self._upward.on_response(number, code, data)
            case events.ContentChanged():
                self._services.notify()
                self._renewing.notify()
                self._window.notify()
                self._keys.notify()
                self._saved_settings.notify()
                self._writes.notify()
                self._listeners.notify()
                self._releases.notify()
                self._failover.notify()
                self._secrets.notify()
                self._site_revision.notify()
                node_folder.record_role_renames(self._layout.state, self._planned_workers())
            case _:
                self._perform_request_output(output)

    def _perform_request_output(self, output: object) -> None:
        if isinstance(output, events.FailoverDecisionsReceived | requests.RequestReceived):
            self._tasks.start_soon(self._respond, output)
        elif isinstance(output, events.SayGoodbye):
            self._tasks.start_soon(self._say_goodbye_and_stop)
        else:
            self._perform_deferral_output(output)

    def _perform_deferral_output(self, output: object) -> None:
        """Carry out one of the state machine's outputs for pending restarts. `ReadClock` reads the wall clock,
        `AskPeers` and `AskPartners` ask other servers of the site, `AssessChange` checks a change to an outdated worker
        process, and `SaveRunningRevision` stores which revision the server is running.
        """
        if isinstance(output, events.ReadClock):
            self._observe_coordinator_time()
            self.driver.feed(events.WallClock(self._clock.wall(), self._clock.is_doubtful))
            return
        if isinstance(output, events.AssessChange):
            self._tasks.start_soon(self._assess_restart_need, output)
            return
        if isinstance(output, events.AskPeers):
            self._tasks.start_soon(self._ask_peers, output)
            return
        if isinstance(output, events.AskPartners):
            self._tasks.start_soon(self._ask_partners, output)
            return
        assert isinstance(output, events.SaveRunningRevision), f"unknown output {output!r}"
        try:
            self._cache.record_running(output.kept)
        except OSError as problem:
            _LOG.error("could not store which revision is running", reason=redaction.reason(problem))

    async def _ask_peers(self, asking: events.AskPeers) -> None:
        request = asking.request
        reported = await peer_replicas.query_replicas(
            self._env.ground,
            asking.peers,
            counts_fallbacks=request.counts_fallbacks,
            application=request.application,
        )
        self.driver.feed(events.PeersResponded(asking.number, msgspec.structs.replace(request, reported=reported)))

    async def _ask_partners(self, asking: events.AskPartners) -> None:
        own = self.machine.content.numbers.target
        application = asking.application if self.machine.revisions.documents.has_several_applications else ""
        reports = await peer_replicas.fetch_progress(self._env.ground, asking.addresses, own, application)
        self.driver.feed(events.PartnersResponded(reports, asking.application))

    def _store(self, output: events.RaiseBootCounter | events.UnconfirmedStarted) -> None:
        """Write one value to disk: either the server's increased boot counter, or the start time of an unconfirmed
        revision.

        If the start time cannot be written, the unconfirmed revision is reverted when the server agent restarts.
        """
        if isinstance(output, events.RaiseBootCounter):
            self.driver.act(self.machine.set_boot(self._cache.raise_boot_counter(output.known + 1)))
            return
        began = effective.ConfirmationStart(output.version, procfs.boot_id(), self._env.ground.clock.monotonic())
        try:
            self._cache.record_unconfirmed(began)
        except OSError as problem:
            _LOG.error("could not store the start time of an unconfirmed revision", reason=redaction.reason(problem))

    async def _remove_worker_folder(self, name: names.NodeName) -> None:
        async with self._worker_lock(name):
            await anyio.to_thread.run_sync(program_data.migrate, self._directory(name), self._layout.state)
            await anyio.to_thread.run_sync(node_folder.remove, self._directory(name))
        self._saved_settings.notify(has_worker_ended=True)

    async def _stop_leftovers(self, directory: pathlib.Path) -> None:
        """After a worker has exited, ask its remaining processes to stop, and kill them after the timeout."""
        # the kernel has signalled them when the node ended
        request = set(orphans.recorded_processes(directory))
        await orphans.signal_all(directory, None, machine.SIGTERM, limits.STOP_TIMEOUT_S, request)
        await anyio.to_thread.run_sync(orphans.kill_all, directory)
        await anyio.to_thread.run_sync(program_data.migrate, directory, self._layout.state)

    def _planned_workers(self) -> list[topology.Node]:
        return [item.planned for item in self.machine.nodes.values() if item.planned is not None]

    async def _prepare_folder(self, name: names.NodeName) -> None:
        """Before a worker process starts, move the data of its roles to the directories in which the roles expect
        it. Raises `OSError` on failure.
        """
        self._start_check.mark_unreviewed_roles()
        planned = {node.name: node for node in self._planned_workers()}
        if (node := planned.get(name)) is not None:
            roles = [placed.identity for placed in node.roles]
            on_server = {placed.identity for other in planned.values() for placed in other.roles}
            directories = (self._layout.nodes, self._layout.state)
            node_folder.record_role_renames(self._layout.state, planned.values())
            await anyio.to_thread.run_sync(program_data.prepare, *directories, roles, on_server)

    async def _spawn(self, wanted: events.SpawnNode, version: names.Version) -> None:
        """Start a worker process after the earlier operations on that process have finished.

        `version` is the version that the server was running when it decided to start the process. If
        `wanted.given_up` is set, the process uses its last good parameters instead of that version.
        """
        async with self._worker_lock(wanted.name):
            await self._start(wanted, version)

    async def _start(self, wanted: events.SpawnNode, version: names.Version) -> None:
        name, directory = wanted.name, self._directory(wanted.name)
        try:
            directory.mkdir(mode=0o700, exist_ok=True)
            await anyio.to_thread.run_sync(orphans.kill_all, directory)
            await self._prepare_folder(name)
            command = self._command(wanted, version)
            forks = self._fork_server_for(name)
            process = self._env.launcher.spawn(command) if forks is None else await forks.spawn(command)
            self._save_worker_process_id(directory, process)
        except OSError as problem:
            _LOG.error("could not start the worker process", node=name, reason=redaction.reason(problem))
            self.driver.feed(events.NodeNotStarted(name, redaction.reason(problem)))
            return
        _LOG.info("node started", node=name, pid=process.pid)
        self.driver.feed(events.NodeStarted(name, process))
        self._tasks.start_soon(self._wait_for_worker_exit, name, process)

    def _fork_server_for(self, name: names.NodeName) -> fork_client.ForkClient | None:
        """Return the fork server, unless it would cost more memory than it saves. A single worker process can
        share only with the agent, and the process of a job exits again soon.
        """
        forks, item = self._env.forks, self.machine.nodes.get(name)
        if forks is None or (len(self._planned_workers()) <= 1 and not forks.is_shared):
            return None
        return None if forks.would_stay and item is not None and item.runs_only_jobs else forks

    def _command(self, wanted: events.SpawnNode, version: names.Version) -> effects.Command:
        self._node_boots += 1
        own = self.machine.admission
        assert own is not None
        directory = self._directory(wanted.name)
        spec_path = spec.write(
            spec.Spec(
                cluster=self._env.identity.cluster,
                server=own.name,
                node=wanted.name,
                boot=self._node_boots,
                trust=wanted.trust or self._env.trust,
                socket=self._layout.socket(SOCKET),
                window=self._layout.socket(view_socket.SOCKET),
                server_directory=str(self._layout.root),
                node_directory=str(directory),
                version=version,
                given_up=wanted.given_up,
                resumes=wanted.resumes,
            )
        )
        inherited = {name: os.environ[name] for name in fork_protocol.INHERITED if name in os.environ}
        return effects.Command(
            argv=fork_protocol.argv("node", str(spec_path)),
            environment={**fork_protocol.ENVIRONMENT, **inherited, **orphans.marker_variables(directory)},
            directory=str(directory),
            log_path=str(self._layout.logs / f"{wanted.name}.log"),
        )

    def _save_worker_process_id(self, directory: pathlib.Path, process: effects.ProcessId) -> None:
        """Write the identity of a new worker process to its directory, so that a restarted server agent can adopt
        the process. If the write fails, kill the process and raise the `OSError`.
        """
        try:
            atomic_file.replace(directory, PROCESS_FILE, msgspec.json.encode(process), durable=False)
        except OSError:
            self._env.launcher.kill(process, machine.SIGKILL, group=True)
            self._tasks.start_soon(self._env.launcher.wait, process)
            raise

    async def _wait_for_worker_exit(self, name: names.NodeName, process: effects.ProcessId) -> None:
        ended = await self._env.launcher.wait(process)
        _LOG.info("node ended", node=name, pid=process.pid, status=ended.status)
        if self._last_signals.pop(name, None) != (process, machine.SIGKILL) and ended.status == -machine.SIGKILL:
            hint = "the kernel does this when memory runs out; check the memory limit of the container or the machine"
            _LOG.error("a worker process was killed, probably for lack of memory", node=name, hint=hint)
        async with self._worker_lock(name):
            await self._stop_leftovers(self._directory(name))
            with contextlib.suppress(FileNotFoundError):
                (self._directory(name) / PROCESS_FILE).unlink()
        self.driver.feed(events.NodeExited(name, ended))


def read_process(directory: pathlib.Path) -> effects.ProcessId | None:
    """Return the worker process that was last started in a directory, or None if there is no record."""
    if spec.is_copied(directory):
        return None
    try:
        return msgspec.json.decode((directory / PROCESS_FILE).read_bytes(), type=effects.ProcessId)
    except OSError, msgspec.DecodeError:
        return None
