"""Branches send receipts and report their tills, and the head office records the receipts."""

import contextlib
import functools
import re
import shutil

import msgspec

from tests.simulation.chain import registry
from tests.simulation.chain.promises import outboxes
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL
from tiercast_cli.keys import kv_lock, kv_outbox, watchdog

TILLS = "tills"
BOOKING_S, CONSUMER_S = 0.2, 60.0
REJECTED = 42


def _has_keys(draw):
    return draw.chain.keys


def _has_entries(world, **_arguments):
    return bool(world.records.entries)


@registry.action(
    weight=6,
    needs=_has_keys,
    often=lambda _draw: 0.5,
    server=registry.server,
    count=(1, 3),
    size=(10, 40_000),
    wait=(0, 1),
    again=(0, 1),
)
def send_receipts(world, server, count, size, wait, again):
    """With `again`, the till gives each receipt an ID, and repeats it after the server agent was killed."""
    machine, waiting = world.servers[server], ("--wait", "--timeout", "3s") if wait else ()
    for _ in range(count):
        value = KERNEL.random.randbytes(size // 2).hex()
        words = ("kv", "send", "sales/", *waiting, *(("--id", value[:40]) if again else ()), "-o", "json")
        if not (result := machine.tiercast(*words, given=value)).output:
            continue
        sent = result.json()
        if not world.records.entries:
            world.final_checks.insert(0, lambda: _lost(world))  # untaken entries are a problem
        entry = outboxes.Entry(
            sent["id"], value, machine, KERNEL.now, KERNEL.wall, sent["committed"], _outbox(sent["key"])
        )
        world.records.entries.append(entry)
        if again:
            _kill_agent(world, machine)
            if (result := machine.tiercast(*words, given=value)).output and result.json()["id"] != entry.id:
                raise BrokenPromiseError("P9", f"repeating the entry {entry.id} has appended another one")


def _kill_agent(world, machine):
    world.disturb("agent", machine, 3)
    KERNEL.end(machine.agent)


def _outbox(key):
    return "".join(re.findall(r"sales/(v\d+)/", key))


@registry.action(needs=_has_keys, when=_has_entries, consumers=(1, 2), mishap=("", "crash", "bad_entry"))
def book_receipts(world, consumers, mishap):
    """Run `kv take` until nothing is left. A mishap befalls the first entry that a consumer gets."""
    stored, unlucky = {item["key"].rpartition("/")[2] for item in _read(world)}, []
    words = ("kv", "take", "sales/", "--keep-going", "--ttl", "5s", "--", "book")
    with _as_command(functools.partial(_consume, world, mishap, unlucky)):
        running = [world.start(words, world.desk) for _ in range(consumers)]
        KERNEL.run(CONSUMER_S, lambda: not any(one.is_alive for one in running))
        for one in running:
            KERNEL.end(one)
            world.tell(f"kv take: exit {one.status}\n{one.streams.errors}".strip())
    world.effects += 1
    if all(one.status == REJECTED for one in running):
        outboxes.check_only_one_is_held(world.records, stored, unlucky[0])


@contextlib.contextmanager
def _as_command(process):
    """Have `kv take` call a function for each entry, because a simulated command cannot start a program."""
    real = kv_outbox._process, watchdog.kill_marked_on_death
    kv_outbox._process, watchdog.kill_marked_on_death = process, contextlib.nullcontext
    try:
        yield
    finally:
        kv_outbox._process, watchdog.kill_marked_on_death = real


def _consume(world, mishap, unlucky, _console, item, entry_id, *_others):
    entry = next((one for one in world.records.entries if one.id == entry_id), None)
    if entry is None:  # its `kv send` was interrupted
        return kv_lock.CommandResult(0, [])
    outboxes.check_store(world.records, [msgspec.to_builtins(item)])
    booking = outboxes.begin_booking(world.records, entry, KERNEL.current, KERNEL.now)
    unlucky[:] = unlucky or [entry]
    booking.has_succeeded = not (mishap == "bad_entry" and entry in unlucky)
    if mishap == "crash" and unlucky == [entry]:
        unlucky.append(None)
        KERNEL.after(BOOKING_S / 2, functools.partial(KERNEL.end, KERNEL.current))
    KERNEL.sleep(BOOKING_S)
    booking.ended_at = KERNEL.now
    return kv_lock.CommandResult(0 if booking.has_succeeded else REJECTED, [])


@registry.action(needs=_has_keys, when=_has_entries, options=registry.options)
def change_outbox_prefix(world, options):
    prefix = f"sales/v{world.number}/{{site}}/{{server}}/"
    world.apply(lambda document: document["keys"].update(outbox=[prefix]), options)


def _stranded(world, server):
    """Return the entries of the machines that a running server has replaced."""
    machine = world.servers[server]
    is_running = machine.agent is not None and machine.agent.is_alive
    return [
        one for one in world.records.entries if is_running and one.machine.name == server and one.machine is not machine
    ]


@registry.action(needs=_has_keys, when=_stranded, server=registry.server)
def rescue_receipts(world, server):
    """The operator copies the outboxes from the disks of dead machines to their replacement."""
    machine, entries = world.servers[server], _stranded(world, server)
    if entries:
        _kill_agent(world, machine)
    for old in dict.fromkeys(entry.machine for entry in entries):
        for file in sorted(old.directory.glob("outbox/*/*")):
            if not (copy := machine.directory / file.relative_to(old.directory)).exists():
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(file, copy)
    for entry in entries:
        entry.rescuer = machine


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
    book_receipts(world, 1, "")
    return outboxes.missing(world.records, _members(world), KERNEL.wall, _outbox(world.document["keys"]["outbox"][0]))


def _outdated(world):
    return [
        f"the head office lacks the till of {machine.name}"
        for machine, value in world.notes[TILLS].items()
        if value
        and machine in _members(world)
        and world.tiercast("kv", "get", f"status/{machine.name}/till").output.strip() != value
    ]
