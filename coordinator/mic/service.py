"""The active coordinator, which publishes to the tree of servers, responds to requests and runs the controllers.

This module performs the I/O for the state machine `propagation.master`. The network connections belong to a driver,
which the role `mic` attaches. The coordinator commits nothing unless it is the leader and its store is the newest
copy (invariants I1 and I7). If the coordinator is unsure of either condition, it steps down, and the next
coordinator reads the store again.
"""

import contextlib
import functools
from collections import deque
from collections.abc import Awaitable, Callable, Iterable

import anyio
import anyio.abc
import msgspec

from coordinator.accounts import domain_roster, login_attempts
from coordinator.accounts.pods import upkeep as pod_upkeep
from coordinator.auth import accounts
from coordinator.keys import followers as key_followers
from coordinator.keys import history as key_history
from coordinator.keys import lease_upkeep
from coordinator.mic import dispatch
from coordinator.mic.monitoring import rollout_trace
from coordinator.programs import active_roles, followers
from coordinator.programs.jobs import collector
from coordinator.programs.remote import sessions as remote_sessions
from coordinator.releases.backup import export, losses, memberships
from coordinator.releases.holds import verbs
from coordinator.releases.migration import admin_endpoints
from coordinator.releases.recovery import newer_sites
from coordinator.releases.revisions import drafts, returning
from coordinator.releases.rollout.actions import controller as rollout_controller
from coordinator.releases.upgrades import interim_revisions, worker_refresh
from coordinator.request import authentication, context, controllers, freshness, permissions, store_loss
from coordinator.secrets import upkeep
from coordinator.servers import enroll, public_keys, rotate_keys, ws_certificate
from coordinator.servers.members import finish
from coordinator.settings import kept_values, site_controller
from coordinator.settings.staged import controller as staged_controller
from coordinator.settings.staged import watching
from coordinator.state import leadership
from coordinator.status import last_seen, machines
from coordinator.status.problems import notifying, of_tokens
from coordinator.store import port
from tiercast import errors
from tiercast.api import base, readers
from tiercast.api import kv as kv_types
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.document import document_pair
from tiercast_core.host import logs, ticks
from tiercast_core.propagation import master, operations
from tiercast_core.propagation.keys import messages as key_messages
from tiercast_core.propagation.parent import children, requests
from tiercast_core.propagation.protocol import events, join_messages, messages, objects
from tiercast_core.support import connection_errors

RETIRE_CHECK_S = 5.0  # not urgent, and it reads memory only
BY_LINK = frozenset({operations.WS_CERTIFICATE.name, operations.ROSTER.name})
"""Operations that need no user's token, because the connection has authenticated the role."""
SETTLE_POLL_S = 0.1
LEASE_CHECK_S = 0.1  # only while a renewal is in progress
ANSWERED_S = 0.1  # sending a response takes about a millisecond
AGAIN_S = 0.5  # disconnected children retry after this time, when a new leader should be available
_AFTER_WAIT = (kv_types.Watched, kv_types.Turn, readers.Readers)
_V = base.Verb
_PRESUMING = frozenset({_V.KV_GET, _V.KV_PUT, _V.KV_DELETE, _V.KV_TXN, _V.KV_GRANT, _V.KV_REVOKE})
"""The operations that change nothing before their first transaction, which can therefore check the token."""

_LOG = logs.Log("mic")


Act = Callable[[Iterable[object]], None]


async def _retire_keys(ctx: context.RequestContext) -> float:
    """Retire the certificate authorities and signing keys that no server needs any more."""
    if ctx.settled:
        await rotate_keys.retire(ctx)
    return RETIRE_CHECK_S


async def _renew_lease(ctx: context.RequestContext) -> float | None:
    """Renew the leadership lease, and step down if the renewal does not succeed in time."""
    if ctx.leadership is None or ctx.step_down_reason is not None:
        return None
    try:
        await _renew_in_time(ctx.leadership)
        with anyio.fail_after(ctx.leadership.left_s):
            await ctx.leadership.resize_lease()
    except TimeoutError:
        ctx.step_down(leadership.DeposedError("the leadership lease could not be renewed in time"))
    except errors.TiercastError as problem:
        ctx.step_down(problem)
    return leadership.RENEW_S


