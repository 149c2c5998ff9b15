"""Values by site, from the commands to what the coordinator publishes."""

import contextlib
import dataclasses
import pathlib
import types

import msgspec
import pytest

from coordinator.keyspace.sites import validation
from coordinator.settings import server_readers
from coordinator.state import key_history, keys
from coordinator.status.problems import of_settings, of_site_values
from coordinator.store import commands
from tests.support import conditions, mic_world, owned_world, site_world
from tiercast.api import base, kv, readers, site_values
from tiercast.common import limits
from tiercast.connection.portable import runtimes
from tiercast.settings import sources
from tiercast_cli.keys import kv_programs
from tiercast_core.propagation.keys import site_table

pytestmark = pytest.mark.anyio
V = base.Verb
BASE, SECTIONS, COUNTRIES = site_world.BASE, site_world.SECTIONS, site_world.COUNTRIES
GERMAN = {"tax": "19", "tills": "2", "banner": "Welcome"}


@pytest.fixture
async def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    made = site_world.World()
    async with made.leader():
        await made.label()
        made.first = await made.kv_apply()
        assert made.first.exit == 0, made.first
        yield made


def problems(world):
    return [f"{one.summary}: {one.cause}" for one in of_site_values.find_problems(world.served.ctx)]


async def revision(world):
    return (await world.store.scan(keys.LEASE, limit=1)).revision


async def test_each_site_gets_its_sections_over_an_incomplete_base(world):
    assert await world.values("till/") == {"tills": "2", "banner": "Welcome"}
    assert await world.at("b1") == GERMAN
    assert await world.at("b2") == {"tax": "19", "tills": "6"}
    assert await world.at("b3") == GERMAN | {"tax": "20"}
    assert "clients of the coordinator get the base" in world.first.stderr
    assert (await world.kv_apply()).out == "no changes\n"


async def test_a_reader_sees_the_difference_by_site_and_writes_nothing(world):
    world.user = await world.account("ci", "kv:/kv/till/:r")
    changed = SECTIONS.replace("19", "16").replace("  tills: 6\n", "")
    done = await world.kv_apply(BASE.replace("Welcome", "Hello"), changed, "--dry-run", "--detailed-exitcode")
    assert done.exit == 2
    assert done.out.splitlines() == [
        "~ till/banner: Welcome -> Hello (last changed by admin) (overridden at 1 site)",
        "~ section site:b2",
        "~ till/tax: 19 -> 16 at 3 sites (label:country=de): b1, b2, central (last changed by admin)",
        "~ till/tills: 6 -> 2 at 1 site (base): b2 (last changed by admin)",
        "0 to create, 1 to update, 0 to delete; 2 sections to change, with an effect on 3 sites",
    ]
    assert (await world.kv_apply(BASE, changed)).exit != 0
    assert await world.at("b1") == GERMAN


async def test_an_apply_without_the_option_keeps_the_sections_and_an_empty_mapping_removes_them(world):
    assert (await world.kv_apply("tills: 3\n", None)).exit == 0
    assert await world.at("b3") == {"tax": "20", "tills": "3"}
    for refused in ("# nothing\n", "{}\n"):  # the second leaves the sites without a tax
        assert (await world.kv_apply("tills: 3\n", refused)).exit != 0
    assert (await world.kv_apply("tills: 3\n", None, "--no-schema", schema=None)).exit != 0
    assert (await world.kv_apply("tax: 7\n", "{}\n", "--no-schema", schema=None)).exit == 0
    assert await world.at("b2") == {"tax": "7"}
    assert not (await world.store.scan(b"/kv-s")).items


@pytest.mark.parametrize(
    ("sections", "expected"),
    [
        (SECTIONS.replace("country=fr", "country=FR"), "sites.yaml:3:1: label:country=FR"),
        (SECTIONS.replace("label:country=fr:\n  tax: 20\n", ""), "at site b3, "),
        (SECTIONS + "site:b9:\n  $optional: true\n  tills: 99\n", "till/tills: in the section site:b9"),
        (SECTIONS + "site:b1:\n  tax: !reset\n", "at site b1, "),
    ],
)
async def test_a_typo_or_an_invalid_site_fails_the_apply(world, sections, expected):
    before, done = await world.store.scan(b"/kv-s"), await world.kv_apply(BASE, sections)
    assert (done.exit, (await world.store.scan(b"/kv-s")).items) == (3, before.items)
    assert expected in done.stderr


