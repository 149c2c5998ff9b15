"""A MIC with the memory store and simulated servers, without sockets."""

import hashlib
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import Any

import anyio
import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from bench import memory_store
from coordinator.mic import service, startup
from coordinator.releases.rollout.actions import controller
from coordinator.request import context
from coordinator.state import bootstrap, high_water_mark, keys, membership
from coordinator.store import commands, port
from tests.support import builders, conditions
from tiercast.api import base
from tiercast_core import names, role
from tiercast_core.document import initial_document, model
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.trust import authority, passwords, signing, tokens

CLUSTER = names.ClusterId("acme")
FIRST = names.ServerId("id-c1")
C1 = names.ServerName("c1")
CHEAP = passwords.Cost(memory_kib=8, passes=1)
DEADLINE_S = 60.0


class Clock:
    def __init__(self, now: float = 1000.0) -> None:
        self.now = now
        self.ahead = 0.0
        """How far somebody has set the wall clock."""

    def monotonic(self) -> float:
        return self.now

    def wall(self) -> float:
        return 1_700_000_000.0 + self.now + self.ahead


class Random:
    def __init__(self) -> None:
        self._next = 0

    def uniform(self, low: float, high: float) -> float:
        return low

    def token(self, size_bytes: int) -> str:
        self._next += 1
        return f"{self._next:0{2 * size_bytes}x}"


class Disk:
    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}
        self.staged: dict[str, bytes] = {}

    def read(self, name: str) -> bytes | None:
        return self.files.get(name)

    def write(self, name: str, data: bytes) -> None:
        self.stage(name, data)
        self.swap(name)

    def stage(self, name: str, data: bytes) -> None:
        self.staged[name] = data

    def is_staged(self, name: str) -> bool:
        return name in self.staged

    def swap(self, name: str) -> None:
        self.files[name] = self.staged.pop(name)

    def remove(self, name: str) -> None:
        self.files.pop(name, None)

    def names(self, prefix: str = "") -> Sequence[str]:
        return sorted(name for name in self.files if name.startswith(prefix))


class Store(memory_store.MemoryStore):
    """Runs a function of the test just before a commit, and can hide its result."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(clock)
        self.before: Callable[[commands.Txn], None] = lambda _txn: None
        self.after: Callable[[commands.Txn], None] = lambda _txn: None
        self.commits: list[commands.Txn] = []

    async def commit(self, txn: commands.Txn) -> port.TxnResult:
        self.before(txn)
        self.commits.append(txn)
        result = await super().commit(txn)
        if any(one.key == keys.TARGET for one in txn.success):
            await self._check_target()
        self.after(txn)
        return result

    async def _check_target(self) -> None:
        """Children check no other signature of a record that its target names."""
        held = await self.get(keys.TARGET)
        if held is not None:
            target = objects.decode_target(signing.decode_envelope(held.value).payload)
            record = await self.get(keys.revision_record_key(target.active.revision))
            assert record is not None
            assert target.record == hashlib.sha256(record.value).digest()


def catalogue() -> role.Catalogue:
    return builders.CATALOGUE


def basic() -> model.Document:
    return initial_document.basic_document(
        server=C1,
        address="10.1.0.11",
        site=names.SiteName("central"),
        master_domain="acme",
        fqdn="acme.example",
    )


class Tree:
    """All simulated servers: receives MIC's frames, and sends those that a test requests."""

    def __init__(self, world: World, served: service.Mic) -> None:
        self._world = world
        self._mic = served
        self.sent: list[events.Send] = []
        self.links: dict[names.ServerId, names.LinkId] = {}
        self.answers: dict[str, tuple[str, bytes]] = {}
        self.relayed: tuple[str, bytes] = ("not_allowed", b"")
        """The answer of an IC to requests for itself."""
        self._epochs = 0
        self._made = 0

    def act(self, outputs: Iterable[object]) -> None:
        for output in outputs:
            match output:
                case events.Send(_, messages.Ask() as ask):
                    self.sent.append(output)
                    self._answer(output.links[0], ask)
                case events.Send():
                    self.sent.append(output)
                case events.Close() | events.Authenticated() | events.LogEntry():
                    pass
                case _:
                    self._mic.perform(output)

    def _answer(self, link: names.LinkId, ask: messages.Ask) -> None:
        code, data = self.answers.get(ask.verb, ("not_allowed", b"")) if ask.server else self.relayed
        self.feed(events.FrameReceived(link, messages.Answer(ask.id, code, True, data)))

    def feed(self, event: events.Input) -> None:
        self.act(self._mic.machine.handle(event, self._world.clock.now))

    def connect(self, server: names.ServerId) -> None:
        """Connect the server's ServerShell."""
        self._made += 1
        link = names.LinkId(self._made)
        admission = self._mic.ctx.state.content.admissions[server]
        hello = messages.Hello(
            1,
            CLUSTER,
            messages.ChildKind.SHELL,
            "",
            1,
            objects.SerialNumbers(),
            "",
            admission.raw,
            None,
            max_protocol=messages.PROTOCOL,
        )
        self.links[server] = link
        self.feed(events.ChildConnected(link, server, events.PeerAuthInfo(admission.content.key_digest)))
        self.feed(events.FrameReceived(link, hello))

    def connect_relay(self, role: str, server: names.ServerId, *below: names.ServerId) -> None:
        """Connect the IC of that server, with the links of the given servers."""
        self._made += 1
        link = names.LinkId(self._made)
        admission = self._mic.ctx.state.content.admissions[server]
        hello = messages.Hello(
            1,
            CLUSTER,
            messages.ChildKind.IC,
            role,
            1,
            objects.SerialNumbers(),
            "",
            admission.raw,
            None,
            max_protocol=messages.PROTOCOL,
        )
        self.feed(events.ChildConnected(link, server, events.PeerAuthInfo(admission.content.key_digest)))
        self.feed(events.FrameReceived(link, hello))
        rows = tuple(messages.Row(one, True, None) for one in below)
        self.feed(events.FrameReceived(link, messages.Rollup(1, True, rows)))

    def ack(
        self,
        server: names.ServerId,
        level: messages.Level = messages.Level.READY,
        outcome: messages.Outcome = messages.Outcome.OK,
        roles: tuple[messages.RoleAck, ...] = (),
    ) -> None:
        """Send a server's ack of the active revision; `roles` are the unhealthy ones."""
        self._epochs += 1
        content, epoch = self._mic.ctx.state.content, names.Epoch(1, self._epochs)
        state = messages.AckState(content.version, content.digest, level, outcome, epoch, roles=roles)
        self.feed(events.FrameReceived(self.links[server], messages.Ack(state)))

    def say(self, server: names.ServerId, state: messages.AckState) -> None:
        """Send this ack of a server."""
        self.feed(events.FrameReceived(self.links[server], messages.Ack(state)))

    def leave(self, server: names.ServerId) -> None:
        self.feed(events.Disconnected(self.links.pop(server), "gone"))


