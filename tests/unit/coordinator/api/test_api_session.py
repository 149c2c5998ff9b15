"""Sessions of the pages: whose token counts when, and what a forged request gets."""

import json
import re

import pytest
from aiohttp import test_utils

from coordinator.api.http import pages, server, session
from tests.support import fake_mic, mic_world
from tiercast.api import base
from tiercast.common import clock
from tiercast_core.host import metrics
from tiercast_core.support import states

TOKEN = "tca_0123456789ab_" + "5" * 64
STATUS = "/api/admin/v1/cfg/status"
DRAFTS = "/api/admin/v1/cfg/revisions"


class Page:
    """A browser's requests, by hand: its cookie and the headers that it adds by itself."""

    def __init__(self, client):
        self._client = client
        self.cookie = ""

    async def ask(self, method, path, body=None, **headers):
        given = {"Sec-Fetch-Site": "same-origin", **headers}
        if self.cookie:
            given["Cookie"] = f"{session.COOKIE}={self.cookie}"
        answer = await self._client.request(method, path, json=body, headers=given)
        if session.COOKIE in answer.cookies:
            self.cookie = answer.cookies[session.COOKIE].value
        return answer


@pytest.fixture
def mic():
    return fake_mic.FakeUpstream()


@pytest.fixture
def time():
    return mic_world.Clock()


@pytest.fixture
async def client(mic, time, anyio_backend):
    app = server.application(mic, time, clock.SystemRandom(), metrics.Metrics())
    async with test_utils.TestClient(test_utils.TestServer(app), cookie_jar=None) as made:
        yield made


@pytest.fixture
def page(client):
    return Page(client)


async def logged_in(page):
    answer = await page.ask("POST", "/session", {"name": "ada", "password": "secret words"})
    assert answer.status == 204
    return (await (await page.ask("GET", "/session")).json())["forgery_token"]


@pytest.mark.anyio
async def test_a_login_keeps_its_token_where_no_script_can_read_it(page, mic):
    answer = await page.ask("POST", "/session", {"name": "ada", "password": "secret words"})
    kept = answer.cookies[session.COOKIE]
    assert (kept["httponly"], kept["secure"], kept["samesite"], kept["path"], kept["domain"]) == (
        True, True, "Strict", "/", "",
    )  # fmt: skip
    assert await answer.text() == ""
    assert mic.body() == {"name": "ada", "password": "secret words"}
    issued = mic.answers[base.Verb.LOGIN].token
    assert (await page.ask("GET", STATUS)).status == 200
    assert mic.calls[-1][1].token == issued


@pytest.mark.anyio
async def test_a_change_carries_the_word_that_other_sites_cannot_read(page, mic):
    word = await logged_in(page)
    body, total = {"files": [{"name": "a.yaml", "text": "schema: tiercast/1"}]}, len(mic.calls)
    for wrong in ({}, {session.FORGERY: "0" * 64}, {session.FORGERY: "é"}):
        assert (await page.ask("POST", DRAFTS, body, **wrong)).status == 403
    assert len(mic.calls) == total
    assert (await page.ask("POST", DRAFTS, body, **{session.FORGERY: word})).status == 201


@pytest.mark.anyio
@pytest.mark.parametrize("site", ["cross-site", "same-site"])
async def test_a_cookie_counts_for_nothing_in_requests_of_other_sites(page, mic, site):
    word = await logged_in(page)
    await page.ask("GET", STATUS, **{"Sec-Fetch-Site": site, session.FORGERY: word})
    assert mic.calls[-1][1].token == ""
    refused = await page.ask("POST", "/session", {"name": "a", "password": "b"}, **{"Sec-Fetch-Site": site})
    assert refused.status == 403


@pytest.mark.anyio
async def test_a_link_lets_in_once_and_not_after_a_minute(page, client, mic, time):
    async def link():
        answer = await client.post("/session/link", headers={"Authorization": f"Bearer {TOKEN}"})
        return (await answer.json())["code"]

    code = await link()
    assert (await page.ask("POST", "/session", {"code": code})).status == 204
    assert (await page.ask("GET", STATUS)).status == 200
    assert mic.calls[-1][1].token == TOKEN
    assert (await page.ask("POST", "/session", {"code": code})).status == 401
    old = await link()
    time.now += session.LINK_S
    assert (await page.ask("POST", "/session", {"code": old})).status == 401


@pytest.mark.anyio
async def test_a_link_is_made_for_a_token_that_mic_knows_alone(client, mic):
    mic.answers[base.Verb.WHOAMI] = base.Problem("unauthenticated", "this token is not known")
    assert (await client.post("/session/link", headers={"Authorization": f"Bearer {TOKEN}"})).status == 401


@pytest.mark.anyio
async def test_logging_out_ends_the_sessions_own_token_and_leaves_a_lent_one(page, client, mic):
    word = await logged_in(page)
    gone = await page.ask("DELETE", "/session", **{session.FORGERY: word})
    assert (gone.status, gone.cookies[session.COOKIE].value) == (204, "")
    assert mic.calls[-1][0] == base.Verb.LOGOUT
    made = await client.post("/session/link", headers={"Authorization": f"Bearer {TOKEN}"})
    await page.ask("POST", "/session", {"code": (await made.json())["code"]})
    word = (await (await page.ask("GET", "/session")).json())["forgery_token"]
    total = len(mic.calls)
    assert (await page.ask("DELETE", "/session", **{session.FORGERY: word})).status == 204
    assert len(mic.calls) == total


