"""Implements the `mic` role, which runs one coordinator instance together with the store member in its server's
directory.

An instance is a standby while another instance is the leader. When there is no leader, the instance becomes the
leader and serves requests. It rereads the store every time it becomes the leader, and it steps down when its copy
of the store may be stale. A standby counts as healthy.

If the store has a single member, no other process can open the store, so the instance becomes the leader at
start-up.
"""

import contextlib
import errno
import functools
import os
import pathlib
from collections.abc import Awaitable, Callable

import anyio
import msgspec

from coordinator.accounts import login
from coordinator.api.direct import server as direct_server
from coordinator.keys import publishing
from coordinator.keys.outbox import service as outbox_service
from coordinator.mic import passing_on, service, standby, startup
from coordinator.releases.artifacts import catalogue
from coordinator.releases.backup import export
from coordinator.request import context as request_context
from coordinator.request import permissions
from coordinator.runtime import (
    authority_keys,
    credentials,
    leader_seen,
    listener_health,
    local_rollback,
    server_state,
)
from coordinator.runtime import former_addresses as runtime_former_addresses
from coordinator.runtime.cluster import admission, member_list, readiness
from coordinator.runtime.roles import (
    artifact_services,
    direct_listener,
    etcd_listener,
    mic_addresses,
    store_move,
)
from coordinator.runtime.store import (
    control_socket,
    early_member,
    engine,
    member_details,
    quorum_log,
    shared_level,
    snapshots,
)
from coordinator.servers import rotate_keys
from coordinator.servers.members import prepare
from coordinator.state import bootstrap, high_water_mark, leadership, takeover
from coordinator.store import port
from coordinator.store.backends.raft import disk_space
from coordinator.store.backends.raft import store as raft_store
from tiercast import errors
from tiercast.api import base
from tiercast.common import limits, settings
from tiercast_core import names, role
from tiercast_core.document import core_params, topology
from tiercast_core.hop import driver, enrollment, former_addresses, serve, site_lines, streams
from tiercast_core.hop.artifacts import installs
from tiercast_core.host import disk, logs, machine_addresses, role_types, ticks
from tiercast_core.propagation.protocol import join_messages
from tiercast_core.support import connection_errors
from tiercast_core.trust import authority

POLL_INTERVAL_S = 0.5  # interval at which a standby checks for free leadership
MOVES_READ_TIMEOUT_S = 0.3  # for an answer of a majority that may not exist yet
MOVES_S = 0.05  # while the store moves, and nothing can be changed
COPY_ENDS_S = 5.0
CHECK_FILES_S = 5.0  # an idle coordinator wakes at this interval anyway
START_S = limits.READY_TIMEOUT_S / 3  # the longest that the role host waits for the store to load
_ELSEWHERE = (
    leadership.LeadershipHeldError,
    leadership.DeposedError,
    errors.NoQuorumError,
    errors.UnknownOutcomeError,
    errors.NoSpaceError,
)
"""The temporary errors after which the coordinator stays a standby and later tries again to become the leader.
Examples are a lost quorum, and a leader lease that another coordinator holds.
"""

_Respond = Callable[[str, str, bytes], Awaitable[tuple[str, bytes]]]
_LOG = logs.Log("mic")
_Driver = driver.Driver  # a field hides the module of its name
_Handlers = dict[streams.Service, serve.UnauthenticatedHandler]


class _LeaderServices(msgspec.Struct, frozen=True):
    """The components of a coordinator that is the leader: its request service, its network driver, and its
    services that send and receive keys.
    """

    mic: service.Mic
    driver: _Driver
    keys: publishing.Publisher
    outboxes: outbox_service.Service


