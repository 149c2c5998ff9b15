"""The context of MIC's request handlers: the history in memory, the tree of servers, and the commit that changes
both.

Law: a commit writes the store first, then the high-water mark outside it, then memory, then publishes; a caller whose
change was confirmed finds it in all of them. One change at a time: `write_lock` is held from reading the base to the
commit.
"""

import contextlib
import functools
import types
from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar

import anyio
import anyio.to_thread
import msgspec

from coordinator import effects, errors, limits, names, role
from coordinator.config import document_pair, expansion, model
from coordinator.domains import accounts, password_workers
from coordinator.mic.keyspace import transactions
from coordinator.mic.state import (
    event_log,
    high_water_mark,
    holds,
    kept_events,
    keys,
    leadership,
    membership,
    moves,
    records,
    rollout_progress,
    server_counts,
    state,
)
from coordinator.propagation import master
from coordinator.propagation.parent import requests
from coordinator.propagation.protocol import effective, objects
from coordinator.propagation.transfer import encoding
from coordinator.store import commands, port
from coordinator.support import redaction
from coordinator.trust import authority, passwords, signing

_DETAIL_BYTES = 480  # with every other field at its longest an entry stays below limits.AUDIT_ENTRY_BYTES
ASK_S = 10.0  # the caller's request times out after 30 s
BODIES_SERVED = 4  # bases of deltas: the active one and those before it
_Component = TypeVar("_Component")
_Authority = authority.Authority  # from Python 3.14 on, a field hides the module of its name


class Dependencies(msgspec.Struct, frozen=True):
    """The dependencies that MIC gets from its process."""

    cluster: names.ClusterId
    server_id: names.ServerId
    server: names.ServerName
    authority: _Authority
    catalogues: Callable[[], role.Catalogue]
    """Importable by name, because a child process calls it too."""
    clock: effects.Clock
    random: effects.Random
    password_cost: passwords.Cost = passwords.Cost()
    server_compatible: Callable[[], bool] = lambda: False
    """Returns whether this server is in the compatibility mode, which its environment can turn on."""


class Caller(msgspec.Struct, frozen=True):
    """The caller of a request."""

    name: str
    source: str
    verb: str
    request: str
    person: accounts.Person = accounts.NOBODY
    """The account; some verbs check its rank, domain and scopes beyond the permission table."""
    digest: str = ""
    """sha256 of the request, for the audit; empty where the request contains a secret."""
    trace: str = ""
    """The `traceparent` of the request."""
    arrived: float = 0.0
    """Monotonic second at which it came; 0 for changes that MIC makes by itself."""
    entry: document_pair.Entry = document_pair.Entry()
    """How the request reached MIC; a change must not remove that access."""


class Change(msgspec.Struct, frozen=True):
    """One transaction, and the history after it."""

    operations: tuple[commands.Operation, ...]
    after: state.State
    compare: tuple[commands.Compare, ...] = ()
    caller: Caller | None = None
    """The audited caller; None for changes that MIC makes by itself."""
    detail: str = ""
    publish: bool = False
    """Whether children see a difference, or other servers are asked for acks."""


class Notifier:
    """Wakes the tasks that wait for a change of the state.

    While a revision spreads, hundreds of reports arrive that only count more servers: they wake `wait` alone.
    """

    def __init__(self) -> None:
        self._change: anyio.Event | None = None
        self._anything: anyio.Event | None = None

    def notify(self) -> None:
        """The document, the rollout's state, the office or the like is another one."""
        change, self._change = self._change, None
        if change is not None:
            change.set()
        self.progressed()

    def progressed(self) -> None:
        """Servers have reported, and the rollout is in the same state as before."""
        anything, self._anything = self._anything, None
        if anything is not None:
            anything.set()

    async def wait(self) -> None:
        """Wait for the next `notify` or `progressed`."""
        if self._anything is None:
            self._anything = anyio.Event()
        await self._anything.wait()

    async def changed(self) -> None:
        """Wait for the next `notify`."""
        await self.next_change().wait()

    def next_change(self) -> anyio.Event:
        """Return the event that the next `notify` sets."""
        if self._change is None:
            self._change = anyio.Event()
        return self._change


