"""`kv apply` undoes the change of another account only after `--overwrite`, or after a question of its own."""

import pytest

from tests.support import site_world, staged_world

pytestmark = pytest.mark.anyio
BASE, SECTIONS = site_world.BASE, site_world.SECTIONS


@pytest.fixture
async def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    made = staged_world.World(monkeypatch)
    async with made.leader():
        await made.label(staged_world.COUNTRIES)
        assert (await made.kv_apply()).exit == 0
        made.bob = await made.account("bob", "kv:/kv/till/")
        yield made


async def as_bob(world, line):
    world.user = world.bob
    assert (await world.tiercast("kv", *line.split())).exit == 0
    world.user = None


@pytest.mark.parametrize(
    "line",
    [
        "put till/tills 3",
        "put till/printer/port lp0",
        "del till/banner",
        "put till/tills 7 --site b2",
        "put till/tax 7 --site b1",
        "del till/tills --site b2",
    ],
)
async def test_an_outdated_file_is_rejected_unless_it_may_overwrite(world, line):
    await as_bob(world, line)
    rejected = await world.kv_apply()
    assert (rejected.exit, "by bob" in rejected.stderr) == (4, True), rejected
    assert (await world.kv_apply(BASE, SECTIONS, "--dry-run", "--detailed-exitcode")).exit == 2
    assert (await world.kv_apply(BASE, SECTIONS, "--overwrite")).exit == 0
    assert (await world.kv_apply(BASE, SECTIONS, "--dry-run", "--detailed-exitcode")).exit == 0


@pytest.mark.parametrize(("typed", "tills"), [("n\ny\n", "3"), ("y\nn\n", "3"), ("y\ny\n", "2")])
async def test_a_terminal_gets_a_question_of_its_own(world, typed, tills):
    await as_bob(world, "put till/tills 3")
    await world.tiercast("kv", "apply", "base.yaml", "till/", typed=typed)
    assert (await world.values("till/"))["tills"] == tills


async def test_a_new_value_is_no_conflict(world):
    await as_bob(world, "put till/tills 3")
    await as_bob(world, "put till/tills 7 --site b2")
    assert (await world.kv_apply(BASE.replace("2", "4"), SECTIONS.replace("6", "8"))).exit == 0


async def test_a_current_file_may_drop_what_another_account_has_written(world):
    world.user = world.bob
    done = await world.kv_apply("tills: 2\n", SECTIONS.partition("site:b2")[0], schema=None)
    assert done.exit == 0, done


async def test_the_staged_change_of_another_account_is_not_ended_by_accident(world):
    world.pauses_at = lambda _site, values: values.get("banner") == "Hello"
    await world.start({"banner": "Hello"}, token=world.bob)
    await world.reach(1)
    assert (await world.kv_apply()).exit == 4
    assert world.change.state == "running"
    assert (await world.kv_apply(BASE, SECTIONS, "--overwrite")).exit == 0
    assert world.change.state != "running"
