"""Takes screenshots of the web UI with the simulated retail chain.

`python -m tests.support.screenshots docs/images` renews the manual's screenshots. With `--all`, the folder receives
every page in both colour schemes and at phone width, for reviewing a change to the design.
"""

import faulthandler
import pathlib
import sys

import anyio
from playwright.async_api import expect

from tests.integration.web import tills as simulated_tills
from tests.support import browser, mic_world, simulated_chain
from tiercast.api import base, kv, secrets, staged_changes

BRANCHES = 100
STEP_S = 180  # if one screenshot takes longer than this, the script prints where it is stuck and exits
MANUAL = {"overview", "sites", "role", "plan", "rollout", "change"}
VARIANTS = (("light", 1280, 800), ("dark", 1280, 800), ("light", 390, 844), ("dark", 390, 844))
PAGES = {
    "overview": "overview", "sites": "sites", "site": "site/b017", "servers": "servers", "server": "server/b017-a",
    "roles": "roles", "role": "role/shop-b017-a", "topology": "tiers", "history": "history", "revision": "revision/3",
    "keys": "keys?folder=shop/", "key": "key/shop%2Fbanner",
    "secrets": "secrets?folder=db/", "secret": "secret/db%2Fpassword",
    "artifacts": "artifacts", "jobs": "jobs", "join": "join", "users": "people", "audit": "audit",
    "applications": "applications",
}  # fmt: skip


class Camera:
    def __init__(self, person, folder, everything):
        self.person, self.folder, self.everything = person, folder, everything

    async def take(self, name, address="", part=None):
        page = self.person.page
        if not self.everything and name not in MANUAL:
            return
        print(name, flush=True)
        faulthandler.dump_traceback_later(STEP_S, exit=True)
        if address:
            await self.person.go(address)
        for scheme, width, height in VARIANTS if self.everything else VARIANTS[:1]:
            await page.emulate_media(color_scheme=scheme)
            await page.set_viewport_size({"width": width, "height": height})
            await page.mouse.move(0, 0)
            await anyio.sleep(0.3)
            if part is not None:
                await part.evaluate("element => element.scrollIntoView()")
            suffix = f"-{scheme}-{width}" if self.everything else ""
            await page.screenshot(path=self.folder / f"web-{name}{suffix}.png")
        await page.set_viewport_size({"width": VARIANTS[0][1], "height": VARIANTS[0][2]})


async def _history(chain):
    """Give the system a past, and return its current source."""
    text = simulated_chain.source(BRANCHES).replace("timeout: 30s", "timeout: 40s")
    await chain.call(base.Verb.SECRET_PUT, secrets.Put(name="db/password", value=b"an example"))
    for key in ("shop/banner", "shop/prices/eur", "shop/prices/chf"):
        await chain.call(base.Verb.KV_PUT, kv.Put(key=key, value="an example"))
    await chain.apply(text, message="Give PostgreSQL more time to stop")
    chain.report()
    return text


async def _inject_problems(chain):
    for site in ("b042", "b073"):
        chain.disconnect(site)
    chain.world.clock.now += 1500
    chain.crashing["b017-a"] = "shop-b017-a"
    chain.report()
    chain.world.clock.now += 95
    await anyio.sleep(1)


async def _change(camera, chain, text):
    page = camera.person.page
    text = text.replace('version: "1"', 'version: "2"').replace(
        "access_log off;", "access_log /dev/stdout;\n            gzip on;"
    )
    await camera.person.go("change")
    await page.get_by_label("Files to upload").set_input_files(
        {"name": "chain.yaml", "mimeType": "", "buffer": text.encode()}
    )
    await camera.take("editor")
    await page.get_by_text("Rollout options").click()
    await page.get_by_role("textbox", name="Stages").fill("2, 25%, rest")
    await page.get_by_label("Stage unit").select_option("site")
    await page.get_by_role("button", name="Plan").click()
    await expect(page.get_by_text("This change can be applied")).to_be_visible()
    await page.get_by_label("Message").fill("Shop version 2")
    await camera.take("plan", part=page.locator(".card").last)
    await page.get_by_role("button", name="Apply").click()
    await expect(page.get_by_role("heading", name="Rollout of revision")).to_be_visible()
    with anyio.fail_after(mic_world.DEADLINE_S):
        while (
            chain.mic.ctx.state.latest_rollout.record.step < 1
            or chain.mic.ctx.rollout_progress.waiting.code != "healthy_time"
        ):
            chain.world.clock.now += 8
            chain.report()
            await anyio.sleep(0.6)
    await page.reload()
    await expect(page.get_by_role("link", name="b042").first).to_be_visible()
    await camera.take("rollout")


async def _settings(folder, everything):
    """Show a change of settings on trial, during its watch, and after it has gone back."""
    async with simulated_tills.running() as tills, browser.opened(tills.chain, locale="en-GB") as person:
        camera, clock = Camera(person, folder, everything), tills.chain.world.clock

        async def write(text):
            change = staged_changes.NewChange(writes=(staged_changes.Write(key=f"{tills.folder}tax", value=text),))
            with tills.watching():
                await tills.chain.world.ask(tills.chain.mic, base.Verb.KV_STAGE, change, token=tills.token)

        async def take(name, text):
            await person.page.clock.set_system_time(clock.wall())
            for page, address in (("", f"keys?folder={tills.folder}"), ("-rollout", "rollout")):
                await person.go(address)
                await expect(person.page.get_by_role("main")).to_contain_text(text)
                await camera.take(name + page)

        await tills.open_folder(title="checkout")
        await person.login()
        tills.is_worse_at = lambda values: values["tax"] == "91"
        await write("91")
        await take("change", "went back")
        await write("21")
        await take("trial", "Trying it")
        with anyio.fail_after(mic_world.DEADLINE_S):
            while not tills.ctx.kv.owned.staged[f"/kv/{tills.folder}".encode()].is_watched:
                clock.now += 10
                await anyio.sleep(0.6)
        await take("watch", "watching")
        tills.fail_late("tax", "21")
        await take("late-failure", "during its watch")


async def main(folder, everything):
    async with simulated_chain.running(BRANCHES) as chain, browser.opened(chain, locale="en-GB") as person:
        camera, text = Camera(person, folder, everything), await _history(chain)
        await person.page.clock.set_system_time(chain.world.clock.wall())
        await person.login()
        await camera.take("overview-healthy", "overview")
        await _inject_problems(chain)
        await person.page.clock.set_system_time(chain.world.clock.wall())
        await person.page.reload()
        for name, address in PAGES.items():
            await camera.take(name, address)
        chain.crashing.clear()
        chain.report()
        await _change(camera, chain, text)
        await camera.take("overview-rollout", "overview")
        assert person.wrong == []
    await _settings(folder, everything)


if __name__ == "__main__":
    destination = pathlib.Path(sys.argv[1])
    destination.mkdir(exist_ok=True)
    faulthandler.dump_traceback_later(STEP_S, exit=True)
    anyio.run(main, destination, "--all" in sys.argv[2:])
