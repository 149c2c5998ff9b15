"""The manual builds without a broken link, and a browser can search it on a web role without another host."""

import shutil

import pytest
from playwright.async_api import expect

from coordinator.api.http import manual
from distribution import manual as site
from tests.support import browser, released_program

pytestmark = [pytest.mark.integration, pytest.mark.anyio]


@pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium")
async def test_the_web_role_serves_the_manual_with_a_working_search(tmp_path, monkeypatch):
    site.build(tmp_path)
    monkeypatch.setattr(manual, "FOLDER", tmp_path)
    async with browser.opened(browser.Mic()) as person:
        page = person.page
        page.set_default_timeout(120_000)  # the browser builds the index
        async with page.expect_console_message(lambda message: "search ready" in message.text.lower()):
            await page.goto(f"{person.place}/docs/")
        await page.get_by_label("Search the manual").press_sequentially("passphrase")
        await page.locator("#mkdocs-search-results").get_by_role("link", name="Create a backup").click()
        await expect(page.get_by_role("heading", level=1)).to_have_text("Backup and recovery")
        assert person.wrong == []
        outside = await page.request.get(f"{person.place}/docs/..%2fpages/main.js")
        assert outside.status == 404


def test_a_broken_link_fails_the_build(tmp_path, monkeypatch):
    shutil.copytree(released_program.ROOT / "distribution", tmp_path / "distribution")
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/README.md").write_text("# Manual\n\n[A section](#that-is-missing)\n")
    monkeypatch.setattr(site, "__file__", str(tmp_path / "distribution/manual.py"))
    with pytest.raises(SystemExit):
        site.build(tmp_path / "site")
