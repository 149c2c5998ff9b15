"""The page of a folder that has a schema, and the masks for passwords, in Chromium with a real coordinator."""

import json

import pytest
from playwright.async_api import expect

from coordinator.keys import delivery, publishing
from coordinator.settings import server_readers
from tests.integration.web.key_pages import HOSTILE, Keys
from tests.support import browser, simulated_chain
from tiercast.api import base, kv, people, readers, site_values
from tiercast_core.propagation.keys import reader_table

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium"),
    pytest.mark.timeout(240),  # on a busy machine, Chromium alone takes half a minute to start
]
PASSWORD = {"anyOf": [{"type": "string", "writeOnly": True}, {"type": "null"}]}
SHOP = {
    "properties": {
        "checkout": {"type": "boolean", "default": True, "description": f"Whether customers can pay {HOSTILE}"},
        "level": {"$ref": "#/$defs/Level", "default": "info"},
        "price": {"type": "integer", "description": "In cents"},
        "pin": {"type": "string"},
        "db": {"$ref": "#/$defs/Database", "default": {"port": 6432}},
    },
    "required": ["price"],
    "$defs": {
        "Level": {"type": "string", "enum": ["debug", "info", HOSTILE]},
        "Database": {"properties": {"port": {"type": "integer", "default": 5432}, "password": PASSWORD}},
    },
}
LEGACY = {
    "properties": {
        "password": PASSWORD | {"default": "hunter0"},
        "logins": {"type": "array", "items": {"properties": {"password": PASSWORD}}},
    }
}


@pytest.fixture(scope="module")
async def keys(anyio_backend):
    section = {"history": ["legacy/"], "publish": ["shop/", "till/", "legacy/part/"], "schemas": {"legacy/": LEGACY}}
    text = f"{simulated_chain.source(1)}keys: {json.dumps(section)}\n"
    async with simulated_chain.running(1, text) as chain, browser.opened(chain) as person:
        publishing.Publisher(chain.mic.ctx, None)  # no server connects to it
        await chain.call(base.Verb.PERSON_ADD, people.AddPerson(name="ci", role="operator", password="other words"))
        await chain.call(base.Verb.PERSON_ADD, people.AddPerson(name="vic", role="viewer", password="secret words"))
        request = people.CreateToken(name="ci", scopes=("schema:shop/", "schema:till/", "kv"))
        keys = Keys(chain, person, (await chain.call(base.Verb.TOKEN_CREATE, request))["token"])
        guard = kv.FolderGuard(prefix="shop/", revision=await keys.put("shop/price", "12"), count=1)
        await keys.call(
            base.Verb.KV_TXN, kv.Txn(folder=guard, schema=kv.SchemaChange(prefix="shop/", text=json.dumps(SHOP)))
        )
        await person.login()
        yield keys


@pytest.fixture(autouse=True)
def _no_wait_for_relays(monkeypatch):
    monkeypatch.setattr(delivery, "SETTLE_S", 0.0)  # the coordinator's clock stands still
    monkeypatch.setattr(server_readers, "ROUND_S", 0.0)


def cells(keys, name, table="Settings"):
    return (
        keys.page.get_by_role("table", name=table, exact=table == "Settings")
        .get_by_role("row")
        .filter(has_text=name)
        .get_by_role("cell")
    )


async def write_at_once(keys, button):
    """No server answers here, so no site could try a change."""
    await keys.page.get_by_label("Urgent").last.check()
    await keys.click(button)


