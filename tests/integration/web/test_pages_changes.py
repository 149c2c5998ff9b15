"""Changes in the pages, in Debian's chromium: the editor, the plan, what must be confirmed, and answers
that come late.
"""

import re

import anyio
import msgspec
import pytest
from playwright.async_api import expect

from tests.support import browser, fake_mic
from tiercast.api import base, steps, views
from tiercast_core import names

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium"),
    pytest.mark.timeout(240),  # Chromium alone takes half a minute to begin where many others compute
]
chromium = browser.shared


async def text_of(editor):
    """Return the text of a short document, all of whose lines have elements."""
    return "\n".join(await editor.locator(".cm-line").all_text_contents())


async def expect_text(editor, text):
    await expect(editor.locator(".cm-line")).to_have_text(text.split("\n"))
    assert await text_of(editor) == text


def held_up(mic, verb):
    """Let the answers to this verb wait: an event that the first question sets, and one that lets them come."""
    requested, answered = anyio.Event(), anyio.Event()

    async def ask(got, data, before=mic.ask):
        if got == verb:
            requested.set()
            await answered.wait()
        return await before(got, data)

    mic.ask = ask
    return requested, answered


async def test_a_plan_shows_findings_at_their_lines_and_is_applied_to_the_base_that_was_read(
    chromium,
):
    mic = browser.Mic()
    planned = mic.answers[base.Verb.PLAN]
    mic.answers[base.Verb.PLAN] = base.Problem("invalid", "1 error", "", (fake_mic.FINDING,))
    async with chromium.opened(mic) as person:
        await person.login()
        await person.go("change")
        page = person.page
        await expect(page.get_by_role("button", name="Apply")).to_be_disabled()
        await page.get_by_label("Text of two-sites.yaml").fill("schema: tiercast/1\na: 1\nb: 2\nc: 3\n")
        await page.get_by_role("button", name="Plan").click()
        await expect(page.get_by_role("button", name="Line 4")).to_be_visible()
        await expect(page.locator(".cm-lint-marker-error")).to_have_count(1)
        await expect(page.locator(".cm-lint-marker-error")).to_have_css("background-color", "rgb(220, 61, 51)")
        await expect(page.locator(".findings")).to_contain_text(fake_mic.FINDING.message)
        await person.go("history")
        await page.go_back()
        text = page.get_by_label("Text of two-sites.yaml")
        await expect_text(text, "schema: tiercast/1\na: 1\nb: 2\nc: 3\n")
        mic.answers[base.Verb.PLAN] = planned
        await page.get_by_role("button", name="Plan").press("Enter")
        await expect(page.get_by_text("This change can be applied")).to_be_visible()
        await expect(page.get_by_role("button", name="Plan")).to_be_focused()
        await page.get_by_label("Message").fill("more of it")
        await page.get_by_text("Rollout options").click()
        await page.get_by_role("textbox", name="Stages").fill("1, 50%,rest")
        await page.get_by_label("Minutes to confirm").fill("5")
        await expect(page.get_by_role("button", name="Apply")).to_be_disabled()
        await page.get_by_role("button", name="Plan").click()
        await page.get_by_role("button", name="Apply").click()
        await expect(page.get_by_role("heading", level=1)).to_have_text("Rollout")
        sent = next(mic.body(at) for at, call in enumerate(mic.calls) if call[0] == base.Verb.APPLY)
        assert (sent["if_revision"], sent["if_digest"], sent["message"]) == (42, planned.digest, "more of it")
        assert [message for message in person.wrong if "img-src" in message] == []
        assert (sent["stages"], sent["confirm_s"]) == (["1", "50%", "rest"], 300)
        assert sent["source"]["files"] == [{"name": "two-sites.yaml", "text": "schema: tiercast/1\na: 1\nb: 2\nc: 3\n"}]


async def test_overwriting_the_work_of_another_account_needs_an_answer_of_its_own(chromium):
    mic = browser.Mic()
    undone = base.Overwrite("bob", "the change of revision 42 by bob would be undone: roles.till")
    mic.answers[base.Verb.PLAN] = msgspec.structs.replace(mic.answers[base.Verb.PLAN], overwrites=(undone,))
    async with chromium.opened(mic) as person:
        await person.login()
        page, dialog = person.page, person.page.get_by_role("dialog")
        for label, verb in (("Prepare", base.Verb.PREPARE), ("Apply", base.Verb.APPLY)):
            await person.go("change")
            await page.get_by_role("button", name="Plan").click()
            await page.get_by_role("button", name=label).click()
            await expect(dialog).to_contain_text(undone.message)
            await dialog.get_by_role("button", name="Cancel").click()
            await expect(dialog).to_have_count(0)
            assert verb not in [call[0] for call in mic.calls]
            await page.get_by_role("button", name=label).click()
            await dialog.get_by_role("textbox").fill("overwrite")
            await page.keyboard.press("Enter")
            assert (await person.sent(verb))["overwrite"] is True
            await expect(page.get_by_role("heading", level=1)).to_have_text("Rollout")


