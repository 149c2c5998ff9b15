"""The web UI in Debian's Chromium, with a coordinator that responds from a table.

No page contacts another host, logs an error or breaks an accessibility rule, and users' text always stays text.
"""

import re

import msgspec
import pytest
from playwright.async_api import expect

from tests.support import browser, fake_mic, fake_mic_holds, fake_mic_programs
from tiercast.api import base, jobs, machine_facts, migration, stages, views
from tiercast_core import names

HOSTILE = "<img src=x onerror=alert(1)>'\"</script>{{7*7}}\N{RIGHT-TO-LEFT OVERRIDE}"
PAGES = (
    "overview",
    "sites",
    "site/north",
    "servers",
    "roles",
    "jobs",
    "rollout",
    "secrets",
    "secret/db%2Fb001",
    "artifacts?folder=shop/",
    "artifact/shop%2F2",
    "tiers",
    f"server/{'n' * 63}",
    "role/web2",
    "logs?site=north",
    "applications",
    "history",
    "revision/41",
    "change",
    "join",
    "people",
    "keys",
    "key/app%2Fleader",
    "audit",
)
READY = """async state => {
  const { reduce } = await import("/pages/live.js");
  const { id, version, asked } = state.rollout;
  const events = [
    { kind: "server", data: { server: "n2", site: "north", before: "applying", now: "converged" } },
    { kind: "rollout", data: { rollout: id, version, now: "converged", asked, reachable: asked, ready: asked } },
  ];
  const names = one => one.rollout.blocking.map(late => late.server);
  return [names(state), ...events.map(event => names(reduce(state, event)))];
}"""
pytestmark = [
    pytest.mark.anyio,
    pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium"),
    pytest.mark.timeout(240),  # Chromium alone takes half a minute to begin where many others compute
]
chromium = browser.shared


def plain(answer):
    return msgspec.json.decode(msgspec.json.encode(answer))


def hostile(value):
    """Every text of an answer that people or programs choose, with markup in it."""
    if isinstance(value, str):
        return value
    if isinstance(value, list | tuple):
        return [hostile(one) for one in value]
    if not isinstance(value, dict):
        return value
    chosen = {
        "reason",
        "message",
        "detail",
        "author",
        "note",
        "text",
        "value",
        "by",
        "who",
        "hint",
        "description",
    }
    return {key: HOSTILE if key in chosen and isinstance(one, str) else hostile(one) for key, one in value.items()}


@pytest.mark.parametrize(("scheme", "width"), [("light", 1440), pytest.param("dark", 360, marks=pytest.mark.system)])
async def test_every_page_opens_without_an_error_and_breaks_no_rule_of_accessibility(scheme, width, chromium):
    size = {"width": width, "height": 800}
    async with chromium.opened(browser.Mic(), color_scheme=scheme, viewport=size) as person:
        await person.page.goto(person.place)
        await expect(person.page.get_by_label("Name")).to_be_visible()
        found = {"login": await person.violations()}
        await person.login()
        for where in PAGES:
            await person.go(where)
            await expect(person.page.get_by_text("could not be loaded")).to_have_count(0)
            found[where] = await person.violations()
            assert await person.page.evaluate("document.documentElement.scrollWidth") <= width, where
        assert (await person.page.locator("#top").bounding_box())["height"] < 100
        assert person.wrong == []
        assert {where: violations for where, violations in found.items() if violations} == {}
        await person.page.evaluate("document.querySelector('main').append(document.createElement('button'))")
        assert "button-name" in str(await person.violations())  # the check is able to fail


async def test_text_of_users_stays_text_on_every_page(chromium):
    mic = browser.Mic()
    binary = (base.Verb.SECRET_REVEAL, base.Verb.REVEAL_FOLDER)
    for verb, answer in mic.answers.items():
        if isinstance(answer, msgspec.Struct) and verb not in binary:
            mic.answers[verb] = msgspec.json.decode(msgspec.json.encode(hostile(plain(answer))), type=type(answer))
    mic.revisions[41] = msgspec.structs.replace(mic.revisions[41], files=(base.File(HOSTILE, HOSTILE),))
    async with chromium.opened(mic) as person:
        await person.login()
        for where in (*PAGES, "overview/%E0%A4%A"):
            await person.go(where)
            assert await person.page.locator("img:not(.cm-widgetBuffer), main script").count() == 0
        assert person.wrong == []
        await person.go("revision/41")
        await expect(person.page.get_by_text(HOSTILE).first).to_be_visible()


