"""`tiercast bench pages`: measures the web UI of a large system in a browser.

The benchmark reports the time until the first data appears, the number of DOM elements, the bytes downloaded, the
frame rate while servers change state, the typing latency in the editor, and the time to load the UI over a slow line.
"""

import asyncio
import collections
import contextlib
import importlib.util
import shutil
import statistics
import time
from collections.abc import AsyncIterator
from typing import Any

import click

from bench import measures, showing
from bench.api import stand
from bench.propagation import cpu_load
from tiercast import errors

POLLS_PER_SECOND = 4
"""How many times per second the coordinator inspects the system's state for new events."""
FRAMES = """seconds => new Promise(done => {
  const begun = performance.now(); let frames = 0, last = begun, longest = 0;
  const next = now => {
    frames += 1; longest = Math.max(longest, now - last); last = now;
    if (now - begun < seconds * 1000) requestAnimationFrame(next);
    else done({rate: frames * 1000 / (now - begun), longest});
  };
  requestAnimationFrame(next);
})"""

FRAME = "new Promise(done => requestAnimationFrame(() => setTimeout(done)))"
KEYS = 20
LINE_MS = 80  # the round trip from a branch or a home office


@click.command()
@click.option("--servers", type=click.IntRange(10, 10_000), default=10_000, show_default=True)
@click.option("--sites", type=click.IntRange(1, 1_000), default=100, show_default=True)
@click.option(
    "--changes",
    type=click.IntRange(1, 10_000),
    default=1_000,
    show_default=True,
    help="The number of servers that change their state per second.",
)
@click.option("--runs", type=click.IntRange(1, 100), default=5, show_default=True)
@click.option("-o", "--output", type=click.Choice(("table", "json")), default="table", show_default=True)
def pages(servers: int, sites: int, changes: int, runs: int, output: str) -> None:
    """Measure the web UI of a large system in Chromium: the time until data appears, the number of DOM elements,
    the bytes downloaded, and the frame times.
    """
    _find_chromium()  # inside the coordinator's task group, the error would be reported as a bug
    watch = cpu_load.Watch()
    figures = asyncio.run(_measure(servers, min(sites, servers), changes, runs))
    case, foreign = f"{servers} servers", round(watch.foreign_excluding_children(), 3)
    if output == "json":
        rows = [
            measures.Measure(bench="pages", case=case, figure=name, value=value, foreign=foreign)
            for name, value in figures.items()
        ]
        showing.lines(None, rows)
        return
    for name, value in figures.items():
        click.echo(f"{name:<24} {value:>12,.1f}")


def _find_chromium() -> str:
    """Return the path of the installed browser. Raises `UsageError` if the browser or its driver is missing."""
    path = shutil.which("chromium") or shutil.which("chromium-headless-shell") or shutil.which("google-chrome")
    if path is None or importlib.util.find_spec("playwright") is None:
        raise errors.UsageError(
            "Chromium or the Python package playwright is not installed",
            hint="install Chromium with your package manager, and run `pip install playwright`",
        )
    return path


@contextlib.asynccontextmanager
async def _chromium() -> AsyncIterator[Any]:
    """Start the installed browser, and close it when the context exits."""
    driver = importlib.import_module("playwright.async_api")  # only this command needs it
    async with driver.async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=_find_chromium(), args=["--no-sandbox"])
        try:
            yield browser
        finally:
            await browser.close()


