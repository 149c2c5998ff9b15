"""What the programs of the drill for keys do. Each function plays one round, with either client.

A round asserts what one program can know alone, and records in the journal what only all programs show together.
A round leaves nothing behind except the registers, the settings, a flag, a key for each lock, and `CACHED_KEYS` keys
with a TTL.
"""

import contextlib
import dataclasses
import fcntl
import inspect
import os
import pathlib
import time
import uuid

import tiercast
from tiercast import aio

REGISTERS = 3
SETTINGS = 2
CACHED_KEYS = 4
PERMITS = 2
LOCK_TTL_S = 8.0  # some outages are longer, so that locks are lost
LEASE_TTL_S = 20.0


def select(program):
    """Return the workloads by name. An older release gets those for which it has the calls."""
    contended = {"register": use_register, "lock": hold_lock}
    if hasattr(program.client, "semaphore"):
        contended["semaphore"] = hold_permit
    if program.own_client:
        contended["setting"] = change_setting
    others = (lead, cache, expire, attach_keys, close_watches, publish, send_entries, administer)
    return {f"{name} {number}": workload for name, workload in contended.items() for number in (1, 2)} | {
        workload.__name__: workload for workload in others
    }


def _with_previous(watch):
    return {"previous": True} if "previous" in inspect.signature(watch).parameters else {}


async def use_register(program):
    """Read a register, and then overwrite it or swap its value."""
    client, key, value = program.client, f"registers/{program.random.randrange(REGISTERS)}", uuid.uuid4().hex
    start = time.monotonic()
    item = await program.result(client.get(key))
    seen = item and item.text
    program.record("operation", "get", key, start, time.monotonic(), seen, None, None, item.mod_revision if item else 0)
    kind, start = program.random.choice(("put", "swap")) if item else "put", time.monotonic()
    end, succeeded, revision = None, None, 0
    try:
        if kind == "put":
            revision = await program.result(client.put(key, value))
        else:
            condition = tiercast.Compare(key, "value", "=", seen)
            done = await program.result(client.txn([condition], [tiercast.Put(key, value)]))
            succeeded, revision = done.succeeded, done.revision
        end = time.monotonic()
    finally:
        program.record("operation", kind, key, start, end, value, seen, succeeded, revision)
    if succeeded is not False:
        program.written_revision = max(program.written_revision, revision)


async def follow_registers(program):
    """Record every change of the registers with one watch, which lasts as long as the program."""
    options = _with_previous(program.client.watch)
    watch = program.client.watch("registers/", prefix=True, **options)
    while changes := await program.next_batch(watch):
        events = [
            (event.item.key, event.item.mod_revision, event.item.version, event.item.text)
            + ((event.previous and event.previous.text,) if options else ())
            for event in changes.events
        ]
        program.record("batch", changes.revision, changes.reset, events)
        program.watched_revision = changes.revision
    raise AssertionError("the watch has ended")


async def change_setting(program):
    """Put, delete or revert a key that has a history, and then read that history."""
    client, key = program.own_client, f"settings/{program.random.randrange(SETTINGS)}"
    kind, value, revision = program.random.choice(("put", "put", "delete", "revert")), uuid.uuid4().hex, None
    entries = await program.result(client.history(key))
    earlier = [entry.text for entry in entries[1:] if entry.type == "put"]
    try:
        if kind == "delete":
            value, done = None, await program.result(client.txn([], [tiercast.Delete(key)]))
            revision = done.revision if done.responses[0].deleted else 0
        elif kind == "revert" and earlier:
            is_unchanged = tiercast.Compare(key, "mod", "=", entries[0].revision if entries[0].type == "put" else 0)
            value = earlier[0]
            done = await program.result(client.txn([is_unchanged], [tiercast.Put(key, value)]))
            revision = done.revision if done.succeeded else 0
        else:
            revision = await program.result(client.put(key, value))
    finally:
        if revision != 0:
            program.record("change", key, revision, program.name, value)
    entries = await program.result(client.history(key))
    listed = [(entry.revision, entry.account, entry.text if entry.type == "put" else None) for entry in entries]
    program.record("history", key, revision or 0, listed)
    await program.sleep(0.05)


