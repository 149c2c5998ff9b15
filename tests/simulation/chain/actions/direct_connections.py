"""A program at the desk uses the asyncio client over direct connections: two contenders write under a lock, and a
watch follows them, while a response is lost or the active coordinator restarts.
"""

import asyncio  # noqa: TID251 the client is built on it
import contextlib

import msgspec

import tiercast
from tests.simulation.chain import registry
from tests.simulation.chain.actions import coordinators, machines
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import kernel, standard_library
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import LOCAL_S, NETWORK
from tiercast import aio, errors
from tiercast.api import kv

PREFIX = "/kv/direct/"
ROUNDS = 3
TTL_S, CATCH_UP_S, QUIET_S, LONGEST_S = 20.0, 60.0, 30.0, 900.0


class _Program:
    def __init__(self, prefix, inject_fault):
        self.prefix, self.inject_fault = prefix, inject_fault
        self.holders, self.fences, self.acknowledged, self.watched = {}, [], [], []
        self.stored = None
        self.is_direct = False
        self.violations = []

    async def run(self):
        first, second, observer = (aio.Client(tiercast.Client(retry=30.0)) for _ in range(3))
        with contextlib.suppress(errors.TiercastError):
            await first.get(self.prefix)
            self.is_direct = bool(await first._api.channel.connection(first._api.runtime, 5.0))
            watching = asyncio.create_task(self.watch(observer))
            await asyncio.gather(self.contend(first, "a"), self.contend(second, "b"))
            self.stored = await first.get_prefix(self.prefix)
            until = KERNEL.now + CATCH_UP_S
            while len(self.watched) < len(self.stored) and KERNEL.now < until:  # noqa: ASYNC110 simulated time is free
                await asyncio.sleep(0.5)
            watching.cancel()

    async def watch(self, client):
        with contextlib.suppress(errors.TiercastError):
            async for changes in client.watch(self.prefix, prefix=True):
                items = [event.item for event in changes.events]
                self.watched = items if changes.reset else self.watched + items

    async def contend(self, client, name):
        for number in range(ROUNDS):
            with contextlib.suppress(errors.TiercastError):
                async with client.lock(f"{self.prefix[:-1]}-lock", ttl=TTL_S, timeout=2 * TTL_S) as lock:
                    self.enter(name, lock)
                    if (name, number) == ("a", 1):
                        KERNEL.after(LOCAL_S, self.inject_fault)  # while the put is on the line
                    await client.put(key := f"{self.prefix}{name}{number}", "")
                    self.acknowledged.append(key)
                    await asyncio.sleep(0.3)

    def enter(self, name, lock):
        if any(other.held for other in self.holders.values()):
            self.violations.append("two contenders hold the lock")
        if self.fences and lock.revision <= self.fences[-1]:
            self.violations.append("the fencing token has not grown")
        self.holders[name] = lock
        self.fences.append(lock.revision)

    def check(self, *, is_calm):
        yield from self.violations
        stored = sorted(self.stored or (), key=lambda item: item.mod_revision)
        yield from (f"one put of {item.key} had several effects" for item in stored if item.version > 1)
        if self.stored is not None and (lost := set(self.acknowledged) - {item.key for item in stored}):
            yield f"the acknowledged keys {sorted(lost)} are lost"
        watched = [item.key for item in sorted(self.watched, key=lambda item: item.mod_revision)]
        expected = [item.key for item in stored]
        if watched[: len(expected)] != (expected if is_calm else expected[: len(watched)]):
            yield f"the watch has delivered {watched} instead of {expected}"


@registry.action(weight=1, part=registry.FAULT, what=("calm", "lost_response", "restart"))
def use_direct_connections(world, what):
    """Each call has at most one effect, the lock has one holder, and the watch misses no change."""
    active, _ = coordinators.run_on_active(world, "server", "rotation")
    if active is None:
        return
    is_calm = not world.records.disturbed(KERNEL.now - QUIET_S, site="hq")

    def inject_fault():
        if what != "calm":
            NETWORK.forget_connections(lambda machine: machine is world.desk)
        if what == "restart":
            KERNEL.after(0.2, machines.cut_power, world, active.name, 2)

    program = _Program(f"{PREFIX}{KERNEL.number()}/", inject_fault)
    process = kernel.Process(world.desk, "program")
    process.streams = standard_library.Streams()
    KERNEL.start(process, lambda: asyncio.run(program.run()))
    if not KERNEL.run(LONGEST_S, lambda: not process.is_alive):
        raise BrokenPromiseError("P7", "the calls of the Python client do not end")
    world.tell(f"acknowledged {program.acknowledged}; direct: {program.is_direct}")
    world.notes.setdefault("direct programs", []).append(program)
    for violation in program.check(is_calm=is_calm):
        raise BrokenPromiseError("keys", violation)


@registry.action(weight=0)
def expect_direct_calls(world):
    """For stories: the last program had a direct connection, and all of its calls have succeeded."""
    program = world.notes["direct programs"][-1]
    if not program.is_direct or len(program.acknowledged) != 2 * ROUNDS or program.stored is None:
        raise BrokenPromiseError("story", f"only {program.acknowledged} were written; direct: {program.is_direct}")


@registry.action(weight=0)
def keep_direct_history(world):
    """For stories: list the programs' prefix in `keys.history`."""
    _list_prefixes(world, [PREFIX])


def _list_prefixes(world, prefixes):
    def is_active():
        result = world.tiercast("kv", "usage", "-o", "json", quiet=True)
        return not result.status and result.json().get("history_prefixes", []) == prefixes

    world.apply(lambda document: document.setdefault("keys", {}).update(history=prefixes), must=True)
    if not world.wait_for(CATCH_UP_S, is_active, 1.0):
        raise BrokenPromiseError("story", f"the prefixes with a history have not become {prefixes}")


@registry.action(weight=0)
def expect_direct_history(world):
    """For stories: each put of the programs has one entry, and their locks have none. Another account then changes two
    keys, of which one is changed while the prefix is not listed. That change must follow a gap and name no account.
    """
    items = [item for program in world.notes["direct programs"] for item in program.stored]
    expected = {item.key: [("put", "ada", "")] for item in items}
    recorded, missed = items[0].key, items[-1].key
    world.tiercast("admin", "add", "deploy", "--role", "operator", "--no-password", must=True)
    token = world.tiercast("admin", "token", "create", "deploy", must=True, quiet=True).output.strip()
    world.tiercast("kv", "put", recorded, "recorded", token=token, must=True)
    expected[recorded] += [("put", "deploy", "recorded")]
    _list_prefixes(world, [])
    world.tiercast("kv", "put", missed, "missed", token=token, must=True)
    expected[missed] += [("gap", "", ""), ("put", "", "missed")]
    _list_prefixes(world, [PREFIX])
    result, found = world.tiercast("kv", "history", PREFIX, "--prefix", "-o", "json", must=True), {}
    for entry in reversed(msgspec.json.decode(result.output, type=kv.History).entries):
        found.setdefault(entry.key, []).append((entry.type, entry.account, entry.value))
    if found != expected:
        raise BrokenPromiseError("keys", f"the histories are {found} instead of {expected}")
