"""`kv put --site`, `kv del --site` and `kv history --site`, and the authors of values by site."""

import json

import pytest

from coordinator.keys import guarded
from tests.support import conditions, site_world, staged_world
from tiercast import errors
from tiercast.api import readers
from tiercast.common import limits
from tiercast_cli.keys.settings import reader_text

pytestmark = pytest.mark.anyio
BASE, SECTIONS, COUNTRIES = site_world.BASE, site_world.SECTIONS, staged_world.COUNTRIES
GERMAN = {"tax": "19", "tills": "2", "banner": "Welcome"}


@pytest.fixture
async def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    made = staged_world.World(monkeypatch)
    async with made.leader():
        await made.label(COUNTRIES)
        assert (await apply(made)).exit == 0
        yield made


async def apply(world, text=BASE, sections=SECTIONS, *words):
    world.clock.now += 1
    return await world.kv_apply(text, sections, "--urgent", *words)


async def kv(world, line):
    """Writes are urgent, because the tests of staged changes cover the stages of a write by site."""
    world.clock.now += 1
    return await world.tiercast("kv", *line.split(), *["--urgent"] * line.startswith(("put ", "del ")))


async def relabel(world, **countries):
    world.clock.now += 1
    await world.label(COUNTRIES | countries)


async def history(world, words="till/tax --site b1"):
    entries = json.loads((await kv(world, f"history {words} -o json")).out)["entries"]
    return [(one["value"] or one["type"], one["section"], one["account"]) for one in entries]


async def test_a_value_is_set_at_one_site_and_removed_again(world):
    sections = (await kv(world, "export till/ --sites")).out
    done = await kv(world, "put till/tax 7 --site b1")
    assert (done.exit, done.out.split()[0]) == (0, "revision")
    assert done.stderr == "~ till/tax: 19 -> 7 at 1 site (site:b1)\n"
    assert (await world.at("b1"), await world.at("b5")) == (GERMAN | {"tax": "7"}, GERMAN)
    assert "nothing was written" in (await kv(world, "put till/tax 7 --site b1")).stderr
    assert [(await kv(world, "del till/tax --site b1")).out for _ in range(2)] == ["1\n", "0\n"]
    assert (await world.at("b1"), (await kv(world, "export till/ --sites")).out) == (GERMAN, sections)


async def test_a_deletion_ends_a_reset_and_keeps_the_other_values_of_the_section(world):
    assert (await kv(world, "del till/banner --site b2")).out == "1\n"
    assert await world.at("b2") == GERMAN | {"tills": "6"}


async def test_a_value_can_be_the_first_section_of_a_folder_and_can_correct_an_invalid_site(world):
    await relabel(world, b6="es")
    assert await world.at("b6") is None
    assert (await kv(world, "put till/tax 21 --site b6")).exit == 0
    assert await world.at("b6") == GERMAN | {"tax": "21"}
    assert (await history(world, "till/tax --site b6"))[0] == ("21", "site:b6", "admin")
    assert (await kv(world, "del till/tax --site b6")).exit == 3
    await apply(world, BASE + "tax: 1", "{}")
    assert (await kv(world, "put till/tax 2 --site b1")).exit == 0
    assert [(await world.at(site))["tax"] for site in ("b1", "b2")] == ["2", "1"]


async def test_a_wait_fails_if_its_own_site_stays_invalid(world):
    await relabel(world, b6="es")
    done = await kv(world, "put till/tills 3 --site b6 --wait")
    assert (done.exit, "invalid at site b6" in done.out) == (5, True), done
    assert (await kv(world, "put till/tills 3 --site b1 --wait")).exit == 0


async def test_a_wrong_command_changes_nothing(world):
    revision = world.served.ctx.kv.owned.sections_of(b"/kv/till/").revision
    for line, cause in (
        ("put till/tills 21 --site b1", "break their schema"),
        ("put till/tax 7 --site b11", "there is no site"),
        ("del till/tax --site b11", "there is no site"),
        ("put till/tax 7 --site=", "--site is empty"),
        ("put flags/a 7 --site b1", "owned folder"),
        ("put till/ 7 --site b1", "invalid name"),
        ("put till/tax 7 --site b1 --ttl 5s", "cannot be used with --site"),
        ("del till/ --prefix --site b1 --yes", "cannot be used with --site"),
        ("history till/tax --site b11", "there is no site"),
    ):
        done = await kv(world, line)
        assert (done.exit != 0, cause in done.stderr) == (True, True), (line, done)
    assert world.served.ctx.kv.owned.sections_of(b"/kv/till/").revision == revision