async def test_the_coordinator_checks_every_site_without_the_help_of_the_command(world):
    section = site_values.NewSection(selector="label:country=de", values={"tax": "19"})
    change = site_values.SectionsChange(prefix="till/", sections=(section,))
    answer = await world.call(V.KV_TXN, kv.Txn(folder=await world.guard("till/"), sections=change), "usage")
    assert "at site b3" in answer["detail"]
    await world.call(V.KV_TXN, kv.Txn(sections=change), "usage")
    await world.own({"required": ["banner"]}, {}, "usage", prefix="till/")


async def test_a_partial_change_keeps_the_other_sections_and_their_order_and_adds_none(world):
    async def write(*selectors, error=None):
        sections = tuple(site_values.NewSection(selector=one, values={"tax": "16"}) for one in selectors)
        change = site_values.SectionsChange(prefix="till/", sections=sections, partial=True)
        request = kv.Txn(folder=await world.guard("till/"), sections=change)
        await world.call(V.KV_TXN, request, *filter(None, [error]))

    await write("label:country=de", "site:b1", error="conflict")
    await write("label:country=de", "label:country=de", error="usage")
    await write()
    assert (await world.kv_apply()).out == "no changes\n"
    await write("label:country=de")
    assert (await world.at("b2"), (await world.at("b3"))["tax"]) == ({"tax": "16", "tills": "6"}, "20")
    assert (await world.kv_apply(BASE, SECTIONS.replace("19", "16"))).out == "no changes\n"


async def test_a_simultaneous_change_of_the_sections_fails_the_guard(world):
    guard = await world.guard("till/")
    assert (await world.kv_apply(BASE, SECTIONS.replace("20", "21"))).exit == 0
    assert not (await world.write(guard, {"tills": "4"}))["succeeded"]


async def test_a_new_site_gets_its_values_and_the_plan_says_so(world):
    assert (await world.kv_apply(BASE, SECTIONS + "site:b4:\n  $optional: true\n  tills: 9\n")).exit == 0
    before = await world.snapshot("b2")
    assert await world.label(COUNTRIES | {"b4": "fr", "b1": "fr"}) == [
        "site b1 will get its values of till/ from label:country=fr (till/tax: 19 -> 20)",
        "site b4 will get its values of till/ from label:country=fr, site:b4 (till/tax: 20; till/tills: 9)",
    ]
    assert await world.at("b4") == GERMAN | {"tax": "20", "tills": "9"}
    assert (await world.at("b1"))["tax"] == "20"
    assert (await world.snapshot("b2")).head.digests == before.head.digests


@pytest.mark.parametrize(("publish", "other"), [(("till/", "flags/"), "flags/"), (("ti",), "tips/")])
async def test_an_invalid_site_keeps_what_it_has_or_lacks_only_that_folder(world, publish, other):
    await world.put(other + "a", "1")
    warnings = await world.label(COUNTRIES | {"b1": "es", "b4": "es"}, publish=publish)
    assert ["site b1, so the earlier values stay" in warnings[0], "site b4, so reading" in warnings[1]] == [True, True]
    assert (await world.at("b1"), await world.at("b4")) == (GERMAN, None)
    assert (await world.snapshot("b4")).get(f"/kv/{other}a".encode()).value == b"1"
    (problem,) = problems(world)
    assert problem.endswith("till/: the folder cannot be read at site b4; the earlier values stay in use at site b1")
    assert (await world.tiercast("kv", "export", "till/", "--site", "b4")).exit != 0
    done = await world.kv_apply("tills: 5\nprinter: {port: usb}\n")
    assert (done.exit, done.stderr.count("are invalid at")) == (0, 2)
    assert (await world.at("b1"), (await world.at("b3"))["tills"]) == (GERMAN, "5")
    strict = site_world.SCHEMA | {"required": ["tax", "banner"]}
    with_banners = SECTIONS.replace("  tax", "  banner: Hi\n  tax").replace("  banner: !reset\n", "")
    assert (await world.kv_apply("tills: 5\n", with_banners, schema=strict)).exit == 3
    assert (await world.kv_apply(BASE, SECTIONS + "label:country=es:\n  tax: 21\n")).exit == 0
    assert await world.at("b1") == await world.at("b4") == GERMAN | {"tax": "21"}
    assert problems(world) == []


