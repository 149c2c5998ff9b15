"""Defines the context that all request handlers and controllers of the coordinator share. The context holds the
state in memory and the connections to the servers, and commits changes.

- A commit first writes to the store. It then updates the high-water mark (a file outside the store that records the
  latest revision) and the state in memory. Finally it sends the change to the servers.
- The caller must hold `write_lock` from reading the state until the commit.
- State that only one module needs belongs in that module; see `RequestContext.component`.
"""

import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Any

import anyio
import anyio.to_thread
import msgspec

from coordinator.auth import accounts, password_workers, pods
from coordinator.keyspace import transactions
from coordinator.request import notifier, server_requests
from coordinator.state import (
    audit_log,
    high_water_mark,
    holds,
    leadership,
    membership,
    moves,
    records,
    rollout_progress,
    state,
)
from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import effects, names, role
from tiercast_core.document import document_pair, expansion, model
from tiercast_core.host import logs
from tiercast_core.propagation import convergence, coordinator_probe, master
from tiercast_core.propagation.protocol import effective, messages, objects
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import authority, passwords, signing

_DETAIL_BYTES = 480  # keeps an audit entry below limits.AUDIT_ENTRY_BYTES
BODIES_SERVED = 4  # documents kept as bases for deltas: the active one and its predecessors
LARGE_BYTES = 64 * 1024  # from this size on, work on a document runs in a thread
_LOG = logs.Log("mic")
_Authority = authority.Authority  # a field hides the module of its name
_Convergence = convergence.Convergence


class Dependencies(msgspec.Struct, frozen=True):
    """The identity, certificate authority, clock and other services that the hosting process passes to the
    coordinator.
    """

    cluster: names.ClusterId
    server_id: names.ServerId
    server: names.ServerName
    authority: _Authority
    catalogues: Callable[[], role.Catalogue]
    """Returns the catalogue of role types. The function must be importable by name, because a child process calls
    it too.
    """
    clock: effects.Clock
    random: effects.Random
    password_cost: passwords.Cost = passwords.Cost()
    save_authority: Callable[[_Authority], None] = lambda _authority: None
    """Saves a newer certificate authority on this machine. The store has an encrypted copy in any case."""
    lineage: port.Lineage | None = None
    """Detects whether the store has lost data, if the store's backend supports that check."""
    copies: moves.Copies | None = None
    """Serves copies of the store to its future members."""
    previous_leader_until: float = 0.0
    """The wall-clock time until which the previous coordinator is known to have been the leader."""
    can_listen_on: Callable[[str], bool] = lambda _address: True
    """Returns whether this machine has an IP address."""
    is_isolated: bool = False
    """Whether the system is an isolated copy of a backup, whose document must not change."""
    is_quick: bool = False
    """Whether changes are not tried by default, as in development. A staged change of settings then has neither a stage
    time nor a probation, and a release has no default stages.
    """
    chart_access: pods.ChartAccess | None = None
    """How to reach the Kubernetes API, if the Helm chart has installed this member."""


COORDINATOR = "MIC"
"""The name under which the coordinator reverts changes and continues rollouts on its own."""


class Team(msgspec.Struct, frozen=True):
    """The limits of a request that only the scope `deploy:NAME` allows."""

    applications: frozenset[str]
    """The applications that the request may change."""
    check: Callable[[], Awaitable[object]]
    """Raises `NotAllowedError` unless the current state still allows the request."""


class Caller(msgspec.Struct, frozen=True):
    """The caller of a request."""

    name: str
    source: str
    verb: str
    request: str
    person: accounts.Person = accounts.NOBODY
    """The user's account. Some operations check its role, domain and scopes in addition to the permission table."""
    digest: str = ""
    """The SHA-256 digest of the request for the audit log, or an empty string if the request contains a secret."""
    trace: str = ""
    """The W3C `traceparent` header of the request."""
    arrived: float = 0.0
    """The monotonic time at which the request arrived, or 0 if the coordinator acts on its own."""
    entry: document_pair.RequestOrigin = document_pair.RequestOrigin()
    """The web role through which the request reached the coordinator. A change must not remove that path."""
    claim: messages.Claim | None = None
    """If the caller is a server, the machine on which it runs."""
    team: Team | None = None
    """The limits of the request, if only the scope `deploy:NAME` allows it."""