class MicRole:
    """One instance of the `mic` role."""

    def __init__(self) -> None:
        self._context: role.Context
        self._params: core_params.MicParams
        self._local_state: server_state.ServerState
        """The server's state at start-up. The server's id does not change afterwards."""
        self._authority: authority.Authority
        self._running: _LeaderServices | None = None
        self._leader_seen: leader_seen.LastLeaderTime
        self._quorum_log: quorum_log.QuorumLog
        self._store: engine.MicStore | None = None
        self._driver: driver.Driver | None = None
        self._former: former_addresses.FormerAddresses | None = None
        self._etcd = etcd_listener.ConfiguredPort(core_params.MicParams())
        self._listeners = listener_health.ListenerHealth(set(connection_errors.Listener))
        self._direct: direct_server.Server | None = None
        self._reads: direct_listener.StandbyListener | None = None
        self._waits = role.Report(role.Health.PROGRESSING, "starting", "loading the store")
        self._other = names.ServerId(""), ""
        """The id and name of the server that was the leader at the last check."""
        self._met = False
        """Whether the store has had a quorum since it was opened."""
        self._is_disk_slow = False
        self._deferral = takeover.Deferral()
        self._move: store_move.StoreMove
        self._artifacts: artifact_services.CoordinatorArtifacts | None = None
        self._mics = mic_addresses.MicAddresses()
        self._passing: passing_on.HandoverServer | None = None
        """The service that serves the old Raft group's last document during a store move, in place of the standby
        listener.
        """
        self._relays: frozenset[names.ServerId] = frozenset()
        """The servers whose site relays were connected when this instance was last the leader."""
        self._reopened = anyio.Event()
        self._campaign_lock = anyio.Lock()
        self._loading: anyio.CancelScope | None = None
        self._over = False

    # --- the host -------------------------------------------------------------------------------------------------

    async def start(self, params: core_params.MicParams, context: role.Context) -> None:
        """Open the store, and become the leader or a standby. Raises `RoleRefusedError` if the coordinator cannot
        start on this server.
        """
        self._context, self._params = context, params
        self._etcd = etcd_listener.ConfiguredPort(params)
        view = context.view()
        self._mics.update_from_document(view.body)
        seen_path = pathlib.Path(context.state_directory, leader_seen.NAME)
        self._leader_seen = leader_seen.LastLeaderTime(seen_path, context.clock)
        self._quorum_log = quorum_log.QuorumLog(context.clock)
        endpoint = f"{context.address}:{params.port}"
        try:
            local_state = server_state.load_for_role(context)
            layout = settings.ServerDirectoryLayout(context.server_directory)
            self._local_state = local_state
            self._move = store_move.StoreMove(local_state, layout, context.clock)  # `stop` may interrupt the next step
            await member_details.equip_new_machine(layout, local_state, context.random)
            self._authority = authority.Authority.load(local_state.root)
            self._artifacts = artifact_services.CoordinatorArtifacts(
                context, local_state, self._request_context, self._move.copies
            )
            context.background(functools.partial(credentials.watch, local_state, layout))
            etcd_listener.import_in_advance(params)
            await self._load_in_background(endpoint)
        except errors.TiercastError as problem:
            raise server_state.to_role_error(problem, endpoint) from problem
        except OSError as problem:
            if problem.errno != errno.EADDRNOTAVAIL:
                raise
            raise server_state.to_role_error(problem, endpoint) from problem

    async def _load_in_background(self, endpoint: str) -> None:
        """Open the store and campaign, and raise the errors of both. After `START_S`, return and let the work continue,
        because the role host would abandon it, and the next attempt would be just as slow.
        """
        failures: list[Exception] = []
        ended, is_awaited = anyio.Event(), True

        async def load() -> None:
            try:
                await self._load()
            except Exception as error:
                if is_awaited:
                    failures.append(error)
                elif isinstance(error, errors.TiercastError):
                    raise server_state.to_role_error(error, endpoint) from error
                else:
                    raise
            finally:
                ended.set()

        self._context.background(load)
        with anyio.move_on_after(START_S):
            await ended.wait()
        is_awaited = False
        if failures:
            raise failures[0]

    async def _load(self) -> None:
        async with self._campaign_lock:
            with anyio.CancelScope() as self._loading:
                if not self._over:
                    await self._open()
            if not self._over:
                await self._campaign()
        if not self._over:
            context = self._context
            context.changed()
            context.background(self._run_leadership_loop)
            context.background(self._keep_recording_leader_time)
            context.background(self._run_store_tasks)
            context.background(functools.partial(self._listeners.watch, context))
            if listed := member_list.load(settings.ServerDirectoryLayout(context.server_directory)):
                members = admission.Admission(listed, self._leader_context, lambda: len(self._mics.hosts))
                context.background(members.serve)
                context.background(functools.partial(members.add_coordinators, context.view))

    async def _open(self) -> None:
        """Open the local store. Raises the same errors as `engine.open_store`."""
        context = self._context
        layout = settings.ServerDirectoryLayout(context.server_directory)
        with early_member.claim(layout.root):
            self._store = await engine.open_store(
                layout, self._local_state, context.clock, context.random, lambda: self._mics.hosts
            )
        await anyio.to_thread.run_sync(self._move.register_store, self._store)

    async def _run_store_tasks(self) -> None:
        """Run the store's background tasks, such as snapshots, on both the leader and the standbys. The tasks
        restart when the store is reopened.
        """
        while True:
            assert self._store is not None
            assert self._artifacts is not None
            store, root = self._store, settings.ServerDirectoryLayout(self._context.server_directory).root
            reopened, shared = self._reopened, (await store.status()).shared
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(authority_keys.refresh_pinned_keys, self._local_state, store)
                tasks.start_soon(self._serve_control_socket, store)
                tasks.start_soon(snapshots.save_periodically, store, root)
                tasks.start_soon(self._move.remove_old_group)
                tasks.start_soon(self._artifacts.run_sync_loop, store)
                if isinstance(store, raft_store.RaftStore):
                    check_files = functools.partial(store.check_files, self._context.changed)
                    tasks.start_soon(ticks.repeat, check_files, CHECK_FILES_S)
                    tasks.start_soon(ticks.repeat, functools.partial(self._log_disk_speed, store), CHECK_FILES_S)
                if shared:
                    tasks.start_soon(shared_level.run_upgrade_loop, self._request_context, store.raise_level)
                await reopened.wait()
                tasks.cancel_scope.cancel()

    def _log_disk_speed(self, store: raft_store.RaftStore) -> None:
        slow_s = store.member_status(store.member).slow_s
        if slow_s and not self._is_disk_slow:
            _LOG.warning("the store's disk on this server is slow", sync_s=round(slow_s, 2))
        elif self._is_disk_slow and not slow_s:
            _LOG.info("the store's disk on this server is fast again")
        self._is_disk_slow = bool(slow_s)

    async def apply(self, old: core_params.MicParams, new: core_params.MicParams) -> role.Applied:
        if not core_params.keeps_port(old, new):
            return role.RestartNeeded("changing the port requires a restart")
        self._params = new
        if old != new:
            await self._etcd.apply(new)
        return role.AppliedHot()

    async def configured(self, view: role.View) -> None:
        """Update the known coordinator addresses and the listening addresses after the local server's document has
        changed. The coordinator already has the rest of the configuration.
        """
        self._mics.update_from_document(view.body)
        if self._former is not None:
            await self._former.follow(runtime_former_addresses.from_document(self._context, view.body))

    async def stop(self) -> None:
        """Keep serving until every connected server has accepted the newest configuration, and then release
        leadership.
        """
        self._over = True
        if self._loading is not None:
            self._loading.cancel()
        with anyio.CancelScope(shield=True):
            async with self._campaign_lock:  # a campaign finishes first, and none begins afterwards
                running, self._running = self._running, None
        try:
            if running is not None and running.mic.step_down_reason is None and not running.driver.failed.done():
                await running.mic.drain()
                running.driver.act(
                    server_state.disconnect_children(running.mic.ctx.master.publisher, "the coordinator is stopping")
                )
            if self._passing is not None:
                await self._passing.drain()
        finally:  # a store that stayed open would lock out every later instance in this process
            with anyio.CancelScope(shield=True):
                await self._stop_listening("the coordinator is stopping")
                if running is not None and running.mic.ctx.leadership is not None:
                    await _release_leadership(running.mic.ctx.leadership)
                    await _count_last_writes(running.mic.ctx)
                if self._store is not None:
                    await self._store.close()

    def report(self) -> role.Report:
        if isinstance(self._store, raft_store.RaftStore) and self._store.lost_files:
            return role.Report(role.Health.DEGRADED, errors.DamagedError.code, self._store.lost_files[0])
        report = self._report_leadership()
        if report.health is not role.Health.HEALTHY:
            return report
        if self._etcd.problem is not None:
            return self._etcd.problem
        if self._reads is not None and self._reads.warning and self._waits.code == "standby":
            report = role.Report(role.Health.HEALTHY, role.NEAR_LIMIT, self._reads.warning)
        return self._listeners.warning or report

    def _report_leadership(self) -> role.Report:
        running = self._running
        if running is None:
            return self._waits
        if running.driver.failed.done():
            return role.Report(role.Health.FAILED, "exception", str(running.driver.failed.result()))
        if running.mic.recovery:
            return role.Report(role.Health.DEGRADED, "needs_recovery", running.mic.recovery)
        return role.Report(role.Health.HEALTHY)

    # --- standing by and serving ------------------------------------------------------------------------------------

    async def _campaign(self) -> None:
        """Make this coordinator the leader if no other coordinator is. Otherwise act as a standby, and redirect
        connecting servers to the leader. Raises `TiercastError` if the attempt fails.
        """
        await self._reopen_if_replaced()
        assert self._store is not None
        try:
            if self._move.has_missed_move:
                await self._begin_next(late=True)
            elif await self._move.seal_group() and self._move.is_in_next_group():
                await self._begin_next()
            await self._pass_on()
            standby_report = await self._check_eligibility(self._store)
            if standby_report is None:
                if await self._move.seal_group():  # there is no leader because the store moves
                    await self._campaign()
                else:
                    await self._become_leader(self._store)
                return
        except _ELSEWHERE as problem:
            standby_report = self._failure_report(problem)
            if isinstance(problem, errors.NoQuorumError) and not self._move.waits:
                self._quorum_log.record_failure(standby_report.detail, had_quorum=self._met)
        if standby_report != self._waits:
            self._waits = standby_report
            _LOG.info("standing by", code=standby_report.code, reason=standby_report.detail)
            self._context.changed()
        if standby_report.code == "standby":
            self._move.mark_complete()
        await self._stand_by(self._store)
        if self._reads is not None:
            await self._reads.update(is_standby=standby_report.code == "standby")

    async def _reopen_if_replaced(self) -> None:
        """If the data of an external store was restored or replaced, drop what was read from it and open it again."""
        if not (isinstance(store := self._store, engine.Reopenable) and store.must_reopen):
            return
        await self._stop_listening("the data of the store was restored or replaced")
        self._store = await store.reopen()
        self._move.register_store(self._store)
        self._reopened.set()
        self._reopened = anyio.Event()

    async def _stand_by(self, store: engine.MicStore) -> None:
        if self._driver is None:
            standby_driver = driver.Driver(
                standby.Standby(self._mics.known, lambda: self._waits.code == "standby"),
                self._local_state.driver_env(self._context),
                _reject_output,
            )
            handlers: _Handlers = {}
            if isinstance(store, port.External):
                self._reads = direct_listener.StandbyListener(
                    store, self._context, self._params.port, lambda: self._authority
                )
                self._direct = handlers[direct_server.SERVICE] = self._reads.server
            await self._listen(standby_driver, _reject_join, handlers)
            standby_driver.start()
            await self._etcd.serve(self._etcd_opener(store, None))

    async def _check_eligibility(self, store: engine.MicStore) -> role.Report | None:
        """Check whether this coordinator can become the leader now. Return None if it can, and otherwise a health
        report that gives the reason.

        While the store is moving to other servers, the check has a short timeout. The coordinator also listens as a
        standby during the check, so that the new members can copy the store.
        """
        if not self._move.waits and self._passing is None:
            return await self._check_current_leader(store)
        await self._stand_by(store)
        with anyio.move_on_after(MOVES_READ_TIMEOUT_S):
            return await self._check_current_leader(store)
        return self._failure_report(errors.NoQuorumError("the store's new members have not started yet"))

    async def _begin_next(self, *, late: bool = False) -> None:
        """Switch from the old store to this server's member of the new Raft group, as part of a store move. `late`
        means that the new group is already running without this member.

        Raises `OSError` or the errors of `engine.open_store`.
        """
        assert self._store is not None
        if not late:
            await anyio.to_thread.run_sync(self._move.create_member, self._context.random)
        async with self._move.lock_directory():
            await self._store.close()
            self._move.copies.stop_probe_listener()
            await anyio.to_thread.run_sync(self._move.adopt_late_member if late else self._move.install_member)
        previous = self._store
        await self._open_when_released()
        self._move.continue_history(previous)
        self._met = False
        self._reopened.set()
        self._reopened = anyio.Event()
        if self._driver is not None:  # the standby's etcd port would keep looking for the leader in the closed store
            await self._etcd.serve(self._etcd_opener(self._store, None))

    async def _open_when_released(self) -> None:
        """Open the store, and retry while its directory or port is in use. After a store move, the process that
        copied the store to this server may still hold both.
        """
        until = self._context.clock.monotonic() + COPY_ENDS_S
        while True:
            try:
                return await self._open()
            except (errors.InUseError, OSError) as problem:
                in_use = isinstance(problem, errors.InUseError) or problem.errno == errno.EADDRINUSE
                if not in_use or self._context.clock.monotonic() > until:
                    raise
            await anyio.sleep(MOVES_S)

    async def _pass_on(self) -> None:
        """Start or stop the service that distributes the configuration while the store is moving to other servers.
        The service sends the last document of the old Raft group to connecting servers, until the new group has a
        leader.
        """
        distributor = await self._move.interim_publisher(self._passing)
        if distributor is self._passing:
            return
        await self._stop_listening("the store has moved", waits=False)
        if distributor is not None:
            move_driver = driver.Driver(
                distributor.machine, self._local_state.driver_env(self._context), distributor.perform
            )
            await self._listen(move_driver, _reject_join)
            distributor.expected = self._relays
            distributor.attach(move_driver.act)
            move_driver.start()
            self._passing = distributor

    def _etcd_opener(self, store: engine.MicStore, served: service.Mic | None) -> etcd_listener.Opener:
        """Return the function that opens the etcd port of the leader `served`, or of a standby if that is None."""
        member = etcd_listener.Member(self._local_state, store, lambda: self._authority)
        return functools.partial(etcd_listener.listen, served, self._context, member=member)

    async def _check_current_leader(self, store: engine.MicStore) -> role.Report | None:
        """Check who is the leader. Return a health report that explains why this coordinator cannot become the
        leader now, or None if it can. Raises `NoQuorumError` if the store has no quorum.
        """
        try:
            if isinstance(store, port.External):  # the members of the built-in store reject a replaced machine
                await authority_keys.check_not_replaced(store, self._local_state.own.identity)
                if await store.find_loss():
                    return None  # reporting the loss needs no lease
            other = await leadership.other_leader_id(store, self._local_state.identity.server_id)
            (self._leader_seen.record_lease_free if other is None else self._leader_seen.record_lease_held)()
            if other is not None and other != self._other[0]:
                self._other = other, await leadership.server_display_name(store, other)
            if other is not None and await takeover.evict_failed_leader(store) == other:
                _log_takeover(store, *self._other)
                other = None
            identity = self._local_state.own.identity
            if other is not None:
                await self._mics.ensure_known(self._other[1], store)
            self._authority = await authority_keys.load_newest(store, self._local_state.root, identity, self._authority)
        except engine.REFUSALS as problem:
            return role.Report(role.Health.DEGRADED, problem.code, problem.message)
        self._met = True
        self._quorum_log.record_success()
        if (await store.status()).sealed:
            return self._move.report()
        is_diverged = isinstance(store, raft_store.RaftStore) and store.is_diverged(identity.server_id)
        if self._deferral.must_wait(self._context.clock.monotonic(), is_wanted=is_diverged and other is None):
            return role.Report(role.Health.PROGRESSING, "diverged", "waiting for a coordinator with an intact store")
        return (
            None if other is None else role.Report(role.Health.HEALTHY, "standby", f"server {self._other[1]} is active")
        )

    def _failure_report(self, problem: errors.TiercastError) -> role.Report:
        """Return the role's health report after a failed attempt to become the leader.

        - If another coordinator is the leader, the role is a healthy standby.
        - If the store has not had a quorum since it was opened, the role is progressing.
        - In all other cases, the role is degraded.
        """
        if isinstance(problem, leadership.LeadershipHeldError):
            return role.Report(role.Health.HEALTHY, "standby", problem.message)
        health = role.Health.DEGRADED if self._met else role.Health.PROGRESSING
        if problem.message == disk_space.NO_MAJORITY:  # the others may have a majority without this member
            return role.Report(health, problem.code, "this coordinator is not in contact with a leader of the store")
        return role.Report(health, problem.code, problem.message)

    async def _become_leader(self, store: engine.MicStore) -> None:
        """Make this coordinator the leader and start serving. Raises `LeadershipHeldError` if another coordinator holds
        the leader lease. The errors of `startup.open_mic` are propagated.
        """
        context = self._context
        local_state = msgspec.structs.replace(server_state.load_for_role(context), own=self._local_state.own)
        identity = local_state.own.identity
        self._authority = await authority_keys.load_newest(store, local_state.root, identity, self._authority)
        listed = member_list.load(settings.ServerDirectoryLayout(context.server_directory))
        deps = request_context.Dependencies(
            identity.cluster,
            identity.server_id,
            context.server,
            self._authority,
            role_types.load,
            context.clock,
            context.random,
            save_authority=functools.partial(authority.Authority.save, disk=local_state.root),
            lineage=store if isinstance(store, port.Lineage) else None,
            copies=self._move.copies,
            previous_leader_until=self._leader_seen.until,
            can_listen_on=machine_addresses.can_listen_on,
            chart_access=None if listed is None else listed.chart_access,
            is_isolated=server_state.is_isolated(local_state.root),
            is_quick=settings.is_development_server() or settings.variable(os.environ, settings.QUICK_READINESS) == "1",
        )
        served = await startup.open_mic(deps, store, _load_local_state(local_state, context))
        assert self._artifacts is not None
        await catalogue.load_records(served.ctx, self._artifacts.artifact_cache)
        backups = pathlib.Path(context.server_directory, export.DIRECTORY)
        await export.enable_backups(served.ctx, export.Source(local_state.root, backups, store.snapshot))
        await self._stop_listening("this coordinator is becoming the leader", keeps_etcd_port=True, waits=False)
        self._move.copies.active = True
        self._move.copies.rejoin = functools.partial(member_details.describe, served.ctx, local_state.root)
        leader_driver = driver.Driver(served.machine, local_state.driver_env(context), served.perform)
        key_publisher = publishing.Publisher(served.ctx, local_state.own)
        outboxes = outbox_service.Service(served.ctx, local_state.own)
        served.ctx.component(site_lines.SiteBudgets).connections = functools.partial(
            _site_transports, served.ctx, leader_driver, key_publisher
        )
        of_leader: _Handlers = {streams.KEYS: key_publisher.service, streams.OUTBOX: outboxes}
        self._direct = of_leader[direct_server.SERVICE] = direct_listener.create(served, context, self._params.port)
        await self._listen(leader_driver, served.handle_request, of_leader)
        await self._etcd.lead(served, self._etcd_opener(store, served))
        self._running = _LeaderServices(served, leader_driver, key_publisher, outboxes)
        self._move.mark_complete()
        served.attach(leader_driver.act)
        leader_driver.start()

    async def _listen(self, new_driver: driver.Driver, respond: _Respond, more: _Handlers | None = None) -> None:
        self._driver = new_driver  # `stop` closes it from here on
        join = functools.partial(respond, join_messages.JOIN, permissions.JOIN_ENDPOINT)
        install = functools.partial(respond, join_messages.INSTALL, permissions.JOIN_ENDPOINT)
        join_endpoint = enrollment.JoinEndpoint(self._join_credentials, join, self._context.clock)
        assert self._artifacts is not None
        handlers: _Handlers = {
            streams.JOIN: join_endpoint,
            streams.INSTALL: installs.Service(
                self._artifacts.artifact_cache,
                install,
                is_relay=False,
                pace=self._artifacts.service.pace_uplink,
                lines=self._artifacts.service.lines,
            ),
            streams.STORE: self._move.copies,
            streams.ARTIFACTS: self._artifacts.service,
        }
        handler = streams.Router(handlers | (more or {}))
        await new_driver.listen(self._context.address, self._params.port, handler)
        self._former = former_addresses.FormerAddresses(
            lambda address: new_driver.listen(address, self._params.port, handler)
        )
        await self._former.follow(runtime_former_addresses.from_document(self._context, self._context.view().body))

    def _join_credentials(self) -> enrollment.PresentedIdentity:
        """Return the certificate and CAs to present to joining machines."""
        content = self._local_state.content if self._running is None else self._running.mic.ctx.state.content
        return enrollment.PresentedIdentity(self._local_state.own.identity, content.trust.content.roots)

    async def _handle_key_rotation(self, verb: str) -> rotate_keys.RotationProgress:
        """Start a CA or key rotation, or return its progress, for a control-socket request. Raises
        `NoCoordinatorError` if this coordinator is a standby.
        """
        ctx = self._leader_context()
        assert self._store is not None
        return await authority_keys.start_rotation(ctx, verb, self._store, self._local_state.own.identity)

    async def _reset_password(self, name: str, password: str) -> str:
        """Reset an administrator's password for a control-socket request. Raises `NoCoordinatorError` if this
        coordinator is a standby.
        """
        return (await login.reset_administrator(self._leader_context(), name, password)).detail

    async def _rollback(self, request: base.Rollback, strand: tuple[str, ...]) -> local_rollback.RollbackResult:
        """Roll the configuration back for a control-socket request. Raises `NoCoordinatorError` if this coordinator
        is a standby.
        """
        return await local_rollback.rollback(self._leader_context(), request, strand)

    async def _get_rollout_state(self, request: base.WaitRollout) -> base.RolloutView:
        """Return the state of a rollout for a control-socket request. Raises `NoCoordinatorError` if this
        coordinator is a standby.
        """
        return await local_rollback.rollout(self._leader_context(), request)

    async def _raise_level(self, store: engine.MicStore) -> int:
        """Raise the store's feature level. If the store is in etcd and this coordinator is a standby, the call
        fails with `NoCoordinatorError`, because only the leader knows the versions of the other coordinators.
        """
        if not (await store.status()).shared:
            return await store.raise_level()
        return await shared_level.raise_level_if_unblocked(self._leader_context(), store.raise_level)

    async def _prepare_store_move(self, wanted: dict[names.ServerName, str]) -> tuple[str, ...]:
        """Handle a control-socket request to prepare a store move. `wanted` lists the new members. Return what the
        move is still waiting for. Raises `NoCoordinatorError` if this coordinator is a standby.
        """
        return await prepare.prepare(self._leader_context(), wanted)

    def _request_context(self) -> request_context.RequestContext | None:
        return None if self._running is None else self._running.mic.ctx

    def _leader_context(self) -> request_context.RequestContext:
        if self._running is None:
            raise errors.NoCoordinatorError(
                f"the coordinator on this machine is not the active one: {self._waits.detail}",
                hint="run the command on the active coordinator's machine, which `tiercast store status` "
                "shows as the leader",
            )
        return self._running.mic.ctx

    async def _stop_listening(self, reason: str, *, keeps_etcd_port: bool = False, waits: bool = True) -> None:
        """Close the listeners. `waits` waits for their connections too, which takes seconds if a peer is silent."""
        direct, self._direct, self._reads = self._direct, None, None
        if direct is not None:
            await direct.close()
        if not keeps_etcd_port:
            await self._etcd.serve(None)
        self._move.copies.active, self._passing = False, None
        self._move.copies.disconnect_all()
        if self._artifacts is not None:
            self._artifacts.service.close_connections()
        if self._driver is not None and waits:
            with anyio.CancelScope(shield=True):
                await self._driver.close(reason)
        elif self._driver is not None:
            self._driver.begin_closing(reason)
            self._context.background(functools.partial(self._driver.close, reason))
        self._driver, self._former = None, None

    async def _run_leadership_loop(self) -> None:
        """Switch this coordinator between standby and leader as leadership changes, until cancelled. If the network
        driver fails because of a bug or a disk error, the driver's error is raised.
        """
        stop_error: errors.TiercastError | None = None
        while True:
            if self._running is None:
                assert self._store is not None
                if self._move.waits or isinstance(stop_error, leadership.DeposedError):
                    await anyio.sleep(MOVES_S)
                else:
                    await takeover.wait_for_lease_change(self._store, POLL_INTERVAL_S)
                stop_error = None
                async with self._campaign_lock:
                    if not self._over:
                        await self._campaign()
                continue
            self._context.changed()
            running = self._running
            try:
                await _run_until_stopped(running)
            except errors.TiercastError as problem:
                stop_error = problem
                _LOG.warning("no longer the leader", code=problem.code, reason=problem.message)
                self._running, self._relays = None, running.mic.relays
                self._waits = role.Report(role.Health.PROGRESSING, problem.code, problem.message)
                self._context.changed()
                await self._stop_listening(problem.message)

    async def _keep_recording_leader_time(self) -> None:
        while True:
            if self._running is not None:
                self._leader_seen.record_leading()
            await anyio.sleep(leader_seen.NOTED_S)

    async def _serve_control_socket(self, store: engine.MicStore) -> None:
        """Serve the local control socket. If the socket cannot be opened, the role has a warning and keeps
        running.
        """
        served = control_socket.Handlers(
            store.member, lambda: self._report_leadership().code or "active", store.status, store.snapshot,
            self._handle_key_rotation,
            self._reset_password, self._rollback, self._get_rollout_state, functools.partial(self._raise_level, store),
            self._prepare_store_move,
            lambda: () if self._reads is None else self._reads.metrics(),
            lambda: readiness.find_obstacle(store, self._report_leadership(), self._context),
        )  # fmt: skip
        path = settings.ServerDirectoryLayout(self._context.server_directory).socket(control_socket.NAME)
        await control_socket.serve(path, served, self._listeners.set_socket_problem)