@pytest.mark.anyio
@pytest.mark.parametrize("code", ["no_coordinator", "unauthenticated"])
async def test_a_browser_forgets_its_token_where_mic_cannot_end_it(page, mic, code):
    word = await logged_in(page)
    mic.answers[base.Verb.LOGOUT] = base.Problem(code, "not done")
    assert (await page.ask("DELETE", "/session", **{session.FORGERY: word})).status == 204
    assert page.cookie == ""


@pytest.mark.anyio
async def test_a_page_that_is_opened_while_mic_is_away_knows_its_person(page, mic):
    await logged_in(page)
    mic.answers[base.Verb.WHOAMI] = base.Problem("no_coordinator", "no coordinator answers")
    assert (await page.ask("GET", "/session")).status == 200


@pytest.mark.anyio
@pytest.mark.parametrize(
    "body", [{"name": "ada", "secret": "hidden words"}, "hidden words", {"password": ["hidden words"]}]
)
async def test_no_answer_to_a_login_repeats_what_was_sent(page, body):
    answer = await page.ask("POST", "/session", body)
    assert answer.status == 400
    assert "hidden" not in await answer.text()


@pytest.mark.anyio
async def test_a_browser_keeps_the_files_of_the_web_ui_until_their_digest_changes(client, monkeypatch):
    index = await client.get("/", headers={"Accept": "text/html"})
    (folder,) = set(re.findall(r'"(/pages/[^"]*/)', await index.text()))
    assert index.headers["Cache-Control"] == "no-cache"
    assert "immutable" in (await client.get(f"{folder}dom.js")).headers["Cache-Control"]
    outdated = await client.get("/pages/0123456789abcdef/dom.js")
    assert (outdated.status, outdated.headers["Cache-Control"]) == (200, "no-cache")
    monkeypatch.setattr(states, "OFFLINE", ("gone",))
    changed = pages.WebUiFiles().respond(test_utils.make_mocked_request("GET", "/"), pages.INDEX)
    assert folder not in changed.text


@pytest.mark.anyio
async def test_the_main_script_of_the_web_ui_needs_no_further_request(client):
    script = await (await client.get("/pages/main.js")).text()
    assert not re.search(r"^(import|export)\b", script, re.MULTILINE)
    assert script.count('const ORDER = ["stranded", ') == 1


@pytest.mark.anyio
async def test_a_browser_gets_pages_that_run_nothing_from_elsewhere_and_a_program_gets_text(client):
    shown = await client.get("/", headers={"Accept": "text/html,*/*"})
    assert (shown.content_type, shown.headers["Content-Security-Policy"]) == ("text/html", pages.POLICY)
    again = await client.get("/", headers={"Accept": "text/html", "If-None-Match": shown.headers["ETag"]})
    assert again.status == 304
    assert (await client.get("/")).content_type == "text/plain"
    assert (await client.get("/pages/main.js")).content_type == "text/javascript"
    assert b'export const ORDER = ["stranded", ' in await (await client.get("/pages/tables.js")).read()
    for accepted, used in (
        ("gzip, br", "gzip"),
        ("identity", None),
        ("br, gzip;q=0", None),
        ("GZIP;q=0.5", "gzip"),
    ):
        answer = await client.get("/pages/main.js", headers={"Accept-Encoding": accepted})
        assert answer.headers.get("Content-Encoding") == used, accepted
    for name in ("missing.js", "..%2Fopenapi.py", "%2Fetc%2Fpasswd"):
        answer = await client.get(f"/pages/{name}")
        assert (answer.status, json.loads(await answer.text())["code"]) == (404, "not_found")


@pytest.mark.anyio
async def test_the_cookie_of_the_web_ui_is_useless_without_the_key_of_its_origin(page, mic):
    key = {session.KEY: "a" * 64}
    await page.ask("POST", "/session", {"name": "ada", "password": "secret words"}, **key)
    issued = mic.answers[base.Verb.LOGIN].token
    assert issued not in page.cookie
    for headers in ({}, {session.KEY: "b" * 64}):
        await page.ask("GET", STATUS, **headers)
        assert mic.calls[-1][1].token != issued
    assert (await page.ask("GET", STATUS, **{session.KEY: "short"})).status == 400
    word = (await (await page.ask("GET", "/session", **key)).json())["forgery_token"]
    await page.ask("DELETE", "/session", **key, **{session.FORGERY: word})
    assert (mic.calls[-1][0], mic.calls[-1][1].token) == (base.Verb.LOGOUT, issued)


@pytest.mark.anyio
@pytest.mark.parametrize("cookie", [f"own.{TOKEN}", "A", "A" * 8, "%%%"])
async def test_the_web_ui_ignores_a_cookie_that_another_port_has_set(page, mic, cookie):
    page.cookie = cookie
    await page.ask("GET", STATUS, **{session.KEY: "a" * 64})
    assert mic.calls[-1][1].token == ""