class Change(msgspec.Struct, frozen=True):
    """A change that the coordinator commits: one store transaction, and the state in memory that results from it."""

    operations: tuple[commands.Operation, ...]
    after: state.State
    compare: tuple[commands.Compare, ...] = ()
    caller: Caller | None = None
    """The caller to record in the audit log, or None if the coordinator acts on its own."""
    detail: str = ""
    publish: bool = False
    """Whether the change must be sent to the servers."""
    outcome: str = audit_log.OK
    """The outcome to record in the audit log."""


class RequestContext:
    """The state and services of the active coordinator that all request handlers and controllers share.

    `track_context.TrackContext` must forward every attribute, and every method that changes the context or reads the
    target.
    """

    moving = False
    """Whether the store is moving to other members. If so, the coordinator commits nothing more, and steps down
    after sending its last responses.
    """
    track = state.JOINT
    applications: frozenset[str] = frozenset()
    """The track and the applications to which a view of the context is limited; see `tracks`."""

    def __init__(  # noqa: PLR0913 each part of the startup state by name
        self,
        deps: Dependencies,
        store: port.Store,
        held: leadership.Leadership | None,
        past: state.State,
        recovery: str,
        *,
        mark: high_water_mark.HighWater | None = None,
        fallback: accounts.TokenRecord | None = None,
    ) -> None:
        """Create the context. `held` is this coordinator's leadership term.

        If the store needs recovery, `held` is None and `recovery` gives the reason. In every other case, `held`
        is set.
        """
        self.deps = deps
        self.store = store
        self.leadership = held
        self.state = past
        self.recovery = recovery
        self.write_lock = anyio.Lock()
        self.notifier = notifier.Notifier()
        self.password_workers = password_workers.PasswordWorkers(deps.password_cost, deps.random)
        self.rollout_progress = rollout_progress.Progress()
        self.rollout_progress.follow(past.latest_rollout.in_progress, deps.clock)
        self.bodies = encoding.BodyCache()
        if past.body:
            self.bodies.add(past.content.digest, past.body)
        self.master = master.Master(deps.cluster, deps.server_id, self.served(), self.bodies)
        if recovery:
            self.master.probed_state = coordinator_probe.State.NEEDS_RECOVERY
        self._driver: Callable[[Iterable[object]], None] = _no_driver
        self.servers = server_requests.ServerRequests(self.master, deps.clock, self.dispatch_outputs, self._authority)
        self.began_at = deps.clock.monotonic()
        """Since when the servers have been able to connect to this coordinator."""
        self.has_grace_timer = False
        self.settled = False
        """Whether the servers have had time to connect to this coordinator. Until then, no server counts as
        offline.
        """
        self.step_down_reason: errors.TiercastError | None = None
        """Why this coordinator must step down."""
        self.mark = mark
        """The high-water mark file, which records the latest revision outside the store so that an outdated store
        is detected.
        """
        self.fallback = fallback
        """The record of the first administrator's token, which authenticates that administrator if the store has
        lost the record.
        """
        self._publication_is_owed = False
        self.kv = (
            None
            if held is None
            else transactions.Keyspace(store, held, deps.clock, self.write_lock, lambda: self.state.document)
        )
        """Writes the users' keys. It is None if this coordinator is not the leader."""
        self._components: dict[type, Any] = {}

    # --- state ----------------------------------------------------------------------------------------------------

    @property
    def root(self) -> RequestContext:
        """The context of the whole system, even in the view of a track."""
        return self

    @property
    def convergence(self) -> _Convergence:
        """The progress of the servers. Unlike `master.convergence`, it is limited to the applications of a view."""
        return self.master.convergence

    def component[Component](self, kind: type[Component]) -> Component:
        """Return this coordinator's single instance of a class, and create the instance on first use.

        A module that needs to keep state in memory defines its own class for that state and obtains the instance
        here. Other modules must not change that instance. If the class sets `is_per_track`, each view of a track has
        its own instance.
        """
        if kind not in self._components:
            self._components[kind] = kind()
        instance: Component = self._components[kind]
        return instance

    def views_changed(self) -> None:
        """Wake waiting long-poll requests after a state change. Commits and server reports wake those requests
        automatically, so call this method only for other changes.
        """
        self.master.convergence.index += 1
        self.notifier.notify()

    @property
    def is_writable(self) -> bool:
        """Return whether this coordinator may commit changes now, in which case `require_writable` succeeds."""
        return not (self.recovery or self.leadership is None or self.step_down_reason or self.moving)

    @functools.cached_property
    def clock(self) -> effects.Clock:
        return self.deps.clock

    @property
    def master_domain(self) -> str:
        """The domain whose administrators configure the system. Without an active document, it is the domain from
        `server init`.
        """
        domain = self.state.expanded.document.general.master_domain
        return domain or ("" if self.fallback is None else self.fallback.domain)

    @functools.cached_property
    def catalogue(self) -> role.Catalogue:
        return self.deps.catalogues() if self.root is self else self.root.catalogue

    @property
    def signer(self) -> signing.Signer:
        return self.root._signer  # noqa: SLF001 the same class

    @functools.cached_property
    def _signer(self) -> signing.Signer:
        return self.deps.authority.signer()

    def _authority(self) -> tuple[signing.Signer, int, int] | None:
        if self.leadership is None or not self.leadership.left_s:
            return None
        return self.signer, self.state.version.generation, self.leadership.term

    def rekey(self, held: authority.Authority) -> None:
        """Start signing with a new certificate authority, `held`. Its keys are saved to disk before they sign
        anything.
        """
        self.deps.save_authority(held)
        self.deps = msgspec.structs.replace(self.deps, authority=held)
        self.__dict__.pop("_signer", None)

    def sign(self, kind: objects.Kind, content: msgspec.Struct) -> bytes:
        return self.signer.sign(kind, objects.encode(content))

    def served(self) -> master.ServedState:
        current = self.state
        request = (
            self._targets_cache.get(current.content, current.expanded) if current.content.target is not None else {}
        )
        in_maintenance = holds.servers_in_maintenance(current.holds, request, self.clock.wall())
        return master.ServedState(current.content, current.expanded, current.rollout, request, in_maintenance)

    async def document(self, revision: int) -> model.Document | None:
        """Return the document of a revision, or None if it has been pruned."""
        data = await self.body(revision)
        return None if data is None else await self.decode_document(data)

    async def decode_document(self, body: bytes) -> model.Document:
        """Decode and expand a stored document without blocking the event loop. The result shares its unchanged parts
        with the active document.
        """
        active = self.state.document
        if body == self.state.body:
            return active

        def decode() -> model.Document:
            return expansion.expand(model.from_canonical(body, active), earlier=active).document

        return (
            decode() if max(len(body), len(self.state.body)) < LARGE_BYTES else await anyio.to_thread.run_sync(decode)
        )

    async def body(self, revision: int) -> bytes | None:
        record = self.state.records.get(revision)
        if record is None:
            return None
        cached = self.bodies.get(record.digest)
        return cached if cached is not None else await state.body(self.store, record.digest)

    @functools.cached_property
    def _targets_cache(self) -> membership.TargetsCache:
        return membership.TargetsCache()

    @property
    def queues(self) -> dict[str, float]:
        """Return the coordinator's queue lengths: changes waiting for the write lock, unanswered requests to
        servers, and logins in progress.
        """
        return {
            "changes": self.write_lock.statistics().tasks_waiting,
            "servers": len(self.servers),
            "logins": self.password_workers.inside,
        }

    # --- changes --------------------------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def lock_for_change(self) -> AsyncIterator[None]:
        """Hold `write_lock` for a change. Raises the errors of `require_writable` once the lock is held."""
        async with self.write_lock:
            self.require_writable()
            yield

    def require_writable(self) -> leadership.Leadership:
        """Check that this coordinator may commit a change, and return its leadership term. Raises
        `NeedsRecoveryError` if the store needs recovery, and `NoCoordinatorError` if this coordinator is stepping
        down or moving to another server.
        """
        if self.recovery or self.leadership is None:
            raise high_water_mark.recovery_error(self.recovery)
        if self.step_down_reason is not None:
            raise errors.NoCoordinatorError(
                f"this coordinator is stepping down: {self.step_down_reason.message}", hint="try again"
            )
        if self.moving:
            raise errors.NoCoordinatorError(
                "the coordinator is moving to another server", hint="try again in a few seconds"
            )
        return self.leadership

    async def commit(self, change: Change) -> None:
        """Commit a change to the store, then update the state in memory. The caller must hold `write_lock`.

        Raises `NoSpaceError` and what `Leadership.commit` raises. After an `UnknownOutcomeError`, this coordinator
        steps down.
        """
        if change.caller is not None and change.caller.team is not None:
            await change.caller.team.check()
        leader = self.require_writable()
        assert change.after.content.target is None or change.after.content.target.raw, "an unsigned target"
        operations = change.operations
        new_state = change.after
        index, number = self.component(audit_log.Index), self.state.audit_next
        entry = None if change.caller is None else self._entry(change.caller, change.outcome, change.detail)
        displaced = () if entry is None else await index.displaced_by(self.store, number, entry)
        if entry is not None:
            operations += audit_log.operations(number, entry, displaced)
            new_state = msgspec.structs.replace(new_state, audit_next=number + 1)
        with anyio.CancelScope(shield=True):
            if new_state.content.target != self.state.content.target:
                await self._prepare_mark(high_water_mark.mark_of(new_state.content))
            try:
                revision = await leader.commit(operations, change.compare)
            except (leadership.DeposedError, errors.UnknownOutcomeError) as problem:
                self.step_down(problem)
                raise
            if entry is not None:
                index.record_write(number, entry, displaced)
            self.state = await self._record_high_water(new_state, revision)
            if change.publish:
                self.publish()
            elif change.caller is not None:
                self.notifier.notify()  # wakes requests that follow the audit

    async def audit_refusal(self, caller: Caller, code: str, detail: str) -> None:
        """Record a rejected change in the audit log."""
        async with self.write_lock:
            await self.commit(Change((), self.state, caller=caller, detail=detail, outcome=code))

    def _entry(self, caller: Caller, outcome: str, detail: str) -> records.AuditEntry:
        return records.AuditEntry(
            self.clock.wall(), caller.name[: 2 * limits.NAME_CHARACTERS], caller.source[: limits.SOURCE_CHARACTERS],
            caller.verb, caller.request[:128], outcome, _truncate(detail), self.state.version, caller.digest,
        )  # fmt: skip

    async def _prepare_mark(self, mark: high_water_mark.Mark) -> None:
        if self.mark is not None and not self.mark.is_prepared(mark):
            await anyio.to_thread.run_sync(self.mark.prepare, mark)

    async def expect_revision(self) -> None:
        """Write the next revision's high-water mark to a staging file in advance, so that an apply does not wait
        for that write.
        """
        async with self.write_lock:
            content = self.state.content
            if content.target is None or self.recovery or self.step_down_reason is not None:
                return
            version, target = content.version, content.numbers.target
            following = names.Version(version.generation, max(self.state.records) + 1)
            after = names.Serial(target.generation, target.seq + 1)
            with contextlib.suppress(errors.NoSpaceError):  # the next change reports it
                await self._prepare_mark(high_water_mark.Mark(following, after))

    async def _record_high_water(self, new_state: state.State, revision: int) -> state.State:
        """Record a committed revision in the high-water mark file, which is used to detect an outdated store. If
        the write fails, this coordinator steps down, because its state in memory is then older than the store.
        """
        if new_state.content.target == self.state.content.target:
            return new_state
        try:
            if self.mark is not None:
                await anyio.to_thread.run_sync(self.mark.raise_to, high_water_mark.mark_of(new_state.content))
                if self.recovery:  # detected during the commit, and the new mark must not hide it
                    newer = high_water_mark.outdated_mark(new_state.content, new_state.content.version, self.recovery)
                    await anyio.to_thread.run_sync(self.mark.raise_to, newer)
        except Exception as error:
            problem = errors.UnknownOutcomeError(
                "the change was committed, but the coordinator could not record it on its own disk: "
                f"{redaction.reason(error)}",
                hint="check `tiercast history` before you try again",
            )
            self.step_down(problem)
            raise problem from error
        return msgspec.structs.replace(new_state, target_mod=revision)

    def attach(self, driver: Callable[[Iterable[object]], None]) -> None:
        """Set the callback that sends this coordinator's messages to the servers, and publish the current state
        through it.
        """
        self._driver = driver
        self.publish()

    def dispatch_outputs(self, outputs: Iterable[object]) -> None:
        """Pass the outputs of the propagation state machine, such as frames for servers, to the driver that
        performs the I/O.
        """
        self._driver(outputs)

    def end_grace_period(self) -> None:
        """Mark the end of the startup grace period, in which servers connect to this coordinator and none counts as
        offline.
        """
        self.settled = True
        self.notifier.notify()

    def publish(self) -> None:
        """Send the current state to all connected servers and site relays."""
        if self.moving:
            return  # the new members publish it once they have the whole store
        current, now = self.state, self.clock.monotonic()
        if current.body and current.content.digest not in self.bodies:
            self.bodies.add(current.content.digest, current.body)
            newest = sorted(current.records)[-BODIES_SERVED:]
            others = () if current.content.target is None else effective.other_revisions(current.content.target.content)
            target_digests = (current.content.digest, *(pointer.digest for pointer in others))
            self.bodies.retain(frozenset([*target_digests, *(current.records[n].digest for n in newest)]))
        if current.prepared is not None:
            self.bodies.add(current.prepared.record.digest, current.prepared.body)
        self.dispatch_outputs(self.master.serve(self.served(), now))
        self.notifier.notify()

    def publish_after_response(self) -> None:
        """Postpone sending the last commit to the servers until the API response has been sent. The change may
        close the connection that carries that response.
        """
        self._publication_is_owed = True

    def publish_postponed(self) -> None:
        """Send the last commit to the servers, if `publish_after_response` has postponed sending it."""
        if self._publication_is_owed:
            self._publication_is_owed = False
            self.publish()

    def mark_store_moved(self) -> None:
        """Record that a move of the store to other members has just been committed. From now on, this coordinator
        rejects changes.
        """
        self.moving = True
        self.notifier.notify()

    def require_recovery(self, version: names.Version, reason: str) -> None:
        """Reject all further changes until the store has been recovered. A restart of the coordinator does not end
        this state.
        """
        if self.recovery:
            return
        _LOG.error("needs recovery", reason=reason)
        self.recovery, self.master.probed_state = reason, coordinator_probe.State.NEEDS_RECOVERY
        if self.mark is not None:
            self.mark.raise_to(high_water_mark.outdated_mark(self.state.content, version, reason))
        self.notifier.notify()

    def step_down(self, problem: errors.TiercastError) -> None:
        """Stop making changes. The `mic` role then shuts down this coordinator."""
        if self.step_down_reason is None:
            self.step_down_reason = problem
        if self.leadership is not None:
            self.leadership.end()
        self.notifier.notify()


def _truncate(detail: str) -> str:
    return detail.encode(errors="replace")[:_DETAIL_BYTES].decode(errors="ignore")


def _no_driver(outputs: Iterable[object]) -> None:
    """A placeholder for the callback that sends messages to servers, used until `attach` sets the real callback.
    There must be nothing to send before then.
    """
    assert not tuple(outputs)