async def test_a_wait_names_an_invalid_site_and_a_client_that_reads_the_base_but_succeeds(world):
    await world.label(COUNTRIES | {"b4": "es"})
    world.served.ctx.end_grace_period()
    report = {"prefix": "till/", "program": "till", "rejected": await revision(world), "keys": 2, "reason": "no tax"}
    acked = await world.call(V.KV_ACK, readers.Ack(id="a", host="b1-a", site="b1", **report))
    assert "site b1 has its own values" in acked["warning"]
    done = await world.kv_apply(BASE, SECTIONS.replace("20", "21"), "--wait")
    assert done.exit == 0
    assert "is read by till on b1-a" in done.out
    assert "invalid at site b4, so reading the folder fails there: till/: " in done.out
    assert not of_settings.find_rejections(world.served.ctx, {"settings/till/"})
    assert "warning" not in await world.call(V.KV_ACK, readers.Ack(id="b", host="pod", **report))
    assert (await world.kv_apply(BASE, SECTIONS, "--wait")).exit == 5
    world.user = await world.account("printer", "kv:/kv/till/printer/:r")
    listed = await world.call(V.KV_READERS, readers.ListReaders(prefix="till/printer/"))
    assert listed["invalid_sites"] == {"/kv/till/": [{"sites": ["b4"], "has_values": False, "problems": []}]}


async def test_the_programs_of_an_invalid_site_are_listed_but_fail_no_wait(world, monkeypatch):
    class Survey(server_readers.Survey):
        def __init__(self, ctx, prefix, revision, sites):
            super().__init__(ctx, prefix, revision, sites)
            till = {"prefix": prefix, "program": "till", "pid": 1, "state": "rejected"}
            self.programs = lambda: [readers.Reader(host="b1-a", **till)] if "b1" in sites else []

    monkeypatch.setattr(server_readers, "Survey", Survey)
    await world.label(COUNTRIES | {"b1": "es"})
    world.served.ctx.end_grace_period()
    done = await world.tiercast("kv", "readers", "till/")
    assert [one.split()[2] for one in done.out.splitlines() if "new values are invalid" in one] == ["b1-a"]
    assert "the count leaves out 1 program whose site has invalid values" in done.stderr
    assert (await world.kv_apply(BASE, SECTIONS, "--wait")).exit == 0


@pytest.mark.parametrize(("site", "count", "warnings"), [("", 3, 1), ("", 0, 0), ("b1", 3, 0)])
def test_a_program_without_a_site_logs_once_that_it_reads_the_base(site, count, warnings, monkeypatch, caplog):
    monkeypatch.setenv("TIERCAST_SITE", site)

    async def read_all(_read, _query):
        return kv.Ranged(revision=1, items=(), overriding_sites=count)

    monkeypatch.setattr(sources.key_requests, "read_all", read_all)
    api = types.SimpleNamespace(on=lambda _runtime: api, read=None)
    source = sources.Store(lambda: api, "till/", None)
    for _ in range(2):
        runtimes.run(source.read(runtimes.BLOCKING, retry=True))
    assert caplog.text.count("reads the base of /kv/till/, which has other values at 3 sites") == warnings


async def test_sections_without_their_option_draw_a_hint(world):
    done = await world.kv_apply(BASE + SECTIONS, None)
    assert (done.exit, "pass a file of sections with --sites" in done.stderr) == (3, True)


async def test_a_renamed_site_must_not_lose_its_section(world):
    document = site_world.document({name.replace("b2", "b9"): country for name, country in COUNTRIES.items()})
    await world.call(V.PLAN, base.Plan(source=base.Source(files=(mic_world.file(document),))), "refused")