class RequestContext:
    """The state of an active MIC, shared by all requests."""

    following = 0
    """Requests for logs that wait at their servers."""
    lineage: port.Lineage | None = None
    """Tells whether the store has lost anything; None where its engine cannot."""
    copies: moves.Copies | None = None
    """Those that the store gives to future members."""
    moving = False
    """The store moves: nothing is issued any more, and this MIC ends once its callers have their answers."""
    orders = 0
    """Sent about the store under this term; each has a greater number than those before."""
    log: kept_events.Log | None = None
    """Events that are kept, once they are read."""
    instances: Mapping[tuple[names.ServerName, names.RoleName], str] = types.MappingProxyType({})
    """What each instance of a program with standbys does: `active`, `synced`, `standby`, `stopped` or `unknown`."""
    instance_waits: Mapping[str, str] = types.MappingProxyType({})
    """By set of instances, why another one is not active yet."""

    def __init__(
        self,
        deps: Dependencies,
        store: port.Store,
        held: leadership.Office | None,
        past: state.State,
        recovery: str,
    ) -> None:
        """`held` is None exactly where `recovery` gives the reason why nothing may be issued."""
        self.deps = deps
        self.store = store
        self.office = held
        self.state = past
        self.recovery = recovery
        self.write_lock = anyio.Lock()
        self.notifier = Notifier()
        self.book = event_log.Book()
        self.laid_out: tuple[expansion.Expanded, Any] | None = None
        """The index of the active document that `placement_index` has computed."""
        self.password_workers = password_workers.PasswordWorkers(deps.password_cost, deps.random)
        self.rollout_progress = rollout_progress.Progress()
        self.rollout_progress.follow(past.latest_rollout.in_progress, deps.clock)
        self.bodies = encoding.BodyCache()
        if past.body:
            self.bodies.add(past.content.digest, past.body)
        self.master = master.Master(deps.cluster, deps.server_id, self.served(), self.bodies)
        self.act: Callable[[Iterable[object]], None] = _nowhere
        self.settled = False
        """Whether the servers of the former MIC are linked, or have had time for it; before that, none counts as absent."""
        self.before = 0.0
        """Wall second until which the MIC before this one was in office, as far as this is known."""
        self.step_down_reason: errors.TiercastError | None = None
        """The reason why this MIC must end."""
        self.owed = False
        """A committed change that is published after its request has been answered."""
        self.fallback: accounts.TokenRecord | None = None
        """The first administrator's token, where the store has lost it."""
        self.mark: high_water_mark.HighWater | None = None
        self.keep: Callable[[authority.Authority], None] = _forgotten
        """Makes a newer authority durable on this machine."""
        self.kv = None if held is None else transactions.Keyspace(store, held, deps.clock, self.write_lock)
        """Writes the users' keys; None without leadership."""
        self._components: dict[type, Any] = {}
        self._numbers = 0
        self._answers: dict[int, Callable[[str, bytes], None]] = {}

    # --- state ----------------------------------------------------------------------------------------------------

    def component(self, kind: type[_Component]) -> _Component:
        """Return this coordinator's one instance of a class, creating it on first use.

        A module that needs state in memory defines its own class for it, and is the only one that changes that state.
        """
        if kind not in self._components:
            self._components[kind] = kind()
        instance: _Component = self._components[kind]
        return instance

    def views_changed(self) -> None:
        """Wake the long polls after a change that neither a commit nor a server's report has announced."""
        self.master.convergence.index += 1
        self.notifier.notify()

    @property
    def is_writable(self) -> bool:
        """Whether `may_change` would succeed."""
        return not (self.recovery or self.office is None or self.step_down_reason or self.moving)

    @property
    def clock(self) -> effects.Clock:
        return self.deps.clock

    @property
    def master_domain(self) -> str:
        """The domain whose administrators configure the system; where no document is active, that of `init`."""
        named = self.state.document.general.master_domain
        return named or ("" if self.fallback is None else self.fallback.domain)

    @functools.cached_property
    def catalogue(self) -> role.Catalogue:
        return self.deps.catalogues()

    @functools.cached_property
    def signer(self) -> signing.Signer:
        return self.deps.authority.signer()

    def rekey(self, held: authority.Authority) -> None:
        """Replace the authority; it is saved before it signs anything."""
        self.keep(held)
        self.deps = msgspec.structs.replace(self.deps, authority=held)
        self.__dict__.pop("signer", None)

    def sign(self, kind: objects.Kind, content: msgspec.Struct) -> bytes:
        return self.signer.sign(kind, objects.encode(content))

    def served(self) -> master.Served:
        past = self.state
        request = self._last_asked.of(past.content, past.expanded) if past.content.target is not None else {}
        excused = holds.maintained(past.holds, request, self.clock.wall())
        return master.Served(past.content, past.expanded, past.rollout, request, excused)

    async def document(self, revision: int) -> model.Document | None:
        """The document of a revision; None where it has been pruned."""
        data = await self.body(revision)
        return None if data is None else model.decode(data)

    async def body(self, revision: int) -> bytes | None:
        record = self.state.records.get(revision)
        if record is None:
            return None
        shelved = self.bodies.get(record.digest)
        return shelved if shelved is not None else await state.body(self.store, record.digest)

    @functools.cached_property
    def _last_asked(self) -> membership.LastAsked:
        return membership.LastAsked()

    @functools.cached_property
    def counts(self) -> server_counts.Totals:
        """What was added up of the servers' own metrics."""
        return server_counts.Totals()

    @property
    def queues(self) -> dict[str, float]:
        """How many wait: changes for their turn, requests to servers for an answer, logins for a worker."""
        return {
            "changes": self.write_lock.statistics().tasks_waiting,
            "servers": len(self._answers),
            "logins": self.password_workers.inside,
        }

    # --- changes --------------------------------------------------------------------------------------------------

    @property
    def compatible(self) -> bool:
        """Whether the coordinator behaves like release 0.1.0; see `host.compatibility`."""
        target = self.state.content.target
        return (target is not None and target.content.compatible) or self.deps.server_compatible()

    def may_change(self) -> leadership.Office:
        """Raises `NeedsRecoveryError`, `NoCoordinatorError`."""
        if self.recovery or self.office is None:
            raise high_water_mark.refuse(self.recovery)
        if self.step_down_reason is not None:
            raise errors.NoCoordinatorError(
                f"this MIC is ending: {self.step_down_reason.message}", hint="try again"
            )
        if self.moving:
            raise errors.NoCoordinatorError("MIC moves to another server", hint="try again in a few seconds")
        return self.office

    async def commit(self, change: Change) -> None:
        """Commit the change to the store, then update everything else; `write_lock` must be held. Raises what
        `Office.commit` raises, and `NoSpaceError`.

        After an `UnknownOutcomeError` this MIC ends.
        """
        held = self.may_change()
        operations = change.operations
        past = change.after
        if change.caller is not None:
            operations += self._audited(change.caller, "ok", change.detail)
            past = msgspec.structs.replace(past, audit_next=self.state.audit_next + 1)
        with anyio.CancelScope(shield=True):
            if past.content.target != self.state.content.target:
                await self._prepare_mark(high_water_mark.mark_of(past.content))
            try:
                revision = await held.commit(operations, change.compare)
            except (leadership.DeposedError, errors.UnknownOutcomeError) as problem:
                self.step_down(problem)
                raise
            self.state = await self._issued(past, revision)
            if change.publish:
                self.publish()
            elif change.caller is not None:
                self.notifier.notify()  # wakes requests that follow the audit

    async def audit_refusal(self, caller: Caller, code: str, detail: str) -> None:
        """Audit a refused change."""
        async with self.write_lock:
            operations = self._audited(caller, code, detail)
            past = msgspec.structs.replace(self.state, audit_next=self.state.audit_next + 1)
            await self.commit(Change(operations, past))

    def _audited(self, caller: Caller, outcome: str, detail: str) -> tuple[commands.Operation, ...]:
        number = self.state.audit_next
        entry = records.AuditEntry(
            self.clock.wall(), caller.name[: 2 * limits.NAME_CHARACTERS], caller.source[: limits.SOURCE_CHARACTERS],
            caller.verb, caller.request[:128], outcome, _cut(detail), self.state.version, caller.digest,
        )  # fmt: skip
        operations: list[commands.Operation] = [
            commands.put(keys.audit(number), records.encode(entry)),
            commands.put(keys.AUDIT_NEXT, b"%d" % (number + 1)),
        ]
        if number >= limits.AUDIT_ENTRIES:
            operations.append(commands.delete(keys.audit(number - limits.AUDIT_ENTRIES)))
        return tuple(operations)

    async def _prepare_mark(self, mark: high_water_mark.Mark) -> None:
        if self.mark is not None and not self.mark.is_prepared(mark):
            await anyio.to_thread.run_sync(self.mark.prepare, mark)

    async def expect_revision(self) -> None:
        """Write beforehand what the next revision will need outside the store, so that no child waits for that write."""
        async with self.write_lock:
            content = self.state.content
            if content.target is None or self.recovery or self.step_down_reason is not None:
                return
            version, target = content.version, content.numbers.target
            following = names.Version(version.generation, max(self.state.records) + 1)
            after = names.Serial(target.generation, target.seq + 1)
            with contextlib.suppress(errors.NoSpaceError):  # the next change says so
                await self._prepare_mark(high_water_mark.Mark(following, after))

    async def _issued(self, past: state.State, revision: int) -> state.State:
        """Update memory and mark after a commit. If that fails, memory is behind the store and this MIC must end."""
        if past.content.target == self.state.content.target:
            return past
        try:
            if self.mark is not None:
                await anyio.to_thread.run_sync(self.mark.raise_to, high_water_mark.mark_of(past.content))
                if self.recovery:  # found while this was committed: it must not look settled by that
                    newer = high_water_mark.outdated(past.content, past.content.version, self.recovery)
                    await anyio.to_thread.run_sync(self.mark.raise_to, newer)
        except Exception as wrong:
            problem = errors.UnknownOutcomeError(
                f"it is in the store, and MIC could not note that outside it: {redaction.reason(wrong)}",
                hint="look with `tiercast history` before trying again",
            )
            self.step_down(problem)
            raise problem from wrong
        return msgspec.structs.replace(past, target_mod=revision)

    def publish(self) -> None:
        """Publish the present history to the tree of servers."""
        if self.moving:
            return  # only once the new members of the store have everything
        past, now = self.state, self.clock.monotonic()
        if past.body and past.content.digest not in self.bodies:
            self.bodies.add(past.content.digest, past.body)
            newest = sorted(past.records)[-BODIES_SERVED:]
            others = () if past.content.target is None else effective.others(past.content.target.content)
            named = (past.content.digest, *(pointer.digest for pointer in others))
            self.bodies.keep(frozenset([*named, *(past.records[n].digest for n in newest)]))
        if past.prepared is not None:
            self.bodies.add(past.prepared.record.digest, past.prepared.body)
        self.act(self.master.serve(self.served(), now))
        self.notifier.notify()

    def publish_owed(self) -> None:
        """Publish a postponed change: the caller's own link may end by it, so it was answered first."""
        if self.owed:
            self.owed = False
            self.publish()

    def moves(self) -> None:
        """The store moves by what was committed last."""
        self.moving = True
        self.notifier.notify()

    def step_down(self, problem: errors.TiercastError) -> None:
        """Step down: nothing is changed from here on, and the role `mic` ends this MIC."""
        if self.step_down_reason is None:
            self.step_down_reason = problem
        if self.office is not None:
            self.office.end()
        self.notifier.notify()

    # --- requests to servers --------------------------------------------------------------------------------------

    async def ask(self, server: names.ServerId, verb: str, request: bytes = b"") -> tuple[str, bytes]:
        """(code, data) of a server's answer; the code is empty on success."""
        return await self._request(
            lambda number, now: self.master.ask(number, server, verb, request, now),
        )

    async def ask_relay(self, link: names.LinkId, verb: str, request: bytes = b"") -> tuple[str, bytes]:
        """As `ask`, to an IC itself."""
        return await self._request(
            lambda number, now: self.master.ask_relay(number, link, verb, now, request)
        )

    async def _request(self, send: Callable[[int, float], Iterable[object]]) -> tuple[str, bytes]:
        self._numbers += 1
        number, done = self._numbers, anyio.Event()
        result: list[tuple[str, bytes]] = []

        def answered(code: str, data: bytes) -> None:
            result.append((code, data))
            done.set()

        self._answers[number] = answered
        try:
            self.act(send(number, self.clock.monotonic()))
            with anyio.move_on_after(ASK_S):
                await done.wait()
        finally:
            self._answers.pop(number, None)
        return result[0] if result else (requests.TIMED_OUT, b"")

    def answered(self, number: int, code: str, data: bytes) -> None:
        """The answer to an `ask`, from the tree."""
        taken = self._answers.pop(number, None)
        if taken is not None:
            taken(code, data)


def _cut(detail: str) -> str:
    return detail.encode(errors="replace")[:_DETAIL_BYTES].decode(errors="ignore")


def _nowhere(outputs: Iterable[object]) -> None:
    """Ignore outputs before a driver is attached."""
    assert not tuple(outputs)


def _forgotten(_held: authority.Authority) -> None:
    """Does nothing, where there is no place to save it: the store has an encrypted copy."""


Means, News = Dependencies, Notifier  # their names in 0.2.0