async def test_a_folder_lists_its_settings_and_its_programs_as_text(keys):
    await keys.put("shop/pin", "4711")
    revision = await keys.put("shop/price", "13")
    for pid, host, fields in (
        (1, "web-1", {"revision": revision}),
        (2, "web-2", {"revision": revision}),
        (3, "web-2", {"revision": 1, "rejected": revision, "reason": HOSTILE}),
    ):
        ack = readers.Ack(prefix="shop/", id=str(pid), host=host, program="shop", pid=pid, keys=2, **fields)
        await keys.call(base.Verb.KV_ACK, ack)
    await keys.person.go("keys?folder=shop/")
    await expect(cells(keys, "checkout")).to_contain_text([HOSTILE, "boolean", "true", "Unset"])
    await expect(cells(keys, "price")).to_contain_text(["In cents", "integer", "Required", "13"])
    await expect(cells(keys, "db/port")).to_contain_text(["db/port", "integer", "6432", "Unset", "Set"])
    await expect(cells(keys, "db/password")).to_have_text(
        ["db/password", "string or null", "", "From a secret or the environment", ""]
    )
    await keys.expect("PublishedYes")
    await keys.expect(f"0 of {len(keys.chain.mic.ctx.convergence.targets)} have stored the current revision")
    await keys.expect("2 of 3 use the current revision")
    await expect(cells(keys, "pin")).to_contain_text(["Show"])
    assert "4711" not in await keys.page.content()
    await expect(keys.page.get_by_role("table").first).to_have_accessible_name("Programs that need attention")
    await expect(cells(keys, "pid 3", "need attention").last).to_have_text(f"Rejected revision {revision}: {HOSTILE}")
    await keys.page.get_by_text("2 programs with the current settings").click()
    await expect(keys.page.get_by_role("table", name="current settings").locator("td.name")).to_have_text(
        ["web-1", "web-2"]
    )
    await expect(keys.page.get_by_role("table", name="Settings", exact=True).locator("td.name code")).to_have_text(
        ["price", "pin", "checkout", "level", "db/port", "db/password"]
    )
    assert await keys.page.locator("img").count() == 0
    assert await keys.person.violations() == []
    assert keys.person.wrong == []


async def test_equal_rejections_share_a_row_to_which_their_problem_leads(keys, monkeypatch):
    monkeypatch.setattr(reader_table, "LASTING_S", 0.0)
    revision = await keys.put("shop/price", "14")
    for pid in range(1, 41):
        ack = readers.Ack(prefix="shop/", id=str(pid), host=f"web-{pid}", program="shop", keys=2, rejected=revision)
        await keys.call(base.Verb.KV_ACK, ack)
    await keys.person.go("")
    await keys.page.get_by_role("link", name="Show the folder").click()
    await expect(cells(keys, "40 programs", "need attention").first).to_contain_text("web-5 and 35 more")


async def test_a_switch_and_a_list_write_after_a_question_and_never_over_another_change(keys):
    await keys.person.go("keys?folder=shop/")
    switch, level = keys.page.get_by_role("switch", name="checkout"), keys.page.get_by_role("combobox", name="level")
    await switch.click()
    await keys.click("Cancel")
    await expect(switch).to_be_checked()
    assert await keys.get("shop/checkout") is None
    await switch.click()
    await write_at_once(keys, "Change")
    await expect(switch).not_to_be_checked()
    assert (await keys.get("shop/checkout"))["value"] == "false"
    await level.select_option(HOSTILE)
    await keys.put("shop/level", "debug")
    await write_at_once(keys, "Change")
    await keys.expect("The key has changed")
    await expect(level).to_have_value("debug")
    await level.select_option(HOSTILE)
    await write_at_once(keys, "Change")
    await expect(level).to_have_value(HOSTILE)
    assert (await keys.get("shop/level"))["value"] == HOSTILE


async def test_an_unset_setting_can_be_set_to_a_value_that_its_schema_allows(keys):
    await keys.person.go("keys?folder=shop/")
    await keys.page.get_by_role("link", name="Set /kv/shop/db/port").click()
    for value, result in (("many", "the schema rejects"), ("7000", "The key was saved")):
        await keys.page.get_by_role("textbox", name="Value").fill(value)
        await write_at_once(keys, "Save")
        await keys.expect(result)
    assert (await keys.get("shop/db/port"))["value"] == "7000"


async def test_a_password_under_the_documents_schema_is_masked_everywhere_and_can_be_replaced(keys):
    async def check_masked():
        await keys.expect("Masked")
        assert "hunter" not in await keys.page.content()

    await keys.put("legacy/logins", '[{"password": "hunter1"}]')
    for value in ("hunter2", "hunter3"):
        await keys.put("legacy/password", value)
    await keys.person.go("keys?folder=legacy/")
    await keys.page.get_by_label("Show short values").check()
    await keys.page.reload()
    await keys.expect("Only partly")
    await expect(keys.page.get_by_text("Masked")).to_have_count(2)
    await check_masked()
    await keys.person.go("key/legacy/password")
    await keys.click("Show values")
    await keys.page.get_by_role("button", name="Revert to this value").click()
    await expect(keys.page.get_by_role("dialog")).to_contain_text("Masked")
    await check_masked()
    await keys.click("Cancel")
    await keys.click("Edit")
    await expect(field := keys.page.get_by_role("textbox", name="Value")).to_have_value("")
    await field.fill("hunter4")
    await keys.put("legacy/password", "hunter5")
    await write_at_once(keys, "Save")
    await keys.expect("The key has changed")
    await write_at_once(keys, "Save")
    await check_masked()
    await keys.click("Overwrite")
    await keys.expect("The key was saved")
    assert (await keys.get("legacy/password"))["value"] == "hunter4"