async def test_the_first_screen_says_who_is_not_there_yet_and_why(chromium):
    async with chromium.opened(browser.Mic()) as person:
        await person.login()
        await expect(person.page.get_by_role("heading", level=1)).to_have_text(
            "4 of 6 servers are ready with revision 42"
        )
        row = person.page.get_by_role("row").filter(has=person.page.get_by_role("link", name="n2"))
        await expect(row).to_contain_text("role web2 is not ready yet")
        link, before = row.get_by_role("link", name="n2"), await row.locator("[data-since]").inner_text()
        await link.focus()
        person.mic.events = [
            views.Event("1.1", "server", 1.0, names.Version(1, 42), site="north", server="n3", now="failed")
        ]
        await expect(person.page.get_by_text("n3 (north): failed").last).to_be_visible()
        await expect(link).to_be_focused()
        await expect(row.locator("[data-since]")).not_to_have_text(before)
        late = await person.page.evaluate(READY, plain(person.mic.answers[base.Verb.STATUS]))
        assert late == [
            ["n2"],
            [],
            [],
        ]  # as soon as an event says that n2 runs it, and not at the next poll
        await link.click()
        await expect(person.page.get_by_role("heading", level=1)).to_have_text("n2")
        await expect(person.page.get_by_text("exited with 1").first).to_be_visible()
        await person.page.get_by_text("Maintenance", exact=True).click()
        await person.page.get_by_label("Duration in hours").fill("0.5")
        await person.page.get_by_role("button", name="Start maintenance").click()
        await expect(person.page.get_by_text("n2 is in maintenance.")).to_be_visible()
        assert await person.sent(base.Verb.MAINTAIN) == {"names": ["server:n2"], "seconds": 1800}


async def test_the_heading_and_the_tiles_count_the_servers_that_wait_for_a_window_alike(chromium):
    mic = browser.Mic()
    north = base.SiteView("north", "failed", {"converged": 1, "held": 4, "failed": 1}, (), presence="online", waiting=4)
    rollout = fake_mic.rollout("running", ready=1, reachable=6)
    mic.answers[base.Verb.STATUS] = msgspec.structs.replace(fake_mic.STATUS, rollout=rollout, sites=(north,))
    async with chromium.opened(mic) as person:
        await person.login()
        await expect(person.page.get_by_role("heading", level=1)).to_have_text("5 of 6 servers are ready")
        await expect(person.page.locator(".figures strong")).to_have_text(["1", "5", "1", "0"])
        await expect(person.page.locator(".heading .state")).to_contain_text("failed")
        await expect(person.page.get_by_role("listitem").filter(has_text="c3")).to_contain_text("silent for 42 s")


async def test_a_rollout_is_shown_with_the_actions_that_its_state_allows(chromium):
    mic = browser.Mic()
    mic.answers[base.Verb.MIGRATION] = migration.MigrationView(
        "m42-aa", "running", "ada", "new network", 1_700_000_000.0, names.Version(1, 42), names.Version(1, 43),
        "", 1, 3, False, ("every server has taken the step before",), (fake_mic.AWAY,),
    )  # fmt: skip

    def rollout(**changes):
        mic.answers[base.Verb.STAGES] = msgspec.structs.replace(fake_mic_holds.STAGED, **changes)
        mic.calls.clear()

    async with chromium.opened(mic) as person:
        page = person.page
        await page.clock.install()
        await person.login()
        await expect(page.get_by_role("listitem").filter(has_text="50%")).to_contain_text("1 of 2 ready")
        mic.answers[base.Verb.STATUS] = msgspec.structs.replace(
            mic.answers[base.Verb.STATUS], holds=fake_mic_holds.HELD.holds, staged=43
        )
        await page.clock.fast_forward(60_000)  # no event announces a hold
        await page.get_by_role("button", name="End the maintenance of n7").click()
        assert await person.sent(base.Verb.END_MAINTENANCE) == {"names": ["server:n7"]}
        await person.go("rollout")
        rollout(confirmation=fake_mic_holds.UNCONFIRMED, downloads={"north": "downloading 40%"})
        await expect(page.get_by_role("row").filter(has_text="downloading 40%")).to_contain_text("north")
        assert await person.violations() == []
        await page.get_by_role("button", name="Confirm").click()
        assert await person.sent(base.Verb.CONFIRM) == {"revision": 43}
        rollout(migration=stages.Steps("m42-aa", 1, 3, False), state="stopped")
        await page.clock.fast_forward(5_000)
        await expect(page.get_by_role("heading", name="Migration: 1 of 3 steps complete")).to_be_visible()
        await expect(page.get_by_text("waits until every server has taken the step before.")).to_be_visible()
        await page.get_by_role("button", name="Retry").click()
        assert await person.sent(base.Verb.STEER) == {"action": "retry", "any_kind": True}
        rollout(state="stopped", outcome="failed", rollout="ro-7")  # active everywhere, so only an abort is left
        await page.clock.fast_forward(5_000)
        await expect(page.get_by_role("main").locator("header button")).to_have_text(["Undo"])
        await page.get_by_role("button", name="Undo").click()
        await expect(page.get_by_role("button", name="Undo the release")).to_be_disabled()
        assert person.wrong == []


