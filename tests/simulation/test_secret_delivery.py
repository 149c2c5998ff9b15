"""Servers fetch secrets from a real coordinator while lines fail, relays tamper, machines reboot and roles move.

The servers run the real `secret_needs.Needs`, `secret_transfer.Download` and `role_state.Slot` on a virtual clock.

Invariants: a server receives only values that a revision has given to its roles, and the coordinator knows of each one.
A stored value is the one that was set. A role that has been healthy starts after a reboot without its line. When the
faults end, every role runs with the current value, and no server keeps any other.
"""

import collections
import random

import msgspec
import pytest

from coordinator import errors, role
from coordinator.apitypes import base
from coordinator.config import secret_references
from coordinator.mic.rollout import controller
from coordinator.mic.secrets import delivery, revisions
from coordinator.propagation.protocol import effective
from coordinator.trust import secret_transfer, secret_values
from nodeagent.basedrole import events, role_state
from nodeagent.servershell import secret_needs
from tests.support import secret_world, shops

pytestmark = pytest.mark.anyio
TICK_S = 2.0


class Server:
    """`stored`, `needed`, `params` and `good` are on its disk."""

    def __init__(self, name, run):
        self.name, self.run, self.is_online = name, run, True
        self.stored, self.needed, self.params, self.good = {}, frozenset(), {}, None
        self.entitled, self.received = set(), set()
        self.boot()

    def boot(self):
        self.needs, self.downloads = secret_needs.Needs(), {}
        self.slot = role_state.Slot("web", self.good)

    async def step(self, now):
        if self.is_online:
            await self.follow()
        wanted = (
            events.WantedRole("web", "process", self.params, self.name, "north", "") if self.params else None
        )
        awaits = role.SECRET_MISSING if wanted is not None and not self.has(wanted) else ""
        self.run.counts["missing"] += bool(awaits)
        self.perform((*self.slot.want(wanted, None, now, awaits=awaits), *self.slot.tick(now)), now)
        if self.good is not None:
            assert self.slot.running is not None, f"{self.name} cannot start its role"
        fallback = {one.pin for one in secret_references.of_params(self.good.params)} if self.good else ()
        actions = self.needs.decide(self.needed, self.stored.keys(), fallback, now)
        for pin in actions.delete:
            del self.stored[pin]
        if actions.fetch is not None:
            await self.fetch(actions.fetch, now)

    async def follow(self):
        system = self.run.system
        documents = await revisions.distributed(system.at.ctx)
        self.needed = frozenset().union(*(secret_references.of_server(one, self.name) for one in documents))
        self.entitled |= {reference.pin for reference in self.needed}
        pointer = effective.running(system.target, system.ids[self.name], "north")
        document = documents[0 if pointer is system.target.active else 1]
        params = document.roles[f"web{self.name[1]}"].params
        self.params = params if "secrets" in params else {}
        self.good = self.good if self.params else None

    def perform(self, outputs, now):
        """Act as the role host, with a program that is healthy as soon as it has its secret."""
        queue = collections.deque(outputs)
        while queue:
            match queue.popleft():
                case events.Remember(good=good):
                    self.good = good
                case events.Stop():
                    queue += self.slot.handle(events.RoleStopped("web"), now)
                    if self.slot.gone:
                        self.slot = role_state.Slot("web", None)
                case events.Start(wanted=wanted) | events.Apply(new=wanted) if not self.has(wanted):
                    queue += self.slot.handle(events.RoleRefused("web", role.SECRET_MISSING, "", True), now)
                case events.Start():
                    queue += self.slot.handle(events.RoleStarted("web", 60.0), now)
                    queue += self.slot.handle(events.Reported("web", role.Report(role.Health.HEALTHY)), now)
                case events.Apply():
                    queue += self.slot.handle(events.RoleRestartNeeded("web"), now)

    def has(self, wanted):
        return all(one.pin in self.stored for one in secret_references.of_params(wanted.params))

    async def fetch(self, reference, now):
        run, identity = self.run, self.run.system.identities[self.name]
        download = self.downloads.setdefault(reference.pin, secret_transfer.Download(*reference))
        code, response = (
            await run.system.respond(download.request(identity)) if self.is_online else ("offline", b"")
        )
        if not code and run.rng.random() < run.fault_rate:
            code, response = run.rng.choice([("lost", b""), ("", run.forged(download.request(identity)))])
        try:
            if code:
                raise errors.UnreachableError(code)
            payload = download.take(identity, response)
        except errors.TiercastError:
            self.needs.failed(reference.pin, run.rng.uniform(0.5, 1.0), now)
            return
        if payload is not None:
            assert secret_values.value_of(payload) == run.values[reference.version]
            self.stored[reference.pin] = payload
            self.received.add(reference)


