"""Each section of an owned folder has its own history."""

import contextlib
import json
import random

import msgspec
import pytest

from coordinator.state import key_history, keys
from coordinator.store import commands
from tests.support import site_world
from tiercast.api import base, kv, site_values
from tiercast.common import limits

pytestmark = pytest.mark.anyio
SITES = [f"b{number}" for number in range(1, 9)]


class World(site_world.World):
    @contextlib.asynccontextmanager
    async def prepared(self):
        async with self.leader():
            await self.label({"central": "de"} | dict.fromkeys(SITES, "de") | {"b3": "fr"})
            assert (await self.kv_apply()).exit == 0
            yield

    async def kv(self, line, code=0):
        self.clock.now += 1
        done = await self.tiercast("kv", *line.split())
        assert done.exit == code, done
        return done.out

    async def set(self, site, value, key="tax"):
        return int((await self.kv(f"put till/{key} {value} --site {site}")).split()[1])

    async def loop(self):
        return [await self.set(site, 0) for site in SITES[1:]]

    async def taxes(self, site="b1"):
        entries = json.loads(await self.kv(f"history till/tax --site {site} -o json"))["entries"]
        return [(one["value"] or one["type"], one["account"]) for one in entries]

    async def state(self):
        return await self.kv("export till/ --sites")

    async def section_entries(self):
        await self.stored()
        items = (await self.store.scan(key_history.ENTRIES)).items
        entries = {item.key: key_history.ENTRY.decode(item.value) for item in items}
        return {key: entry for key, entry in entries.items() if entry.key.startswith(key_history.SECTIONS)}

    async def end_with_gaps(self):
        """Do what a leader of version 0.12.0 does with the histories of single sections."""
        newest = {one.key: one for one in sorted((await self.section_entries()).values(), key=lambda one: one.revision)}
        gaps = (msgspec.structs.replace(one, type=key_history.Type.GAP, step=1, value=b"") for one in newest.values())
        return [commands.put(key_history.ENTRIES + one.key, key_history.encode(one)) for one in gaps]


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(limits, "KV_HISTORY_ENTRIES", 4)
    return World()


@pytest.mark.parametrize("by_time", [False, True])
async def test_a_loop_over_the_sites_spares_other_histories_and_can_be_reverted(world, by_time):
    async with world.prepared():
        await world.set("b1", 7)
        before, state = await world.set("b1", 8), await world.state()
        await world.loop()
        await world.stored()
    async with world.leader():
        assert await world.taxes() == [("8", "admin"), ("7", "admin"), ("19", "admin")]
        entries = (await world.read("till/", prefix=True)).entries
        changed = [[one.selector for one in entry.sections] for entry in entries if entry.type == "sections"]
        assert changed[:-1] == [[f"site:{site}"] for site in reversed(["b1", *SITES])]
        paged, cursor = [], None
        while cursor != "":
            page = await world.read("till/", prefix=True, limit=2, after=cursor or "")
            paged, cursor = [*paged, *page.entries], page.next
        assert tuple(paged) == entries
        ago = world.clock.wall() + 1 - next(one.time for one in entries if one.revision == before) - 0.5
        await world.kv(f"revert till/ --prefix --yes --to {f'{ago:.1f}s' if by_time else before}")
        assert (await world.state(), (await world.at("b8"))["tax"]) == (state, "19")


@pytest.mark.parametrize("seed", range(3))
async def test_the_past_has_exactly_the_earlier_sections_or_an_obstacle(world, seed):
    rng, states = random.Random(seed), {}
    selectors = ["label:country=de", "label:country=fr", "label:a=b", *(f"site:{site}" for site in SITES)]
    async with world.prepared():
        current = {}
        for _ in range(25):
            world.clock.now += 1
            selector = rng.choice(selectors)
            if current.pop(selector, None) is None or rng.random() < 0.7:
                items = list(current.items())
                items.insert(rng.randint(0, len(items)), (selector, {"$optional": True, "tills": rng.randrange(9)}))
                current = dict(items)
            done = await world.kv_apply("tax: 1", json.dumps(current))
            if done.out != "no changes\n":
                found = await world.call(base.Verb.KV_SITES, site_values.ReadSites(key="till/"))
                states[found["revision"]], last = found["sections"], found["sections"]
        known = 0
        for revision, sections in states.items():
            request = kv.ReadPast(key="till/", prefix=True, revision=revision, sections=True)
            if not (past := await world.call(base.Verb.KV_PAST, request))["obstacle"]:
                assert (past["sections"][0]["sections"] if "sections" in past else last) == sections
                known += 1
        assert limits.KV_HISTORY_ENTRIES < known < len(states)


async def test_a_new_leader_adds_the_entries_that_its_predecessor_has_not_stored(world):
    async with world.prepared():
        await world.stored()
        failing = world.losing_background_writes()
        failing.__enter__()
        await world.set("b1", 7)
        await world.set("b1", 8)
    failing.__exit__(None, None, None)
    async with world.leader():
        await world.loop()
        assert await world.taxes() == [("8", "admin"), ("7", "admin"), ("19", "admin")]


async def test_a_history_without_single_sections_is_continued_from_its_oldest_entry(world):
    async with world.prepared():
        before = await world.set("b1", 7)
        revisions = await world.loop()
        stored = await world.section_entries()
    await world.write_directly(*map(commands.delete, stored))
    async with world.leader():
        assert await world.taxes() == [("7", ""), ("gap", "")]
        for site in SITES:
            await world.set(site, 3, "tills")
        await world.kv(f"revert till/ --prefix --yes --to {before}", 4)
        await world.kv(f"revert till/ --prefix --yes --to {revisions[-4]}")
        assert [(await world.at(site))["tax"] for site in ("b5", "b6")] == ["0", "19"]


@pytest.mark.parametrize("has_purged", [False, True])
async def test_the_histories_outlast_an_older_leader_unless_it_has_purged_keys(world, has_purged):
    async with world.prepared():
        await world.set("b1", 7)
        await world.set("b1", 8)
        await world.loop()
        gaps = await world.end_with_gaps()
    await world.write_directly(*gaps, *[commands.put(keys.KV_PURGED, b"")] * has_purged)
    async with world.leader():
        whole = [("8", "admin"), ("7", "admin"), ("19", "admin")]
        assert await world.taxes() == ([("8", ""), ("gap", "")] if has_purged else whole)


async def test_a_purge_and_a_drop_reach_the_histories_of_single_sections(world):
    async with world.prepared():
        await world.set("b1", "hunter2", "printer/port")
        await world.kv("del till/printer/port --site b1")
        await world.loop()
        assert any(b"hunter2" in one for one in await world.stored())
        await world.kv("del till/printer/port --purge")
        assert not any(b"hunter2" in one for one in await world.stored())
        assert await world.taxes() == [("19", "admin")]
        entries = world.index.entries
        assert json.loads(await world.kv("drop-history till/ --yes -o json"))["entries"] == entries
        assert await world.stored() == []
        await world.set("b1", 7)
        assert await world.taxes() == [("7", "admin"), ("19", ""), ("gap", "")]


async def test_a_removed_section_expires_without_limiting_the_others(world):
    async with world.prepared():
        await world.set("b1", 7)
        await world.set("b4", 4711)
        await world.kv("del till/tax --site b4")
        for site in SITES[4:]:
            await world.set(site, 0)
        world.served.ctx.kv.history.remove_outdated(world.clock.wall() + limits.KV_HISTORY_DELETED_S + 1)
        assert not any(b'"4711"' in one for one in await world.stored())
        assert await world.taxes() == [("7", "admin"), ("19", "admin")]