@pytest.mark.system
async def test_tabs_share_one_event_stream_and_outlive_the_tab_that_holds_it(chromium):
    mic = browser.Mic()
    async with chromium.opened(mic) as person:
        streams = []
        person.page.context.on("request", lambda one: one.url.endswith("/events") and streams.append(one))
        await person.login()
        tabs = [await person.page.context.new_page() for _ in range(2)]
        for tab in tabs:
            await tab.goto(person.place)
        for tab in tabs:
            await expect(tab.locator("#link")).to_contain_text("live")
        assert len(streams) == 1
        async with person.page.context.expect_event("response", lambda one: one.url.endswith("/events")):
            await person.page.close()
        mic.events = [views.Event("1.1", "revision", 1.0, names.Version(1, 43), author="bob")]
        for tab in tabs:
            await expect(tab.get_by_text("Revision 43 was applied by bob")).to_be_visible()
        assert len(streams) == 2


async def test_a_job_is_started_after_a_confirmation_and_followed_to_its_result(chromium):
    async with chromium.opened(browser.Mic()) as person:
        await person.login()
        await person.go("jobs")
        await person.page.get_by_role("button", name="Run backup").click()
        await person.page.get_by_role("dialog").get_by_role("textbox").fill("backup")
        await person.page.keyboard.press("Enter")
        await expect(person.page.get_by_text("exit code 0")).to_be_visible()
        assert await person.sent(base.Verb.JOB_START) == {"roles": ["backup"]}
        assert await person.sent(base.Verb.JOB_RESULTS) == {"runs": {"backup": "0" * 16}}


async def test_a_job_page_shows_the_history_and_passes_parameters_and_a_server_page_shows_the_machine(
    chromium,
):
    mic, replace = browser.Mic(), msgspec.structs.replace
    job = jobs.JobRow("backup", "n1", "north", online=True, parameters={"receipt": None})
    mic.answers[base.Verb.ROLE] = replace(fake_mic_programs.DESCRIBED, role="backup", type="job", job=job, runs=())
    disk, programs = machine_facts.Disk(HOSTILE, 2**34, 2**29), {"web1": machine_facts.Usage(1.5, 2**20)}
    machine = machine_facts.Reading(0.0, HOSTILE, disks=(disk,), programs=programs, age_s=7200, clock_offset_s=-3.0)
    described = fake_mic.DESCRIBED
    mic.answers[base.Verb.DESCRIBE] = replace(described, server=replace(described.server, machine=machine))
    async with chromium.opened(mic) as person:
        page = person.page
        await person.login()
        await person.go("role/backup")
        await expect(page.get_by_text("disk full")).to_be_visible()
        await page.get_by_label("receipt").fill("4711")
        await page.get_by_role("button", name="Run", exact=True).click()
        await page.get_by_role("dialog").get_by_role("textbox").fill("backup")
        await page.keyboard.press("Enter")
        assert await person.sent(base.Verb.JOB_START) == {
            "roles": ["backup"],
            "parameters": {"receipt": "4711"},
        }
        await person.go("server/n2")
        await expect(page.get_by_text("Machine, as measured 2")).to_be_visible()
        await expect(page.get_by_text(f"free on {HOSTILE}")).to_be_visible()
        await expect(page.get_by_text("3.0 s behind the coordinator")).to_be_visible()


