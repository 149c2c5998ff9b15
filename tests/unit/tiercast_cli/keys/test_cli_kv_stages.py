"""Staged changes of settings, from the commands to what the coordinator publishes."""

import contextlib
import json

import anyio
import msgspec
import pytest
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import forwarded_writes
from coordinator.keyspace.stages import verdicts, withdrawals
from coordinator.request import change_events
from coordinator.settings import server_readers
from coordinator.settings.staged import surveys, watching
from coordinator.status.problems import of_site_values, of_staged_settings
from coordinator.store import commands
from tests.support import conditions, site_world, staged_world
from tiercast.api import base, holds, kv, readers, request_metrics, site_values, staged_changes
from tiercast.common import limits
from tiercast_cli.console.output import printing
from tiercast_cli.keys import kv_programs
from tiercast_cli.keys.settings import kv_readers, kv_stages
from tiercast_core.propagation.keys import messages

pytestmark = pytest.mark.anyio
V, WRONG, BASE, SECTIONS = base.Verb, staged_world.WRONG, site_world.BASE, site_world.SECTIONS
STAGES = ("--stages", "site:b1,3,rest", "--stage-time", "0s")
HELLO, UNLUCKY = BASE.replace("Welcome", "Hello"), BASE.replace("Welcome", f"'{WRONG}'")
WELCOME = ["Welcome", None, "Welcome", "Welcome", "Welcome"]
WIDER = site_world.SCHEMA | {"properties": site_world.SCHEMA["properties"] | {"theme": {"type": "string"}}}


def finish_at_once(console, _prefix, _wait, form, fields):
    """The world's tills answer only the stages."""
    printing.print_structured(console, form, msgspec.json.encode(fields))
    return 0


