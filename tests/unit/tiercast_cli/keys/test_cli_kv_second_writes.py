"""Writes during a staged change: corrections, urgent writes, returns, conditions, and requests that arrive twice."""

import anyio
import pytest

from coordinator.keyspace.stages import proofs
from coordinator.settings.staged import submissions
from tests.support import site_world, staged_world
from tiercast import errors
from tiercast.api import base, holds, staged_changes
from tiercast_cli.keys import kv_requests
from tiercast_cli.keys.settings import kv_readers, kv_stages

pytestmark = pytest.mark.anyio
V, WRONG, BASE, SECTIONS = base.Verb, staged_world.WRONG, site_world.BASE, site_world.SECTIONS
EARLY, WRITTEN = ("1", "2"), ()
BOTH = pytest.mark.parametrize("stages", [EARLY, WRITTEN], ids=["early", "written"])
TYPO = {"banner": "Helo", "printer/port": "usb1"}


@pytest.fixture
async def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(kv_stages, "RETURN_S", 0.0)
    monkeypatch.setattr(kv_requests, "AGAIN_S", 0.0)
    monkeypatch.setattr(kv_readers, "await_programs", lambda *_: 0)
    made = staged_world.World(monkeypatch)
    made.skips_wait = lambda: False
    async with made.leader():
        await made.label(staged_world.COUNTRIES)
        assert (await made.kv_apply()).exit == 0
        yield made


async def start_typo(world, stages=EARLY, values=TYPO, **how):
    """The pilot never answers to the typo, so the change stays in its first stage."""
    world.pauses_at = lambda site, own: (
        site == "b1" and (own.get("banner", "").startswith("Helo") or own["tax"] == "91")
    )
    first = await world.start(values, stages, **how)
    await world.reach(1)
    return first["change"]["id"]


async def kv(world, words):
    return await world.tiercast("kv", *words.split())


def sites_with(world, value):
    return [site for site, seen in world.seen.items() if any(value in one.values() for one in seen)]


@BOTH
async def test_a_correction_replaces_the_change_and_keeps_its_other_keys(world, stages):
    first = await start_typo(world, stages)
    world.user = await world.account("bob", "kv:/kv/till/:rw")
    done = await kv(world, "put till/banner Hello")
    assert (done.exit, "by admin, and keeps its change of till/printer/port" in done.stderr) == (0, True), done
    assert await world.values("till/") == {"banner": "Hello", "printer/port": "usb1", "tills": "2"}
    assert [(one.id, one.state) for one in world.change.earlier] == [(first, "superseded")]
    assert [(await world.changes(f"till/{one}"))[0][1] for one in TYPO] == ["bob", "admin"]
    assert stages == WRITTEN or sites_with(world, "Helo") == ["b1"]


async def test_the_first_command_exits_with_11_and_its_pilot_tries_the_correction(world):
    world.offline, world.pauses_at = {"b1"}, lambda _site, values: values.get("banner") == "Helo"
    async with world.command(BASE.replace("Welcome", "Helo"), SECTIONS) as results:
        await world.reach(1)
        world.offline = set()
        assert (await kv(world, f"put till/banner {WRONG}")).exit == 5
    assert (results[0].exit, "admin has replaced it" in results[0].out) == (11, True)
    assert (sites_with(world, "Helo"), sites_with(world, WRONG)) == (["b3"], ["b3"])


@BOTH
async def test_a_correction_that_fails_takes_all_keys_back_to_the_values_before_both_changes(world, stages):
    await start_typo(world, stages)
    assert (await kv(world, f"put till/banner {WRONG}")).exit == 5
    assert await world.at("b1") == await world.at("b5") == {"banner": "Welcome", "tills": "2", "tax": "19"}


@BOTH
@pytest.mark.parametrize(
    "words", ["put till/tills many", "put till/tills many --urgent", "put till/tills 4 --stages x:"]
)
async def test_an_invalid_write_leaves_the_change_running(world, stages, words):
    first = await start_typo(world, stages, TYPO | {"tills": "3"})
    assert (await kv(world, words)).exit == 64
    assert (world.change.id, world.change.state) == (first, "running")