async def _renew_in_time(leader: leadership.Leadership) -> None:
    """Raise `TimeoutError` if the lease ends first. Its length follows the store's disks during the wait."""
    if leader.left_s:
        scope = anyio.CancelScope()
        with scope, ticks.poll_in_background(lambda: not leader.left_s, LEASE_CHECK_S, scope.cancel):
            return await _renew_with_retries(leader)
    raise TimeoutError


async def _renew_with_retries(leader: leadership.Leadership) -> None:
    while True:
        try:
            return await leader.renew()
        except (errors.NoQuorumError, errors.UnknownOutcomeError, errors.NoSpaceError) as problem:
            _LOG.warning("could not renew the leadership lease yet", reason=problem.message)
            await anyio.sleep(leadership.RETRY_S)


CONTROLLERS = (
    controllers.Controller("lease", _renew_lease, needs_writable=False),
    controllers.Controller("store loss", store_loss.check, needs_writable=False),
    controllers.Controller("heartbeat", freshness.sign, needs_writable=False),
    controllers.Controller("jobs", collector.reconcile),
    controllers.Controller("exec", remote_sessions.run, needs_writable=False),
    controllers.Controller("machines", machines.reconcile),
    controllers.Controller("public keys", public_keys.reconcile),
    controllers.Controller("rollout", rollout_controller.reconcile, wakes_on_change=True),
    controllers.Controller("rollout traces", rollout_trace.reconcile),
    controllers.Controller("lease clock", lease_upkeep.keep_time),
    controllers.Controller("key history", key_history.reconcile, wakes_on_change=True),
    controllers.Controller("values by site", site_controller.reconcile, wakes_on_change=True),
    controllers.Controller("stages of settings", staged_controller.follow_programs),
    controllers.Controller("writes during stages", staged_controller.follow_writes, wakes_on_change=True),
    controllers.Controller("watches of settings", watching.follow),
    controllers.Controller("followed folders", key_followers.remember_folders, wakes_on_change=True),
    controllers.Controller("holds", verbs.expire),
    controllers.Controller("store members", finish.reconcile),
    controllers.Controller("login attempts", login_attempts.save),
    controllers.Controller("tokens", of_tokens.follow, needs_writable=False),
    controllers.Controller("pods", pod_upkeep.reconcile),
    controllers.Controller("old keys", _retire_keys),
    controllers.Controller("secrets", upkeep.reencrypt),
    controllers.Controller("newer sites", newer_sites.reconcile),
    controllers.Controller("interim revisions", interim_revisions.reconcile),
    controllers.Controller("outdated workers", worker_refresh.reconcile),
    controllers.Controller("lost memberships", memberships.reconcile),
    controllers.Controller("losses", losses.find),
    controllers.Controller("lost artifacts", losses.fetch_artifacts),
    controllers.Controller("backup records", export.store_postponed),
)
"""The background controllers that need only the request context. `Mic._controllers` adds the controllers that
keep their own state.
"""


class _NotifyingMachine:
    """Passes the connection driver's events to the coordinator's state machine, and wakes the waiting tasks
    whenever an event changes the observed state of the servers.
    """

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx = ctx

    @property
    def deadline(self) -> float:
        return self._ctx.master.deadline

    def handle(self, event: events.Input, now: float) -> tuple[object, ...]:
        observed = self._ctx.convergence
        index, state = observed.index, observed.summary.state
        outputs = self._ctx.master.handle(event, now)
        if observed.index == index:
            return outputs
        if observed.summary.state is state:
            self._ctx.notifier.notify_progress()
        else:
            self._ctx.notifier.notify()
        return outputs

    def drained(self, link: names.LinkId, now: float) -> tuple[object, ...]:
        return self._ctx.master.drained(link, now)