async def test_a_folder_with_sections_shows_where_it_differs_and_the_values_of_one_site(keys):
    guard = kv.FolderGuard(prefix="till/", revision=await keys.put("till/tax", "21"), count=1)
    text = json.dumps({"properties": {"tax": {"type": "integer"}, "banner": {"type": "string"}}})
    sections = (site_values.NewSection(selector="site:b001", values={"banner": HOSTILE}),)
    change = site_values.SectionsChange(prefix="till/", sections=sections)
    await keys.call(
        base.Verb.KV_TXN, kv.Txn(folder=guard, schema=kv.SchemaChange(prefix="till/", text=text), sections=change)
    )
    await keys.person.go("keys?folder=till/")
    await expect(cells(keys, "banner").nth(3)).to_have_text("Set at 1 of 2 sites")
    await expect(cells(keys, "banner", "by site")).to_have_text(["banner", "Show", "site:b001", "b001"])
    await keys.page.get_by_role("combobox", name="Site").select_option("b001")
    await expect(cells(keys, "tax", "by site")).to_have_text(["tax", "21", "Base", "b001"])
    await cells(keys, "banner", "by site").get_by_role("button").click()
    await expect(cells(keys, "banner", "by site").nth(1)).to_have_text(HOSTILE)
    await keys.person.go("key/till/tax")
    await keys.expect("This is the base value")


async def test_a_site_lists_its_folders_and_programs_and_links_to_its_values(keys):
    ack = readers.Ack(prefix="till/", id="1", host="h", program="till", site="hq", postponed=HOSTILE)
    await keys.call(base.Verb.KV_ACK, ack)
    await keys.person.go("site/hq")
    await expect(keys.page.locator("h3 code")).to_have_text(["legacy/part/", "shop/", "till/"])
    await expect(cells(keys, "till", "Programs that read till/")).to_contain_text(["waiting", f"Postponed: {HOSTILE}"])
    assert await keys.person.violations() == []
    await keys.page.get_by_role("link", name="Show the site's values in till/").click()
    await expect(cells(keys, "tax", "by site")).to_have_text(["tax", "21", "Base", "hq"])


async def test_an_abort_of_a_change_that_has_just_ended_says_so(keys):
    stages = [{"selector": "1", "sites": ["b001"]}, {"selector": "rest", "sites": ["b002", "b003"]}]
    change = {"prefix": "/kv/shop/", "id": "c1", "author": "ci", "stage": 1, "stages": stages, "is_delivered": True}

    async def add_change(route):
        await route.fulfill(json={"change": change})

    await keys.page.route("**/kv/staged?*", add_change)
    try:
        change |= {"state": "running", "waits_for": "till on b001-a"}
        await keys.person.go("keys?folder=shop/")
        await keys.expect("The change by ci is on trial in stage 1 of 2It waits for till on b001-a.")
        await keys.expect("Sites1 of 3 have the new values")
        await keys.click("Abort")
        async with keys.page.expect_request("**/kv/abort") as request:
            await keys.click("Abort")
        assert (await request.value).post_data_json == {"prefix": "/kv/shop/", "id": "c1"}
        await keys.expect("The change had already ended, so nothing was aborted")
        change |= {"state": "went_back", "cause": "rejected by till on b001-a", "reason": HOSTILE, "has_problem": True}
        await keys.page.reload()
        await keys.expect(f"went back in stage 1 of 2Rejected by till on b001-a: {HOSTILE}")
    finally:
        await keys.page.unroute_all(behavior="ignoreErrors")


async def test_a_viewer_sees_the_settings_but_cannot_change_them(keys):
    await keys.page.get_by_role("button", name="Log out").click()
    await keys.person.login("vic")
    await keys.person.go("keys?folder=shop/")
    await expect(keys.page.get_by_role("switch", name="checkout")).to_be_disabled()
    await expect(keys.page.get_by_role("combobox", name="level")).to_be_disabled()
    await expect(keys.page.get_by_role("link", name="Edit")).to_have_count(0)
