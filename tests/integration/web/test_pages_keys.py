"""The pages of keys in Chromium, with a real coordinator."""

import anyio
import pytest
from playwright.async_api import expect

from tests.integration.web.key_pages import HOSTILE, Keys
from tests.support import browser, conditions, mic_world, simulated_chain
from tiercast.api import base, kv, people

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium"),
    pytest.mark.timeout(240),  # on a busy machine, Chromium alone takes half a minute to start
]
RANDOM_EDITS = """async () => {
  const { changedLines, splitLines, withLineEndingsOf } = await import("/pages/line_diff.js");
  const pick = (parts) => parts[Math.floor(Math.random() * parts.length)];
  const text = (...parts) => Array.from({ length: Math.random() * 14 }, () => pick(parts)).join("");
  const normal = (value) => value.replace(/\\r\\n?/g, "\\n");
  const pairs = Array.from({ length: 2000 }, () => [text("a", "b", "\\n", "\\r\\n", "\\r"), text("a", "b", "\\n")]);
  return pairs.filter(([old, edited]) => {
    const [lines, wanted] = [splitLines(old), splitLines(edited)];
    for (const { from, to, newFrom, newTo } of changedLines(lines, wanted).reverse()) {
      lines.splice(from, to - from, ...wanted.slice(newFrom, newTo));
    }
    return lines.join("") !== edited || withLineEndingsOf(old, normal(old)) !== old
      || normal(withLineEndingsOf(old, edited)) !== edited;
  });
}"""


@pytest.fixture(scope="module")
async def keys(anyio_backend):
    text = simulated_chain.source(1) + "keys: {history: [flags/]}\n"
    async with simulated_chain.running(1, text) as chain, browser.opened(chain) as person:
        await chain.call(base.Verb.PERSON_ADD, people.AddPerson(name="deploy", role="operator", password="other words"))
        token = (await chain.call(base.Verb.TOKEN_CREATE, people.CreateToken(name="deploy")))["token"]
        await person.login()
        yield Keys(chain, person, token)


async def test_the_overview_shows_the_keys_and_members_of_the_store_and_find_opens_a_key(keys):
    revision = await keys.put(f"found/{HOSTILE}?a#b", HOSTILE)
    await keys.chain.mic.ctx.kv.usage.wait_for_revision(revision)
    await keys.person.go("keys")
    await keys.person.go("overview")
    await expect(keys.page.get_by_role("list", name="Members of the store")).to_have_text(f"{mic_world.C1} ● leader")
    await keys.expect(f"{keys.chain.mic.ctx.kv.usage.size_bytes} bytes of 256.0 MiB")
    await keys.page.keyboard.press("/")
    await keys.page.keyboard.type("ONERROR")
    await keys.page.keyboard.press("Enter")
    await expect(keys.page.get_by_role("heading", level=1)).to_have_text(f"found/{HOSTILE}?a#b")
    await keys.expect("The value is hidden")
    await keys.click("Show values")
    await expect(keys.page.locator("pre")).to_have_text(HOSTILE)
    assert await keys.page.locator("img").count() == 0
    assert keys.person.wrong == []


async def test_a_folder_shows_when_keys_expire_and_remembers_the_choice_to_show_short_values(keys):
    await keys.put("/kv//list/banner", "sale", ttl_s=3600)
    await keys.put("/kv//list/long", "confidential" * 20)
    await keys.person.go("keys")
    await keys.page.get_by_role("link", name="/", exact=True).click()
    await keys.page.get_by_role("link", name="list/").click()
    row = keys.page.get_by_role("row").filter(has_text="banner")
    await expect(row).to_contain_text(" min")
    await expect(row).not_to_contain_text("sale")
    await keys.page.get_by_label("Show short values").check()
    await expect(row).to_contain_text("sale")
    await keys.page.reload()
    await expect(row).to_contain_text("sale")
    await expect(keys.page.get_by_text("confidential")).to_have_count(0)
    assert await keys.person.violations() == []


async def test_every_folder_is_listed_at_once_despite_large_folders_and_many_keys(keys):
    for start in ("a/", "b", "c/d/"):
        for part in range(2):
            puts = tuple(kv.Operation(op="put", key=f"large/{start}{part}-{number}") for number in range(110))
            await keys.call(base.Verb.KV_TXN, kv.Txn(success=puts))
    await keys.chain.mic.ctx.kv.usage.wait_for_revision(await keys.put("large/z/last", ""))
    await keys.person.go("keys?folder=large/")
    rows = keys.page.get_by_role("table", name="Keys").locator("tbody tr")
    await expect(rows.filter(has_text="Folder").get_by_role("link")).to_have_text(["a/", "c/", "z/"])
    await expect(rows).to_have_count(203)
    await keys.click("Load more")
    await expect(rows).to_have_count(223)


