"""The web UI keeps edits and safeguards, and shows what has really happened. All tests share one coordinator."""

import contextlib
import functools
import re
import types

import anyio
import msgspec
import pytest
from playwright.async_api import expect

from tests.integration.web.key_pages import HOSTILE
from tests.support import browser, mic_world, simulated_chain
from tiercast.api import base, holds, jobs, kv, people, program_messages, secrets, stages

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium"),
    pytest.mark.timeout(240),  # on a busy machine, Chromium alone takes half a minute to start
]
chromium = browser.shared
Verb = base.Verb
SOURCE = simulated_chain.source(2).replace(
    "  backup:                                # dumps the database every night\n    type: process",
    "  backup:\n    type: job",
)
NEXT = SOURCE.replace('version: "1"', 'version: "2"')
OTHER_TAX = SOURCE.replace('tax: "19"', 'tax: "20"')


@pytest.fixture(scope="module")
async def system(anyio_backend):
    async with simulated_chain.running(2, SOURCE) as chain:
        await chain.call(Verb.PERSON_ADD, people.AddPerson(name="bob", role="administrator", password="secret words"))
        chain.world.token = types.SimpleNamespace(text=await token_of(chain, "ada"))  # a login ends the first secret
        yield chain


@pytest.fixture
async def chain(system):
    """The system, which returns to its first document after the test."""
    yield system
    system.crashing.clear()
    await system.apply(SOURCE, replace=True, at_once=True, overwrite=True)
    await mic_world.until(lambda: system.report() or not system.mic.ctx.state.rollouts_in_progress)


@pytest.fixture
async def person(chain, chromium):
    async with chromium.opened(chain) as person:
        await person.login()
        yield person


def button(place, name):
    return place.get_by_role("button", name=name, exact=True)


async def upload(page, text):
    await page.get_by_label("Files to upload").set_input_files(
        {"name": "c.yaml", "mimeType": "", "buffer": text.encode()}
    )


async def confirm(page, word):
    await page.get_by_role("dialog").get_by_role("textbox").fill(word)
    await page.keyboard.press("Enter")


async def token_of(chain, name, *scopes):
    return (await chain.call(Verb.TOKEN_CREATE, people.CreateToken(name=name, scopes=scopes)))["token"]


async def stage_as_bob(chain):
    source = base.Source(files=(base.File("c.yaml", NEXT),))
    request = base.Apply(source=source, message="new shop", overwrite=True, stages=("site:b001", "rest"), stage_s=3600)
    code, applied = await chain.world.ask(chain.mic, Verb.APPLY, request, token=await token_of(chain, "bob"))
    assert code == "", applied
    return applied["version"][1]


async def prepare_as(chain, name, text, message=""):
    request = base.Apply(source=base.Source(files=(base.File("c.yaml", text),)), message=message, overwrite=True)
    code, prepared = await chain.world.ask(chain.mic, Verb.PREPARE, request, token=await token_of(chain, name))
    assert code == "", prepared
    return prepared["version"][1]


async def test_options_and_message_stay_with_the_draft_and_apply_to_its_activation(chain, person):
    page, field = person.page, person.page.get_by_role("textbox", name="Stages")
    await person.go("change")
    await upload(page, NEXT)
    await page.get_by_text("Rollout options").click()
    await field.fill("site:b001, rest")
    await page.get_by_label("Message").fill(HOSTILE)
    await page.go_back()
    await expect(field).to_have_count(0)
    await page.go_forward()
    await expect(field).to_have_value("site:b001, rest")
    await expect(page.get_by_label("Message")).to_have_value(HOSTILE)
    await button(page, "Plan").click()
    await button(page, "Prepare").click()
    await expect(page.get_by_role("heading", name="Activate revision")).to_be_visible()
    await page.reload()
    await expect(page.get_by_role("table", name="Restarts").get_by_role("row").last).to_contain_text("in stage rest")
    await expect(field).to_have_value("site:b001, rest")
    assert await person.violations() == []
    await field.fill("site:b002, rest")
    await person.go("history")
    await person.go("rollout")
    await expect(field).to_have_value("site:b002, rest")
    await button(page, "Apply").click()
    await expect(page.get_by_role("heading", name="Activate revision")).to_have_count(0)
    record = chain.mic.ctx.state.latest_rollout.in_progress
    assert (record.policy.stages, record.message) == (("site:b002", "rest"), HOSTILE)
    assert person.wrong == []