class Mic:
    """An active coordinator. `startup.open_mic` creates it."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self.ctx = ctx
        self.machine = _NotifyingMachine(ctx)
        self._inbox: deque[requests.RequestReceived | master.Released | master.NewerAdmission] = deque()
        self._wake = anyio.Event()
        self._drained = anyio.Event()
        self._reception = authentication.Authenticator(ctx)
        self._external = ctx.store if isinstance(ctx.store, port.External) else None
        self.write_keys: Callable[[key_messages.Write, str], Awaitable[key_messages.Written]] | None = None
        """Performs a write that a site relay has forwarded. It is None unless this coordinator serves the etcd API."""
        self.relays: frozenset[names.ServerId] = frozenset()
        """The servers whose site relays were connected when this coordinator stepped down."""

    @property
    def recovery(self) -> str:
        """The reason why the store needs recovery and all changes are rejected, or an empty string in normal
        operation.
        """
        return self.ctx.recovery

    @property
    def step_down_reason(self) -> errors.TiercastError | None:
        """The reason why this coordinator is stepping down, or None if it is not."""
        return self.ctx.step_down_reason

    def attach(self, act: Act) -> None:
        """Attach the connection driver. From now on, the outputs of the state machine are passed to the callback
        `act`.
        """
        self.ctx.attach(act)
        wall, now = self.ctx.clock.wall(), self.ctx.clock.monotonic()
        self.ctx.convergence.seen(last_seen.load_states(self.ctx), now, wall, self.ctx.deps.previous_leader_until)

    def perform(self, output: object) -> None:
        """Handle an output of the propagation state machine that the connection driver does not handle itself, such
        as a request from a server or the response to a request.
        """
        match output:
            case requests.RequestReceived() | master.Released() | master.NewerAdmission():
                self._inbox.append(output)
                self._wake.set()
            case requests.Answered(number, code, data):
                self.ctx.servers.on_response(number, code, data)
            case master.NeedsRecovery(version, reason):
                self.ctx.require_recovery(version, reason)
            case master.Drained():
                self._drained.set()
            case _:
                raise AssertionError(f"unknown output of the coordinator's state machine: {output}")

    async def drain(self) -> None:
        """Keep serving until every connected server has the newest configuration, for at most `limits.DRAIN_S`."""
        self.ctx.dispatch_outputs(self.ctx.master.drain(self.ctx.clock.monotonic()))
        with anyio.move_on_after(limits.DRAIN_S):
            await self._drained.wait()

    async def run(self) -> None:
        """Run until cancelled, or raise the reason why this coordinator must step down."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._settle)
            tasks.start_soon(self._work, tasks)
            tasks.start_soon(self._track_quota)
            tasks.start_soon(lease_upkeep.run, self.ctx)
            tasks.start_soon(key_history.store_continuously, self.ctx)
            tasks.start_soon(kept_values.copy_continuously, self.ctx)
            tasks.start_soon(self._step_down_after_move)
            for controller in self._controllers(tasks):
                tasks.start_soon(controllers.run, self.ctx, controller)
            while (problem := self.ctx.step_down_reason) is None:
                await self.ctx.notifier.wait_for_change()
            self._close_connections()
            tasks.cancel_scope.cancel()
        assert problem is not None
        raise problem

    def _controllers(self, tasks: anyio.abc.TaskGroup) -> tuple[controllers.Controller, ...]:
        standbys, watcher = active_roles.ActiveRoles(self.ctx), last_seen.Watcher(self.ctx)
        return (
            *CONTROLLERS,
            controllers.Controller("last seen", watcher.reconcile, wakes_on_change=True, wakes_on_progress=True),
            controllers.Controller("standbys", functools.partial(standbys.reconcile, tasks), wakes_on_change=True),
            controllers.Controller("problems", functools.partial(notifying.reconcile, tasks), needs_writable=False),
            controllers.Controller("followers", followers.Followers(self.ctx, standbys).reconcile),
        )

    def _close_connections(self) -> None:
        """Close all connections immediately after losing the leadership (invariant I7)."""
        children = self.ctx.master.publisher.children.values()
        self.relays = frozenset(child.peer for child in children if child.hello.kind is messages.ChildKind.IC)
        items = self.ctx.master.publisher.disconnect_all("this coordinator is no longer the leader", AGAIN_S)
        self.ctx.dispatch_outputs(tuple(output for output in items if isinstance(output, events.Send | events.Close)))

    # --- periodic tasks -------------------------------------------------------------------------------------------

    async def _settle(self) -> None:
        """Wait until all servers have connected to this coordinator, or have had enough time to do so."""
        self.ctx.has_grace_timer = True
        with anyio.move_on_after(limits.SILENT_S):
            while not returning.are_all_connected(self.ctx.convergence):
                await self.ctx.notifier.wait()
                await anyio.sleep(SETTLE_POLL_S)  # thousands report within a second
        self.ctx.end_grace_period()

    async def _step_down_after_move(self) -> None:
        """Step down after the store has moved and the response to the request that moved it has been sent."""
        while not self.ctx.moving:
            await self.ctx.notifier.wait_for_change()
        await anyio.sleep(ANSWERED_S)
        self.ctx.step_down(leadership.MovedError("the store is moving to other members"))

    async def _track_quota(self) -> None:
        """Track how much of their quota the users' keys occupy."""
        if self.ctx.kv is not None:
            self.ctx.kv.follow_document()
            with contextlib.suppress(
                errors.NoQuorumError
            ):  # the store has closed, so this coordinator is stepping down
                await self.ctx.kv.usage.follow()

    async def _work(self, tasks: anyio.abc.TaskGroup) -> None:
        while True:
            while self._inbox:
                match self._inbox.popleft():
                    case requests.RequestReceived() as request:
                        tasks.start_soon(self._answer, request)
                    case master.Released(server):
                        tasks.start_soon(self._park, server)
                    case master.NewerAdmission(admission):
                        tasks.start_soon(self._readmit, admission)
            self._wake = anyio.Event()
            await self._wake.wait()

    async def _park(self, server: names.ServerId) -> None:
        try:
            await enroll.park(self.ctx, server)
        except errors.TiercastError as problem:
            _LOG.warning("could not mark the server as unassigned", server=server, reason=problem.message)

    async def _readmit(self, admission: objects.Admission) -> None:
        try:
            await enroll.readmit(self.ctx, admission)
        except errors.TiercastError as problem:
            _LOG.warning("could not renew the membership record", server=admission.server_id, reason=problem.message)

    # --- requests -------------------------------------------------------------------------------------------------

    async def _answer(self, request: requests.RequestReceived) -> None:
        child = self.ctx.master.publisher.children.get(request.link)
        over = None if child is None else child.hello.kind
        if request.verb == operations.KV_WRITE.name and child is not None and over is messages.ChildKind.IC:
            code, data = await self._handle_forwarded_write(child, request.data)
        elif request.verb == operations.SETTINGS_FAILED.name and child is not None:
            if server := self.ctx.convergence.targets.get(child.peer):
                staged_controller.notice_failure(self.ctx, server.site)
            code, data = "", b""
        elif request.verb in BY_LINK:
            code, data = await self._handle_role_request(request.verb, child, request.data)
        else:
            code, data = await self.handle_request(request.verb, over, request.data, _entry(child))
        now = self.ctx.clock.monotonic()
        self.ctx.dispatch_outputs(self.ctx.master.answer(request.link, request.id, code, data, now))
        if request.verb == base.Verb.MIGRATION and request.link in self.ctx.master.publisher.children:
            admin_endpoints.record_client_poll(self.ctx)
        self.ctx.publish_postponed()

    async def _handle_forwarded_write(self, relay: children.Child, data: bytes) -> tuple[str, bytes]:
        """Respond to a write that a client has sent to the etcd port of a site relay."""
        if self.write_keys is None:
            return errors.RefusedError.code, b""
        server = self.ctx.convergence.targets.get(relay.peer)
        try:
            written = await self.write_keys(operations.KV_WRITE.decode_request(data), server.site if server else "")
        except errors.TiercastError as error:
            return operations.failure(error)
        except Exception as error:  # noqa: BLE001 one bad request must not end MIC
            connection_errors.count(connection_errors.Listener.HOP, error)
            _LOG.crashed("request failed", verb=operations.KV_WRITE.name)
            return errors.TiercastError.code, b""
        return "", operations.KV_WRITE.encode_response(written)

    async def _handle_role_request(self, verb: str, child: children.Child | None, data: bytes) -> tuple[str, bytes]:
        """Respond to a web role or a domain centre. The caller is authenticated by its connection."""
        try:
            if verb == operations.WS_CERTIFICATE.name:
                return "", msgspec.json.encode(ws_certificate.issue(self.ctx, child, data))
            return "", msgspec.json.encode(await domain_roster.roster(self.ctx, child))
        except errors.TiercastError as error:
            _LOG.warning("role refused", verb=verb, server=child.peer if child else "", reason=error.message)
            return error.code, msgspec.json.encode(drafts.problem(error))

    async def handle_request(
        self, verb: str, over: str | None, data: bytes, entry: document_pair.RequestOrigin | None = None
    ) -> tuple[str, bytes]:
        """Handle one request, and return the error code and the JSON response. This never raises."""
        try:
            return "", msgspec.json.encode(await self._handle(verb, over, data, entry or document_pair.RequestOrigin()))
        except errors.TiercastError as error:
            problem = drafts.problem(error)
        except Exception as error:  # noqa: BLE001 one bad request must not end MIC
            connection_errors.count(connection_errors.Listener.HOP, error)
            _LOG.crashed("request failed", verb=verb[:64])
            problem = base.Problem(
                "internal",
                "the coordinator had an internal error while handling this request",
                "see the coordinator's log",
            )
        return problem.code, msgspec.json.encode(problem)

    async def _handle(
        self, verb: str, over: str | None, data: bytes, entry: document_pair.RequestOrigin
    ) -> msgspec.Struct:
        if (own_proof := permissions.find_signed_operation(verb, over)) is not None:
            return await self._handle_self_authenticated(own_proof, data)
        try:
            call = msgspec.msgpack.decode(data, type=base.Call)
        except msgspec.DecodeError as error:
            raise errors.ProtocolError(f"the request cannot be read: {redaction.reason(error)}") from error

        async def act(ctx: context.RequestContext, caller: context.Caller) -> msgspec.Struct:
            caller = msgspec.structs.replace(caller, entry=entry)
            admin_endpoints.record_endpoint(ctx, caller)
            return await dispatch.VERBS[base.Verb(verb)](ctx, caller, call.body)

        return await self.run_authorized(call, verb, act, over, may_presume=True)

    async def run_authorized[Answer](  # noqa: PLR0913 two of them only spare reads
        self,
        call: base.Call,
        verb: str,
        act: Callable[[context.RequestContext, context.Caller], Awaitable[Answer]],
        over: str | None = messages.ChildKind.WS,
        certified: str = "",
        *,
        is_ordered: bool = False,
        may_presume: bool = False,
    ) -> Answer:
        """Authenticate a request by its token, check the caller's permission for the operation `verb`, and then
        call `act`. A denial is recorded in the audit log.

        If the caller presented a client certificate instead of a token, `certified` is the id of the token that the
        certificate represents. `Authenticator.authenticate` describes `is_ordered`. `may_presume` says that `act` is
        the route table's handler for `verb`, which for some operations lets the store check the token along the way.

        Raises `TiercastError` if the request is denied or fails.
        """
        arrived = self.ctx.clock.monotonic()
        caller = anonymous = context.Caller(
            "", call.source, verb[:64], call.request_id, trace=call.trace, arrived=arrived
        )
        mutates = False

        async def attempt() -> Answer:
            nonlocal caller, mutates
            caller, route = anonymous, permissions.route(verb, over)
            mutates = route.mutates and not route.frequent
            if permissions.minimum_rank(route) is not None:
                caller = await self._reception.authenticate(caller, call.token, certified, is_ordered=is_ordered)
            if mutates and not route.secret:
                caller = msgspec.structs.replace(caller, digest=await authentication.digest(call.body))
            permissions.check(caller.person, route, self.ctx.master_domain, admits_teams=True)
            answer = await act(self.ctx, caller)
            if isinstance(answer, _AFTER_WAIT) or verb is _V.KV_STAGED:  # the token may have ended in the meantime
                current = await self._reception.authenticate(caller, call.token, certified, is_ordered=True)
                if current.person != caller.person:
                    raise errors.BusyError("your rights changed during the request", hint="try again")
            return answer

        try:
            store = self._external if may_presume and verb in _PRESUMING else None
            if store is not None and (key := accounts.key_of_credentials(call.token)):
                return await store.run_presuming(key, attempt)
            return await attempt()
        except errors.TiercastError as error:
            await self._reception.audit_refusal(caller, error, mutates=mutates)
            raise

    async def _handle_self_authenticated(self, verb: permissions.SignedOperation, data: bytes) -> msgspec.Struct:
        """Handle a request that is authenticated by a signature or proof instead of a token. A denial is audited
        without a user name.
        """
        carried = join_messages.decode_relayed(data)
        caller = context.Caller("", carried.source[: limits.NAME_CHARACTERS], verb, "", claim=carried.claim)
        try:
            return await dispatch.PROVEN[verb](self.ctx, caller, carried.body)
        except errors.TiercastError as error:
            await self._reception.audit_refusal(caller, error, mutates=True)
            raise


def _entry(child: children.Child | None) -> document_pair.RequestOrigin:
    """Return the web role through which a request came. The role's server is authenticated, but the role's name
    is self-reported.
    """
    if child is None or child.hello.kind is not messages.ChildKind.WS:
        return document_pair.RequestOrigin()
    return document_pair.RequestOrigin(document_pair.EntryRole(child.admit.server, names.RoleName(child.hello.name)))