async def test_the_matching_jobs_run_on_many_servers_and_are_queued_for_an_offline_one(chromium):
    mic, requests = browser.Mic(), []
    rows = {
        f"backup-b{n}": jobs.JobRow(f"backup-b{n}", f"b{n}-a", f"b{n}", "@daily", online=n != 7, next_run=1.0)
        for n in range(120)
    }

    def list_jobs():
        mic.answers[base.Verb.JOBS] = jobs.JobsView((jobs.JobRow("restore", "b1-a", "b1"), *rows.values()))

    def run(role, state, output=""):
        return jobs.RunView(role, rows[role].server, rows[role].site, "0" * 16, state, output=output)

    async def ask(verb, data, before=mic.ask):
        if verb == base.Verb.JOB_START:
            requests.append(request := msgspec.convert(mic.wanted(data), jobs.StartRuns))
            runs = [run(role, "running" if rows[role].online else jobs.QUEUED) for role in request.roles]
            for queued in (one for one in runs if one.state == jobs.QUEUED):
                entry = jobs.QueuedRun(queued.id, "ada", 4e9)
                rows[queued.role] = msgspec.structs.replace(rows[queued.role], queued_until=4e9, queued=(entry,))
            list_jobs()
        elif verb == base.Verb.JOB_RESULTS:
            roles = msgspec.convert(mic.wanted(data), jobs.ReadRuns).runs
            runs = [run(role, "failed" if role == "backup-b119" else "succeeded", HOSTILE) for role in roles]
        else:
            return await before(verb, data)
        return "", msgspec.json.encode(jobs.RunsView(tuple(runs)))

    list_jobs()
    mic.ask = ask
    async with chromium.opened(mic) as person:
        page = person.page
        await person.login()
        await person.go("jobs?text=backup")
        await expect(page.locator("tr", has_text="No result yet")).to_contain_text("backup-b7")
        await page.get_by_label("If offline").select_option("Queue for 1 day")
        await page.get_by_text("Run 120 jobs").click()
        await expect(page.locator("dialog")).to_contain_text("backup on 120 servers. 1 job cannot start now")
        await page.locator("dialog input").fill("120")
        await page.keyboard.press("Enter")
        await expect(page.get_by_label("Cancel the queued runs of backup-b7")).to_be_visible()  # the list has reloaded
        await expect(page.locator("header", has_text="Runs")).to_contain_text(
            re.compile(r"118 succeeded.*1 queued.*1 failed")
        )
        await page.get_by_label("Output of backup-b119").click()
        await expect(page.locator("pre")).to_have_text(HOSTILE)
        assert [role for request in requests for role in request.roles] == list(rows)
        assert {request.when_back_s for request in requests} == {86_400}
        assert person.wrong == []


@pytest.mark.system
async def test_ten_thousand_servers_are_shown_with_few_elements_and_found_by_their_names(chromium):
    mic = browser.Mic()
    many = [
        fake_mic.server(f"s{n:05}", f"site{n // 250:02}", "failed" if n == 7777 else "converged") for n in range(10_000)
    ]

    async def ask(verb, data, before=mic.ask):
        if verb != base.Verb.SERVERS:
            return await before(verb, data)
        request = msgspec.json.decode(msgspec.msgpack.decode(data, type=base.Call).body)
        start = int(request.get("after") or 0)
        following = str(start + 1000) if start + 1000 < len(many) else ""
        return "", msgspec.json.encode(
            views.ServersView(names.Version(1, 42), tuple(many[start : start + 1000]), following)
        )

    mic.ask = ask
    async with chromium.opened(mic) as person:
        await person.login()
        await person.go("servers")
        await expect(person.page.get_by_role("status").last).to_have_text("10,000 servers")
        assert await person.page.evaluate("document.querySelectorAll('*').length") < 1000
        await expect(person.page.locator("tbody tr").first).to_contain_text("s07777")
        await person.page.get_by_role("button", name="Sort by server").click()
        await person.page.get_by_role("button", name="Next page").click()
        await expect(person.page.locator("tbody tr").first).to_contain_text("s00050")
        await person.page.get_by_role("combobox", name="View").select_option("tree")
        await person.page.get_by_role("combobox", name="State").select_option("failed")
        await expect(person.page.get_by_role("treeitem").filter(has_text="s07777")).to_be_visible()
        await person.page.get_by_role("tree").press("End")
        await person.page.get_by_role("tree").press("Enter")
        await expect(person.page).to_have_url(re.compile("#/server/s07777"))