async def _measure(servers: int, sites: int, changes: int, runs: int) -> dict[str, float]:
    async with stand.running_mic(stand.document(sites, servers)) as system, stand.serving(system) as client:
        system.everyone(linked=True)
        async with client() as session, _chromium() as browser:
            async with session.post("/session/link") as response:
                assert response.status == 201, await response.text()
                code = (await response.json())["code"]
            base_url = str(session._base_url)  # noqa: SLF001 aiohttp has no other way to say it
            page = await (await browser.new_context()).new_page()
            received = await _record_response_sizes(page)
            await page.goto(f"{base_url}#login={code}")
            await page.get_by_role("navigation").wait_for()
            loaded = sum(received)
            first, whole = [], []
            for _ in range(runs):
                await page.goto(f"{base_url}#/history")
                await page.get_by_role("heading", name="History").wait_for()
                begun = time.perf_counter()
                await page.goto(f"{base_url}#/servers")
                await page.locator("tbody tr").first.wait_for()
                first.append((time.perf_counter() - begun) * 1000)
                await page.get_by_text(f"{servers:,} servers", exact=True).wait_for()
                whole.append((time.perf_counter() - begun) * 1000)
            elements = await page.evaluate("document.querySelectorAll('*').length")
            quiet = await page.evaluate(FRAMES, 2)
            busy = await _while_changing(system, page, changes)
            typed = await _typing(page, base_url)
            loads = await _loading(page, base_url, runs)
    return {
        "first_data_ms": statistics.median(first),
        "all_servers_ms": statistics.median(whole),
        "elements": elements,
        "pages_bytes": loaded,
        "frames_quiet": quiet["rate"],
        "frames_changing": busy["rate"],
        "longest_frame_ms": busy["longest"],
        "key_ms": typed,
    } | loads


async def _loading(page: Any, base_url: str, runs: int) -> dict[str, float]:  # noqa: ANN401 playwright is imported late
    """Measure a visit with an empty cache and a reload over a slow line, in turns, and count their requests."""
    tab = await page.context.new_page()
    protocol, requests = await page.context.new_cdp_session(tab), list[str]()
    protocol.on("Network.responseReceivedExtraInfo", requests.append)  # not sent for a file from the cache
    await protocol.send("Network.enable")
    line = {"offline": False, "latency": LINE_MS, "downloadThroughput": -1, "uploadThroughput": -1}
    await protocol.send("Network.emulateNetworkConditions", line)
    await tab.goto(f"{base_url}#/history")
    samples = collections.defaultdict[str, list[float]](list)
    for name in ("first_visit", "reload") * runs:
        if name == "first_visit":
            await protocol.send("Network.clearBrowserCache")
        requests.clear()
        begun = time.perf_counter()
        await tab.reload()
        await tab.get_by_role("heading", name="History").wait_for()
        samples[f"{name}_ms"].append((time.perf_counter() - begun) * 1000)
        samples[f"{name}_requests"].append(len(requests))
    return {name: statistics.median(values) for name, values in samples.items()}


async def _record_response_sizes(page: Any) -> list[int]:  # noqa: ANN401 playwright is imported late
    """Return a list that collects the size of each HTTP response that the page receives, including its headers."""
    received: list[int] = []
    protocol = await page.context.new_cdp_session(page)
    protocol.on("Network.loadingFinished", lambda event: received.append(int(event["encodedDataLength"])))
    await protocol.send("Network.enable")
    return received


async def _typing(page: Any, base_url: str) -> float:  # noqa: ANN401 as above
    """Measure the time from a key press in the editor until the frame that shows the character."""
    await page.goto(f"{base_url}/#/change")
    text = page.get_by_label("Text of")
    await text.click()
    times = []
    for _ in range(KEYS):
        begun = time.perf_counter()
        await page.keyboard.press("a")
        await page.evaluate(FRAME)
        times.append((time.perf_counter() - begun) * 1000)
    return statistics.median(times)


async def _while_changing(system: stand.Stand, page: Any, changes: int) -> dict[str, float]:  # noqa: ANN401 as above
    """Measure the browser's frame times while `changes` servers change their state every second."""

    async def change() -> None:
        while True:
            system.some_change(max(1, changes // POLLS_PER_SECOND))
            await asyncio.sleep(1 / POLLS_PER_SECOND)

    changing = asyncio.create_task(change())
    try:
        await asyncio.sleep(1)
        result: dict[str, float] = await page.evaluate(FRAMES, 5)
        return result
    finally:
        changing.cancel()