async def test_the_prepared_revision_of_another_account_is_replaced_only_after_a_question(chain, person):
    page, number = person.page, await prepare_as(chain, "bob", NEXT, HOSTILE)
    await person.go("rollout")
    await expect(page.get_by_text("This revision was prepared elsewhere")).to_be_visible()
    await person.go("change")
    await upload(page, OTHER_TAX)
    await button(page, "Plan").click()
    await button(page, "Apply").click()
    await expect(page.get_by_role("dialog")).to_contain_text(f"the prepared revision {number} by bob ({HOSTILE})")
    await confirm(page, "overwrite")
    await expect(page.get_by_role("heading", level=1)).to_have_text("Rollout")
    await person.go(f"revision/{number}")
    await expect(page.locator(".heading")).to_contain_text("replaced")
    await expect(page.get_by_label("Text of c.yaml")).to_contain_text('version: "2"')
    later = await prepare_as(chain, "bob", NEXT)
    await person.go("revision/2")
    await page.get_by_role("button", name="Roll back to revision").click()
    await expect(page.get_by_role("dialog")).to_contain_text(f"the prepared revision {later} by bob would be replaced")
    await chain.call(Verb.WITHDRAW, kv.Nothing())


async def test_change_shows_the_own_prepared_revision_and_asks_before_it_is_replaced(chain, person):
    page, dialog = person.page, person.page.get_by_role("dialog")
    number = await prepare_as(chain, "ada", NEXT, HOSTILE)
    await person.go("change")
    await expect(page.get_by_text(f"The revision {number} ({HOSTILE}) by ada is prepared")).to_be_visible()
    await button(page, f"Edit revision {number}").click()
    await expect(page.get_by_label("Text of c.yaml")).to_contain_text('version: "2"')
    await upload(page, OTHER_TAX)
    await button(dialog, "Discard edits").click()
    await expect(page.get_by_label("Text of c.yaml")).to_contain_text('version: "1"')
    await button(page, "Plan").click()
    await button(page, "Prepare").click()
    await expect(dialog).to_contain_text(f"This change replaces the prepared revision {number} by ada")
    assert chain.mic.ctx.state.prepared.record.revision == number
    await button(dialog, "Replace").click()
    await expect(page.get_by_role("heading", name=f"Activate revision {number + 1}")).to_be_visible()
    await person.go(f"revision/{number}")
    await expect(page.get_by_role("term")).to_contain_text(["Created"])
    await expect(page.get_by_role("term").filter(has_text="Applied")).to_have_count(0)
    await chain.call(Verb.WITHDRAW, kv.Nothing())


async def test_withdrawing_a_colleagues_revision_needs_an_answer_and_its_author_gets_a_notice(chain, person):
    page, dialog = person.page, person.page.get_by_role("dialog")
    number = await prepare_as(chain, "bob", NEXT, HOSTILE)
    await person.go("rollout")
    await button(page, "Withdraw").click()
    await expect(dialog).to_contain_text(f"the prepared revision {number} by bob ({HOSTILE})")
    await button(dialog, "Withdraw").click()
    await expect(button(page, "Withdraw")).to_have_count(0)
    await chain.apply(OTHER_TAX, at_once=True)  # would delete a revision that its own author has withdrawn
    await button(page, "Log out").click()
    await expect(button(page, "Log in")).to_be_visible()
    await person.login("bob")
    notice = page.locator(".banner", has_text=f"ada has withdrawn your prepared revision {number}")
    await notice.get_by_role("link", name="Show the revision").click()
    await expect(page.get_by_label("Text of c.yaml")).to_contain_text('version: "2"')
    await person.go("rollout")
    await button(notice, "Dismiss").click()
    await expect(notice).to_have_count(0)


async def test_a_plan_names_the_release_that_it_replaces_and_gives_its_advice_in_the_terms_of_the_page(chain, person):
    page, dialog = person.page, person.page.get_by_role("dialog")
    number = await stage_as_bob(chain)
    await person.go("change")
    await upload(page, SOURCE.replace('version: "1"', 'version: "3"'))
    await button(page, "Plan").click()
    await expect(page.locator(".banner", has_text="with \u201cReplace the rollout in progress\u201d")).to_be_visible()
    await expect(page.locator(".banner", has_text="--")).to_have_count(0)
    await page.get_by_text("Rollout options").click()
    await page.get_by_label("Replace the rollout in progress").check()
    await button(page, "Plan").click()
    replacement = f"This change replaces the staged rollout of revision {number} by bob (new shop)"
    await expect(page.get_by_text(replacement)).to_be_visible()
    await button(page, "Apply").click()
    await expect(dialog).to_contain_text(replacement)
    await button(dialog, "Replace").click()
    await expect(page.get_by_role("heading", level=1)).to_have_text("Rollout")