async def test_files_are_read_as_people_save_them_and_edits_outlast_another_revision(chromium):
    mic = browser.Mic()
    async with chromium.opened(mic) as person:
        await person.login()
        await person.go("change")
        page = person.page
        wanted, files = "schema: tiercast/1\na: \u00fc\n", page.get_by_label("Files to upload")
        saved = wanted.replace("\n", "\r\n")
        for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"):
            name = f"{encoding}.yaml"
            await files.set_input_files({"name": name, "mimeType": "", "buffer": saved.encode(encoding)})
            if encoding != "utf-8":
                await page.get_by_role("dialog").get_by_role("button", name="Discard edits").click()
            await expect_text(page.get_by_label(f"Text of {name}"), wanted)
        for buffer, reported in (
            (saved.encode("latin-1"), "old.yaml is not UTF-8 (line 2, column 4)"),
            (b"a: 1\nb: \0", "old.yaml is not text (line 2, column 4)"),
        ):
            await files.set_input_files({"name": "old.yaml", "mimeType": "", "buffer": buffer})
            await expect(page.get_by_text(reported)).to_be_visible()
        await expect_text(page.get_by_label("Text of utf-32.yaml"), wanted)
        mic.events = [views.Event("1.1", "revision", 1.0, names.Version(1, 43), author="bob")]
        await expect(page.get_by_text("Revision 43 became active while you were editing")).to_be_visible()
        await page.get_by_role("button", name="Keep my text").click()
        await page.get_by_role("button", name="Plan").click()
        await page.get_by_role("button", name="Apply").click()
        await expect(page.get_by_role("heading", level=1)).to_have_text("Rollout")
        sent = next(mic.body(at) for at, call in enumerate(mic.calls) if call[0] == base.Verb.APPLY)
        assert (sent["if_revision"], sent["source"]["files"][0]["text"]) == (43, wanted)
        assert person.wrong == []


@pytest.mark.system
async def test_the_editor_completes_keys_values_and_names_from_the_schema_and_the_document(chromium):
    async with chromium.opened(browser.Mic()) as person:
        await person.login()
        await person.go("change")
        page = person.page
        text, options = (
            page.get_by_label("Text of two-sites.yaml"),
            page.get_by_role("listbox").get_by_role("option"),
        )
        document = "schema: tiercast/1\nroles:\n  web1: {type: greeter}\nstructure:\n  north:\n"
        for typed, offered, taken in (
            ("    n1: [", "web1", "web1"),
            ("te", "templates", "templates: "),
            ("roles:\n  a:\n    ty", "The role type", "type: "),
            ("site_templates:\n  shop: {}\nsites:\n  b1: {like: sh", "shop", "shop"),
            ("roles:\n  a: {type: w", "ws", "ws"),
            ("roles:\n  a: {type: ws, params: {adm", "admin", "admin: "),
            ("roles:\n  a:\n    type: greeter\n    params:\n      gr", "greeting", "greeting: "),
        ):
            await text.press("Control+a")
            await page.keyboard.insert_text(f"{document}{typed[:-1]}")
            await text.press("Control+End")
            await text.press_sequentially(typed[-1])
            if typed.endswith("["):
                await text.press("Control+Space")
            await expect(options.first).to_contain_text(offered)
            await text.press("Enter")
            await expect(options).to_have_count(0)
            word = typed.split(" ")[-1].lstrip("[{")
            assert await text_of(text) == f"{document}{typed.removesuffix(word)}{taken}", typed
        await text.press("Control+Space")
        assert await person.violations() == []
        await text.press("Escape")
        await text.press_sequentially("# ty")
        await expect(options).to_have_count(0)
        assert person.wrong == []


async def pressed(text, *keys):
    for key in keys:
        await text.press(key)


