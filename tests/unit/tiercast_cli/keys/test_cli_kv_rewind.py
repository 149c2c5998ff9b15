"""`kv revert --prefix` restores exactly the earlier state or writes nothing, also after `kv drop-history`."""

import datetime as dt
import random
import re

import pytest

from coordinator.keys import history
from coordinator.state import key_history
from coordinator.store import commands
from tests.support import history_world
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import limits
from tiercast_cli.keys.settings import kv_rewind

pytestmark = pytest.mark.anyio
V = base.Verb


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(history, "GATHER_S", 0.0)
    return history_world.World()


async def rewind(world, to, *words, prefix="flags/"):
    return await world.tiercast("kv", "revert", prefix, "--prefix", "--to", str(to), "--yes", *words)


async def note_time(world):
    """Return a time between the earlier and the later writes."""
    await world.stored()
    world.clock.now += 0.02
    return dt.datetime.fromtimestamp(world.clock.wall() - 0.01, dt.UTC).isoformat()


async def delete(world, key):
    return (await world.call(V.KV_DELETE, kv.Delete(key=key)))["revision"]


def test_digits_are_a_revision_and_anything_else_is_a_time():
    assert kv_rewind.parse_target("20270105", 0) == {"revision": 20270105}
    for text in ("2027-01-05T09:00Z", "2027-01-05 09:00:00Z", "2027-01-05T10:00+01:00", "15m"):
        assert kv_rewind.parse_target(text, 1799139600 + 900) == {"time_ms": 1799139600_000}
    for text in ("", "0", "-3", "1.5", "09:00", "yesterday", "2027-13-01", "9" * 30):
        with pytest.raises(errors.UsageError):
            kv_rewind.parse_target(text, 1799139600)


@pytest.mark.parametrize("by_time", [False, True])
async def test_a_prefix_returns_to_its_state_at_one_revision(world, by_time):
    async with world.leader():
        for name in ("same", "changed", "deleted"):
            revision = await world.put(f"flags/{name}", "1")
        target = await note_time(world) if by_time else revision
        await world.put("flags/changed", "2")
        await world.put("flags/new", "2")
        await world.put("flags/alive", "2", ttl_s=600)
        await delete(world, "flags/deleted")
    async with world.leader():
        assert (await rewind(world, target, "--dry-run", "--detailed-exitcode")).exit == 2
        done = await rewind(world, target, "-o", "json")
        assert await world.values() == {"same": "1", "changed": "1", "deleted": "1", "alive": "2"}
        newest = (await world.read("flags/", prefix=True)).entries[:4]
        assert [one.revision == done.json()["revision"] for one in newest] == [True, True, True, False]
        assert "flags/alive" in done.stderr
        assert (await rewind(world, target)).out == "no changes\n"
        assert [(await rewind(world, future)).exit for future in (10**9, "2999-01-01")] == [64, 64]


async def test_values_from_before_the_prefix_was_listed_are_restored_unless_a_key_may_be_missing(world):
    async with world.leader():
        first = await world.put("shop/gone", "1")
        await delete(world, "shop/gone")
        revision, early = await world.put("shop/a", "1"), await note_time(world)
        assert (await rewind(world, revision, prefix="shop/")).exit == 4
        await world.list_prefixes("flags/", "shop/")
        for target in (revision, await note_time(world)):
            await world.put("shop/a", "2")
            await world.put("shop/gone", "2")
            assert [(await rewind(world, one, prefix="shop/")).exit for one in (first, early, target)] == [4, 4, 0]
            assert await world.values("shop/") == {"a": "1"}


@pytest.mark.parametrize("cause", ["limit", "gap", "purge"])
async def test_a_hidden_value_is_named_and_nothing_is_written(world, cause):
    async with world.leader():
        await world.put("flags/hidden", "1")
        revision, time = await world.put("flags/other", "1"), await note_time(world)
        if cause == "gap":
            await world.list_prefixes()
        if cause == "purge":
            await world.call(V.KV_PURGE, kv.Purge(key="flags/hidden"))
            done = await rewind(world, revision)
            assert (done.exit, "flags/hidden" in done.stderr) == (0, True)
        for _ in range(limits.KV_HISTORY_ENTRIES if cause == "limit" else 1):
            await world.put("flags/hidden", "2")
        if cause == "gap":
            await world.list_prefixes("flags/")
        await world.put("flags/other", "2")
        await world.stored()
    async with world.leader():
        for target in (revision, time):
            done = await rewind(world, target)
            assert (done.exit, "flags/hidden" in done.stderr) == (4, True)
        assert await world.values() == {"hidden": "2", "other": "2"}