async def test_the_timeline_of_a_release_gives_the_time_that_its_stage_has_left(chain, person):
    await stage_as_bob(chain)

    def is_ready():
        chain.world.clock.now += 0.1
        chain.report()
        return chain.mic.ctx.rollout_progress.waiting.code == "healthy_time"

    await mic_world.until(is_ready)
    await person.go("rollout")
    await expect(person.page.locator("[aria-current=step]")).to_contain_text(re.compile(r"about \d+ min left"))


async def test_the_history_keeps_the_author_of_a_release_that_an_urgent_change_has_passed(chain, person):
    number = await stage_as_bob(chain)
    await chain.apply(NEXT.replace('tax: "7"', 'tax: "8"'), urgent=True)
    await person.go("history")
    for revision, author in ((number, "bob"), (number + 1, "ada"), (number + 2, "bob")):
        row = person.page.get_by_role("row").filter(has=person.page.get_by_label(f"Compare revision {revision}"))
        await expect(row.locator("[data-label=Author]")).to_have_text(author)


async def test_the_audit_log_finds_operations_by_a_part_of_their_name(chain, person):
    await chain.call(Verb.SECRET_PUT, secrets.Put(name="audited", value=b"1"))
    for text in ("secrets", "Secret", "secrets.put"):
        await person.go(f"audit?verb={text}")
        await expect(person.page.get_by_role("searchbox", name="Operation")).to_have_value(text)
        await expect(person.page.get_by_role("row").filter(has_text="audited")).to_contain_text("secrets.put")
        await expect(person.page.get_by_role("cell", name="cfg.apply")).to_have_count(0)


async def test_a_role_that_is_back_no_longer_shows_that_it_was_offline(chain, person):
    page = person.page
    with offline(chain, "b002"):
        await person.go("role/shop-b002-a")
        await button(page, "Restart").click()
        await confirm(page, "shop-b002-a")
        await expect(page.locator(".banner.bad")).to_contain_text("offline")
    chain.report()
    await expect(page.locator(".heading")).to_contain_text("healthy")
    await expect(page.locator(".banner.bad")).to_have_count(0)


async def test_advice_and_durations_are_worded_for_the_pages(person):
    advice = {
        "this overwrites the work of bob; to confirm, add --overwrite": "this overwrites the work of bob",
        "to pass it, add `--urgent`": "to pass it, choose <Urgent>",
        "pass --window '22:00-05:00', or --now": "set <Maintenance window> to '22:00-05:00', or <Ignore the schedule>",
        "--now drops the stages": "<Ignore the schedule> drops the stages",
        "add `--strand b1` to continue": "use the command line with `--strand b1` to continue",
        "run `tiercast rollout abort`": "click <Undo> on the Rollout page",
        "run `tiercast apply FILES --stages 1,rest`": "run `tiercast apply FILES --stages 1,rest`",
        "till --now has exited": "till --now has exited",
    }
    call = "async ([file, name, values]) => values.map((await import(`/pages/${file}.js`))[name])"
    reworded = await person.page.evaluate(call, ["advice", "forThePages", list(advice)])
    assert [one.replace("\u201c", "<").replace("\u201d", ">") for one in reworded] == list(advice.values())
    durations = await person.page.evaluate(call, ["words", "duration", [2.34, 420, 2_500, 391_255]])
    assert durations == ["2.3 ms", "420 ms", "2.5 s", "6 min 31 s"]


async def test_an_upload_a_discard_and_a_logout_ask_before_edits_are_lost(person):
    page, dialog = person.page, person.page.get_by_role("dialog")
    await person.go("change")
    await upload(page, "mine: 1")
    text, discard = page.get_by_label("Text of c.yaml"), button(page.get_by_role("main"), "Discard edits")
    for action in (functools.partial(upload, page, "other: 1"), discard.click, button(page, "Log out").click):
        await action()
        await button(dialog, "Cancel").click()
        await expect(dialog).to_have_count(0)
        await expect(text).to_have_text("mine: 1")
    await discard.click()
    await button(dialog, "Discard edits").click()
    await expect(text).to_have_count(0)