async def test_a_put_into_a_mapping_that_is_one_key_is_rejected(world):
    schema = {"properties": {"options": {"type": "object", "additionalProperties": {"type": "integer"}}}}
    await world.kv_apply("options: {a: 1, /b: 2}", "{}", schema=schema)
    assert "till/options is one key" in (await kv(world, "put till/options/a 3 --site b1")).stderr
    assert "till/options loses /b" in (await kv(world, 'put till/options {"a":3} --site b1')).stderr


@pytest.mark.parametrize("scope", ["kv:/kv/till/:r", "kv:/kv/till/tax"])
async def test_a_write_needs_the_rights_for_the_whole_folder(world, scope):
    world.user = await world.account("clerk", scope)
    assert (await kv(world, "put till/tax 7 --site b1")).exit != 0
    assert ((await kv(world, "history till/tax --site b1")).exit == 0) == scope.endswith(":r")
    assert await world.at("b1") == GERMAN


@pytest.mark.parametrize("other", ["put till/tills 9 --site b3", "put till/tills 9 --site b1"])
async def test_a_concurrent_change_of_the_sections_is_kept(world, monkeypatch, other):
    commit, others = guarded.commit, [other]

    async def commit_after_another_write(*arguments, **more):
        if others:
            assert (await kv(world, others.pop())).exit == 0
        return await commit(*arguments, **more)

    monkeypatch.setattr(guarded, "commit", commit_after_another_write)
    assert (await kv(world, "put till/tax 7 --site b1")).exit == 0
    assert ((await world.at("b1"))["tax"], (await world.at(other.split()[-1]))["tills"]) == ("7", "9")


async def test_a_put_outlasts_the_rate_limit(world, monkeypatch):
    commit, failures = guarded.commit, [errors.BusyError("too many requests")] * 8

    async def limited(*arguments, **more):
        if failures:
            raise failures.pop()
        return await commit(*arguments, **more)

    monkeypatch.setattr(guarded, "commit", limited)
    assert (await kv(world, "put till/tax 7 --site b1")).exit == 0
    assert (await world.at("b1"))["tax"] == "7"


@pytest.mark.parametrize("tills", ["5", "6"])
async def test_an_urgent_put_ends_a_staged_change_in_an_early_stage(world, tills):
    world.pauses_at = lambda _site, values: values.get("banner") == "Hello"
    await world.start({"banner": "Hello"})
    await conditions.eventually(lambda: world.served.ctx.kv.owned.table_of(b"/kv/till/").staged_sites)
    assert (await history(world, "till/banner --site b1"))[0] == ("Hello", "staged", "admin")
    assert "staged change" in (await kv(world, f"put till/tills {tills} --site b2")).stderr
    await conditions.eventually(lambda: not world.served.ctx.kv.owned.staged[b"/kv/till/"].is_running)
    assert (await world.at("b1"), (await world.at("b2"))["tills"]) == (GERMAN, tills)
    assert [one[0] for one in await history(world, "till/banner --site b1")] == ["Welcome", "gap", "Welcome"]


async def test_the_history_of_a_site_has_its_values_with_their_sections_and_authors(world):
    world.user = await world.account("night", "kv:/kv/till/")
    for line in ("put till/tax 7 --site b1", "put till/tax 8 --site b3", "put till/tax 1", "del till/tax --site b1"):
        assert (await kv(world, line)).exit == 0
    world.user = None
    await relabel(world, b1="fr")
    await apply(world, BASE, SECTIONS.replace("19", "16").replace("20", "21"), "--overwrite")
    assert await history(world) == [
        ("21", "label:country=fr", "admin"),
        ("20", "label:country=fr", "admin"),
        ("19", "label:country=de", "night"),
        ("7", "site:b1", "night"),
        ("19", "label:country=de", "admin"),
    ]
    assert len(await history(world, "till/ --prefix --site b1")) == 7
    assert await history(world, "till/tax --site b1 --limit 2") == (await history(world))[:2]
    head, row = (await kv(world, "history till/tills --site b1")).out.splitlines()
    assert (head.split()[-1], row.split()[-3:]) == ("SECTION", ["admin", "2", "base"])
    assert "(site:b1 added)" in (await kv(world, "history till/ --prefix")).out


