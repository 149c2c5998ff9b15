"""The Applications page with a real coordinator, 100 simulated branches and two applications."""

import datetime as dt
import functools

import pytest
import yaml
from playwright.async_api import expect

from tests.support import browser, mic_world, simulated_chain
from tiercast.api import base, people

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium"),
    pytest.mark.timeout(240),  # on a busy machine, Chromium alone takes half a minute to start
]
BRANCHES = 100


document = functools.partial(simulated_chain.with_applications, BRANCHES, pins={"b007": "0"})


async def release_both(chain):
    """Let a release of the shop wait for its window at all branches but one, and release the signs at once."""
    later = dt.datetime.fromtimestamp(chain.world.clock.wall(), dt.UTC) + dt.timedelta(days=3)
    window = f"{later:%a} 12:00-13:00"
    applied = await chain.apply(document("2"), application="shop", window=window, message="<b>prices</b>")
    shop = applied["version"][1]
    chain.report()
    await mic_world.until(lambda: chain.mic.ctx.state.version.revision == shop)
    chain.report("b001", "shop")
    chain.report("b007", "shop")
    chain.disconnect("b005")
    applied = await chain.apply(document(banner="sale"), application="signs", message="sale")
    chain.crashing["b003-a"] = "signs-b003"
    chain.report(application="signs")
    return shop, applied["version"][1]


async def confirm(page, word):
    await page.get_by_role("dialog").get_by_role("textbox").fill(str(word))
    await page.keyboard.press("Enter")


async def test_the_page_shows_the_versions_of_all_branches_and_controls_one_application(anyio_backend):
    async with simulated_chain.running(BRANCHES, document()) as chain, browser.opened(chain) as person:
        page, first = person.page, chain.mic.ctx.state.version.revision
        shop, signs = await release_both(chain)
        await person.login()
        await person.go("applications")
        shops, banners = (page.get_by_role("list", name=f"Sites of {name}") for name in ("shop", "signs"))
        await expect(shops.get_by_role("link")).to_have_count(BRANCHES)
        await expect(shops.get_by_role("link", name=f"b001 r{shop} current")).to_be_visible()
        await expect(shops.get_by_role("link", name=f"r{first} waiting")).to_have_count(BRANCHES - 2)
        await expect(shops.locator(".pinned")).to_contain_text("version=0")
        await expect(banners.get_by_role("link", name=f"r{signs} current")).to_have_count(BRANCHES - 2)
        await expect(banners.get_by_role("link", name=f"b003 r{signs} failed")).to_be_visible()
        await expect(banners.get_by_role("link", name=f"b005 last reported r{first} waiting, offline")).to_be_visible()
        await expect(page.get_by_text("98 sites wait for the maintenance window, until")).to_be_visible()
        await expect(page.get_by_text(f"Release {shop} is running: <b>prices</b>")).to_be_visible()
        assert await person.violations() == []

        await page.get_by_role("button", name=f"Pause release {shop} of shop").click()
        await expect(page.get_by_text("98 sites wait for an operator")).to_be_visible()
        await page.get_by_role("button", name=f"Resume release {shop} of shop").click()
        await expect(page.get_by_text("98 sites wait for the maintenance window")).to_be_visible()
        await page.get_by_role("button", name=f"Undo release {shop} of shop").click()
        await confirm(page, shop)
        await expect(page.get_by_text(f"Release {shop} is")).to_have_count(0)
        templates = chain.mic.ctx.state.document.templates
        assert ("sale" in str(templates["signs"]), "releases/1/" in str(templates["shop"])) == (True, True)

        await page.get_by_role("button", name="Undo the last release of signs").click()
        await confirm(page, "signs")
        await mic_world.until(lambda: "welcome" in str(chain.mic.ctx.state.document.templates["signs"]))
        assert person.wrong == []