@pytest.fixture
async def stopped(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(kv_stages, "RETURN_S", 0.0)
    monkeypatch.setattr(kv_readers, "await_programs", finish_at_once)
    made = staged_world.World(monkeypatch)
    made.skips_wait = lambda: False
    async with made.leader():
        await made.label(staged_world.COUNTRIES)
        assert (await made.kv_apply()).exit == 0
    return made


@pytest.fixture
async def world(stopped):
    async with stopped.leader():
        await stopped.served.ctx.kv.load_schemas()
        yield stopped


def problems(world):
    return [f"{one.summary}: {one.cause}" for one in of_staged_settings.find_problems(world.served.ctx)]


def pause_at(world, paused, **wanted):
    world.pauses_at = lambda site, values: site == paused and wanted.items() <= values.items()


async def test_a_change_that_goes_back_during_its_watch_opens_a_problem(world, monkeypatch):
    ctx, observe = world.served.ctx, surveys.observe
    monkeypatch.setattr(ctx, "deps", msgspec.structs.replace(ctx.deps, is_quick=False))
    done = await world.kv_apply(HELLO, SECTIONS, "--stage-time", "0s")
    assert (done.exit, "watches the change for 10m" in done.out, problems(world)) == (0, True, [])

    worse = {"state": readers.REJECTED, "revision": 1, "metrics": request_metrics.Summary(is_worse=True)}

    async def observe_errors(*arguments):
        found = await observe(*arguments)
        found.programs[:] = [msgspec.structs.replace(one, **worse) for one in found.programs]
        return found

    monkeypatch.setattr(surveys, "observe", observe_errors)

    def has_gone_back():
        for site in ("b3", "b4"):
            watching.notice_failure(ctx, site)
        return world.change.state == staged_changes.WENT_BACK

    await conditions.eventually(has_gone_back)
    assert await world.everywhere("banner") == WELCOME
    assert ["in till/ by admin went back" in one for one in problems(world)] == [True]
    assert "in till/ by admin went back" in (await world.tiercast("status")).out
    assert "by admin went back" in (await world.tiercast("kv", "history", "till/", "--prefix")).stderr
    assert "went back during its watch" in (await world.tiercast("events")).out


async def test_a_good_change_passes_its_stages_and_reaches_the_folder_last(world):
    done = await world.kv_apply(HELLO, SECTIONS, *STAGES)
    assert (done.exit, done.out.splitlines()[2:-1]) == (0, [
        "stage 1 of 3 (site:b1, 0s): 1 site (b1)",
        "stage 2 of 3 (3, 0s): 2 sites (b3, b4)",
        "stage 3 of 3 (rest, 0s): 1 site (b5) and all other programs",
        "stage 1 of 3: 1 program at 1 site has accepted, and was healthy for 0s",
        "stage 2 of 3: 2 programs at 2 sites have accepted, and were healthy for 0s",
        "stage 3 of 3: 4 programs at 4 sites have accepted, and were healthy for 0s (including the earlier stages)",
    ])  # fmt: skip
    assert await world.everywhere("banner") == ["Hello", None, "Hello", "Hello", "Hello"]
    assert (await world.changes("till/banner"))[0] == ("Hello", "admin")
    assert (await world.kv_apply(HELLO, SECTIONS, *STAGES)).out == "no changes\n"


async def test_a_wrong_value_stops_at_the_pilot_and_a_revert_in_git_closes_the_problem(world):
    done = await world.kv_apply(UNLUCKY, SECTIONS, *STAGES)
    assert (done.exit, done.out.splitlines()[-2:]) == (5, [
        "stage 1 of 3: rejected by till on b1-a: 13 is unlucky",
        "went back at 1 site; 3 sites never received the change",
    ])  # fmt: skip
    assert await world.everywhere("banner") == WELCOME
    assert [site for site, seen in world.seen.items() if any(WRONG in one.values() for one in seen)] == ["b1"]
    assert problems(world) == ["a change of the settings in till/ by admin went back: rejected by till on b1-a"]
    assert "13 is unlucky" in (await world.tiercast("kv", "readers", "till/")).stderr
    assert "by admin went back: rejected" in (await world.tiercast("kv", "history", "till/", "--prefix")).stderr
    assert (await world.kv_apply(BASE, SECTIONS, *STAGES)).exit == 0
    assert problems(world) == []


async def test_no_hint_suggests_an_urgent_write_of_a_value_whose_pilot_has_fallen_silent(world, monkeypatch):
    monkeypatch.setattr(limits, "TRIAL_SILENCE_S", 0.0)
    pause_at(world, "b1", banner="Hello")
    async with world.command(HELLO, SECTIONS, *STAGES) as results:
        await world.reach(1)
        world.offline = {"b1"}
    (hint,) = (line for line in results[0].stderr.splitlines() if line.startswith("hint:"))
    assert (results[0].exit, "--urgent" in hint) == (5, False)


async def test_a_wrong_value_of_another_country_is_tried_in_the_first_stage(world):
    done = await world.kv_apply(HELLO, SECTIONS.replace("20", WRONG), *STAGES)
    assert (done.exit, world.change.stage, world.change.reached_sites) == (5, 1, ["b1", "b3"])
    assert await world.everywhere("tax") == ["19", "19", "20", "20", "19"]


async def test_the_first_stage_tries_the_own_values_of_a_few_sites_but_not_of_many(world):
    done = await world.kv_apply(HELLO, SECTIONS.replace("6", WRONG), *STAGES)
    assert (done.exit, world.change.stage, world.change.reached_sites) == (5, 1, ["b1", "b2"])
    many = SECTIONS + "".join(f"site:b{number}: {{tills: {number}}}\n" for number in (3, 4, 5))
    done = await world.kv_apply(HELLO, many, "--stages", "site:b1,rest", "--dry-run")
    assert "left for the last stage (with values that no earlier stage tries): b3, b4, b5" in done.out


async def test_the_sites_whose_values_no_early_stage_can_try_are_named(world):
    world.offline = {"b3", "b4"}
    done = await world.kv_apply(HELLO, SECTIONS.replace("20", WRONG), *STAGES, "--dry-run")
    assert "left for the last stage (with values that no earlier stage tries): b3, b4" in done.out.splitlines()


async def test_an_absent_pilot_stops_the_change_unless_it_may_be_replaced(world):
    world.offline = {"b1"}
    done = await world.kv_apply(HELLO, SECTIONS, *STAGES, "--no-require-pilot", "--dry-run")
    assert done.out.splitlines()[2:4] == [
        "stage 1 of 3 (site:b1, 0s): no site",
        "added to stage 1, to try values that would otherwise be untried: 1 site (b3)",
    ]
    assert (
        "warning: no site of the stage site:b1 can try the change (offline: b1); b3 will try it instead" in done.stderr
    )
    for stages in ("site:b1,rest", "site:b3,site:b1,rest"):
        done = await world.kv_apply(HELLO, SECTIONS, "--stages", stages)
        assert (done.exit, "offline: b1" in done.stderr, world.change) == (4, True, None)
    world.offline = set()
    assert (await world.kv_apply(HELLO, SECTIONS, *STAGES, "--require-pilot")).exit == 0


async def test_a_pilot_that_the_change_does_not_affect_is_replaced_with_a_warning(world):
    done = await world.kv_apply(BASE, SECTIONS.replace("20", "21"), *STAGES, "--require-pilot", "--dry-run")
    assert (done.exit, "affects no site of the stage site:b1; b3 will try it" in done.stderr) == (0, True)


async def test_a_reader_sees_the_stages_and_can_neither_start_nor_abort(world):
    world.offline, world.user = {"b1"}, await world.account("ci", "kv:/kv/till/:r")
    done = await world.kv_apply(HELLO, SECTIONS, *STAGES, "--no-require-pilot", "--dry-run", "-o", "json")
    planned = json.loads(done.out)["staged"]
    assert (planned["stages"][0]["sites"], planned["left_for_last"]["offline"]) == (["b3"], ["b1"])
    assert (await world.kv_apply(HELLO, SECTIONS, *STAGES)).exit == 9
    await world.call(V.KV_ABORT, staged_changes.Abort(prefix="till/"), "not_allowed")
    assert world.change is None


async def test_only_a_reader_of_the_whole_folder_sees_reasons_and_values(world):
    pause_at(world, "b1", banner="Hello")
    await world.start({"banner": "Hello"})
    await world.reach(1)
    found = await world.call(V.KV_STAGED, staged_changes.ReadChange(prefix="till/", values=True))
    assert [(one["old"], one["new"]) for one in found["change"]["values"]] == [("Welcome", "Hello")]
    await conditions.eventually(lambda: "b1-a" in world.change.waits_for)
    status = (await world.tiercast("status")).out
    assert "settings in till/ by admin: stage 1 of 3, waiting for an answer from till on b1-a" in status
    await world.call(V.KV_ABORT, staged_changes.Abort(prefix="till/"))
    await world.start({"banner": WRONG})
    await world.end()
    log = await change_events.load_log(world.served.ctx)
    await conditions.eventually(lambda: any(one.now == "went_back" for _, one in log.events()))
    events = (await world.tiercast("events", "--since", "1h")).out
    assert "staged change of till/ by admin: went back in stage 1 of 3: rejected by till on b1-a\n" in events
    world.user = await world.account("printer", "kv:/kv/till/printer/:r")
    assert "unlucky" not in str(await world.call(V.KV_STAGED, staged_changes.ReadChange(prefix="till/printer/")))
    assert "unlucky" not in (await world.tiercast("kv", "readers", "till/printer/", "-o", "json")).out


@pytest.mark.parametrize(
    ("words", "how", "code"),
    [
        (("--stages", "label:ring=pilot"), {}, 64),
        (("--stages", "rest,1"), {}, 64),
        (("--stages", ""), {}, 64),
        (("--urgent", "--stages", "1"), {}, 64),
        (("--urgent", "--stage-time", "1s"), {}, 64),
    ],
)
async def test_a_change_that_cannot_be_staged_writes_nothing(world, words, how, code):
    await world.stored()
    before = (await world.store.scan(b"/kv")).items
    assert (await world.kv_apply(HELLO + "tax: 1\n", None, *words, **how)).exit == code
    assert (await world.store.scan(b"/kv")).items == before


async def test_a_change_that_no_site_can_try_is_written_and_stays_untried_until_it_is_urgent(world):
    world.offline = set(staged_world.BRANCHES)
    before, done = await world.everywhere("banner"), await world.kv_apply(HELLO, SECTIONS)
    assert (done.exit, (await world.values("till/"))["banner"]) == (0, "Hello")
    assert ("is untried" in done.stderr, "can still go back" in done.stderr) == (True, True)
    assert "untried change of the settings in till/ by admin" in (await world.tiercast("status")).out
    again = await world.kv_apply(HELLO, SECTIONS)
    assert (again.exit, "is untried" in again.stderr, await world.everywhere("banner")) == (0, True, before)
    assert (await world.kv_apply(HELLO, SECTIONS, "--urgent")).exit == 0
    assert ((await world.at("b1"))["banner"], world.change.state) == ("Hello", "superseded")


async def test_a_stage_is_announced_with_the_time_that_a_restart_needs(world):
    world.fields = {site: {"restarts": True} for site in staged_world.BRANCHES}
    done = await world.kv_apply(HELLO, SECTIONS, "--stage-time", "30s", "--dry-run")
    assert " (1, 1m): 1 site (b1)" in done.out


async def test_an_untried_change_can_be_aborted(world):
    world.offline, before = set(staged_world.BRANCHES), await world.values("till/")
    await world.kv_apply(HELLO, SECTIONS)
    done = await world.tiercast("kv", "abort", "till/")
    assert (done.exit, world.change.state, await world.values("till/")) == (0, "aborted", before)


async def test_a_freeze_rejects_a_staged_change_but_neither_a_dry_run_nor_an_urgent_one(world):
    await world.call(V.FREEZE, holds.Freeze(seconds=3600.0, message="sale"))
    done = await world.kv_apply(HELLO, SECTIONS)
    assert (done.exit, "--urgent" in done.stderr) == (4, True)
    assert (await world.kv_apply(HELLO, SECTIONS, "--dry-run", "--detailed-exitcode")).exit == 2
    done = await world.kv_apply(HELLO, SECTIONS, "--urgent")
    assert (done.exit, "wait for the thaw" in done.stderr) == (0, True)


@pytest.mark.parametrize(("name", "code"), [("banner", 0), ("tax", 64)])
async def test_a_staged_value_does_not_keep_a_reader_of_the_base_from_starting(world, monkeypatch, name, code):
    monkeypatch.setattr(kv_programs, "exit_on_signals", contextlib.nullcontext)  # the command runs in a thread
    pause_at(world, "b1", banner="Hello")
    await world.start({"banner": "Hello"})
    await world.reach(1)
    await anyio.Path("t.j2").write_text(f"{{{{ key('till/{name}', 0) }}}}")
    done = await world.tiercast("kv", "render", "t.j2", "-", environment={"TIERCAST_SITE": "b1"})
    assert (done.exit, done.out) == (code, "" if code else "Welcome"), done


async def test_a_reader_of_the_base_does_not_start_while_its_sites_own_value_is_being_changed(world, monkeypatch):
    monkeypatch.setattr(kv_programs, "exit_on_signals", contextlib.nullcontext)
    pause_at(world, "b1", banner="Hello")
    sections = {"label:country=de": {"tax": "18"}, "label:country=fr": {"tax": "20"}, "site:central": {"tax": "0"}}
    await world.start({"banner": "Hello"}, sections=sections)
    await world.reach(1)
    await anyio.Path("t.j2").write_text("{{ key('till/tax', 0) }}")
    done = await world.tiercast("kv", "render", "t.j2", "-", environment={"TIERCAST_SITE": "b1"})
    assert (done.exit, "site b1 has its own value for till/tax" in done.stderr) == (64, True), done
    tax, banner = [await world.tiercast("kv", "get", f"till/{name}", "--site", "b1") for name in ("tax", "banner")]
    assert (tax.out.strip(), tax.stderr) == ("18", "from the section label:country=de\n")
    assert (banner.out.strip(), banner.stderr) == ("Hello", "from a staged change that is still running\n")


async def test_a_silent_pilot_times_out(world, monkeypatch):
    monkeypatch.setattr(verdicts, "GRACE_S", 0.0)
    pause_at(world, "b1", banner="Hello")
    done = await world.kv_apply(HELLO, SECTIONS, *STAGES)
    assert (done.exit, "timed out waiting for an answer from till on b1-a" in done.out) == (6, True)
    assert "correct the settings" not in done.stderr
    assert await world.everywhere("banner") == WELCOME


@pytest.mark.parametrize("write", ["same value", "urgent apply", "empty apply"])
async def test_another_write_of_its_keys_ends_an_early_stage_and_fails_the_command(world, write):
    pause_at(world, "b1", banner="Hello")
    async with world.command(HELLO, SECTIONS, *STAGES) as results:
        await world.reach(1)
        assert await world.everywhere("banner") == ["Hello", *WELCOME[1:]]
        await {
            "same value": lambda: world.put("till/banner", "Welcome"),
            "urgent apply": lambda: world.kv_apply(BASE, SECTIONS.replace("19", "7"), "--urgent"),
            "empty apply": lambda: world.kv_apply(BASE, SECTIONS),
        }[write]()
    await world.end()
    assert (results[0].exit, await world.everywhere("banner"), problems(world)) == (11, WELCOME, [])


@pytest.mark.parametrize(
    ("values", "sections", "key", "count"),
    [
        ({"tills": "3"}, None, "tills", 1),
        ({"banner": "Hello"}, None, "banner", 1),
        ({"tax": "7"}, {"site:b2": {"tills": "6"}}, "tax", 6),
    ],
)
async def test_an_urgent_fix_counts_only_the_sites_that_it_will_not_reach(world, values, sections, key, count):
    world.pauses_at = lambda site, own: site == "b1" and values.items() <= own.items()
    await world.start(values, sections=sections)
    await world.reach(1)
    done = await world.call(V.KV_PUT, kv.Put(key=f"till/{key}", value="5"))
    await world.end()
    spared = [site for site in staged_world.COUNTRIES if (await world.at(site)).get(key) != "5"]
    assert done["overriding_sites"] == len(spared) == count


@pytest.mark.parametrize(
    ("words", "ends"),
    [
        ("put till/tills 5 --urgent", True),
        ("del til --prefix --yes --urgent", True),
        ("put till/banner Hi --ttl 10m", True),
        ("put till/printer/port usb1 --ttl 10m", False),
        ("put flags/new 1", False),
    ],
)
async def test_an_immediate_write_says_that_it_ends_a_staged_change(world, words, ends):
    pause_at(world, "b1", banner="Hello")
    await world.start({"banner": "Hello"})
    await world.reach(1)
    done = await world.tiercast("kv", *words.split())
    assert (done.exit, "staged change" in done.stderr) == (0, ends)
    assert (await world.end() if ends else world.change).state == ("superseded" if ends else "running")


async def test_a_key_with_a_lease_a_new_site_and_a_repetition_end_nothing(world):
    pause_at(world, "b1", banner="Hello")
    first = await world.start({"banner": "Hello"})
    await world.reach(1)
    await world.put("till/printer/port", "usb1", ttl_s=600.0)
    await world.label(staged_world.COUNTRIES | {"b6": "fr"})
    assert (await world.start({"banner": "Hello"}))["change"]["id"] == first["change"]["id"]
    await world.call(V.KV_PURGE, kv.Purge(key="till/banner"), "refused")
    pause_at(world, "")
    assert (await world.end()).state == "passed"
    assert (await world.at("b6"))["banner"] == "Hello"


async def test_a_relabelled_pilot_goes_back(world):
    pause_at(world, "b1", banner="Hello")
    await world.start({"banner": "Hello"})
    await world.reach(1)
    await world.label(staged_world.COUNTRIES | {"b1": "fr"})
    assert (await world.end()).state == "went_back"
    assert await world.at("b1") == {"tax": "20", "tills": "2", "banner": "Welcome"}


@pytest.mark.parametrize("stages", [("site:b1",), ()])
async def test_a_site_that_a_new_label_has_made_invalid_goes_back_to_its_own_values(world, stages):
    pause_at(world, "b1", banner="Hello")
    sections = {"label:country=de": {"tax": "7"}, "label:country=fr": {"tax": "20"}}
    await world.start({"banner": "Hello", "printer/port": "usb1"}, stages, sections=sections)
    await world.reach(1)
    await world.label(staged_world.COUNTRIES | {"b1": "es"})
    await world.call(V.KV_ABORT, staged_changes.Abort(prefix="till/"))
    assert await world.at("b1") == await world.at("b5") == {"tax": "19", "tills": "2", "banner": "Welcome"}
    assert [one.cause for one in of_site_values.find_problems(world.served.ctx)] == [
        "the earlier values stay in use at site b1"
    ]


@pytest.mark.parametrize("has_later_write", [False, True])
async def test_a_change_goes_back_although_it_has_added_the_section_of_a_new_site(world, has_later_write):
    await world.label(staged_world.COUNTRIES | {"b6": "es"})
    pause_at(world, "b1", banner="Hello")
    sections = {f"label:country={one}": {"tax": tax} for one, tax in (("de", "19"), ("fr", "20"), ("es", "21"))}
    await world.start({"banner": "Hello", "printer/port": "usb1"}, (), sections=sections)
    await world.reach(1)
    if has_later_write:
        await world.put("till/tills", "2")
    done = await world.tiercast("kv", "abort", "till/")
    assert (done.exit, "invalid at site b6" in done.out, await world.everywhere("banner")) == (0, True, WELCOME)
    assert await world.at("b6") == {"tax": "21", "tills": "2", "banner": "Welcome"}


async def test_a_change_is_stuck_if_a_later_write_makes_the_earlier_values_of_its_sites_invalid(world):
    schema = site_world.SCHEMA | {
        "if": {"properties": {"tills": {"const": 9}}},
        "then": {"properties": {"tax": {"maximum": 8}}},
    }
    assert (await world.kv_apply(schema=schema)).exit == 0
    pause_at(world, "b1", tax="7")
    await world.start({}, (), sections={"label:country=de": {"tax": "7"}, "label:country=fr": {"tax": "8"}})
    await world.reach(1)
    await world.put("till/tills", "9")
    assert ((await world.tiercast("kv", "abort", "till/")).exit, world.change.state) == (5, "stuck")


async def test_a_new_leader_continues_the_change(stopped):
    pause_at(stopped, "b3", banner="Hello")
    async with stopped.leader():
        await stopped.start({"banner": "Hello"})
        await stopped.reach(2)
    pause_at(stopped, "")
    async with stopped.leader():
        assert (await stopped.end()).state == "passed"


@pytest.mark.parametrize("stages", [(), ("1",)])
async def test_a_change_goes_back_after_a_restore_that_has_renumbered_the_keys(stopped, stages):
    pause_at(stopped, "b1", banner="Hello")
    async with stopped.leader():
        await stopped.start({"banner": "Hello"}, stages)
        await stopped.reach(1)
        earlier = msgspec.structs.replace(stopped.served.ctx.kv.owned.staged[b"/kv/till/"].record, generation=0)
    await stopped.write_directly(commands.put(b"/kv-staged/till/", msgspec.msgpack.encode(earlier)))
    await stopped.write_directly(commands.put(b"/kv/till/banner", (await stopped.values("till/"))["banner"].encode()))
    async with stopped.leader():
        assert ((await stopped.end()).cause, await stopped.everywhere("banner")) == (
            "the store has been restored",
            WELCOME,
        )


async def test_the_last_stage_takes_back_the_schema_and_the_sections_although_the_quota_is_full(world, monkeypatch):
    pause_at(world, "b1", theme=WRONG)
    world.offline = {"b2", "b3", "b4", "b5"}
    changed = SECTIONS.replace("19", "7")
    async with world.command(f"banner: Hi\ntheme: '{WRONG}'\n", changed, "--stages=rest", schema=WIDER) as results:
        await world.reach(1)
        assert await world.at("b5") == {"tax": "7", "banner": "Hi", "theme": WRONG}
        monkeypatch.setattr(limits, "KV_QUOTA_BYTES", 1)
        pause_at(world, "")
    assert results[0].exit == 5
    assert await world.at("b5") == {"tax": "19", "tills": "2", "banner": "Welcome"}
    assert await world.schemas("till/") == {"/kv/till/": site_world.SCHEMA}
    assert (await world.changes("till/banner"))[0] == ("Welcome", "(automatic revert)")
    monkeypatch.setattr(limits, "KV_QUOTA_BYTES", 10**8)
    assert "(last changed by automatic revert)" in (await world.kv_apply(HELLO, SECTIONS, "--dry-run")).out
    await world.put("till/tills", "3")
    await conditions.eventually(lambda: not problems(world))


async def test_going_back_keeps_every_later_write(world):
    world.pauses_at = lambda _site, values: "printer/paper" in values
    sections = {"label:country=de": {"tax": "7"}, "label:country=fr": {"tax": "8"}}
    await world.start({"banner": "Hi", "tills": None, "printer/paper": "A4"}, (), sections=sections)
    await world.reach(1)
    sections["label:country=fr"] = {"tax": "9"}
    items = tuple(site_values.NewSection(selector=one, values=own) for one, own in sections.items())
    later = site_values.SectionsChange(prefix="till/", sections=items)
    await world.call(V.KV_TXN, kv.Txn(folder=await world.guard("till/"), sections=later))
    await world.put("till/banner", "Hi")
    await world.put("till/tills", "9")
    await world.call(V.KV_DELETE, kv.Delete(key="till/tills"))
    done = await world.tiercast("kv", "abort", "till")
    assert (done.exit, "later writes to banner, tills, the section label:country=fr" in done.out) == (0, True)
    assert await world.values("till/") == {"banner": "Hi"}
    assert await world.everywhere("tax") == ["19", "19", "9", "9", "19"]
    assert await world.at("b2") == {"tax": "19", "tills": "6"}
    assert (problems(world), (await world.tiercast("kv", "abort", "till/")).exit) == ([], 4)


class SurveyOfBusyTills(server_readers.Survey):
    def programs(self):
        for site in ("b1", "b3"):
            place = {"host": f"{site}-a", "server": f"{site}-a", "site": site, "postponed": "it is busy"}
            yield readers.Reader(prefix="/kv/till/", program="till", pid=1, state="waiting", **place)


async def test_a_timeout_names_the_programs_that_have_not_gone_back(world, monkeypatch):
    def pause(site, values):
        if is_paused := site == "b1" and values.get("banner") == "Hello":
            monkeypatch.setattr(server_readers, "Survey", SurveyOfBusyTills)
        return is_paused

    monkeypatch.setattr(verdicts, "GRACE_S", 0.0)
    world.pauses_at = pause
    done = await world.kv_apply(HELLO, SECTIONS, *STAGES)
    warnings = [line for line in done.stderr.splitlines() if line.startswith("warning:")]
    assert (done.exit, warnings) == (6, ["warning: till on b1-a may still run the withdrawn values: it is busy"])


async def test_an_abort_names_the_programs_that_have_not_gone_back(world, monkeypatch):
    pause_at(world, "b1", banner="Hello")
    await world.start({"banner": "Hello"})
    await world.reach(1)
    monkeypatch.setattr(server_readers, "Survey", SurveyOfBusyTills)
    done = await world.tiercast("kv", "abort", "till/")
    assert (done.exit, done.stderr) == (0, "warning: till on b1-a may still run the withdrawn values: it is busy\n")


@pytest.mark.parametrize(("target", "field"), [("MOD", "mod_revision"), ("VERSION", "version")])
async def test_compare_and_swap_works_at_the_pilots_etcd_port_after_going_back(world, target, field):
    async def swap(site):
        condition = rpc_pb2.Compare(key=b"till/printer/port", target=target, **{field: getattr(seen, field)})
        put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=condition.key, value=b"usb1"))
        request = rpc_pb2.TxnRequest(compare=[condition], success=[put]).SerializeToString()
        write, parts = messages.Write("Txn", request, world.token.text, ""), forwarded_writes.UnsentResponseParts()
        written = await forwarded_writes.execute_write(world.served, parts, write, site)
        return written.status or rpc_pb2.TxnResponse.FromString(written.response).succeeded

    await world.put("till/printer/port", "usb0")
    await world.start({"printer/port": WRONG})
    await world.end()
    seen = (await world.snapshot("b1")).get(b"/kv/till/printer/port")
    assert [await swap(site) for site in ("b3", "b1", "b1")] == [False, True, False]


