"""What a folder's page says about writes, stages and rejections, in Chromium with a real coordinator."""

import re

import anyio
import pytest
from playwright.async_api import expect

from coordinator.store import commands
from tests.integration.web import tills as simulated_tills
from tests.integration.web.key_pages import Keys
from tests.integration.web.tills import BRANCHES, REASON, WRONG
from tests.support import browser, conditions
from tiercast.api import base, staged_changes
from tiercast.common import key_names

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium"),
    pytest.mark.timeout(240),  # on a busy machine, Chromium alone takes half a minute to start
]
SOON_MS = 15_000
"""A page follows within 2 s, and a busy machine gets a margin."""


class Folder(Keys):
    def __init__(self, tills, person):
        super().__init__(tills.chain, person, tills.token)
        self.tills = tills
        self.outcome = self.page.get_by_role("main").get_by_role("status")

    async def open(self, sections=()):
        await self.tills.open_folder(sections)
        await self.page.goto("about:blank")
        await self.person.go(f"keys?folder={self.tills.folder}")
        await self.expect("3 of 3 use the current revision")

    async def value(self, name):
        return (await self.get(self.tills.folder + name) or {}).get("value")

    async def save(self, name, text, *, is_urgent=False):
        await self.page.get_by_role("link", name=f"Edit /kv/{self.tills.folder}{name}").click()
        await self.page.get_by_role("textbox", name="Value").first.fill(text)
        await self.page.get_by_label("Urgent").set_checked(is_urgent)
        await self.click("Save")

    async def start_change_by_bob(self, name, text):
        """The change stays in its first stage until `resume`."""
        self.tills.pauses_at = lambda values: values.get(name) == text
        write = staged_changes.Write(key=self.tills.folder + name, value=text)
        assert (await self.call(base.Verb.KV_STAGE, staged_changes.NewChange(writes=(write,))))["outcome"] == "staged"

    async def find_pilot(self, name, text):
        seen = self.tills.seen
        (pilot,) = await conditions.eventually(lambda: [one for one in BRANCHES if seen[one][-1][name] == text])
        return pilot

    def find_card(self, address):
        title = f"Settings in {self.tills.folder}" if address == "rollout" else "Delivery"
        return self.page.locator(".card", has=self.page.get_by_role("heading", name=title, exact=True))

    def resume(self):
        self.tills.pauses_at = lambda _values: False

    def row_by_site(self, name):
        return self.page.get_by_role("table", name="Values by site").get_by_role("row").filter(has_text=name)

    async def expect_soon(self, text):
        await expect(self.page.get_by_role("main")).to_contain_text(text, timeout=SOON_MS)


@pytest.fixture(scope="module")
async def folder(anyio_backend):
    async with simulated_tills.running() as tills, browser.opened(tills.chain) as person:
        person.page.on("dialog", lambda one: one.accept())  # so that the edit of a failed test does not block the next
        await person.login()
        yield Folder(tills, person)


async def test_a_wrong_edit_stops_at_one_site_and_can_be_corrected(folder):
    await folder.open()
    await folder.save("tax", WRONG)
    await expect(folder.outcome).to_contain_text("Your change went back in stage 1 of")
    await expect(folder.outcome).to_contain_text(REASON)
    assert await folder.value("tax") == "19"
    assert sum(any(one["tax"] == WRONG for one in seen) for seen in folder.tills.seen.values()) == 1
    await expect(field := folder.page.get_by_role("textbox", name="Value")).to_have_value(WRONG)
    for role, name in (("button", "Cancel"), ("link", "Servers")):
        await folder.page.get_by_role(role, name=name, exact=True).click()
        await expect(folder.page.get_by_role("dialog")).to_contain_text("have not been saved")
        await folder.click("Cancel")
        await expect(field).to_have_value(WRONG)
    await field.fill("20")
    await folder.click("Save")
    await expect(folder.outcome).to_contain_text("Your change has passed")
    await expect(field).to_have_count(0)
    assert await folder.value("tax") == "20"
    assert await folder.page.locator("img").count() == 0
    assert folder.person.wrong == []