@pytest.mark.parametrize(
    ("site", "name", "options", "code"),
    [("b2", "tills", (), 64), ("b2", "tills", ("--base",), 0), ("b1", "tills", (), 0), ("", "tax", (), 0),
     ("b2", "tills", ("--base", "--local"), 64)],
)  # fmt: skip
async def test_a_site_with_its_own_value_does_not_render_the_base(world, monkeypatch, site, name, options, code):
    monkeypatch.setattr(kv_programs, "exit_on_signals", contextlib.nullcontext)  # the command runs in a thread
    (template := pathlib.Path("t.j2")).write_text(f"{{{{ key('till/{name}', 0) }}}}")
    done = await world.tiercast("kv", "render", str(template), "-", *options, environment={"TIERCAST_SITE": site})
    assert done.exit == code, done


async def test_a_plan_warns_if_the_site_of_a_section_is_removed(world):
    document = site_world.document({name: country for name, country in COUNTRIES.items() if name != "b2"})
    planned = await world.call(V.PLAN, base.Plan(source=base.Source(files=(mic_world.file(document),))))
    assert any("will match no site: site:b2" in one["message"] for one in planned["plan"]["warnings"])


@pytest.mark.parametrize(
    ("country", "values", "is_valid"),
    [("fr", GERMAN | {"tax": "20"}, True), ("es", {"tax": "19", "tills": "6"}, False)],
)
async def test_a_renamed_site_gets_its_new_values_or_keeps_those_of_its_former_name(world, country, values, is_valid):
    document = site_world.document(COUNTRIES | {"b2": country})
    parts = {"sites": dict(document.sites), "structure": dict(document.structure)}
    for by_site in parts.values():
        by_site["lyon"] = by_site.pop("b2")
    source = base.Source(files=(mic_world.file(msgspec.structs.replace(document, **parts)),))
    await world.call(V.APPLY, base.Apply(source=source, steps=-1), "refused")
    assert (await world.kv_apply(BASE, SECTIONS + "site:lyon: {$optional: true, tills: 2}\n")).exit == 0
    await world.call(V.APPLY, base.Apply(source=source, steps=-1))
    await conditions.eventually(lambda: "lyon" in world.served.ctx.kv.owned.table_of(b"/kv/till/").rows)
    assert await world.at("lyon") == values
    assert ["the earlier values stay in use at site lyon" in one for one in problems(world)] == [True] * (not is_valid)


async def test_a_plain_put_can_make_an_invalid_site_valid(world):
    await world.label(COUNTRIES | {"b4": "es"})
    await world.put("till/tax", "5")
    world.served.ctx.notifier.notify()
    await conditions.eventually(lambda: not problems(world))
    assert await world.at("b4") == GERMAN | {"tax": "5"}


async def test_a_plan_warns_of_a_new_site_without_the_folder_that_other_sites_have(world):
    publish = ("till/", "own/{site}/")
    await world.label(publish=publish)
    await world.own(owned_world.SHOP, {"port": "1"}, prefix="own/b1/")
    warnings = await world.label(COUNTRIES | {"b4": "de"}, publish=publish)
    assert "there are none in own/b4/" in warnings[0]
    assert "{site} is a placeholder" in (await world.kv_apply(BASE, None, schema=None, prefix="own/{site}/")).stderr


async def test_only_sites_with_changed_values_are_checked_unless_the_schema_changes(world, monkeypatch):
    checked, of_site = [], validation.Validator.of_site
    monkeypatch.setattr(validation.Validator, "of_site", lambda *args: checked.append(args[1]) or of_site(*args))
    await world.kv_apply(BASE, SECTIONS.replace("6", "7"), "--dry-run")
    assert [{name: text for name, text in one.items() if text} for one in checked] == [{b"tax": b"19", b"tills": b"7"}]
    await world.kv_apply(BASE, SECTIONS, "--dry-run", schema=site_world.SCHEMA | {"title": "Till"})
    assert len(checked) == 1 + 3


async def test_a_shared_value_is_checked_together_with_the_values_of_each_site(world):
    rule = {"if": {"properties": {"tax": {"const": 20}}}, "then": {"properties": {"tills": {"maximum": 3}}}}
    assert (await world.kv_apply(schema=site_world.SCHEMA | rule)).exit == 0
    done = await world.kv_apply(BASE.replace("2", "4"), None, schema=None)
    assert (done.exit, "at site b3" in done.stderr) == (3, True)