async def test_the_history_has_a_gap_instead_of_values_that_an_invalid_site_never_had(world):
    await relabel(world, b1="es")
    await apply(world, BASE.replace("Welcome", "Hello"))
    found = await history(world, "till/banner --site b1")
    assert [one[:2] for one in found] == [("Welcome", "kept"), ("gap", ""), ("Welcome", "")]


async def test_a_shortened_history_names_no_wrong_author(world, monkeypatch):
    monkeypatch.setattr(limits, "KV_HISTORY_ENTRIES", 2)
    await kv(world, "put till/tax 7 --site b1")
    world.user = await world.account("night", "kv:/kv/till/")
    for number in (1, 2):
        await kv(world, f"put till/tills {number} --site b1")
    assert await history(world) == [("7", "site:b1", ""), ("gap", "", "")]
    world.user = None
    assert "b1 (last changed by an unknown account)" in (await apply(world, BASE, SECTIONS, "--dry-run")).out


async def test_a_dropped_history_names_no_wrong_author(world):
    world.user = await world.account("night", "kv:/kv/till/")
    await kv(world, "put till/tax 8 --site b3")
    world.user = None
    assert (await kv(world, "drop-history till/ --yes")).exit == 0
    assert await history(world) == [("19", "label:country=de", ""), ("gap", "", "")]


async def test_the_difference_names_the_account_whose_value_by_site_it_overwrites(world):
    world.user = await world.account("night", "kv:/kv/till/")
    await kv(world, "put till/tax 7 --site b1")
    await kv(world, "del till/tills --site b2")
    world.user = None
    await kv(world, "put till/tax 8 --site b3")
    lines = (await apply(world, BASE, SECTIONS, "--dry-run")).out.splitlines()
    assert [one for one in lines if "till/" in one] == [
        "~ till/tax: 7 -> 19 at 1 site (label:country=de): b1 (last changed by night)",
        "~ till/tax: 8 -> 20 at 1 site (label:country=fr): b3",
        "~ till/tills: 2 -> 6 at 1 site (site:b2) (last changed by night)",
    ]


async def test_an_urgent_put_of_the_same_value_ends_an_early_stage_with_or_without_a_site(world):
    world.pauses_at = lambda _site, values: values.get("banner") == "Hello"
    for line in ("banner Welcome", "tills 6 --site b2"):
        await world.start({"banner": "Hello"})
        await world.reach(1)
        assert "nothing was changed" not in (await kv(world, f"put till/{line}")).stderr
        assert (await world.end()).state == "superseded"


async def test_a_put_mentions_an_invalid_site_only_if_it_is_its_own(world):
    await relabel(world, b6="es")
    other = await kv(world, "put till/tills 3 --site b1 --wait")
    assert "b6" not in other.out + other.stderr
    own = await kv(world, "put till/tills 3 --site b6")
    assert own.stderr.startswith("+ till/tills: 3 at no site yet (site:b6)\n")
    assert "invalid at site b6" in own.stderr
    assert reader_text.summarise(readers.Readers(revision=7, invalid_site=1), 7) == "no program uses revision 7"


async def test_a_put_warns_only_of_the_losses_of_its_own_key(world):
    options = {"type": "object", "additionalProperties": {"type": "integer"}}
    await world.kv_apply(
        "options: {a: 1, /b: 2}", "{}", "--urgent", schema={"properties": {"options": options, "tax": {}}}
    )
    assert "loses" in (await kv(world, 'put till/options {"a":3} --site b1')).stderr
    done = await kv(world, "put till/tax 7 --site b1")
    assert (done.exit, "loses" in done.stderr) == (0, False)


async def test_the_history_attributes_a_withheld_value_to_the_write_that_repairs_the_site(world):
    await relabel(world, b1="es")
    await kv(world, "put till/tills 3 --site b1")
    world.user = await world.account("night", "kv:/kv/till/")
    revision = int((await kv(world, "put till/tax 21 --site b1")).out.split()[1])
    newest = json.loads((await kv(world, "history till/tills --site b1 -o json")).out)["entries"][0]
    assert (newest["value"], newest["account"], newest["revision"]) == ("3", "night", revision)
