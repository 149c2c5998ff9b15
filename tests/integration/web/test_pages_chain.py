"""The web UI with a real coordinator and a simulated chain of branches, so that both must agree on every field."""

import csv
import datetime as dt
import io

import anyio
import pytest
from playwright.async_api import expect

from coordinator.restarts import restart_status
from tests.support import browser, mic_world, simulated_chain
from tiercast.api import base, kv, secrets

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium"),
    pytest.mark.timeout(240),  # on a busy machine, Chromium alone takes half a minute to start
]
BRANCHES = 6


async def downloaded(page, button):
    async with page.expect_download() as download:
        await page.get_by_role("button", name=button).click()
    return await anyio.Path(await (await download.value).path()).read_text("utf-8-sig")


async def follow_the_failure(person):
    page = person.page
    problems = page.get_by_role("table", name="Open problems")
    await expect(problems.get_by_role("row").filter(has_text="b005")).to_have_count(1)
    await problems.get_by_role("link", name="shop-b003-a on b003-a has failed").click()
    await expect(page.get_by_role("log").locator(".bad")).to_have_text("FATAL")
    await expect(page.get_by_text("python3 releases/1/shop.py")).to_be_visible()
    await expect(page.get_by_role("row").filter(has_text="DB_PASSWORD")).to_contain_text("[hidden]")
    assert "\x1b" not in await page.inner_text("main")
    await page.get_by_label("Search").fill("warn")
    await expect(page.get_by_text("2 of 5 lines")).to_be_visible()
    assert "Z FATAL could not connect" in await downloaded(page, "Download")
    await person.go("roles")
    await expect(page.get_by_role("row").filter(has_text="shop").first).to_contain_text("r3 (15)")
    await expect(page.get_by_role("row").filter(has_text="shop-b005-a")).to_contain_text("offline")
    for role in ("shop-b002-a", "shop-b003-a"):
        await page.get_by_label(f"Select {role}").check()
    await page.get_by_role("button", name="Follow logs").click()
    await expect(page.get_by_role("log")).to_contain_text("shop-b003-a")
    await expect(page.get_by_role("log")).to_contain_text("shop-b002-a")
    await person.go("history")
    await expect(page.get_by_role("row").filter(has_text="Revision 3")).to_contain_text("restart shop (15 roles)")
    await page.get_by_role("link", name="Revision 3").click()
    await expect(page.locator("summary").get_by_text("Document", exact=True)).to_be_visible()
    await expect(page.get_by_role("cell", name="source", exact=True)).to_have_count(0)
    await person.go("sites")
    await expect(page.locator(".tile").first).to_contain_text("b003")
    await expect(page.locator(".tile").nth(1)).to_contain_text("offline")
    await page.get_by_label("Label").fill("ring=pilot")
    await page.keyboard.press("Enter")
    await expect(page.locator(".tile strong")).to_have_text(["b001"])
    await expect(page.locator(".tile .label")).to_contain_text(["ring=pilot"])


async def roll_out_and_abort(person, text):
    page = person.page
    await person.go("change")
    changed = text.replace("access_log off;", "access_log on;").encode()
    await page.get_by_label("Files to upload").set_input_files({"name": "c.yaml", "mimeType": "", "buffer": changed})
    await page.get_by_role("button", name="Plan").click()
    await expect(page.get_by_role("row").filter(has_text="6 roles at 6")).to_contain_text("reload in place")
    await expect(page.locator(".sides .added").first).to_contain_text("access_log on;")
    await page.get_by_role("button", name="Prepare").click()
    await page.get_by_role("button", name="Withdraw").click()
    await page.get_by_role("dialog").get_by_role("button", name="Withdraw").click()
    await expect(page.get_by_role("button", name="Withdraw")).to_have_count(0)
    await person.go("change")
    await page.get_by_label("Files to upload").set_input_files({"name": "c.yaml", "mimeType": "", "buffer": changed})
    await page.get_by_text("Rollout options").click()
    await page.get_by_role("textbox", name="Stages").fill("1, rest")
    await page.get_by_role("button", name="Plan").click()
    await page.get_by_role("button", name="Apply").click()
    await page.get_by_role("button", name="Pause").click()
    await page.get_by_role("button", name="Resume").click()
    await expect(page.get_by_role("button", name="Pause")).to_be_visible()
    await page.get_by_role("button", name="Undo").click()
    await page.get_by_role("dialog").get_by_role("textbox").fill("3")
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("button", name="Undo")).to_have_count(0)