async def test_a_removed_mapping_stays_removed_and_an_emptied_one_stays_a_mapping(world):
    sections = SECTIONS + "  printer: !reset\nsite:b1:\n  printer: {port: !reset null}\n"
    assert (await world.kv_apply(BASE + "printer: {port: usb}\n", sections)).exit == 0
    assert await world.at("b1") == GERMAN | {"printer": "{}"}
    await world.put("till/printer/paper", "a4")
    assert await world.at("b2") == {"tax": "19", "tills": "6"}
    assert (await world.at("b3"))["printer/paper"] == "a4"


async def test_a_read_shows_the_value_of_a_site_and_plain_commands_mention_the_overrides(world):
    done = await world.tiercast("kv", "get", "till/tax", "--site", "b3")
    assert (done.out.strip(), done.stderr) == ("20", "from the section label:country=fr\n")
    listed = (await world.tiercast("kv", "get", "till/", "--prefix", "--site", "b1", "-o", "json")).json()["items"]
    assert [(one["value"], one["section"]) for one in listed] == [
        ("Welcome", ""),
        ("19", "label:country=de"),
        ("2", ""),
    ]
    done = await world.tiercast("kv", "get", "till/banner", "--site", "b2")
    assert (done.exit, "removed by the section site:b2" in done.stderr) == (1, True)
    assert "4 sites override this key" in (await world.tiercast("kv", "get", "till/tax")).stderr
    assert "1 site overrides this key" in (await world.tiercast("kv", "put", "till/tills", "3")).stderr
    assert "1 site overrides this key" in (await world.tiercast("kv", "del", "till/tills")).stderr
    assert not (await world.tiercast("kv", "put", "till/printer/port", "usb")).stderr


@pytest.mark.parametrize("start", [("--initial",), ("--rev", "1")])
async def test_a_watch_says_once_that_it_reads_the_base(world, start):
    done = await world.tiercast("kv", "watch", "till/", "--prefix", *start, "--", "false")
    assert done.stderr.count("note: this is the base, and 4 sites override values of till/; ") == 1
    await world.put("flags/new", "1")
    assert "note" not in (await world.tiercast("kv", "watch", "flags/", "--prefix", *start, "--", "false")).stderr


async def test_an_export_applies_without_a_change(world):
    sections = SECTIONS + "  printer: !override {port: lan}\nsite:b9:\n  $optional: true\n"
    assert (await world.kv_apply(BASE + "printer: {paper: a4}\n", sections)).exit == 0
    exported = await world.tiercast("kv", "export", "till/", "-o", "yaml")
    assert "export the sections with --sites" in exported.stderr
    again = await world.kv_apply(exported.out, (await world.tiercast("kv", "export", "till/", "--sites")).out)
    assert again.out == "no changes\n"
    of_site = await world.tiercast("kv", "export", "till/", "--site", "b2")
    assert of_site.out == "tills: 6\nprinter:\n  port: lan\ntax: 19\n"
    assert "from the section label:country=de: till/tax" in of_site.stderr


async def test_the_listing_shows_where_keys_differ_only_to_readers_of_the_whole_folder(world):
    found = await world.call(V.KV_SITES, site_values.ReadSites(key="till/"))
    assert [(one["key"], one["value"], one["section"], one["sites"]) for one in found["differences"]] == [
        ("/kv/till/banner", None, "site:b2", ["b2"]),
        ("/kv/till/tax", "19", "label:country=de", ["b1", "b2", "central"]),
        ("/kv/till/tax", "20", "label:country=fr", ["b3"]),
        ("/kv/till/tills", "6", "site:b2", ["b2"]),
    ]
    await world.call(V.KV_SITES, site_values.ReadSites(key="till/", site="b7"), "not_found")
    world.user = await world.account("printer", "kv:/kv/till/printer/:rw")
    await world.call(V.KV_SITES, site_values.ReadSites(key="till/printer/", site="b1"), "not_allowed")
    change = site_values.SectionsChange(prefix="till/", sections=())
    await world.call(V.KV_TXN, kv.Txn(folder=await world.guard("till/printer/"), sections=change), "usage")
    assert (await world.kv_apply("port: usb\n", None, schema=None, prefix="till/printer/")).exit == 0