@pytest.mark.parametrize(("stages", "sites"), [(("site:b1",), ["b1"]), ((), ["b1", "b5"])])
async def test_a_frozen_site_learns_at_which_revisions_it_has_had_withdrawn_values(world, stages, sites):
    pause_at(world, "b1", tax="7")
    sections = {"label:country=de": {"tax": "7"}, "label:country=fr": {"tax": "20"}}
    await world.start({}, stages, sections=sections)
    await world.reach(1)
    first = (await world.snapshot("b1")).get(b"/kv/till/tax").mod_revision
    await world.call(V.KV_ABORT, staged_changes.Abort(prefix="till/"))
    end = (await world.snapshot("b1")).get(b"/kv/till/tax").mod_revision
    await world.start({"banner": "Hello"}, ())
    assert (await world.end()).state == "passed"
    known = world.served.ctx.kv.owned.staged[b"/kv/till/"].record.withdrawals
    generation, frozen = world.served.ctx.state.version.generation, {"b1", "b3", "b5"}
    expected = dict.fromkeys(sites, (messages.Withdrawal("/kv/till/", first, end),))
    assert withdrawals.by_frozen_site(known, frozen, generation) == expected
    assert withdrawals.by_frozen_site(known, frozen, generation + 1) == {}


async def test_a_problem_opens_if_the_earlier_schema_forbids_a_later_write(world):
    world.pauses_at = lambda _site, values: values.get("banner") == WRONG
    await world.start({"banner": WRONG}, (), schema=WIDER)
    await world.reach(1)
    await world.put("till/theme", "dark")
    pause_at(world, "")
    assert (await world.end()).state == "stuck"
    assert (await world.values("till/"), "could not go back" in problems(world)[0]) == (
        {"banner": WRONG, "tills": "2", "theme": "dark"}, True,
    )  # fmt: skip