async def test_a_dry_run_names_the_change_that_it_would_replace(world):
    first = await start_typo(world)
    done = await world.kv_apply(BASE.replace("Welcome", "Hello"), SECTIONS, "--dry-run")
    assert (done.exit, "would replace the staged change by admin" in done.stderr) == (0, True)
    assert (world.change.id, world.change.state) == (first, "running")


async def test_a_third_correction_in_a_row_waits_but_a_return_does_not(world):
    async def put(value):
        request = staged_changes.NewChange(writes=(staged_changes.Write(key="till/banner", value=value),))
        return (await world.call(V.KV_STAGE, request))["outcome"]

    await start_typo(world, values={"banner": "Helo"})
    assert [await put(one) for one in ("Helo1", "Helo2", "Helo3", "Welcome")] == ["staged", "staged", "busy", "proven"]
    assert (world.change.state, (await world.at("b1"))["banner"]) == ("superseded", "Welcome")


async def test_a_write_that_repeats_a_value_on_trial_replaces_nothing(world):
    await start_typo(world)
    writes = (staged_changes.Write(key="till/banner", value="Helo"), staged_changes.Write(key="till/tills", value="3"))
    assert (await world.call(V.KV_STAGE, staged_changes.NewChange(writes=writes)))["outcome"] == "busy"


async def test_a_correction_cannot_shorten_the_trial_of_the_keys_that_it_keeps(world):
    world.pauses_at = lambda _site, values: "Helo" in values.get("banner", "")
    await anyio.Path("typo.yaml").write_text("banner: Helo\ntills: 3")
    assert (await kv(world, "apply typo.yaml till/ --yes --no-wait --stages site:b4 --stage-time 10m")).exit == 0
    assert (await kv(world, "put till/banner Helo2 --no-wait --stages rest --stage-time 1s")).exit == 0
    assert (world.change.stages[0].sites, world.change.stage_s, len(world.change.earlier)) == (("b4",), 600.0, 1)


async def test_a_freeze_rejects_a_correction_but_not_a_return(world):
    await start_typo(world, values={"banner": "Helo"})
    await world.call(V.FREEZE, holds.Freeze(seconds=3600.0, message="sale"))
    assert [(await kv(world, words)).exit for words in ("put till/banner Hello", "revert till/banner")] == [4, 0]


@BOTH
@pytest.mark.parametrize("words", ["revert till/banner", "put till/banner Welcome"])
async def test_a_return_to_the_earlier_value_ends_the_change_at_once(world, stages, words):
    first = await start_typo(world, stages, {"banner": "Helo"})
    assert (await kv(world, words)).exit == 0
    assert (world.change.id, world.change.state, (await world.at("b1"))["banner"]) == (first, "superseded", "Welcome")


@BOTH
@pytest.mark.parametrize("words", ["revert till/printer/port", "del till/printer/ --prefix --yes"])
async def test_a_new_key_can_leave_the_change_whose_other_keys_stay_on_trial(world, stages, words):
    await start_typo(world, stages)
    assert (await kv(world, f"{words} --no-wait")).exit == 0
    await world.reach(1)
    assert await world.at("b1") == {"banner": "Helo", "tills": "2", "tax": "19"}


@BOTH
async def test_a_file_that_has_the_earlier_value_again_corrects_the_change(world, stages):
    await start_typo(world, stages, {"banner": "Helo", "tills": "3"})
    assert (await world.kv_apply(BASE.replace("2", "3"), SECTIONS)).exit == 0
    assert await world.values("till/") == {"banner": "Welcome", "tills": "3"}
    assert [one.state for one in world.change.earlier] == ["superseded"]


async def test_the_outdated_file_of_another_account_does_not_undo_a_change_on_trial(world):
    await start_typo(world)
    world.user = await world.account("bob", "kv:/kv/till/:rw")
    assert (await world.kv_apply(BASE.replace("Welcome", "Hello"), SECTIONS)).exit == 0
    assert (await world.values("till/"))["printer/port"] == "usb1"
    assert (await world.kv_apply(BASE.replace("Welcome", "Hello"), SECTIONS)).exit == 4