async def test_an_edit_keeps_the_lease_and_every_byte_that_the_user_has_not_changed(keys):
    value = "\ufeffa=1\r\nb=2\nc=\x1b[0m\x00 \rd=4\r\n\r\n"
    await keys.put("edited", value, ttl_s=3600)
    before = await keys.get("edited")
    await keys.edit("edited", "", "")
    await keys.click("Save")
    await keys.expect("nothing was saved")
    assert await keys.get("edited") == before
    await keys.click("Edit")
    await keys.edit("edited", "d=4", "d=5\ne=6")
    await keys.click("Save")
    await keys.expect("The key was saved")
    after = await keys.get("edited")
    assert (after["value"], after["lease"]) == (value.replace("d=4", "d=5\r\ne=6"), before["lease"])
    assert await keys.page.evaluate(RANDOM_EDITS) == []
    await keys.put_binary("binary")
    await keys.person.go("key/binary?edit")
    await keys.expect("binary and cannot be edited")


async def test_an_edit_neither_overwrites_another_change_unasked_nor_revives_an_expired_key(keys):
    await keys.put("shared", "a=1\nb=1\n")
    await keys.edit("shared", "a=1", "a=2")
    await keys.put("shared", "a=1\nb=2\n")
    await keys.click("Save")
    await expect(keys.page.get_by_role("alert").locator("ins")).to_have_text("+ b=2")
    await keys.click("Save")
    await expect(keys.page.get_by_role("dialog").locator("del")).to_have_text(["- a=1", "- b=2"])
    assert (await keys.get("shared"))["value"] == "a=1\nb=2\n"
    await keys.click("Overwrite")
    await keys.expect("The key was saved")
    assert (await keys.get("shared"))["value"] == "a=2\nb=1\n"

    await keys.put("renewed", "on", ttl_s=3600)
    await keys.edit("renewed", "on", "off")
    await keys.put("renewed", "on", ttl_s=7200)
    lease = (await keys.get("renewed"))["lease"]
    await keys.click("Save")
    await keys.expect("The key was saved")
    assert (await keys.get("renewed"))["lease"] == lease
    await keys.click("Edit")
    await keys.edit("renewed", "off", "on")
    await keys.call(base.Verb.KV_DELETE, kv.Delete(key="renewed"))
    await keys.click("Save")
    await keys.expect("The key has expired or has been deleted")
    assert await keys.get("renewed") is None
    await keys.click("Cancel")
    await keys.click("Discard edits")
    keys.person.wrong.clear()  # the browser logs a rejection if the lease has ended too


async def test_a_wrong_flag_is_traced_to_its_author_and_reverted_unless_it_has_changed_again(keys):
    page, limits = keys.page, "".join(f"limit{number}=1\n" for number in range(20))
    binary = await keys.put_binary("flags/checkout")
    good = await keys.put("flags/checkout", f"{limits}state=on\r\n")
    await keys.put("flags/checkout", f"{limits}state={HOSTILE}\r\n")
    await keys.person.go("key/flags%2Fcheckout")
    newest = page.get_by_role("list", name="Changes").get_by_role("listitem").first
    await expect(newest).to_contain_text("Set by deploy")
    await expect(page.get_by_role("main")).not_to_contain_text("state=")
    await keys.click("Show values")
    await expect(newest.locator("mark")).to_have_text(["on", HOSTILE])
    await expect(newest).to_contain_text("18 unchanged lines")
    assert await keys.person.violations() == []
    await keys.click(f"Revert to this value of revision {good}")
    await keys.put("flags/checkout", "later")
    await keys.click("Revert")
    await keys.expect("nothing was reverted")
    assert (await keys.get("flags/checkout"))["value"] == "later"
    await keys.click(f"Revert to this value of revision {good}")
    await keys.click("Revert")
    await expect(newest).to_contain_text("Set by ada")
    assert (await keys.get("flags/checkout"))["value"] == f"{limits}state=on\r\n"

    await keys.call(base.Verb.KV_DELETE, kv.Delete(key="flags/checkout"))
    await keys.person.go("keys?folder=flags/")
    await page.get_by_text("Recent changes").click()
    await page.get_by_role("row").filter(has_text="Deleted").get_by_role("link").click()
    await keys.click(f"Revert to this value of revision {binary}")
    await keys.click("Revert")
    await keys.expect("The key was reverted")
    assert (await keys.get("flags/checkout"))["value"] == "/wA="
    await keys.person.go("key/unrecorded")
    await keys.expect("or run tiercast kv configure PREFIX --history")
    assert keys.person.wrong == []


