"""The pages of a real system: opened by the link of `tiercast web`, while MIC is killed and comes back."""

import contextlib
import json
import os
import pathlib
import re
import shlex
import signal

import pytest
import yaml
from playwright.sync_api import expect, sync_playwright

from bench.demo import addresses
from tests.integration import two_site_cluster
from tests.support import browser, loaded_commands

C1 = addresses.ServerAddress("c1", "central", "127.0.33.1")
TILL = pathlib.Path(__file__).parents[3] / "examples" / "till" / "till.js"
pytestmark = pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium")


def mic_pid(running):
    status = running.run("server", "status", "--dir", str(running.directory("c1"))).out
    found = re.search(r"mic1@\S+ +running +pid (\d+)", status)
    return int(found[1]) if found else 0


def show_a_rejection_by_the_example_till(running, page):
    command = [str(browser.NODE), str(TILL), "till/"]
    till = {"type": "process", "params": {"command": command}}
    document = yaml.safe_load(running.run("show", "active", "--document").out)
    document |= {"schema": "tiercast/2", "keys": {"publish": ["till/"]}, "roles": document["roles"] | {"till": till}}
    document["structure"]["central"]["c1"].append("till")
    (running.root / "till.json").write_text(json.dumps(document))
    for key, value in (("price", "5"), ("discount", "9")):
        assert running.run("kv", "put", f"till/{key}", value).code == 0
    assert (ran := running.run("apply", "till.json", "--yes")).code == 0, ran
    rejection = page.get_by_text("till has rejected its current settings")
    expect(rejection).to_be_visible(timeout=120_000)
    page.get_by_role("link", name="Sites", exact=True).click()
    page.get_by_role("link", name="Old settings").click()
    expect(rejection).to_be_visible()


@pytest.mark.system
@pytest.mark.timeout(360)
def test_a_page_shows_a_rejection_and_an_absent_coordinator_and_then_goes_on():
    with loaded_commands.World({"c1": C1}) as running, sync_playwright() as player:
        words = ("--name", "c1", "--address", C1.address, "--site", "central", "--master-domain", "acme")
        assert running.run("server", "init", *words, "--dir", str(running.directory("c1"))).code == 0
        running.start("c1")
        two_site_cluster.until(lambda: running.run("status").code == 0, "the API answers")
        link = running.run("web", "--print").out.strip()
        opened = player.chromium.launch(executable_path=browser.CHROMIUM, args=browser.ARGUMENTS)
        page = opened.new_page(ignore_https_errors=True)  # the CA of this system is known to no browser
        page.set_default_timeout(30_000)
        expect.set_options(timeout=30_000)
        page.goto(link)
        expect(page.get_by_role("heading", level=1)).to_have_text("All servers run revision 1")
        assert "login" not in page.url
        show_a_rejection_by_the_example_till(running, page)
        page.get_by_role("link", name="Join").click()
        page.get_by_label("Name of the server").fill("n3")
        page.get_by_role("button", name="Create join token").click()
        _, *join = shlex.split(page.locator("pre").inner_text())
        assert running.run(*join, "--dir", str(running.root / "n3")).code == 0
        state = page.locator("#link")
        expect(state).to_contain_text("live")

        def says_so():  # a MIC that is back within a moment is not missed, so it is killed until it is
            if pid := mic_pid(running):
                with contextlib.suppress(ProcessLookupError):  # `status` may still name the one before
                    os.kill(pid, signal.SIGKILL)
            return re.search("no coordinator|reconnecting", state.inner_text())

        two_site_cluster.until(says_so, "the page says that the coordinator is away")
        two_site_cluster.until(lambda: running.run("status").code == 0, "the end of the pause after repeated crashes")
        expect(state).to_contain_text("live")
        page.goto(link)
        expect(page.get_by_text("this login link has expired")).to_be_visible()
        opened.close()
