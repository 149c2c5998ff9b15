"""Random staged changes with competing writes, offline sites and new leaders, on each store. Every revision is checked.

1. Until another write ends a change, a site has either the folder's values or the whole change.
2. A site has the change only after all earlier stages have passed, so a wrong value never leaves the first stage.
3. Every change ends, and all sites then have the folder's values.
4. Going back never overwrites a later write.
"""

import random

import anyio
import pytest

from coordinator.keyspace.stages import record, verdicts
from coordinator.state import keys
from tests.contracts import backends
from tests.simulation import published_keys, site_values
from tests.support import seeds, staged_world
from tiercast.api import base, kv, staged_changes
from tiercast_core.propagation.keys import hash_tree, origin

pytestmark = pytest.mark.anyio
V, FOLDER, NAMES = base.Verb, b"/kv/till/", ("banner", "printer/port", "printer/paper")
TERMS, STEPS = 3, 8


def values_at(items, revision):
    """Return the values of each branch, and those of the folder under an empty name."""
    entries = [hash_tree.Entry(one.key, one.value, one.create_revision, one.mod_revision, one.version) for one in items]
    source = origin.Origin(dict.fromkeys(staged_world.BRANCHES, (FOLDER,)), entries, revision)
    found = {"": {one.key: one for one in entries if one.key.startswith(FOLDER)}}
    for site in staged_world.BRANCHES:
        found[site] = published_keys.content(source.snapshot(site, site_values.SIGNER, 0.0).trees)
    return {site: {key[len(FOLDER) :]: one.value for key, one in own.items()} for site, own in found.items()}


class Checker:
    def __init__(self, items):
        self._items, self._written, self._stored = {one.key: one for one in items}, {}, None
        self.early = self.endings = 0

    def check(self, events):
        revision, before = events[0].item.mod_revision, self._stored
        for event in events:
            self._items[event.item.key] = None if event.deleted else event.item
            if event.item.key.startswith(keys.KV_STAGED):
                self._stored = record.Stored(event.item)
        written = [one.item.key for one in events if one.item.key.startswith(FOLDER)]
        if before is not self._stored and before is not None and before.is_running and not self._stored.is_running:
            self.endings += 1
            assert all(self._written[key] == before.revision for key in written), "a later write was overwritten"
        self._written |= dict.fromkeys(written, revision)
        if written or before is not self._stored:
            self._check_sites(values_at(filter(None, self._items.values()), revision))

    def _check_sites(self, values):
        stored, own = self._stored, values.pop("")
        is_early = stored is not None and stored.is_running and not stored.change.is_written
        pilots = stored.change.reached_sites if is_early else ()
        for site, found in values.items():
            if site not in pilots:
                assert found == own, "a site has values that are neither the folder's nor those of its stage"
            elif max(self._written.values(), default=0) < stored.revision:
                self.early += 1
                assert found == {name: one for name, one in (own | stored.record.new.values).items() if one is not None}
        if stored is not None and stored.is_running:
            assert all(one.result for one in stored.change.stages[: stored.change.stage - 1])
            assert stored.change.stage == 1 or staged_world.WRONG.encode() not in stored.record.new.values.values()


async def step(world, rng, number):
    name, site = rng.choice(NAMES), rng.choice(staged_world.BRANCHES)
    match rng.choice(("start", "start", "start", "put", "apply", "delete", "abort", "offline", "pause")):
        case "start":
            values = {name: rng.choice((f"new{number}", f"new{number}", staged_world.WRONG))}
            values |= {other: f"also{number}" for other in NAMES if other != name and rng.random() < 0.5}
            await world.start(values, rng.choice(((), ("1",), ("1", "3"))), code=None)
        case "put":
            await world.put(f"till/{name}", f"put{number}")
        case "apply":
            await world.write(await world.guard("till/"), {name: f"apply{number}"})
        case "delete":
            await world.call(V.KV_DELETE, kv.Delete(key=f"till/{name}"))
        case "abort":
            await world.call(V.KV_ABORT, staged_changes.Abort(prefix="till/"))
        case "offline" if len(world.offline ^ {site}) < len(staged_world.BRANCHES):  # or the change would be deferred
            world.offline ^= {site}
        case "pause":
            world.pauses_at = lambda one, values: one == site and any("new" in text for text in values.values())
    await anyio.sleep(rng.choice((0.0, 0.02, 0.1)))  # not a wait: it varies how far the controllers get


@pytest.mark.parametrize("backend", [backends.BACKENDS[name].param(name) for name in ("memory", "etcd")])
@pytest.mark.parametrize("is_search", [False, pytest.param(True, marks=pytest.mark.soak)])
async def test_the_invariants_hold_at_every_revision(backend, is_search, tmp_path, monkeypatch, record_property):
    monkeypatch.chdir(tmp_path)
    record_property("seed", seed := seeds.draw() if is_search else 1)
    rng, world = random.Random(seed), staged_world.World(monkeypatch)
    async with backend.opening(tmp_path) as world.store:
        async with world.leader():
            await world.label(staged_world.COUNTRIES)
            assert (await world.kv_apply("tax: 19\n", None)).exit == 0
            first = await world.store.scan(b"/kv")
            world.pauses_at = lambda _site, values: "banner" in values
            await world.start({"banner": "Hello"})
            await world.reach(1)
        world.pauses_at = lambda _site, _values: False
        for term in range(TERMS):
            async with world.leader():
                for number in range(STEPS):
                    await step(world, rng, term * STEPS + number)
        monkeypatch.setattr(verdicts, "GRACE_S", 0.0)
        async with world.leader():
            world.offline = set()
            await world.end()
            last = await world.put("done")
        checker, watch, by_revision = Checker(first.items), world.store.watch(b"/kv", first.revision + 1), {}
        while last not in by_revision:
            for event in (await watch.next()).events:
                by_revision.setdefault(event.item.mod_revision, []).append(event)
        watch.close()
    for events in by_revision.values():
        checker.check(events)
    assert checker.early
    assert checker.endings