@pytest.mark.system
async def test_a_long_text_is_edited_as_a_whole_while_few_of_its_lines_have_elements(chromium):
    mic = browser.Mic()
    lines = ["schema: tiercast/1", "roles:", *(f"  web{n}: {{type: greeter}}" for n in range(4_998))]
    shown = mic.revisions[0]
    file = base.File("long.yaml", "\r\n".join(lines))
    mic.revisions[0] = msgspec.structs.replace(shown, files=(file,))

    async def planned():
        mic.calls.clear()
        await person.page.get_by_role("button", name="Plan").click()
        return (await person.sent(base.Verb.PLAN))["source"]["files"][0]["text"].split("\n")

    async with chromium.opened(mic) as person:
        await person.login()
        await person.go("change")
        page, text = person.page, person.page.get_by_label("Text of long.yaml")
        assert await text.locator(".cm-line").count() < 1000
        await pressed(text, "Control+End", "Enter")
        await text.press_sequentially("end: 1")
        assert await planned() == [*lines, "  end: 1"]
        await text.press("Control+f")
        await page.keyboard.type("web2500:")
        await page.keyboard.press("Enter")
        await page.keyboard.press("Escape")
        await page.keyboard.insert_text("middle:")
        assert await planned() == [*lines[:2_502], "  middle: {type: greeter}", *lines[2_503:], "  end: 1"]
        await text.press("Control+z")
        assert await planned() == [*lines, "  end: 1"]
        assert person.wrong == []


async def test_a_change_in_several_steps_is_applied_as_one(chromium):
    mic = browser.Mic()
    mic.answers[base.Verb.PLAN] = msgspec.structs.replace(
        mic.answers[base.Verb.PLAN],
        verdict="refused",
        steps=(steps.Step("n1 answers", msgspec.Raw(b"null")),),
    )
    async with chromium.opened(mic) as person:
        await person.login()
        await person.go("change")
        await person.page.get_by_role("button", name="Plan").click()
        await expect(person.page.get_by_text("applied as a migration")).to_be_visible()
        await expect(person.page.get_by_role("button", name="Prepare")).to_be_disabled()
        await person.page.get_by_role("button", name="Apply").click()
        await expect(person.page.get_by_role("heading", level=1)).to_have_text("Rollout")
        sent = next(mic.body(at) for at, call in enumerate(mic.calls) if call[0] == base.Verb.APPLY)
        assert sent["steps"] == -1


async def test_what_is_typed_while_a_slow_answer_comes_is_not_lost(chromium):
    mic = browser.Mic()
    requested, answered = held_up(mic, base.Verb.APPLY)
    async with chromium.opened(mic) as person:
        await person.login()
        await person.go("change")
        page, text = person.page, person.page.get_by_label("Text of two-sites.yaml")
        await page.get_by_role("button", name="Plan").click()
        await page.get_by_role("button", name="Apply").click()
        await requested.wait()
        await text.press("Control+End")
        await text.press_sequentially("a: 1")
        answered.set()
        await expect(page.get_by_text("edits that you made afterwards have not been applied")).to_be_visible()
        await person.go("history")
        await page.go_back()
        await expect(text).to_contain_text("a: 1")


async def test_what_is_dangerous_is_confirmed_by_typing(chromium):
    mic = browser.Mic()
    async with chromium.opened(mic) as person:
        page = person.page
        await page.add_init_script(LATE_EVENT)  # before the page listens itself
        await person.login()
        await person.go("revision/41")
        await page.get_by_text("Timing of the rollout").click()
        await expect(page.get_by_role("row").filter(has_text="commit").first).to_contain_text("ms")
        assert await person.violations() == []
        await page.get_by_role("button", name="Roll back to revision").click()
        await expect(page.get_by_role("dialog").get_by_role("button", name="Roll back")).to_be_disabled()
        await page.get_by_role("button", name="Cancel").click()
        assert not [call for call in mic.calls if call[0] == base.Verb.ROLLBACK]
        await page.get_by_role("button", name="Roll back to revision").click()
        await page.get_by_role("dialog").get_by_role("textbox").fill("41")
        await page.keyboard.press("Enter")
        await expect(page.get_by_role("heading", level=1)).to_have_text("Rollout")
        assert [call for call in mic.calls if call[0] == base.Verb.ROLLBACK]
        await person.go("people")
        await page.get_by_label("Role of ci").select_option("administrator")
        await page.get_by_role("button", name="Save the new role for ci").click()
        await page.get_by_role("dialog").get_by_role("textbox").fill("ci")
        assert base.Verb.PERSON_ROLE not in {call[0] for call in mic.calls}
        await page.keyboard.press("Enter")
        await expect(page.get_by_role("button", name="Save the new role for ci")).to_be_hidden()
        await page.get_by_role("button", name="Remove ci").click()
        await page.get_by_role("dialog").get_by_role("textbox").fill("ci")
        await page.keyboard.press("Enter")
        await expect(page.get_by_role("dialog")).to_have_count(0)
        await expect(page.get_by_role("button", name="Remove ci")).to_be_focused()
        mic.answers[base.Verb.TOKEN_REVOKE] = base.Problem("refused", "this token stays")
        revoke = page.get_by_role("button", name=re.compile("^Revoke")).first
        await revoke.click()
        token = (await revoke.get_attribute("aria-label")).removeprefix("Revoke ")
        await page.get_by_role("dialog").get_by_role("textbox").fill(token)
        await page.keyboard.press("Enter")
        await expect(page.get_by_text("this token stays")).to_be_visible()
        assert {base.Verb.PERSON_ROLE, base.Verb.PERSON_REMOVE} <= {call[0] for call in mic.calls}