class Run:
    def __init__(self, system, seed):
        self.system, self.rng, self.fault_rate = system, random.Random(seed), 0.3
        self.values, self.counts = {1: b"first"}, collections.Counter()
        self.servers = [Server(name, self) for name in shops.SERVERS]

    def forged(self, request):
        wanted, _signer = secret_transfer.read(self.system.at.ctx.deps.cluster, request)
        return msgspec.json.encode(secret_transfer.respond(wanted, secret_values.new_payload(b"forged")))

    async def disturb(self):
        system, server = self.system, self.rng.choice(self.servers)
        match self.rng.choice(
            [
                "line",
                "line",
                "reboot",
                "reboot",
                "rotate",
                "stage",
                "abort",
                "move",
                "rollback",
                "failover",
                "steal",
            ]
        ):
            case "line":
                server.is_online = not server.is_online
            case "reboot":
                server.boot()
            case ("rotate" | "stage") as kind:
                await self.rotate(kind)
            case "abort":
                await system.steer("abort")
            case "move":
                await system.use(self.rng.sample(shops.SERVERS, 3))
            case "rollback":
                before = system.active
                await system.ask(base.Verb.ROLLBACK, base.Rollback())
                assert None in (before, system.active) or system.active == before
            case "failover":
                system.at, system.tree = await system.world.open()
                system.back()
            case "steal" if system.active is not None:
                if server.is_online:
                    await server.follow()
                await server.fetch(system.active, system.world.clock.now)

    async def rotate(self, kind):
        system = self.system
        value = self.rng.randbytes(self.rng.choice([20, 20, 70_000]))
        code, stored = await system.put(value, stages=("1", "rest") if kind == "stage" else (), stage_s=5.0)
        if not code:
            self.values[stored["version"]] = value
            self.counts["rotations"] += 1

    async def tick(self):
        self.system.later(TICK_S)
        self.system.checked()
        await controller.reconcile(self.system.at.ctx)
        for server in self.servers:
            await server.step(self.system.world.clock.now)


async def simulate(seed):
    world = secret_world.World()
    system = secret_world.System(world, *await world.open())
    await system.open()
    await system.put(b"first")
    await system.use(shops.SERVERS[:3])
    run = Run(system, seed)
    for _ in range(120):
        if run.rng.random() < 0.5:
            await run.disturb()
        await run.tick()
    run.fault_rate = 0.0
    for server in run.servers:
        server.is_online = True
    for _ in range(80):
        await run.tick()
    for server in run.servers:
        assert {reference.pin for reference in server.received} <= server.entitled
        known = await delivery.known_to(system.at.ctx, system.ids[server.name])
        assert max((one.version for one in known), default=0) >= max(
            (one.version for one in server.received), default=0
        )
        current = secret_references.of_server(system.at.ctx.state.expanded, server.name)
        assert server.stored.keys() == {reference.pin for reference in current}
        running = server.slot.running
        assert (secret_references.of_params(running.params) if running else frozenset()) == current
    return run.counts


async def test_the_invariants_hold_under_faults(seed):
    counts = collections.Counter()
    for offset in range(3):
        counts += await simulate(seed + offset)
    assert counts["rotations"] > 3
    assert counts["missing"] > 3


async def test_a_server_that_deletes_its_fallback_is_noticed(monkeypatch):
    decide = secret_needs.Needs.decide
    monkeypatch.setattr(
        secret_needs.Needs,
        "decide",
        lambda self, wanted, stored, _fallback, now: decide(self, wanted, stored, (), now),
    )

    async def several():
        for seed in range(5, 25):
            await simulate(seed)

    with pytest.raises(AssertionError, match="cannot start its role"):
        await several()