async def test_an_urgent_edit_is_followed_until_the_programs_have_rejected_it(folder):
    await folder.open()
    folder.tills.pauses_at = lambda values: values["tax"] == WRONG
    await folder.save("tax", WRONG, is_urgent=True)
    await expect(folder.outcome).to_contain_text("and waits for 3 programs")
    assert await folder.value("tax") == WRONG
    folder.resume()
    await expect(folder.outcome.locator(".bad")).to_contain_text("but 3 of 3 programs have not accepted")
    await expect(folder.outcome).to_contain_text(REASON)


async def test_a_deletion_goes_in_stages_and_its_revert_needs_none(folder):
    await folder.open()
    folder.tills.pauses_at = lambda values: "copies" not in values
    await folder.click(f"Delete /kv/{folder.tills.folder}copies")
    await folder.page.get_by_label("to confirm").fill(f"/kv/{folder.tills.folder}copies")
    await folder.click("Delete")
    await expect(folder.outcome).to_contain_text('Your change of "copies" is on trial in stage 1 of')
    assert await folder.value("copies") == "1"
    folder.resume()
    await expect(folder.outcome).to_contain_text("has passed")
    assert await folder.value("copies") is None
    await folder.person.go(f"key/{folder.tills.folder}copies")
    await folder.page.get_by_role("button", name="Revert to this value").click()
    await folder.click("Revert")
    await expect(folder.outcome).to_contain_text("at store revision")
    assert await folder.value("copies") == "1"


async def test_an_edit_waits_for_another_users_change_which_the_page_shows_at_once(folder):
    await folder.open()
    await folder.start_change_by_bob("tax", "21")
    await folder.expect_soon("The change of tax by bob is on trial in stage 1 of")
    await expect(folder.row_by_site("Staged change")).to_contain_text("Pending: 21")
    await folder.page.get_by_role("switch", name="open").click()
    await folder.click("Change")
    await expect(folder.outcome).to_contain_text('Your change of "open" waits for the change by bob')
    assert await folder.person.violations() == []
    assert await folder.value("open") == "true"
    folder.resume()
    await expect(folder.outcome).to_contain_text('Your change of "open" has passed')
    assert (await folder.value("tax"), await folder.value("open")) == ("21", "false")


async def test_a_change_on_trial_shows_on_the_pages_of_its_folder_key_and_pilot_and_on_the_rollout_page(folder):
    await folder.open()
    with folder.tills.watching():
        await folder.start_change_by_bob("tax", "21")
    folder.resume()  # the stage time never passes, because the coordinator's clock stands still
    pilot = await folder.find_pilot("tax", "21")
    await folder.page.evaluate("now => { Date.now = () => now; }", 1000 * folder.chain.world.clock.wall())
    for address in (f"keys?folder={folder.tills.folder}", "rollout"):
        await folder.person.go(address)
        steps = folder.find_card(address).get_by_role("list", name="Timeline").get_by_role("listitem")
        await expect(steps).to_contain_text([f"on trial{pilot}Trying it: till", "Stage 2", "Watch"])
        await expect(steps.first).to_contain_text("about 30 s left")
    assert await folder.person.violations() == []
    await folder.person.go(f"site/{pilot}")
    await folder.expect(f"This site is a pilot: the change of {folder.tills.folder} by bob is on trial")
    await folder.person.go(f"key/{folder.tills.folder}tax")
    await folder.expect("The change of this key by bob is on trial")
    await folder.person.go("rollout")
    await folder.find_card("rollout").get_by_role("button", name="Abort").click()
    await folder.page.get_by_role("dialog").get_by_role("button", name="Abort").click()
    await expect(folder.find_card("rollout")).to_contain_text("was aborted in stage 1")


async def test_a_chart_shows_why_a_change_went_back_and_recent_changes_lists_it(folder):
    await folder.open()
    folder.tills.is_worse_at = lambda values: values["tax"] == "21"
    await folder.save("tax", "21")
    await expect(folder.outcome.get_by_role("group", name="Failed requests")).to_contain_text("0.1%With the change28%")
    await expect(folder.outcome.get_by_role("group", name="Mean duration")).to_contain_text("20 msWith the change35 ms")
    assert await folder.person.violations() == []
    await folder.page.get_by_role("textbox", name="Value").fill("22")
    await folder.click("Save")
    await expect(folder.outcome).to_contain_text("has passed")
    await folder.person.go(f"keys?folder={folder.tills.folder}")
    await folder.page.get_by_text("Recent changes").click()
    rows = folder.page.get_by_role("table", name="Recent changes").get_by_role("row")
    await expect(rows.filter(has_text="went back")).to_have_text(re.compile(r"/taxTried at b00\d, and went back.*ada"))