async def _work_under(program, name, limit, lock):
    """Write under a lock, and record the time during which the client has said that it holds the lock."""
    start = end = time.monotonic()
    if not lock.held:
        return
    try:
        for _ in range(2):
            done = await program.result(program.client.txn([lock.condition], [tiercast.Put(f"work/{name}", "")]))
            now = time.monotonic()
            if not lock.held:
                return
            end = now
            assert done.succeeded, f"the key of {name} is gone while the client holds it"
    finally:
        program.record("hold", name, limit, start, end, lock.revision)


@contextlib.asynccontextmanager
async def _holding_lock(program, manager):
    """Hold a lock. Leaving the block must raise `ConflictError` if the lock has been lost before."""
    is_lost = None
    try:
        async with program.holding(manager) as lock:
            yield lock
            is_lost = lock.wait_lost(0)
    except tiercast.ConflictError:
        if is_lost is None:
            raise
    else:
        assert not is_lost, "a lost lock was released without an error"


async def hold_lock(program):
    lock = program.client.lock("locks/one", ttl=LOCK_TTL_S, timeout=program.random.choice((None, None, 0, 2)))
    if program.is_async:
        async with _holding_lock(program, lock) as held:
            await _work_under(program, "lock", 1, held)
        await aio.lost(held)
        return
    lock.acquire()
    try:
        await _work_under(program, "lock", 1, lock)
    finally:
        lock.release()


async def hold_permit(program):
    async with _holding_lock(program, program.client.semaphore("locks/some", PERMITS, ttl=LOCK_TTL_S)) as permit:
        await _work_under(program, "semaphore", PERMITS, permit)


async def lead(program):
    async with _holding_lock(program, program.client.campaign("locks/leader", program.name, ttl=LOCK_TTL_S)) as term:
        await _work_under(program, "election", 1, term)
        leader = await program.result(program.client.leader("locks/leader"))
        assert (leader and leader.text) == program.name or not term.held, f"the leader is {leader}"


async def cache(program):
    """Overwrite keys whose TTL is longer than the drill."""
    client, prefix, value = program.client, f"cache/{program.name}/", uuid.uuid4().hex
    for number in range(CACHED_KEYS):
        revision = await program.result(client.put(f"{prefix}{number}", value, ttl=86400))
    items = await program.result(client.get_prefix(prefix))
    assert [item.text for item in items] == [value] * CACHED_KEYS, items
    await program.result(client.delete(f"{prefix}0"))
    await program.result(client.put(f"{prefix}0", value, ttl=86400))
    with contextlib.suppress(tiercast.ConflictError):  # the history is limited
        assert await program.result(client.get(f"{prefix}0", revision=revision)) == items[0]


async def expire(program):
    """Poll until a key with a short TTL is gone."""
    key = f"brief/{program.name}"
    revision = written = await program.result(program.client.put(key, "", ttl=3))
    while True:
        if changes := await program.result(program.client.poll(key, revision=revision + 1)):
            revision = changes.revision
            if [event.type for event in changes.events] == ([] if changes.reset else ["delete"]):
                break
    if program.own_client:  # a key that expires while no coordinator is active has a deletion without a revision
        while (entries := await program.result(program.client.history(key)))[0].revision == written:
            await program.sleep(0.05)
        assert (entries[0].type, bool(entries[0].revision)) in {("expire", True), ("delete", False)}, entries[:2]
        assert (entries[0].account, entries[1].revision) == ("", written), entries[:2]


async def attach_keys(program):
    """Keep one key with a lease and one with a registration."""
    client, key, start = program.client, f"attached/{uuid.uuid4().hex}", time.monotonic()
    try:
        async with program.holding(client.lease(LEASE_TTL_S)) as lease:
            await program.result(client.put(key, "", lease=lease.id))
            item = await program.result(client.get(key))
            assert not lease.alive or item, "a live lease has lost its key"
            assert not lease.left_s or item, "a lease has lost its key before its time"
            assert lease.left_s <= LEASE_TTL_S
            if not program.is_async:
                lease.revoke()
                assert lease.wait_lost(0)
        async with program.holding(client.register(f"{key}/service", "", LEASE_TTL_S)) as registration:
            was_alive = registration.alive
            item = await program.result(client.get(f"{key}/service"))
            assert item or not was_alive or time.monotonic() - start > LEASE_TTL_S, "a registration has no key"
    except tiercast.NotFoundError:
        if time.monotonic() - start < LEASE_TTL_S:  # otherwise the lease may have expired during an outage
            raise