async def test_a_program_that_already_rejected_cannot_stop_a_change(world):
    assert (await world.kv_apply(BASE, SECTIONS.replace("20", WRONG), "--urgent")).exit == 0
    done = await world.kv_apply(HELLO, SECTIONS.replace("20", WRONG), *STAGES)
    assert (done.exit, "(not healthy): b3, b4" in done.out, "stays in the folder" in done.out) == (5, True, True)
    assert await world.everywhere("banner") == ["Hello", None, "Hello", "Hello", "Hello"]


@pytest.mark.parametrize("options", [STAGES, ("--auto-revert", "--stage-time", "0s")])
async def test_a_fix_is_written_at_once_if_every_program_rejects_the_present_values(world, options):
    await world.put("till/printer/port", WRONG)
    assert (await world.kv_apply(BASE, SECTIONS, *options, "--dry-run")).exit == 0
    done = await world.kv_apply(BASE, SECTIONS, *options)
    assert (done.exit, world.change) == (0, None)
    assert await world.everywhere("printer/port") == [None] * 5


async def test_repeating_a_change_that_stayed_fails_until_the_programs_accept_it(world, monkeypatch):
    async def repeat():
        return await world.kv_apply(UNLUCKY, SECTIONS, "--stages", "rest", "--no-auto-revert")

    assert ("stays in the folder" in (await repeat()).out, (await world.values("till/"))["banner"]) == (True, WRONG)
    history = await world.tiercast("kv", "history", "till/", "--prefix")
    assert ["was written, but has failed: rej" in one for one in (history.stderr, *problems(world))] == [True, True]
    codes = iter((5, 0))
    monkeypatch.setattr(kv_readers, "await_programs", lambda *_: next(codes))
    assert ((await repeat()).exit, len(problems(world))) == (5, 1)
    assert ((await repeat()).exit, problems(world)) == (0, [])