async def test_the_sites_and_servers_show_the_revisions_of_all_applications(anyio_backend):
    small = functools.partial(simulated_chain.with_applications, 1)
    async with simulated_chain.running(1, small()) as chain, browser.opened(chain) as person:
        page, first = person.page, chain.mic.ctx.state.version.revision
        signs = (await chain.apply(small(banner="sale"), application="signs"))["version"][1]
        chain.report(application="signs")
        await person.login()
        await person.go("sites")
        await expect(page.locator(".tile", has_text="b001")).to_contain_text(f"r{first}, r{signs}")
        await person.go("site/b001")
        await expect(page.get_by_role("cell", name=f"r{first}, signs r{signs}").first).to_be_visible()
        assert person.wrong == []


def with_grant(**options):
    whole = yaml.safe_load(simulated_chain.with_applications(4, **options))
    whole["applications"]["signs"]["templates"]["signs"]["params"]["user"] = "signs"
    return yaml.safe_dump(whole | {"grants": {"signs": {"users": ["signs"]}}})


async def test_a_team_sees_only_the_buttons_that_work_for_its_application(anyio_backend):
    async with simulated_chain.running(4, with_grant()) as chain, browser.opened(chain) as person:
        page, request = person.page, people.CreateToken(name="signs-ci", scopes=("cfg:r", "deploy:signs"))
        token = (await chain.call(base.Verb.TOKEN_CREATE, request))["token"]
        await chain.apply(with_grant(shop="2"), application="shop", stages=("site:b001",))
        link = await page.request.post(f"{person.place}/session/link", headers={"Authorization": f"Bearer {token}"})
        await page.goto(f"{person.place}/#login={(await link.json())['code']}")
        await expect(page.get_by_role("navigation", name="Main")).to_be_visible()
        await person.go("role/signs-b001")
        await expect(page.get_by_role("button", name="Restart")).to_be_visible()
        await expect(page.get_by_role("link", name="Users")).to_have_count(0)
        await person.go("role/web-b001")
        await expect(page.get_by_text("A team can read the logs of its own application")).to_be_visible()
        await expect(page.get_by_role("button", name="Restart")).to_have_count(0)
        await person.go("secrets")
        await expect(page.get_by_label("Name")).to_have_value("signs/")

        await person.go("change")
        upload = {"name": "chain.yaml", "mimeType": "text/yaml", "buffer": with_grant(banner="sale").encode()}
        await page.get_by_label("Files to upload").set_input_files(upload)
        await page.get_by_text("Rollout options").click()
        await page.get_by_placeholder("site:west, rest").fill("site:b001")
        await page.get_by_role("button", name="Plan").click()
        await expect(page.get_by_role("button", name="Apply")).to_be_enabled()
        await expect(page.get_by_role("button", name="Prepare")).to_have_count(0)
        await page.get_by_role("button", name="Apply").click()
        await mic_world.until(lambda: len(chain.mic.ctx.state.rollouts_in_progress) == 2)

        await person.go("applications")
        await expect(page.get_by_role("button", name="Undo")).to_have_count(1)
        await page.get_by_role("button", name="Pause").click()
        await expect(page.get_by_role("button", name="Resume")).to_be_visible()