async def test_a_revert_restores_keys_sections_and_schema_in_one_transaction(world):
    moment = await revision(world)
    await world.kv_apply("tax: 1\n", "site:b1:\n  tax: 2\n", schema=site_world.SCHEMA | {"title": "Till"})
    assert "only a newer client" in (await world.past("till/", revision=moment)).obstacle
    assert (await world.tiercast("kv", "revert", "till/", "--prefix", "--to", str(moment), "--yes")).exit == 0
    assert (await world.at("b1"), await world.at("b2")) == (GERMAN, {"tax": "19", "tills": "6"})
    entries = (await world.read("till/", prefix=True)).entries
    assert {one.type for one in entries if one.revision == entries[0].revision} == {
        "put",
        "delete",
        "schema",
        "sections",
    }


async def test_a_purge_removes_a_key_from_the_earlier_sections(world):
    await world.kv_apply(BASE, SECTIONS + "site:b1:\n  banner: hunter2\n")
    moment = await revision(world)
    await world.call(V.KV_PURGE, kv.Purge(key="till/banner"), "refused")
    await world.kv_apply()
    await world.call(V.KV_PURGE, kv.Purge(key="till/banner"))
    await world.stored()
    assert not [one for one in (await world.store.scan(b"/kv")).items if b"hunter2" in one.value]
    assert len((await world.past("till/", revision=moment, sections=True)).sections[0].sections) == 4


async def test_the_values_survive_a_restore_that_renumbers_all_keys(world):
    await world.kv_apply(BASE, SECTIONS.replace("  tills: 6\n", ""))
    before = {site: await world.at(site) for site in COUNTRIES}
    items = list(key_history.with_explicit_revisions((await world.store.scan(b"/kv")).items))
    await world.write_directly(commands.delete_prefix(b"/kv"))
    await world.write_directly(*(commands.Put(one.key, one.value) for one in items))
    assert {site: await world.at(site) for site in COUNTRIES} == before


@pytest.mark.parametrize("limit", ["KV_SECTIONS_BYTES", "KV_SITE_TABLE_BYTES", "KV_SITE_VALUES"])
async def test_a_dry_run_fails_at_each_limit(world, monkeypatch, limit):
    monkeypatch.setattr(limits, limit, 10)
    done = await world.kv_apply(BASE, SECTIONS.replace("20", "21"), "--dry-run")
    assert (done.exit != 0, "(limit 10)" in done.stderr) == (True, True)


async def test_sections_that_have_fitted_still_fit_after_many_changes(world, monkeypatch):
    key = keys.KV_SITE_TABLES + b"till/"
    item = await world.store.get(key)
    used_up = dataclasses.replace(site_table.decode(item.value, item.mod_revision), first_new=2**40, next_number=2**40)
    await world.served.ctx.kv.usage.catch_up(await world.write_directly(commands.put(key, site_table.encode(used_up))))
    monkeypatch.setattr(limits, "KV_SITE_TABLE_BYTES", len(item.value))
    for tax in range(30, 34):
        assert (await world.kv_apply(BASE, SECTIONS.replace("19", str(tax)))).exit == 0
        assert (await world.at("b1"), await world.at("b3")) == (GERMAN | {"tax": str(tax)}, GERMAN | {"tax": "20"})


async def test_a_table_at_its_limit_withholds_only_that_folder_from_a_new_site(world, monkeypatch):
    monkeypatch.setattr(limits, "KV_SITE_TABLE_BYTES", 10)
    await world.apply(world.served, site_world.document(COUNTRIES | {"b4": "fr"}))
    await conditions.eventually(lambda: any("(limit 10)" in one for one in problems(world)))
    assert (await world.at("b4"), await world.at("b4", b"/kv/flags/"), await world.at("b1")) == (None, {}, GERMAN)


async def test_sections_are_rejected_in_a_folder_that_is_not_published_unless_they_are_stored(world):
    sections = "site:b1: {tax: 7}\n"
    await world.label(publish=("flags/",))
    for words in ((), ("--dry-run",)):
        done = await world.kv_apply("tax: 1\n", sections, *words, schema={})
        assert (done.exit, "kv configure till/ --publish" in done.stderr) == (3, True), done
    await world.label()
    assert (await world.kv_apply("tax: 1\n", sections, schema={})).exit == 0
    await world.label(publish=("flags/",))
    assert [(await world.kv_apply("tax: 2\n", own)).exit for own in (sections, "{}")] == [0, 0]