async def test_a_rewind_can_be_staged(world):
    before = (await world.store.scan(b"/kv")).revision
    assert (await world.kv_apply(HELLO, SECTIONS)).exit == 0
    done = await world.tiercast("kv", "revert", "till/", "--prefix", "--to", str(before), "--yes", *STAGES)
    assert (done.exit, "stage 2 of 3" in done.out, await world.everywhere("banner")) == (0, True, WELCOME)


@pytest.mark.parametrize(
    "words",
    [
        f"put till/banner {WRONG}",
        f"put till/banner {WRONG} --site b1",
        "apply wrong.yaml till/ --yes",
        "import wrong.jsonl --yes",
        "revert till/banner",
    ],
)
async def test_without_an_option_a_wrong_value_stops_at_one_site_and_a_revert_then_writes_nothing(world, words):
    await anyio.Path("wrong.yaml").write_text(UNLUCKY)
    await anyio.Path("wrong.jsonl").write_text(json.dumps({"key": "till/banner", "value": WRONG}))
    await world.put("till/banner", WRONG)
    await world.put("till/banner", "Welcome")
    done = await world.tiercast("kv", *words.split())
    assert (done.exit, "13 is unlucky" in done.out + done.stderr, "revision" in done.out) == (5, True, False), done
    assert sum(any(WRONG in one.values() for one in seen) for seen in world.seen.values()) == 1
    if "--site" not in words:
        done = await world.tiercast("kv", "revert", "till/banner")
        assert (done.exit, done.out, "has already gone back" in done.stderr) == (0, "", True), done
    assert await world.everywhere("banner") == WELCOME


