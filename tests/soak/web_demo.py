"""Runs `tiercast demo --web` as a new user does: opens its link, looks at the pages, runs a job and presses Ctrl-C."""

import os
import pathlib
import re
import signal
import subprocess
import tempfile
from collections.abc import Iterable

from playwright.sync_api import Page, expect, sync_playwright

from bench.demo import chain, cleanup
from tests.soak import rounds
from tests.support import browser, installation

STOPS_WITHIN_S = 120.0
PAGES = {
    "overview": "5 of 6 servers are ready", "sites": "ring=pilot", "servers": "not connected",
    "roles": "offline",
    "role/shop-berlin": "Serving HTTP", "tiers": "ic-berlin", "change": "chain.yaml", "rollout": "5 of 6 ready",
    "history": "Open five branches", "keys?folder=shop/": "opening-hours", "secret/shop%2Fdatabase": "shop-berlin",
    "artifact/pictures%2F1": "1 running", "join": "Create join token", "people": "administrator", "audit": "cfg.apply",
    "jobs": "disk-use-berlin", "keys?folder=till/": "4 of 4 use the current revision",
}  # fmt: skip
"""For each page, a text that appears only if the demo has set up what the page displays."""


def _login_link(lines: Iterable[str]) -> str:
    """Read the demo's output up to its last suggestion, and return the link in it."""
    output = ""
    for line in lines:
        output += line
        if line.lstrip().startswith("curl ") and (link := re.search(r"https://\S+#login=\w+", output)):
            return link[0]
    raise AssertionError(f"the demo ended early:\n{output}")


def _visit(page: Page, link: str) -> None:
    errors: list[str] = []
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("console", lambda message: errors.append(message.text) if message.type == "error" else None)
    page.goto(link)
    expect(page.locator("#link")).to_contain_text("live")
    for address, text in PAGES.items():
        page.goto(f"{link.partition('#')[0]}#/{address}")
        expect(page.get_by_role("main")).to_contain_text(text)
    branches = len(chain.BRANCHES)
    page.get_by_role("button", name=f"Run {branches} jobs").click()
    page.get_by_role("dialog").get_by_role("textbox").fill(str(branches))
    page.keyboard.press("Enter")
    for total in (f"{branches - 1} succeeded", "1 offline"):
        expect(page.locator("header", has_text="Runs")).to_contain_text(total)
    assert not errors, errors


def play(seed: int, _base: pathlib.Path) -> rounds.Round:
    violations = []
    expect.set_options(timeout=1000 * browser.WITHIN_S)
    command = [str(installation.command()), "demo", "--web"]
    # The demo's sockets need a short path. The browser starts first, because the link expires after a minute.
    with tempfile.TemporaryDirectory() as folder, sync_playwright() as player:
        chromium = player.chromium.launch(executable_path=browser.CHROMIUM, args=browser.ARGUMENTS)
        desktop = {"DISPLAY": "", "WAYLAND_DISPLAY": "", "TERM": "", "BROWSER": ""}
        environment = {**os.environ, **desktop, "TMPDIR": folder, "PYTHONUNBUFFERED": "1"}
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as demo:
            try:
                _visit(chromium.new_page(ignore_https_errors=True), _login_link(demo.stdout or ()))
            except AssertionError as error:
                violations.append(str(error))
            finally:
                chromium.close()
                demo.send_signal(signal.SIGINT)
                demo.communicate(timeout=STOPS_WITHIN_S)
        if demo.returncode:
            violations.append(f"the demo exited with code {demo.returncode}")
        if cleanup.belonging(pathlib.Path(folder)) or any(pathlib.Path(folder).iterdir()):
            violations.append("the demo left processes or files behind")
            cleanup.sweep(pathlib.Path(folder))
    return rounds.Round(seed, 0.0, {"pages": len(PAGES)}, tuple(violations))


SUITE = rounds.Suite("`tiercast demo --web`, used in Chromium", play)