async def close_watches(program):
    """End a waiting watch from another thread or task, directly or by closing its client."""
    client, local = program.new_client(), program.new_local(program.directory)
    watches = (client.watch("quiet"), local.watch("flags/quiet"), local.watch_services("shop"))

    async def exhaust(watch):
        while await program.next_batch(watch):
            pass

    for watch in watches:
        await program.next_batch(watch)
    have_ended = [program.spawn(exhaust(watch)) for watch in watches]
    await program.sleep(0.2)
    if program.random.getrandbits(1) or not hasattr(local, "close"):
        for watch in watches:
            await program.result(watch.aclose() if program.is_async else watch.close())
    else:
        watches[-1].close()
        client.close()
        local.close()
    while not all(has_ended() for has_ended in have_ended):
        await program.sleep(0.05)
    client.close()


@dataclasses.dataclass
class Flags:
    blocking: str = ""
    asyncio: str = ""
    stamp: str = ""


async def publish(program):
    """Write a published key, and read it from the local server."""
    local, key, value = program.local, f"flags/{program.name}", uuid.uuid4().hex
    watch = local.watch(key, **_with_previous(local.watch))
    known = next((event.item.text for event in (await program.next_batch(watch)).events), None)
    revision = await program.result(program.client.put(key, value))
    delivery = await program.result(program.client.wait_published(key, revision, timeout=2))
    if not delivery.waiting and not delivery.offline:
        assert (await program.result(local.get(key))).text == value, f"{delivery}, but the server has an older value"
    while known != value:
        changes = await program.next_batch(watch)
        for event in changes.events:
            if _with_previous(local.watch) and not changes.reset:
                assert (event.previous and event.previous.text) == known, f"{event} does not follow {known}"
            known = event.item.text
    assert [item.text for item in (await program.result(local.read(key, prefix=True))).items] == [value]
    if hasattr(local, "settings"):
        settings = await program.result(local.settings("flags/", Flags))
        settings.close()
        assert getattr(settings.current, program.name) == value, f"the local settings {settings.current} lack {value}"


async def send_entries(program):
    """Report a key and send entries from the local server, and take the entries at the coordinator."""
    local, place = program.local, f"north/{program.server}/"
    await program.result(local.put(f"status/{place}till", "open"))
    await program.result(local.delete(f"status/{place}till"))
    first, *others = values = [uuid.uuid4().hex for _ in range(3)]
    await program.result(local.send("sales/", first))
    await program.result(local.send_many("sales/", {value: value for value in others}))
    taken = []
    while not set(values) <= set(taken):
        taking = program.client.take(f"sales/{place}", lambda entry: taken.append(entry.data.decode()), ttl=LOCK_TTL_S)
        if not await program.result(taking):
            await program.sleep(0.1)
    assert [value for value in dict.fromkeys(taken) if value in values] == values, f"{taken} is out of order"


async def administer(program):
    """Apply the document, which the drill changes before each fault, and read the state of the system."""
    client, resizing = program.client, pathlib.Path(program.document).with_suffix(".resizing")
    with resizing.open("ab") as file:
        while file.seek(0, os.SEEK_END):  # the drill is applying documents of its own
            await program.sleep(0.2)
        fcntl.flock(file, fcntl.LOCK_SH)
        if file.seek(0, os.SEEK_END):
            return
        outcome = await program.result(client.wait(await program.result(client.apply(program.document)), timeout=2))
    # A rollout has failed for as long as a process that the drill has killed is down.
    assert outcome.state in {"converged", "reached", "running", "superseded", "failed"}, outcome
    assert (await program.result(client.status())).coordinator == "active"
    assert len((await program.result(client.services("shop"))).services) == 2
    assert len((await program.result(program.local.services("shop"))).services) == 2
    assert await program.result(program.local.view())