async def test_the_tree_of_servers_unfolds_to_worker_nodes_and_their_roles(chromium):
    mic = browser.Mic()
    nodes = mic.answers[base.Verb.NODES]
    async with chromium.opened(mic) as person:
        await person.login()
        await person.go("servers?view=tree")
        rows = person.page.get_by_role("treeitem")
        mic.answers[base.Verb.NODES] = msgspec.structs.replace(nodes, nodes=nodes.nodes[2:])
        await rows.filter(has_text="n2").locator(".fold").click()
        await expect(rows.filter(has_text="web2@10.2.0.12")).to_contain_text("failed")
        role = rows.filter(has_text=re.compile("^web2$"))
        await expect(role).to_have_attribute("aria-level", "4")
        await role.click()
        await expect(person.page).to_have_url(re.compile("#/role/web2"))
        assert person.wrong == []


async def test_a_session_that_ends_leads_to_the_login(chromium):
    mic = browser.Mic()
    async with chromium.opened(mic) as person:
        await person.login()
        for verb in (base.Verb.HISTORY, base.Verb.WHOAMI, base.Verb.EVENTS):
            mic.answers[verb] = base.Problem("unauthenticated", "this token is over")
        await person.page.goto(f"{person.place}/#/history")  # the event stream may have noticed first
        await expect(person.page.get_by_role("button", name="Log in")).to_be_visible()
        await expect(person.page.get_by_text("Your session has ended")).to_be_visible()
        assert "acme" not in await person.page.content()


async def test_the_overview_of_a_limited_account_sums_up_its_sites(chromium):
    mic = browser.Mic()
    mic.answers[base.Verb.WHOAMI] = base.Who("ada", "operator", "cluster", site_limit="north")
    north = base.SiteView("north", "pending", {"converged": 1, "pending": 2}, ())
    mic.answers[base.Verb.STATUS] = msgspec.structs.replace(fake_mic.STATUS, rollout=None, sites=(north,))
    async with chromium.opened(mic) as person:
        await person.login()
        await expect(person.page.get_by_text("Converged at your sites: 1 of 3 servers.")).to_be_visible()
        await expect(person.page.get_by_role("link", name="Show what has not converged")).to_be_visible()
        assert base.Verb.HISTORY not in [call[0] for call in mic.calls], "the audit log would record a denial"


async def test_pages_that_are_opened_while_mic_is_away_show_what_was_known_and_when(chromium):
    mic = browser.Mic()
    async with chromium.opened(mic) as person:
        await person.login()
        await person.go("servers")
        await expect(person.page.get_by_role("row").filter(has_text="n2")).to_be_visible()
        good = dict(mic.answers)
        for verb in good:
            mic.answers[verb] = base.Problem("no_coordinator", "no coordinator answers")
        await person.page.reload()
        await expect(person.page.get_by_role("row").filter(has_text="n2")).to_be_visible()
        await expect(person.page.locator("#link")).to_contain_text("no coordinator, as of")
        await person.go("overview")
        await expect(person.page.get_by_text("The coordinator is unreachable")).to_be_visible()
        await person.go("people")
        await expect(person.page.get_by_text("no coordinator answers", exact=True).first).to_be_visible()
        mic.answers.update(good)
        await expect(person.page.get_by_role("heading", level=1)).to_have_text("Users")


async def test_a_web_role_without_administration_says_where_the_pages_are(chromium):
    async with chromium.opened(browser.Mic(), admin=False) as person:
        await person.page.goto(person.place)
        await expect(person.page.get_by_role("heading", level=1)).to_have_text("The web UI is not enabled here")