async def test_a_plan_does_not_promise_a_change_that_would_be_refused(chain, person):
    page, apply = person.page, button(person.page, "Apply")
    await person.go("change")
    await upload(page, NEXT)
    await button(page, "Plan").click()
    await expect(apply).to_be_enabled()
    await chain.call(Verb.FREEZE, holds.Freeze(site="b001", seconds=600, message=HOSTILE))
    await expect(page.get_by_text("The system has changed")).to_be_visible()
    await button(page, "Plan").click()
    await expect(page.get_by_text("This change cannot be applied now")).to_be_visible()
    await expect(apply).to_be_disabled()
    await chain.call(Verb.THAW, holds.Thaw(site="b001"))
    await chain.apply(OTHER_TAX)
    await expect(button(page, "Keep my text")).to_be_visible()
    await button(page, "Plan").click()
    await expect(page.get_by_text("Another revision has become active")).to_be_visible()
    await expect(apply).to_be_disabled()
    await button(page, "Keep my text").click()
    await button(page, "Plan").click()
    await expect(apply).to_be_enabled()
    assert person.wrong == []


async def test_recent_events_follow_the_start_and_the_abort_of_a_rollout(chain, person):
    events = person.page.locator(".events")
    await expect(person.page.locator("#link")).to_contain_text("live")
    number = (await chain.apply(NEXT, stages=("site:b001", "rest"), message=HOSTILE))["version"][1]
    await expect(events.get_by_role("listitem").filter(has_text=f"of revision {number} (")).to_contain_text(HOSTILE)
    await chain.call(Verb.STEER, stages.Steer(action="abort"))
    await expect(events).to_contain_text(f"Rollout of revision {number}: aborted")


async def test_a_role_shows_the_command_that_it_runs_and_marks_the_pending_one(chain, person):
    page, before = person.page, chain.mic.ctx.state.version.revision
    command = page.locator(".card", has=page.get_by_role("heading", name="Command"))
    number = (await chain.apply(NEXT, stages=("site:b001", "rest"), stage_s=3600))["version"][1]

    def has_reached_the_pilot():
        chain.world.clock.now += 0.1
        chain.report()
        return chain.mic.ctx.convergence.facts[chain.ids["b001-a"]].ack.version.revision == number

    await mic_world.until(has_reached_the_pilot)
    await person.go("role/shop-b001-a")
    await expect(command).to_have_text([f"Commandof revision {number}python3 releases/2/shop.py"])
    await person.go("role/shop-b002-a")
    both = [
        f"Commandof revision {before}python3 releases/1/shop.py",
        f"Command○ pending in revision {number}python3 releases/2/shop.py",
    ]
    await expect(command).to_have_text(both)
    assert await person.violations() == []
    with offline(chain, "b002"):
        await page.reload()
        await expect(page.get_by_text("The server of this role is offline")).to_be_visible()
        await expect(command).to_have_text(both)


@contextlib.contextmanager
def offline(chain, site):
    chain.disconnect(site)
    try:
        yield
    finally:
        for name in chain.mic.ctx.state.document.structure[site]:
            chain.tree.connect(chain.ids[name])


async def test_a_queued_run_follows_its_cancellation(chain, person):
    page = person.page
    run = page.locator(".card", has=page.get_by_role("heading", name="Run of backup-b002"))

    async def queue():
        await button(page, "Run backup-b002").click()
        await confirm(page, "backup-b002")
        await expect(run.locator(".state")).to_contain_text("queued")

    with offline(chain, "b002"):
        await person.go("jobs")
        await page.get_by_label("If offline").select_option("Queue for 1 day")
        await queue()
        await button(page, "Cancel the queued runs of backup-b002").click()
        await expect(run.locator(".state")).to_contain_text("cancelled")
        await queue()
        await chain.call(Verb.JOB_CANCEL, jobs.CancelRuns(roles=("backup-b002",)))
        await expect(run).to_contain_text("no longer queued")


async def test_a_revealed_secret_is_hidden_after_its_rotation(chain, person):
    await chain.call(Verb.SECRET_PUT, secrets.Put(name="db/password", value=b"old words"))
    await person.go("secret/db%2Fpassword")
    await button(person.page, "Reveal").click()
    await expect(person.page.locator("pre")).to_have_text("old words")
    await chain.call(Verb.SECRET_PUT, secrets.Put(name="db/password", value=b"new words"))
    await expect(person.page.get_by_role("main")).to_contain_text("Current version2")
    assert "old words" not in await person.page.content()


async def test_a_wrong_password_and_a_failed_logout_leave_the_user_logged_in(person):
    page = person.page
    await person.go("people")
    await page.get_by_text("Change your password").click()
    await page.get_by_label("Current password").fill("not these words")
    await page.get_by_label("New password").fill("other secret words")
    await button(page, "Change password").click()
    await expect(page.get_by_text("The current password is wrong")).to_be_visible()
    await page.route("**/session", lambda route: route.abort(), times=1)
    await button(page, "Log out").click()
    await expect(page.get_by_text("You are still logged in")).to_be_visible()
    await button(page, "Log out").click()
    await expect(button(page, "Log in")).to_be_visible()