async def test_a_corrected_file_replaces_the_types_of_the_change(world):
    world.pauses_at = lambda _site, values: values.get("banner") == "Helo"
    assert (await world.kv_apply("banner: 1", None, "--no-schema", "--urgent", schema=None, prefix="flags/")).exit == 0
    world.reads = "/kv/flags/"
    for text, words in (("banner: Helo", ["--no-wait"]), ("banner: 2", [])):
        assert (await world.kv_apply(text, None, *words, schema=None, prefix="flags/")).exit == 0
    assert (await world.kv_apply("banner: 2", None, schema=None, prefix="flags/")).out == "no changes\n"


@BOTH
@pytest.mark.parametrize("tax", ["19", "18"])
async def test_a_file_corrects_a_value_of_a_section(world, stages, tax):
    sections = {"label:country=de": {"tax": "91"}, "label:country=fr": {"tax": "21"}}
    await start_typo(world, stages and ("site:b1",), {}, sections=sections)
    assert (await world.kv_apply(BASE, f"label:country=de: {{tax: {tax}}}\nlabel:country=fr: {{tax: 21}}")).exit == 0
    assert await world.everywhere("tax") == [tax, tax, "21", "21", tax]


@pytest.mark.parametrize(("words", "tax"), [("put till/tax 18 --site b1", "18"), ("del till/tax --site b1", "19")])
async def test_the_value_of_one_site_is_corrected(world, words, tax):
    world.pauses_at = lambda _site, values: values["tax"] == "91"
    assert (await kv(world, "put till/tax 91 --site b1 --no-wait")).exit == 0
    await world.reach(1)
    assert (await kv(world, words)).exit == 0
    assert await world.everywhere("tax") == [tax, "19", "20", "20", "19"]


@BOTH
async def test_an_urgent_write_takes_the_untried_values_back_first(world, stages):
    await start_typo(world, stages)
    done = await kv(world, "put till/tills 9 --urgent")
    assert (done.exit, "change of till/banner, till/printer/port has gone back" in done.stderr) == (0, True), done
    assert (world.change.state, await world.values("till/")) == ("superseded", {"banner": "Welcome", "tills": "9"})
    written = await world.store.get(b"/kv/till/tills")
    assert written.mod_revision > world.served.ctx.kv.owned.staged[b"/kv/till/"].revision


@BOTH
@pytest.mark.parametrize("tills", ["2", "9"])
async def test_an_urgent_apply_writes_all_that_its_file_says(world, stages, tills):
    await start_typo(world, stages)
    text = f"banner: Helo\ntills: {tills}\n" + "printer: {port: usb1}" * (tills == "2")
    assert (await world.kv_apply(text, SECTIONS, "--urgent")).exit == 0
    assert (world.change.state, (await world.kv_apply(text, SECTIONS)).out) == ("superseded", "no changes\n")


async def test_a_return_to_values_that_have_worked_needs_no_trial(world):
    assert (await kv(world, "put till/banner Hello")).exit == 0
    passed = world.change.id
    for words in ("revert till/banner", "revert till/banner", "put till/banner Hi --urgent", "revert till/banner"):
        assert ((await kv(world, words)).exit, world.change.id) == (0, passed)
    assert (await world.values("till/"))["banner"] == "Hello"


@pytest.mark.parametrize("cause", ["age", "other key", "option", "new program", "went back"])
async def test_a_return_is_tried_without_a_proof_for_the_whole_folder_and_all_programs(world, monkeypatch, cause):
    world.offline = {"b5"} if cause == "new program" else set()
    assert (await kv(world, "put till/banner Hello")).exit == 0
    world.offline = set()
    if cause == "age":
        monkeypatch.setattr(proofs, "VALID_S", -1.0)
    elif cause == "other key":
        await world.put("till/tills", "3")
    elif cause == "went back":
        with monkeypatch.context() as patch:
            patch.setattr(staged_world, "WRONG", "Welcome")
            assert (await kv(world, "put till/banner Welcome --stages 1")).exit == 5
    last = world.change.id
    assert (await kv(world, "put till/banner Welcome" + " --stages 1" * (cause == "option"))).exit == 0
    assert world.change.id != last


