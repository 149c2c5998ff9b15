"""Branches send receipts and report their tills, and the head office books the receipts."""

from tests.simulation.chain import registry
from tests.simulation.chain.promises import outboxes
from tests.simulation.linux.kernel import KERNEL

TILLS = "tills"


def _has_keys(draw):
    return draw.chain.keys


@registry.action(
    weight=6,
    needs=_has_keys,
    often=lambda _draw: 0.5,
    server=registry.server,
    count=(1, 3),
    size=(10, 40_000),
    wait=(0, 1),
)
def send_receipts(world, server, count, size, wait):
    machine, waiting = world.servers[server], ("--wait", "--timeout", "3s") if wait else ()
    for _ in range(count):
        value = KERNEL.random.randbytes(size // 2).hex()
        result = machine.tiercast("kv", "send", "sales/", *waiting, "-o", "json", given=value)
        if result.output:
            sent = result.json()
            if not world.records.entries:
                world.final_checks.append(lambda: _lost(world))
            entry = outboxes.Entry(sent["id"], value, machine, KERNEL.now, KERNEL.wall, sent["committed"])
            world.records.entries.append(entry)


@registry.action(needs=_has_keys, when=lambda world: bool(world.records.entries))
def book_receipts(world):
    """A simulated command cannot start a program, so the consumer reads and deletes as an etcd client would."""
    for item in _read(world):
        world.tiercast("kv", "del", item["key"])


@registry.action(needs=_has_keys, server=registry.server)
def report_till(world, server):
    """P7: in the end, the head office has the latest value."""
    machine, value = world.servers[server], f"{KERNEL.now:.3f}"
    status = machine.tiercast("kv", "put", f"status/{server}/till", value).status
    if TILLS not in world.notes:
        world.final_checks.append(lambda: _outdated(world))
    world.notes.setdefault(TILLS, {})[machine] = None if status else value


def _read(world):
    result = world.tiercast("kv", "get", "sales/", "--prefix", "-o", "json")
    items = [] if result.status else result.json()["items"]
    outboxes.check_store(world.records, items)
    return items


def _members(world):
    return [world.servers[name] for name in world.document["servers"] if name in world.servers]


def _lost(world):
    _read(world)
    return outboxes.missing(world.records, _members(world), KERNEL.wall)


def _outdated(world):
    return [
        f"the head office lacks the till of {machine.name}"
        for machine, value in world.notes[TILLS].items()
        if value
        and machine in _members(world)
        and world.tiercast("kv", "get", f"status/{machine.name}/till").output.strip() != value
    ]
