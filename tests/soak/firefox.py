"""Opens every page of the web UI in Firefox, and then a second tab. It needs `firefox` and `geckodriver` in PATH.

Playwright only drives its own build of Firefox, so this suite uses the WebDriver protocol directly.
"""

import pathlib
import shutil
import subprocess
from typing import Any

import aiohttp
import anyio
from aiohttp import test_utils

from bench import ports
from coordinator.api.http import server
from tests.soak import rounds
from tests.support import simulated_chain
from tiercast.common import clock
from tiercast_core.host import metrics

WITHIN_S = 60.0
SECOND_TAB_S = 12.0  # with a stream per tab, Firefox took over 20 s
PAGES = {
    "overview": ".figures", "sites": ".tile", "site/b001": "tbody tr", "servers": "tbody tr",
    "server/b001-a": ".started",
    "roles": "tbody tr", "role/shop-b001-a": ".log .bad", "tiers": ".started", "change": ".editor",
    "rollout": ".stages",
    "history": "tbody tr", "revision/2": ".editor", "jobs": ".empty", "keys": ".empty", "secrets": ".empty",
    "artifacts": ".empty",
    "join": ".empty", "people": "tbody tr", "audit": "tbody tr",
}  # fmt: skip
"""For each page, an element that appears only after the page has loaded its data."""
LOG_IN = """const headers = {"Content-Type": "application/json", "X-Session-Key": localStorage.getItem("tiercast.session-key")};
  return fetch("/session", {method: "POST", headers,
  body: JSON.stringify({name: "ada", password: "secret words"})}).then((response) => response.status)"""  # noqa: E501 verbatim text


class Firefox:
    def __init__(self, http: aiohttp.ClientSession) -> None:
        self._http, self._session = http, "/session"

    async def post(self, path: str, **body: Any) -> Any:
        async with self._http.post(self._session + path, json=body) as response:
            assert response.ok, await response.text()
            return (await response.json())["value"]

    async def start(self) -> None:
        options = {"args": ["-headless"], "prefs": {"network.proxy.type": 0}}
        with anyio.fail_after(WITHIN_S):
            while True:
                try:
                    started = await self.post("", capabilities={"alwaysMatch": {"moz:firefoxOptions": options}})
                    break
                except aiohttp.ClientConnectorError:
                    await anyio.sleep(0.2)
        self._session += f"/{started['sessionId']}"

    async def stop(self) -> None:
        await self._http.delete(self._session)

    async def shows(self, url: str, selector: str, within_s: float = WITHIN_S) -> bool:
        with anyio.move_on_after(within_s):
            await self.post("/url", url="about:blank")
            await self.post("/url", url=url)
            while not await self.post("/elements", using="css selector", value=selector):  # noqa: ASYNC110 WebDriver has no events
                await anyio.sleep(0.1)
            return True
        return False


async def _visit(firefox: Firefox, url: str) -> list[str]:
    assert await firefox.shows(url, "form")
    assert await firefox.post("/execute/sync", script=LOG_IN, args=[]) == 204
    violations = [
        f"the page {page} did not load"
        for page, selector in PAGES.items()
        if not await firefox.shows(f"{url}#/{page}", selector)
    ]
    await firefox.post("/window", handle=(await firefox.post("/window/new", type="tab"))["handle"])
    if not await firefox.shows(url, "#link.good", SECOND_TAB_S):
        violations.append(f"a second tab did not connect within {SECOND_TAB_S:g} s")
    return violations


async def _run(driver_port: int) -> list[str]:
    async with simulated_chain.running(3) as chain:
        app = server.application(chain, clock.SystemClock(), clock.SystemRandom(), metrics.Metrics())
        async with (
            test_utils.TestServer(app) as served,
            aiohttp.ClientSession(f"http://127.0.0.1:{driver_port}") as http,
        ):
            firefox = Firefox(http)
            await firefox.start()
            try:
                return await _visit(firefox, str(served.make_url("/")))
            finally:
                await firefox.stop()


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    if not shutil.which("geckodriver"):
        return rounds.Round(seed, 0.0, {}, ("geckodriver is not in PATH",))
    port = ports.free()
    command = ["geckodriver", "--port", str(port), "--profile-root", str(base)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as driver:
        try:
            violations = anyio.run(_run, port)
        finally:
            driver.terminate()
    return rounds.Round(seed, 0.0, {"pages": len(PAGES)}, tuple(violations))


SUITE = rounds.Suite("every page of the web UI in Firefox, and a second tab", play)