async def test_restarts_stop_at_a_program_that_crashes_after_it_was_ready(chain, person):
    page, restarted, crashed, has_crashed = person.page, [], set(), anyio.Event()
    crash = msgspec.to_builtins(program_messages.Exit(chain.world.clock.wall(), "crash", 3))

    async def restart(route):
        restarted.append(route.request.url.split("/")[-2])
        if len(restarted) > 1:  # the page would otherwise go on to the third role by itself
            await has_crashed.wait()
        await route.fulfill(json={})

    async def describe(route):  # the simulated servers run no programs
        view = await (await route.fetch()).json()
        await route.fulfill(json=view | {"exits": [crash] * (view["role"] in crashed)})

    await page.route("**/roles/*/restart", restart)
    await page.route("**/cfg/roles/*", describe)
    await person.go("roles")
    for role in ("shop-b001-a", "shop-b001-b", "shop-b002-a"):
        await page.get_by_label(f"Select {role}").check()
    await button(page, "Restart selected").click()
    await confirm(page, "3")
    results = page.get_by_role("table", name="Restarts").locator(".state")
    await expect(results).to_contain_text(["ready", "restarting", "waiting"])
    crashed.add(restarted[0])
    has_crashed.set()
    await expect(results).to_contain_text(["crashed", "ready", "skipped"])
    crashed.add(restarted[1])
    await expect(results).to_contain_text(["crashed", "crashed", "skipped"])
    assert len(restarted) == len(crashed)
    await page.unroute_all(behavior="ignoreErrors")


async def denials(chain):
    entries = (await chain.call(Verb.AUDIT, people.ListAudit(limit=200)))["entries"]
    return [(one["verb"], one["detail"]) for one in entries if one["outcome"] == "not_allowed"]


@contextlib.asynccontextmanager
async def opened_with(chromium, chain, *scopes):
    headers = {"Authorization": f"Bearer {await token_of(chain, 'bob', *scopes)}"}
    async with chromium.opened(chain) as person:
        link = await person.page.request.post(f"{person.place}/session/link", headers=headers)
        await person.page.goto(f"{person.place}/#login={(await link.json())['code']}")
        await expect(person.page.get_by_role("heading", level=1)).to_be_visible()
        yield person
        assert await denials(chain) == []
        assert [text for text in person.wrong if "403" in text] == []


async def test_a_token_for_keys_lands_on_its_folders_and_causes_no_denials(chain, chromium):
    for key in ("till/price", "signs/text", "other/price"):
        await chain.call(Verb.KV_PUT, kv.Put(key=key, value="1"))
    async with opened_with(chromium, chain, "kv:till/:rw") as person:
        page = person.page
        await expect(page.get_by_role("heading", level=1)).to_have_text("till")
        await expect(page.get_by_role("navigation", name="Main").get_by_role("link")).to_have_text(["Keys"])
        await page.get_by_role("combobox", name="Find anything").fill("price")
        await expect(page.get_by_role("option")).to_contain_text(["till/price"])
        await page.keyboard.press("Enter")
        await expect(button(page, "Edit")).to_be_visible()
        await person.go("sites")
        await expect(page.get_by_role("heading", level=1)).to_have_text("You have no access to this page")
    async with opened_with(chromium, chain, "kv:till/:rw", "kv:signs/:r") as person:
        page = person.page
        await expect(page.get_by_role("table", name="Your folders").get_by_role("link")).to_have_text(
            ["signs/", "till/"]
        )
        await page.get_by_role("link", name="signs/").click()
        await expect(page.get_by_role("link", name="text")).to_be_visible()
        await expect(page.get_by_role("link", name="Edit").or_(button(page, "Add"))).to_have_count(0)


async def test_a_token_that_only_reads_the_system_is_offered_no_action_there(chain, chromium):
    await chain.apply(NEXT, stages=("site:b001", "rest"))
    async with opened_with(chromium, chain, "cfg:r", "kv:till/:rw") as person:
        main = person.page.get_by_role("main")
        for address, text in (
            ("overview", "Rollout of revision"),
            ("site/b001", "shop-b001-a"),
            ("role/shop-b001-a", "Command"),
            ("jobs", "backup-b001"),
            ("revision/2", "Changes from revision"),
        ):
            await person.go(address)
            await expect(main).to_contain_text(text)
            for action in ("Pause", "Restart", "Run backup", "Roll back", "Start maintenance"):
                assert await main.get_by_role("button", name=action, include_hidden=True).count() == 0, address