async def read_hidden_values(person):
    page = person.page
    await person.go("keys")
    await page.get_by_role("link", name="shop/").click()
    await expect(page.get_by_text("confidential")).to_have_count(0)
    await page.get_by_role("button", name="Show /kv/shop/banner").click()
    await expect(page.get_by_text("confidential")).to_be_visible()
    await person.go("secret/db%2Fpassword")
    await page.get_by_label("New value").fill("gr\u00fcn")
    await page.get_by_role("button", name="Save secret").click()
    await page.get_by_role("dialog").get_by_role("textbox").fill("db/password")
    await page.keyboard.press("Enter")
    await expect(page.get_by_text("Saved version 2")).to_be_visible()
    await page.get_by_role("button", name="Reveal").click()
    await expect(page.locator("pre")).to_have_text("gr\u00fcn")
    await page.get_by_role("button", name="Delete").click()
    await page.get_by_role("dialog").get_by_role("textbox").fill("db/password")
    await page.keyboard.press("Enter")
    await expect(page.get_by_text("There are no secrets here")).to_be_visible()


async def work_at_one_site(person):
    page = person.page
    await person.go("people")
    await page.get_by_text("Add a user or service account").click()
    await page.get_by_label("Name", exact=True).fill("bo")
    await page.locator("form select").select_option("operator")
    await page.get_by_label("Limit to sites").fill("b002")
    await page.locator("form", has_text="Add account").get_by_label("Password").fill("secret words")
    await page.get_by_role("button", name="Add account").click()
    await expect(page.locator("[data-label=Sites]")).to_have_text(["All", "b002"])
    await page.get_by_role("button", name="Log out").click()
    await expect(page.get_by_role("button", name="Log in")).to_be_visible()
    await person.login("bo")
    await expect(page.locator("#link")).to_contain_text("live")
    await expect(page.locator(".sites a")).to_have_text(["b002"])
    await expect(page.get_by_role("heading", level=1)).to_have_text("Programs at b002")
    await expect(page.get_by_role("button", name="Restart shop-b002-a")).to_be_visible()
    await page.keyboard.press("/")
    await page.keyboard.type("shop a")
    await expect(page.get_by_role("option")).to_contain_text(["shop-b002-a"])
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("log")).to_contain_text("starting shop")


async def test_an_operator_finds_a_failure_steers_a_rollout_and_exports_the_audit_log(anyio_backend):
    async with simulated_chain.running(BRANCHES) as chain, browser.opened(chain) as person:
        text = simulated_chain.source(BRANCHES).replace("{BIND:", "{DB_PASSWORD: hunter2, BIND:")
        text = text.replace("b001: {", "b001: {labels: {ring: pilot}, ")
        await chain.apply(text, message='a;=1+1\n@SUM(A1) "b"')
        await chain.call(base.Verb.KV_PUT, kv.Put(key="shop/banner", value="confidential"))
        await chain.call(base.Verb.SECRET_PUT, secrets.Put(name="db/password", value=b"old"))
        chain.crashing["b003-a"] = "shop-b003-a"
        chain.report()
        chain.disconnect("b005")
        await person.login()
        await follow_the_failure(person)
        chain.crashing.clear()
        chain.report()
        await roll_out_and_abort(person, text)
        assert chain.mic.ctx.state.latest_rollout.record.state == "aborted"
        await read_hidden_values(person)
        await person.go("audit?verb=cfg.apply")
        rows = list(csv.DictReader(io.StringIO(await downloaded(person.page, "Export as CSV"))))
        assert {row["operation"] for row in rows} == {"cfg.apply"}
        assert any("a;'=1+1" in row["detail"] for row in rows)
        assert person.wrong == []
        await work_at_one_site(person)