async def _run_until_stopped(running: _LeaderServices) -> None:
    """Run the active coordinator until it has to step down or its network driver fails. Then raise the error that
    caused the stop.
    """
    failed, over = running.driver.failed, anyio.Event()
    failed.add_done_callback(lambda _: over.set())

    async def failing() -> None:
        await over.wait()  # not the future itself: cancelling the waiting task would cancel it
        raise failed.result()

    try:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(failing)
            tasks.start_soon(running.keys.run)
            tasks.start_soon(running.outboxes.run)
            tasks.start_soon(running.mic.run)
    except BaseExceptionGroup as several:
        raise several.exceptions[0] from None


def _log_takeover(store: engine.MicStore, server: names.ServerId, name: str) -> None:
    if isinstance(store, raft_store.RaftStore) and store.is_diverged(server):
        _LOG.warning("taking over because the leader's store differs from the majority's", server=name)
    elif isinstance(store, raft_store.RaftStore) and (sync_s := store.slow_sync_s(server)):
        _LOG.warning("taking over because the leader's disk is slow", server=name, sync_s=round(sync_s, 2))
    else:
        _LOG.warning("taking over because the leader is not responding", server=name)


async def _release_leadership(leader_lease: leadership.Leadership) -> None:
    """Try for up to one second to release leadership. A lease that is not released expires automatically."""
    with anyio.move_on_after(1.0):
        try:
            await leader_lease.release()
        except errors.TiercastError as problem:
            _LOG.info("cannot release the leader lease", reason=problem.message)