async def test_a_change_is_reported_only_when_the_next_edit_starts_from_it(keys):
    async def delay(route):
        await anyio.sleep(0.5)
        await route.continue_()

    field = keys.page.get_by_role("textbox", name="Value")
    first = await keys.put("flags/slow", "first")
    await keys.edit("flags/slow", "first", "second")
    async with keys.intercepting_reloads(delay):
        await keys.click("Save")
        await keys.expect("The key was saved")
        await keys.click("Edit")
        assert await field.input_value() == "second"
        await keys.click("Cancel")
        await keys.click(f"Revert to this value of revision {first}")
        await keys.click("Revert")
        await keys.expect("The key was reverted")
        await keys.click("Edit")
        assert await field.input_value() == "first"


async def test_a_saved_value_is_shown_although_the_periodic_reload_has_started_meanwhile(keys):
    async def hold(route):
        held.append(route)

    held = []
    await keys.put("overtaken", "first")
    await keys.edit("overtaken", "first", "second")
    async with keys.intercepting_reloads(hold):
        await conditions.eventually(lambda: len(held) == 1, "a periodic reload", browser.WITHIN_S)
        await keys.click("Save")
        await conditions.eventually(lambda: len(held) == 2, "the reload after saving", browser.WITHIN_S)
        await held[0].continue_()
        await conditions.eventually(lambda: len(held) == 3, "the next periodic reload", browser.WITHIN_S)
        await held[1].continue_()
        await keys.expect("The key was saved")
        await keys.click("Edit")
        assert await keys.page.get_by_role("textbox", name="Value").input_value() == "second"
        await held[2].continue_()


async def test_a_saved_value_is_reported_even_if_it_cannot_be_read_again(keys):
    await keys.put("unreadable", "first")
    await keys.edit("unreadable", "first", "second")
    async with keys.intercepting_reloads(lambda route: route.abort()):
        await keys.click("Save")
        await keys.expect("The web server does not respond")
        await keys.expect("The key was saved")
    assert (await keys.get("unreadable"))["value"] == "second"
    keys.person.wrong.clear()  # the browser logs the failed request


async def test_a_deletion_says_whether_the_value_can_be_restored(keys):
    for key, text in (("plain", "its value cannot be restored"), ("flags/kept", "You can restore its value")):
        await keys.put(key, "1")
        await keys.person.go(f"key/{key}")
        await expect(keys.page.get_by_role("heading", level=1)).to_contain_text(key)
        await keys.click("Delete")
        await expect(keys.page.get_by_role("dialog")).to_contain_text(text)
        await keys.click("Cancel")


async def test_a_write_whose_response_is_lost_is_reported_as_saved_and_takes_effect_once(keys):
    async def lose_response(route):
        await route.fetch()
        await route.abort()

    await keys.put("lost", "old")
    await keys.edit("lost", "old", "new")
    await keys.page.route("**/kv/staged", lose_response, times=1)
    await keys.click("Save")
    await keys.expect("The key was saved")
    await expect(keys.page.get_by_role("textbox", name="Value")).to_have_count(0)
    assert [(await keys.get("lost"))[field] for field in ("value", "version")] == ["new", 2]
    keys.person.wrong.clear()  # the browser logs the failed request


@pytest.mark.parametrize("address", ["key/expiring?edit", "keys?folder=expiring/"])
async def test_the_text_of_a_key_is_still_there_after_the_login_has_expired(keys, address):
    page, field = keys.page, keys.page.get_by_role("textbox", name="Value")
    await keys.put("expiring", "old")
    await page.goto("about:blank")
    await keys.person.go(address)
    await field.fill("unsaved")
    await page.context.clear_cookies()
    await expect(page.get_by_text("Your session has ended")).to_be_visible()
    await page.get_by_label("Name").fill("ada")
    await page.get_by_label("Password").fill("secret words")
    await keys.click("Log in")
    await expect(field).to_have_value("unsaved")
    await page.get_by_role("link", name="Servers", exact=True).click()
    await keys.click("Discard edits")
    keys.person.wrong.clear()  # the browser logs the denied requests