async def test_a_hotfix_and_its_rollback_leave_the_other_branches_waiting(anyio_backend):
    async with simulated_chain.running(3) as chain, browser.opened(chain) as person:
        page, state = person.page, lambda: chain.mic.ctx.state
        later = dt.datetime.fromtimestamp(chain.world.clock.wall(), dt.UTC) + dt.timedelta(days=3)
        release = simulated_chain.source(3).replace('version: "1"', 'version: "2"')
        number = (await chain.apply(release, window=f"{later:%a} 12:00-13:00", message="prices"))["version"][1]
        chain.report()
        await mic_world.until(lambda: state().version.revision == number)
        await person.login()
        await person.go("change")
        hotfix = release.replace('tax: "7"', 'tax: "8"').encode()
        await page.get_by_label("Files to upload").set_input_files({"name": "c.yaml", "mimeType": "", "buffer": hotfix})
        await page.get_by_label("now, everywhere").check()
        await page.get_by_role("button", name="Plan").click()
        await expect(page.get_by_role("row").filter(has_text="ahead of the window")).to_contain_text("b001, b003")
        await page.get_by_role("button", name="Apply").click()
        await expect(page.get_by_role("dialog")).to_contain_text("waiting changes at 2 other sites")
        await page.get_by_role("button", name="Cancel").click()
        await page.get_by_label("Urgent").check()
        await page.get_by_role("button", name="Plan").click()
        await expect(page.get_by_role("row").filter(has_text="already scheduled")).to_contain_text("b001, b003")
        await page.get_by_role("button", name="Apply").click()
        await mic_world.until(lambda: state().version.revision == number + 1)
        chain.report("b002")  # a rollback never starts a release early that no server has tried
        await person.go(f"revision/{number}")
        await page.get_by_label("now, everywhere").check()
        await page.get_by_text("Preview the changes").click()
        await expect(page.get_by_text("This also starts waiting changes at 2 other sites")).to_be_visible()
        await page.get_by_label("does not affect keep waiting").check()
        await page.get_by_role("button", name="Roll back to revision").click()
        await page.get_by_role("dialog").get_by_role("textbox").fill(str(number))
        await page.keyboard.press("Enter")
        await mic_world.until(lambda: state().version.revision == number + 2)
        targets = chain.mic.ctx.master.convergence.targets
        assert {targets[server].site for server in restart_status.waiting_for_windows(chain.mic.ctx)} == {
            "b001",
            "b003",
        }
        assert person.wrong == []


async def test_a_release_that_a_hotfix_has_passed_has_one_number_and_stays_finished(anyio_backend):
    text = simulated_chain.source(2)
    async with simulated_chain.running(2, text) as chain, browser.opened(chain) as person:
        main, state = person.page.get_by_role("main"), lambda: chain.mic.ctx.state
        release = text.replace('version: "1"', 'version: "2"')
        first = (await chain.apply(release, stages=("site:b001", "rest"), stage_s=0))["version"][1]
        await chain.apply(release.replace('tax: "7"', 'tax: "8"'), urgent=True)
        await mic_world.until(lambda: chain.report() or state().latest_rollout.in_progress is None)
        chain.report()
        await person.login()
        await expect(main.get_by_role("heading", level=1)).to_have_text(f"All servers run revision {first + 2}")
        await person.go("sites")
        await expect(main.get_by_role("link", name="b001 converged")).to_contain_text(f"r{first + 2}")
        chain.crashing["b002-a"] = "shop-b002-a"
        chain.report()
        await person.go("history")
        await expect(main.get_by_role("row").nth(1)).to_contain_text(f"Revision {first + 2}")
        await expect(main.get_by_role("row").nth(1)).to_contain_text("converged")
        await expect(main.get_by_role("row").nth(3)).to_contain_text(f"continues in revision {first + 2}")
        await person.go("rollout")
        title = f"Rollout of revision {first + 2} (began as {first})"
        await expect(main.locator("header", has_text=title)).to_contain_text("done")
        await expect(main.get_by_role("button", name="Undo")).to_have_count(0)
        assert person.wrong == []
