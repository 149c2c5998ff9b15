"""Opens the web UI in Debian's Chromium, by default with a coordinator that responds from a table."""

import contextlib
import pathlib
import shutil

import anyio
import msgspec
import playwright
import pytest
from aiohttp import test_utils
from axe_playwright_python.base import AXE_SCRIPT
from playwright.async_api import async_playwright, expect

from coordinator.api.http import server
from tests.support import conditions, fake_mic
from tiercast.api import base, routes, views
from tiercast.common import clock
from tiercast_core import names
from tiercast_core.host import metrics

CHROMIUM = shutil.which("chromium-headless-shell") or shutil.which("chromium") or ""
"""The headless shell renders pages with the same engine as the whole browser, in less CPU time."""
NODE = pathlib.Path(playwright.__file__).with_name("driver") / "node"
DISABLED_FEATURES = (
    "WebUIOmniboxPopup", "WebUIOmniboxAimPopup",  # each window would render two hidden pages for its address bar
    # The option replaces Playwright's own, so the features that Playwright disables on Linux follow.
    "AimEnabled", "AvoidCorsURLLoaderRestartOnRedirect", "AvoidUnnecessaryBeforeUnloadCheckSync",
    "DestroyProfileOnBrowserClose", "HttpsFirstBalancedModeAutoEnable", "HttpsUpgrades", "LensOverlay", "MediaRouter",
    "NetworkTimeServiceQuerying", "OptimizationHints", "PaintHolding", "PreconnectToSearch",
    "SuppressFullscreenFromUnfocusedView", "ThirdPartyStoragePartitioning",
)  # fmt: skip
ARGUMENTS = ["--no-sandbox", f"--disable-features={','.join(DISABLED_FEATURES)}"]
WITHIN_S = 30.0
"""The longest wait for what a page shows or sends, on a busy machine."""
expect.set_options(timeout=1000 * WITHIN_S)
VIOLATIONS = """async () => (await axe.run({ resultTypes: ["violations"] })).violations.flatMap(
  ({ id, nodes }) => nodes.map((node) => `${id}: ${node.html}: ${node.failureSummary}`))"""


class Mic(fake_mic.FakeUpstream):
    """One that has new events only when a test gives it some."""

    def __init__(self):
        super().__init__()
        self.events = []
        shown = self.answers[base.Verb.SHOW]
        before = msgspec.structs.replace(shown.revision, version=names.Version(1, 41), state="superseded")
        self.revisions = {0: shown, 41: msgspec.structs.replace(shown, revision=before)}

    @staticmethod
    def wanted(data):
        return msgspec.json.decode(msgspec.msgpack.decode(data, type=base.Call).body)

    async def ask(self, verb, data):
        is_open = routes.BY_VERB[verb].permission is routes.Permission.ANYONE
        if not is_open and not msgspec.msgpack.decode(data, type=base.Call).token:
            return "unauthenticated", msgspec.json.encode(base.Problem("unauthenticated", "no token"))
        if verb == base.Verb.SHOW:
            self.answers[verb] = self.revisions[self.wanted(data).get("revision", 0)]
        if verb != base.Verb.EVENTS or isinstance(self.answers[verb], base.Problem):
            return await super().ask(verb, data)
        request = msgspec.json.decode(msgspec.msgpack.decode(data, type=base.Call).body, type=views.Events)
        if not request.after:
            return "", msgspec.json.encode(views.EventsView("1.0", False, (), self.answers[base.Verb.STATUS]))
        with anyio.move_on_after(request.wait_s):
            await conditions.eventually(
                lambda: self.events or isinstance(self.answers[verb], base.Problem), pause_s=0.02
            )
        events, self.events = tuple(self.events), []
        return "", msgspec.json.encode(views.EventsView(events[-1].id if events else request.after, False, events))


class Browser:
    """One person in front of one web server."""

    def __init__(self, page, place, mic):
        self.page, self.place, self.mic = page, place, mic
        self.wrong = []
        page.on("console", lambda one: self.wrong.append(one.text) if one.type in {"error", "warning"} else None)
        page.on("pageerror", lambda one: self.wrong.append(str(one)))
        page.on("dialog", lambda one: self.wrong.append(f"a dialog: {one.message}"))
        page.on(
            "request",
            lambda one: None if one.url.removeprefix("blob:").startswith(place) else self.wrong.append(one.url),
        )

    async def login(self, name="ada"):
        await self.page.goto(self.place)
        await self.page.get_by_label("Name").fill(name)
        await self.page.get_by_label("Password").fill("secret words")
        await self.page.get_by_role("button", name="Log in").click()
        await expect(self.page.get_by_role("navigation", name="Main")).to_be_visible()
        self.wrong.clear()  # the browser reports that nobody was logged in

    async def sent(self, verb):
        """The body of the first request of that verb, once the page has sent it."""
        await conditions.eventually(lambda: any(call[0] == verb for call in self.mic.calls), verb, pause_s=0.02)
        return self.mic.body([call[0] for call in self.mic.calls].index(verb))

    async def go(self, where):
        await self.page.goto(f"{self.place}/#/{where}")
        await expect(self.page.get_by_role("heading", level=1)).to_be_visible()
        await expect(self.page.get_by_text("Loading…", exact=True)).to_have_count(0)

    async def violations(self):
        """Return the accessibility rules that the current page breaks. Axe is loaded once for each document."""
        if not await self.page.evaluate("'axe' in window"):
            await self.page.evaluate(f"{AXE_SCRIPT}\n;null")
        return await self.page.evaluate(VIOLATIONS)


class Chromium:
    """A running browser. Each visit has its own web server, cookies and storage."""

    def __init__(self, process):
        self._process = process

    @contextlib.asynccontextmanager
    async def opened(self, mic, *, admin=True, **how):
        app = server.application(mic, clock.SystemClock(), clock.SystemRandom(), metrics.Metrics(), admin=admin)
        async with test_utils.TestServer(app) as served, await self._process.new_context(**how) as context:
            yield Browser(await context.new_page(), str(served.make_url("")).rstrip("/"), mic)


@contextlib.asynccontextmanager
async def launched():
    async with (
        async_playwright() as player,
        await player.chromium.launch(executable_path=CHROMIUM, args=ARGUMENTS) as process,
    ):
        yield Chromium(process)


@pytest.fixture(scope="module")
async def shared(anyio_backend):
    """One browser for all tests of a file saves a start for each test."""
    async with launched() as chromium:
        yield chromium


@contextlib.asynccontextmanager
async def opened(mic, **how):
    """Open the web UI in a browser that is started for this visit alone."""
    async with launched() as chromium, chromium.opened(mic, **how) as person:
        yield person