async def test_the_pages_agree_about_releases_that_wait_for_their_window(anyio_backend):
    def small(**options):
        whole = yaml.safe_load(simulated_chain.with_applications(2, **options))
        whole["sites"]["b001"]["timezone"] = whole["sites"]["b002"]["timezone"] = "Asia/Tokyo"
        return yaml.safe_dump(whole)

    async with (
        simulated_chain.running(2, small()) as chain,
        browser.opened(chain, timezone_id="America/New_York") as person,
    ):
        page = person.page
        later = dt.datetime.fromtimestamp(chain.world.clock.wall(), dt.UTC) + dt.timedelta(days=3)
        window, opening = f"{later:%a} 12:00-13:00", f"until {later:%a} 12:00 Asia/Tokyo"
        shop = (await chain.apply(small(shop="2"), application="shop", window=window))["version"][1]
        chain.report()
        await mic_world.until(lambda: chain.mic.ctx.state.version.revision == shop)
        signs = (await chain.apply(small(banner="sale"), application="signs", window=window))["version"][1]
        chain.report(application="signs")
        await mic_world.until(lambda: chain.mic.ctx.state.version.revision == signs)
        chain.report("b001", "signs")
        await person.login()
        main, heading = page.get_by_role("main"), page.locator(".heading")
        await expect(heading).to_contain_text(f"Revision {shop} (shop) runs at no site yet.")
        await expect(heading).to_contain_text(f"Revision {signs} (signs) runs at 1 of 2 sites.")
        await expect(main.locator("header", has_text=f"Rollout of revision {shop}")).to_contain_text("waiting")
        await expect(page.get_by_role("table", name="Other unfinished releases")).to_contain_text("signs")
        for address in ("applications", "sites", "site/b001"):
            await person.go(address)
            await expect(main).to_contain_text(opening)
        await person.go("applications")
        await expect(main).to_contain_text(f"Release {shop} is waiting")
        assert person.wrong == []


async def test_the_rollout_page_shows_each_rollout_and_only_the_affected_sites(anyio_backend):
    small = functools.partial(simulated_chain.with_applications, 2)
    phone = {"width": 360, "height": 800}
    async with simulated_chain.running(2, small()) as chain, browser.opened(chain, viewport=phone) as person:
        page = person.page
        later = dt.datetime.fromtimestamp(chain.world.clock.wall(), dt.UTC) + dt.timedelta(days=3)
        await chain.apply(small(banner="sale"), application="signs", stages=("site:b001", "rest"))
        shop = (await chain.apply(small(shop="2"), application="shop", window=f"{later:%a} 12:00-13:00"))["version"][1]
        chain.report()
        await mic_world.until(lambda: chain.mic.ctx.state.version.revision >= shop)

        async def report_closed_window(route):  # the simulated servers have no clocks
            view = await (await route.fetch()).json()
            await route.fulfill(json=view | {"waiting_for": "window"})

        await page.route("**/stages?*application=shop*", report_closed_window)
        await person.login()
        await person.go("rollout")
        for name, stages in (("signs", 2), ("shop", 1)):
            rollout = page.locator("section", has=page.locator("header", has_text=f"({name})"))
            await expect(rollout.locator(".stages li")).to_have_count(stages)
        sites = page.get_by_role("table", name="Progress by site").get_by_role("link")
        await expect(sites).to_have_text(["b001", "b002"])
        await expect(page.locator("#side [aria-current]")).to_be_in_viewport(ratio=1)
        await expect(page.get_by_role("button", name="Restart now")).to_be_visible()

        await page.get_by_role("button", name="Restart now").click()
        await expect(page.get_by_role("dialog")).to_contain_text("restart now")
        await confirm(page, "restart")
        await mic_world.until(lambda: any(one.ignores_window for one in chain.mic.ctx.state.rollouts_in_progress))
        assert person.wrong == []


async def test_an_older_copy_shows_the_text_that_it_would_drop_and_asks(anyio_backend):
    older = simulated_chain.with_applications(2)
    async with simulated_chain.running(2, older) as chain, browser.opened(chain) as person:
        await chain.apply(f"# The banner is agreed with marketing.\n{older}")
        await person.login()
        await person.go("change")
        page, edited = person.page, simulated_chain.with_applications(2, banner="sale")
        upload = {"name": "chain.yaml", "mimeType": "", "buffer": edited.encode()}
        await page.get_by_label("Files to upload").set_input_files(upload)
        await page.get_by_role("button", name="Plan").click()
        await expect(page.get_by_role("cell", name="# The banner is agreed with marketing.")).to_be_visible()
        await page.get_by_role("button", name="Apply").click()
        await expect(page.get_by_role("dialog")).to_contain_text("would be undone: comments")