@BOTH
async def test_a_conditional_put_fails_while_its_key_is_on_trial(world, stages):
    await start_typo(world, stages, {"banner": "Helo"})
    revision = (await world.store.get(b"/kv/till/banner")).mod_revision
    for words in ("Helo", "Hello", "Hello --urgent"):
        done = await kv(world, f"put till/banner {words} --if-revision {revision}")
        assert (done.exit, "on trial" in done.stderr, world.change.state) == (4, True, "running")


async def test_a_conditional_put_is_staged(world):
    revision = (await world.store.get(b"/kv/till/banner")).mod_revision
    assert (await kv(world, f"put till/banner {WRONG} --if-revision {revision}")).exit == 5
    assert (await kv(world, f"put till/printer/port {WRONG} --if-absent")).exit == 5
    assert [(await kv(world, f"put till/banner Hello --if-revision {revision}")).exit for _ in range(2)] == [0, 4]
    assert sites_with(world, WRONG) == ["b1"]


@pytest.mark.parametrize("words", ["", "--urgent"])
async def test_a_request_whose_response_is_lost_takes_effect_once(world, monkeypatch, words):
    run = submissions._Submission.run

    async def lose_response(submission):
        if submission._own.is_dry_run:  # the check of the value's type
            return await run(submission)
        monkeypatch.setattr(submissions._Submission, "run", run)
        if (await run(submission)).done is None:
            await world.end()
        await world.put("till/banner", "Later")
        raise errors.UnknownOutcomeError("no response")

    monkeypatch.setattr(submissions._Submission, "run", lose_response)
    revision = (await world.store.get(b"/kv/till/banner")).mod_revision
    assert (await kv(world, f"put till/banner Hello --if-revision {revision} {words}")).exit == 0
    assert [value for value, _ in await world.changes("till/banner")] == ["Later", "Hello", "Welcome"]


async def test_an_apply_plans_again_if_a_change_goes_back_after_its_plan(world, monkeypatch):
    await start_typo(world, WRITTEN)
    run = submissions._Submission.run

    async def go_back_first(submission):
        monkeypatch.setattr(submissions._Submission, "run", run)
        await world.call(V.KV_ABORT, staged_changes.Abort(prefix="till/"))
        return await run(submission)

    monkeypatch.setattr(submissions._Submission, "run", go_back_first)
    done = await world.kv_apply(BASE.replace("Welcome", "Hello"), SECTIONS)
    assert (done.exit, "till/banner: Welcome -> Hello" in done.out) == (0, True), done


async def test_only_the_second_put_in_a_row_says_how_to_change_keys_together(world):
    results = [await kv(world, f"put till/{words}") for words in ("banner Hello", "tills 3", "printer/port usb1")]
    assert ["`tiercast kv apply FILE till/`" in one.stderr for one in results] == [False, True, False]


@pytest.mark.parametrize(
    ("text", "ignores_types", "is_tried"),
    [
        ("b: 'null'\na: '1'", True, False),
        ("b: 'null'\na: '1'", False, True),
        ("a: 1\nb: null", True, True),
        ("a: '2'\nb: 'null'", True, True),
    ],
)
async def test_only_types_and_order_that_no_program_notices_need_no_trial(world, text, ignores_types, is_tried):
    world.reads, world.ignores_types = "/kv/flags/", ignores_types
    assert (await world.kv_apply("a: 1\nb: 'null'", None, "--urgent", schema=None, prefix="flags/")).exit == 0
    done = await world.kv_apply(text, None, schema=None, prefix="flags/")
    assert (done.exit, "no changes" in done.out, "trying the change" in done.stderr) == (0, False, is_tried)