async def test_what_a_change_takes_away_is_confirmed_by_its_number_which_is_then_the_most_that_may_go(
    chromium,
):
    mic = browser.Mic()
    gone = {"removals": {"sites": ["north"], "servers": 3, "roles": 2, "count": 5}}
    held = mic.answers[base.Verb.HISTORY]
    ready = msgspec.structs.replace(held.revisions[0], version=names.Version(1, 43), state="prepared")
    mic.answers[base.Verb.HISTORY] = msgspec.structs.replace(held, revisions=(ready, *held.revisions))
    mic.answers[base.Verb.STAGES] = msgspec.structs.replace(mic.answers[base.Verb.STAGES], state="paused")
    mic.answers[base.Verb.PLAN] = msgspec.structs.replace(
        mic.answers[base.Verb.PLAN], plan=msgspec.Raw(msgspec.json.encode(gone))
    )
    async with chromium.opened(mic) as person:
        await person.login()
        page = person.page
        dialog = page.get_by_role("dialog")
        for where, button, verb in (
            ("rollout", page.get_by_role("button", name="Apply"), base.Verb.APPLY),
            ("revision/41", page.get_by_role("button", name="Roll back to revision"), base.Verb.ROLLBACK),
            ("change", page.get_by_role("button", name="Apply"), base.Verb.APPLY),
        ):
            mic.calls.clear()
            await person.go(where)
            if where == "change":
                await page.get_by_role("button", name="Plan").click()
            await button.click()
            await expect(dialog).to_contain_text("This removes the site north, 3 servers and 2 roles.")
            await dialog.get_by_role("textbox").fill("41")
            await expect(dialog.get_by_role("button").first).to_be_disabled()
            await dialog.get_by_label("Type 5 (the number of removals) to confirm").fill("5")
            await page.keyboard.press("Enter")
            assert (await person.sent(verb))["allow_removals"] == 5, where
        await person.go("history")
        await expect(page.get_by_role("row").filter(has_text="43")).to_contain_text("prepared")
        assert person.wrong == []


# The page learns of another address only after that has changed, and an answer may come in between.
LATE_EVENT = """addEventListener("hashchange", (event) => {
  if (!window.holds) return;
  window.holds = false;
  event.stopImmediatePropagation();
})"""


@pytest.mark.parametrize("before_the_page_hears_of_it", [False, True])
async def test_a_late_answer_does_not_leave_the_page_that_is_open_by_then(chromium, before_the_page_hears_of_it):
    mic = browser.Mic()
    came, going_on = held_up(mic, base.Verb.ROLLBACK)
    async with chromium.opened(mic) as person:
        page = person.page
        await page.add_init_script(LATE_EVENT)  # before the page listens itself
        await person.login()
        await person.go("revision/41")
        await page.get_by_role("button", name="Roll back to revision").click()
        await page.get_by_role("dialog").get_by_role("textbox").fill("41")
        await page.keyboard.press("Enter")
        await came.wait()
        if before_the_page_hears_of_it:
            await page.evaluate("holds = true")
        await person.go("history")
        async with page.expect_response("**/rollback"):
            going_on.set()
        await page.evaluate("fetch('/').then((answer) => answer.text())")  # what follows the answer is done
        if before_the_page_hears_of_it:
            await page.evaluate("dispatchEvent(new HashChangeEvent('hashchange'))")
        await expect(page).to_have_url(re.compile("#/history$"))
        await expect(page.get_by_role("heading", level=1)).to_have_text("History")