async def test_a_change_that_its_watch_takes_back_no_longer_counts_as_passed_on_any_page(folder):
    async def skip_stage_time(route):
        await route.continue_(post_data=route.request.post_data_json | {"stage_s": 0})

    await folder.open()
    await folder.page.route("**/kv/staged", skip_stage_time, times=1)
    with folder.tills.watching():
        await folder.save("tax", "21")
        await expect(folder.outcome.locator("[aria-current=step]")).to_contain_text("watching")
    folder.tills.fail_late("tax", "21")
    await expect(folder.outcome).to_contain_text("Your change went back during its watch")
    await expect(folder.outcome.get_by_role("group", name="Failed requests")).to_contain_text("28%")
    assert await folder.value("tax") == "19"
    for address in (f"keys?folder={folder.tills.folder}", "rollout"):
        await folder.person.go(address)
        await expect(folder.find_card(address)).to_contain_text("The change of tax by ada went back during its watch")
    await folder.person.go("overview")
    await folder.expect(f"Change of the settings in {folder.tills.folder} by ada: went back during its watch")


async def test_an_edit_whose_readers_are_all_offline_is_shown_as_untried_until_one_returns(folder):
    await folder.open()
    for site in BRANCHES:
        folder.chain.disconnect(site)
    await folder.save("tax", "21")
    await expect(folder.outcome).to_contain_text("Your change is saved, but no program has tried it")
    await expect(folder.page.get_by_role("textbox", name="Value")).to_have_count(0)
    await folder.person.go("rollout")
    await expect(folder.find_card("rollout").locator("[aria-current=step]")).to_contain_text("untried")
    folder.tills.reconnect()
    await expect(folder.find_card("rollout")).to_contain_text("has passed")


async def test_an_abort_names_the_offline_pilot_also_after_a_reload(folder):
    await folder.open()
    await folder.start_change_by_bob("tax", "21")
    await folder.expect("1 of 4 have the new values")
    pilot = await folder.find_pilot("tax", "21")
    await folder.click("Abort")
    folder.chain.disconnect(pilot)
    await folder.click("Abort")
    for _ in range(2):
        banner = folder.page.locator(".banner").filter(has_text="The change of tax by bob was aborted")
        await expect(banner).to_contain_text(f"until they reconnect: {pilot}-a")
        await folder.page.reload()
    assert await folder.value("tax") == "19"


async def test_values_by_site_show_what_a_rejecting_and_an_offline_site_run(folder):
    await folder.open({"b001": {"copies": "2"}, "b002": {"tax": "7"}})
    folder.chain.disconnect("b003")
    await folder.put(f"{folder.tills.folder}tax", WRONG)
    await folder.expect_soon("1 of 2 use the current revision")
    rows = folder.row_by_site("tax")
    await expect(rows.filter(has_text="b001").get_by_role("cell")).to_have_text(
        ["tax", "19Pending: 13", "Base", "b001 ✕ rejected"]
    )
    await expect(rows.filter(has_text="b003").get_by_role("cell")).to_have_text(
        ["tax", "19Pending: 13", "Base", "b003 ◆ offline"]
    )
    await expect(rows.filter(has_text="b002").get_by_role("cell")).to_have_text(["tax", "7", "site:b002", "b002"])
    await folder.page.get_by_role("combobox", name="Site").select_option("b003")
    await expect(rows).to_have_text(["tax19Pending: 13Baseb003 ◆ offline"])
    await expect(folder.row_by_site("copies")).to_have_text("copies1Baseb003")


async def test_a_question_names_the_sites_that_override_the_key(folder):
    await folder.open({"b002": {"open": "true"}, "b003": {"open": "false"}})
    await folder.page.get_by_role("switch", name="open").click()
    await expect(folder.page.get_by_role("dialog")).to_contain_text("except at b002, b003, which override it.")
    await folder.click("Cancel")
    await folder.person.go(f"key/{folder.tills.folder}open")
    await folder.expect("except at b002, b003")