async def test_a_staged_put_and_deletion_keep_their_output(world):
    done = await world.tiercast("kv", "put", "till/banner", "Hello")
    assert (done.exit, done.out) == (0, f"revision {world.change.revision}\n")
    assert done.stderr.startswith("trying the change")
    done = await world.tiercast("kv", "del", "till/banner")
    assert (done.exit, done.out, await world.everywhere("banner")) == (0, "1\n", [None] * 5)


async def test_a_second_command_waits_for_the_first_and_plans_again(world):
    pause_at(world, "b1", banner="Hello")
    assert (await world.tiercast("kv", "put", "till/banner", "Hello", "--no-wait", *STAGES)).exit == 0
    await world.reach(1)
    states, world.user = [], await world.account("bob", "kv:/kv/till/:rw")
    await_end = kv_stages.await_end

    def resume(*arguments):
        states.append(world.change.state)
        pause_at(world, "")
        await_end(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kv_stages, "await_end", resume)
        done = await world.kv_apply(BASE.replace("2", "3"), SECTIONS)
    assert (states, "waiting until the change of till/ by admin" in done.stderr) == (["running"], True), done
    assert (done.exit, "the change by admin would be undone" in done.stderr) == (4, True)
    assert (await world.kv_apply(HELLO.replace("2", "3"), SECTIONS)).exit == 0
    assert [one.state for one in (world.change, *world.change.earlier)] == ["passed", "passed"]


async def test_saved_stages_apply_to_a_put_until_they_are_removed(world):
    assert "saved the stages" in (await world.kv_apply(BASE, SECTIONS, "--stages", "site:b4", "--save-stages")).stderr
    assert (await world.tiercast("kv", "put", "till/banner", WRONG)).exit == 5
    assert world.change.reached_sites == ["b4"]
    assert (await world.kv_apply(BASE, SECTIONS, "--stages", "none", "--save-stages")).exit == 0
    assert "trying" not in (await world.tiercast("kv", "put", "till/banner", "Hello")).stderr
    assert (await world.kv_apply(HELLO, SECTIONS, "--save-stages")).exit == 0
    assert "trying" in (await world.tiercast("kv", "put", "till/banner", "Hi")).stderr


async def test_an_applied_folder_without_a_schema_can_be_reverted(world):
    for value in ("1", "2"):
        assert (await world.kv_apply(f"size: {value}", None, schema=None, prefix="plain/")).exit == 0
    assert (await world.tiercast("kv", "revert", "plain/size")).exit == 0
    assert (await world.values("plain/"))["size"] == "1"