class World:
    """The state that outlives one MIC."""

    def __init__(self, now: float = 1000.0, document: model.Document | None = None) -> None:
        """`now` in seconds of its clock, by default late in 2023; `document` takes the place of `basic`."""
        self.clock = Clock(now)
        self.random = Random()
        self.disk = Disk()
        self.store = Store(self.clock)
        self.authority = authority.create_authority(CLUSTER, self.clock.wall())
        self.token = tokens.new_token(self.random)
        self.seed: bootstrap.Seed | None = bootstrap.create_signed_seed(
            self.authority,
            bootstrap.FirstServer(FIRST, C1),
            document or basic(),
            self.token,
            self.clock.wall(),
        )
        self.ledger: mirror.Content | None = None
        self.requests = 0
        self._running: service.Mic | None = None

    @property
    def means(self) -> context.Dependencies:
        return context.Dependencies(
            CLUSTER, FIRST, C1, self.authority, catalogue, self.clock, self.random, CHEAP, is_quick=True
        )

    async def open(self) -> tuple[service.Mic, Tree]:
        remembered = startup.LocalState(high_water_mark.HighWater(self.disk), self.seed, self.ledger)
        opened = await startup.open_mic(self.means, self.store, remembered)
        tree = Tree(self, opened)
        opened.attach(tree.act)
        return opened, tree

    @asynccontextmanager
    async def running(self) -> AsyncIterator[tuple[service.Mic, Tree]]:
        """A MIC with its background tasks."""
        opened, tree = await self.open()
        self._running = opened
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(opened.run)
            try:
                yield opened, tree
            finally:
                tasks.cancel_scope.cancel()

    async def ask(self, served: service.Mic, verb: str, query: msgspec.Struct | None = None, **how: Any) -> Any:
        """(code, answer as plain data) as WS gets it."""
        self.requests += 1
        if served is self._running:  # the test connects the servers itself, so a request would wait for them in vain
            served.ctx.has_grace_timer = False
        token, request = how.get("token", self.token.text), how.get("request", f"q{self.requests}")
        body = b"{}" if query is None else msgspec.json.encode(query)
        source, trace = how.get("source", "10.9.9.9"), how.get("trace", "")
        call = msgspec.msgpack.encode(base.Call(token, source, request, body, trace))
        over = how.get("over", messages.ChildKind.WS)
        code, data = await served.handle_request(verb, over, call)
        return code, msgspec.json.decode(data)

    async def apply(self, served: service.Mic, document: model.Document, **rest: Any) -> Any:
        how = {key: rest.pop(key) for key in ("token", "request", "trace") if key in rest}
        request = base.Apply(source=base.Source(files=(file(document),)), **rest)
        return await self.ask(served, base.Verb.APPLY, request, **how)

    async def enroll(self, served: service.Mic, name: str, pem: str = "") -> names.ServerId:
        request = base.Enroll(name, pem or signing_request())
        code, answer = await self.ask(served, base.Verb.ENROLL, request)
        assert code == "", answer
        return names.ServerId(answer["server_id"])


def file(document: model.Document) -> base.File:
    return base.File("system.json", model.canonical(document).decode())


def signing_request() -> str:
    key = ec.generate_private_key(ec.SECP256R1())
    made = x509.CertificateSigningRequestBuilder(x509.Name([])).sign(key, hashes.SHA256())
    return made.public_bytes(serialization.Encoding.PEM).decode()


async def until(holds: Callable[[], object]) -> None:
    await conditions.eventually(holds, within_s=DEADLINE_S)


async def reconcile(served: service.Mic) -> None:
    """Let the rollout controller take its next action."""
    await controller.reconcile(served.ctx)


def state_of(served: service.Mic, name: str) -> objects.AdmissionState:
    return membership.by_name(served.ctx.state.content)[names.ServerName(name)].state