@pytest.mark.parametrize(
    ("sites", "is_urgent", "outcome"),
    [(BRANCHES, False, "no effect on any reporting program"), (BRANCHES[1:], True, "and 1 program has accepted")],
)
async def test_the_programs_of_a_site_that_overrides_a_key_do_not_count_as_having_accepted_it(
    folder, sites, is_urgent, outcome
):
    await folder.open({site: {"tax": "7"} for site in sites})
    await folder.save("tax", "20", is_urgent=is_urgent)
    await expect(folder.outcome).to_contain_text(outcome)
    await expect(folder.outcome).to_contain_text(f"no effect at {', '.join(sites)}")


async def test_an_edit_that_was_written_but_has_failed_does_not_count_as_unsaved(folder):
    async def keep_failed_values(route):
        await route.continue_(post_data=route.request.post_data_json | {"stages": [], "auto_revert": False})

    await folder.open()
    await folder.page.route("**/kv/staged", keep_failed_values, times=1)
    await folder.save("tax", WRONG)
    await expect(folder.outcome).to_contain_text("was written, but has failed")
    await expect(folder.page.get_by_role("textbox", name="Value")).to_have_count(0)


async def test_a_site_shows_old_settings_as_soon_as_a_program_rejects_the_new_ones(folder):
    await folder.open()
    await folder.put(f"{folder.tills.folder}tax", WRONG)
    await folder.expect_soon("0 of 3 use")
    await folder.person.go("site/b001")
    await folder.expect("till has rejected its current settings")
    await expect(folder.page.locator(".heading .state")).to_contain_text("old settings")


async def test_a_required_setting_cannot_be_deleted_and_is_flagged_if_it_is_missing(folder):
    await folder.open()
    key = f"/kv/{folder.tills.folder}tax"
    await folder.click(f"Delete {key}")
    await folder.page.get_by_label("to confirm").fill(key)
    await folder.click("Delete")
    await expect(folder.page.get_by_role("alert").first.locator(".bad")).to_contain_text("tax")
    assert await folder.value("tax") == "19"
    await expect(folder.page.get_by_text("The folder lacks")).to_have_count(0)
    await folder.chain.mic.ctx.store.commit(commands.Txn(success=(commands.delete(key.encode()),)))  # as an expiry does
    await folder.expect_soon("The folder lacks 1 required setting: tax")
    folder.person.wrong.clear()  # the browser logs the refusal


async def test_a_key_is_added_only_inside_the_folder(folder):
    await folder.person.go("keys?folder=notes/")
    name = folder.page.get_by_role("textbox", name="Name")
    for outside in ("/kv/other", "../other"):
        await name.fill(outside)
        await folder.click("Add")
        await folder.expect("This name is not inside the folder /kv/notes/")
    await name.fill("other")
    await folder.click("Add")
    await expect(folder.outcome).to_contain_text('The key "other" was saved')
    assert (await folder.get("other"), (await folder.get("notes/other"))["value"]) == (None, "")


async def test_the_servers_of_a_large_system_are_surveyed_again_only_after_a_change(folder):
    async def enlarge(route):
        await route.fulfill(json=await (await route.fetch()).json() | {"servers": 1500})

    await folder.open()
    await folder.page.route("**/kv/readers?*", enlarge)
    try:
        await folder.expect("Checked every 30 s")
        before = folder.tills.queries
        await anyio.sleep(2.5)
        assert folder.tills.queries == before
        await folder.put(f"{folder.tills.folder}tax", WRONG)
        await expect(folder.page.get_by_role("main")).to_contain_text("0 of 3 use", timeout=25_000)
    finally:
        await folder.page.unroute_all(behavior="ignoreErrors")


async def test_the_types_of_an_applied_file_do_not_appear_as_keys(folder):
    await folder.open({"b001": {"copies": "2"}})
    marker = f"{folder.tills.folder}.types-0-tax=i,open=b,copies=i/"
    assert key_names.is_type_marker(marker)
    await folder.put(marker, "")
    await folder.put(f"{folder.tills.folder}tax", WRONG)
    await expect(folder.row_by_site("tax")).to_contain_text("Pending: 13")
    await folder.page.get_by_text("Recent changes").click()
    await expect(folder.page.get_by_role("table", name="Recent changes")).to_contain_text("tax")
    assert ".types" not in await folder.page.content()