async def _count_last_writes(ctx: request_context.RequestContext) -> None:
    """Try for up to one second to add the last writes to the evidence that reveals a restore of an external store."""
    if isinstance(ctx.store, port.External) and ctx.deps.lineage is not None:
        with anyio.move_on_after(1.0), contextlib.suppress(errors.TiercastError):
            await ctx.deps.lineage.lost()


async def _reject_join(_verb: str, _over: str, _carried: bytes) -> tuple[str, bytes]:
    """Reject a join request on a standby, which cannot issue identities."""
    return errors.NoCoordinatorError.code, b""


def _reject_output(output: object) -> None:
    raise AssertionError(f"unexpected output from a standby coordinator: {output}")


def _load_local_state(local_state: server_state.ServerState, context: role.Context) -> startup.LocalState:
    """Load the part of the coordinator's state that is kept outside the store: the highest issued version, the
    initial configuration, and the configuration that this server has accepted. Raises `DamagedError` if that state
    is corrupt.
    """
    data = local_state.root.read(bootstrap.FILE)
    mark = high_water_mark.HighWater(disk.DirectoryDisk(context.state_directory))
    first = None if data is None else bootstrap.decode(data)
    accepted = None if local_state.content.target is None else local_state.content
    return startup.LocalState(mark, first, accepted, local_state.body)


def _site_transports(
    ctx: request_context.RequestContext, links: driver.Driver, keys: publishing.Publisher, site: str
) -> list[site_lines.Transport]:
    """Return the connections that carry a site's configuration, requests and published keys."""
    places, children = topology.site_by_server(ctx.state.document), ctx.master.publisher.children.values()
    of_site = (child.link for child in children if places.get(child.admit.server) == site)
    return links.transports(of_site) + keys.service.transports(names.SiteName(site))
