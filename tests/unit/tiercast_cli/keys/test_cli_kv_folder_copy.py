"""`kv export` and `kv import` carry the schema and the sections of an owned folder."""

import json

import pytest

from tests.support import site_world
from tiercast.common import limits

pytestmark = pytest.mark.anyio
FRENCH = {"tax": "20", "tills": "2", "banner": "Welcome"}


@pytest.fixture
async def exported(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    source = site_world.World()
    async with source.leader():
        await source.label()
        assert (await source.kv_apply()).exit == 0
        await source.put("flags/a", "1")
        done = await source.tiercast("kv", "export")
        assert done.stderr == "exported 3 keys and 1 owned folder\n"
        return done.out


@pytest.fixture
async def world():
    made = site_world.World()
    async with made.leader():
        await made.label()
        yield made


async def run_import(world, text, *words, **how):
    world.clock.now += 1
    return await world.tiercast("kv", "import", *words, stdin=text.encode(), **how)


@pytest.mark.parametrize("at_once", [1, 400])
async def test_each_site_has_its_values_after_an_import_and_never_the_base(exported, world, monkeypatch, at_once):
    monkeypatch.setattr(limits, "KV_TXN_CONDITIONS", at_once)
    monkeypatch.setattr(limits, "KV_TXN_OPERATIONS", at_once + 1)
    seen = []

    async def record():
        seen.append(await world.at("b2"))

    exported = exported.replace('"tills":"6"', '"tax":"6"')
    done = await run_import(world, exported, before_write=record)
    assert (done.exit, done.stderr.splitlines()[-1]) == (0, "3 keys and 1 owned folder written")
    assert (await world.at("b3"), await world.at("b2")) == (FRENCH, {"tax": "6", "tills": "2"})
    assert not any("banner" in values for values in seen)
    assert (await world.tiercast("kv", "export")).out == exported
    assert (await world.tiercast("kv", "put", "till/tills", "many")).exit != 0
    assert (await run_import(world, exported)).stderr.endswith("0 keys written\n")


async def test_an_import_asks_before_it_replaces_sections(exported, world):
    await run_import(world, exported)
    assert (await world.tiercast("kv", "put", "till/tax", "7", "--site", "b3")).exit == 0
    for words in ((), ("--dry-run",)):
        done = await run_import(world, exported, *words)
        assert ("~ till/tax: 7 -> 20" in done.stderr, done.exit == 0) == (True, bool(words))
        assert (await world.at("b3"))["tax"] == "7"
    assert (await run_import(world, exported, "--yes")).exit == 0
    assert await world.at("b3") == FRENCH


async def test_an_import_keeps_sections_that_have_changed_since_its_report(exported, world):
    await run_import(world, exported)
    pending = [("kv", "put", "till/tax", "7", "--site", "b1"), ("kv", "usage")]  # the first transaction only reads

    async def interfere():
        if pending:
            assert (await world.tiercast(*pending.pop())).exit == 0

    done = await run_import(world, exported.replace('"20"', '"21"'), "--yes", before_write=interfere)
    assert (done.exit, (await world.at("b1"))["tax"], await world.at("b3")) == (4, "7", FRENCH)


@pytest.mark.parametrize(
    ("old", "new", "code"),
    [('"20"', '"high"', 3), ('"folder":"/kv/till/"', '"folder":"till"', 64), ('"selector"', '"selectr"', 64)],
)
async def test_an_invalid_folder_stops_the_import_before_any_write(exported, world, old, new, code):
    assert (await run_import(world, exported.replace(old, new))).exit == code
    assert await world.values("") == {}


async def test_a_part_of_a_folder_with_values_by_site_is_exported_only_on_request(exported, world):
    await run_import(world, exported)
    refused = await world.tiercast("kv", "export", "till/ti")
    assert (refused.exit, refused.out, "--base" in refused.stderr) == (4, "", True)
    for prefix, count in (("till/ti", 1), ("till/", 2)):
        lines = (await world.tiercast("kv", "export", prefix, "--base")).out.splitlines()
        assert [set(json.loads(line)) for line in lines] == [{"key", "value"}] * count