async def test_a_history_without_a_horizon_counts_from_its_first_entry(world):
    async with world.leader():
        revision = await world.put("flags/a", "1")
        await world.put("flags/a", "2")
        await world.stored()
    await world.write_directly(commands.delete_prefix(key_history.HORIZONS))
    async with world.leader():
        assert [(await rewind(world, target)).exit for target in (revision - 1, revision)] == [4, 0]
        assert await world.values() == {"a": "1"}


async def test_a_deleted_key_whose_history_has_expired_is_not_forgotten(world):
    async with world.leader():
        revision = await world.put("flags/a", "1")
        deleted = await delete(world, "flags/a")
        await world.stored()
        world.served.ctx.kv.history.remove_outdated(world.clock.wall() + limits.KV_HISTORY_DELETED_S + 1)
        assert [(await rewind(world, target)).exit for target in (revision, deleted)] == [4, 0]


async def test_the_command_in_the_quota_error_frees_the_history_alone(world, monkeypatch):
    async with world.leader():
        old, _, last = [await world.put("flags/a", value * 100) for value in "123"]
        monkeypatch.setattr(limits, "KV_QUOTA_BYTES", 600)
        full = await world.tiercast("kv", "put", "flags/b", "1")
        done = await world.tiercast(*re.search(r"`tiercast (.*?)`", full.stderr)[1].split(), "--yes", "-o", "json")
        assert (full.exit, done.json()["entries"], await world.stored()) == (1, 3, [])
        await world.put("flags/a", "4")
        await world.stored()
    async with world.leader():
        assert (await world.tiercast("kv", "revert", "flags/a", "--to", str(old))).exit == 1
        assert [(await rewind(world, target)).exit for target in (old, last)] == [4, 0]
        assert await world.values() == {"a": "3" * 100}


async def test_a_revert_to_the_same_value_prints_the_command_for_the_last_different_one(world):
    async with world.leader():
        for value in ("on", "off", "off"):
            await world.put("flags/a", value)
        done = await world.tiercast("kv", "revert", "flags/a")
        assert (done.exit, "warning" in done.stderr, await world.values()) == (0, True, {"a": "off"})
        command = re.search(r"`tiercast (.*?)`", done.stderr)[1].split()
        assert (await world.tiercast(*command, "--dry-run")).out.startswith("~ flags/a: off -> on\n")
        assert ("warning" in (await world.tiercast(*command)).stderr, await world.values()) == (False, {"a": "on"})


async def test_the_past_is_exact_or_refused_after_any_changes(world, monkeypatch, seed):
    monkeypatch.setattr(limits, "KV_HISTORY_ENTRIES", 5)
    rng, moments, is_listed = random.Random(seed), [], True
    for _term in range(4):
        async with world.leader():
            for step in range(15):
                key, action = f"flags/{rng.choice('abcd')}", rng.random()
                if action < 0.6:
                    await world.put(key, f"{len(moments)}")
                elif action < 0.85:
                    await delete(world, key)
                elif action < 0.92:
                    await world.call(
                        V.KV_DROP_HISTORY, kv.DropHistory(prefix="/kv/", older_than_s=rng.choice((0, 0.05, 0.2)))
                    )
                elif step % 2 or not is_listed:
                    await world.list_prefixes(*["flags/"] * (is_listed := not is_listed))
                await note_time(world)
                revision = (await world.store.scan(b"/kv/")).revision
                moments.append((revision, int(world.clock.wall() * 1000) - 10, await world.values()))
            for revision, time_ms, expected in moments:
                for target in ({"revision": revision}, {"time_ms": time_ms}):
                    past = await world.call(V.KV_PAST, kv.ReadPast(key="flags/", prefix=True, **target))
                    if past["obstacle"] or any(entry["type"] == "gap" for entry in past["entries"]):
                        assert not is_listed or revision < moments[-1][0], (target, past)
                        continue
                    values = await world.values() | {one["key"][-1]: one["value"] for one in past["entries"]}
                    assert {key: value for key, value in values.items() if value} == expected, target
