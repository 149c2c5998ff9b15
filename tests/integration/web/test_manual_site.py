"""The manual builds without a broken link, and a browser can search it on a web role without another host."""

import re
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
            await page.goto(f"{person.place}/docs")
        search, results = (
            page.get_by_label("Search the manual"),
            page.locator("#mkdocs-search-results article"),
        )
        for query in ("--wait", "schema: tiercast/2", "cancel a release"):
            await search.press_sequentially(query)
            await expect(results.first).to_contain_text(query, ignore_case=True, timeout=120_000)
            await search.clear()
        await search.press_sequentially("passphrase")
        await page.locator("#mkdocs-search-results").get_by_role("link", name="Create a backup").click()
        await expect(page.get_by_role("heading", level=1)).to_have_text("Backup and recovery")
        assert person.wrong == []
        outside = await page.request.get(f"{person.place}/docs/..%2fpages/main.js")
        assert outside.status == 404


def test_no_diagram_or_numbered_step_stays_source_text(tmp_path):
    site.build(tmp_path)
    for path in tmp_path.rglob("*.html"):
        html = path.read_text()
        assert "language-mermaid" not in html, path.name
        prose = re.sub(r"<pre.*?</pre>", "", html, flags=re.DOTALL)
        assert re.findall(r"^(?:<p>)? *\d\. .*|```", prose, re.MULTILINE) == [], path.name


def test_a_broken_link_fails_the_build(tmp_path, monkeypatch):
    shutil.copytree(released_program.ROOT / "distribution", tmp_path / "distribution")
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/README.md").write_text("# Manual\n\n[A section](#that-is-missing)\n")
    for name in site._ROOT_PAGES:
        (tmp_path / name).write_text("# Page\n")
    monkeypatch.setattr(site, "__file__", str(tmp_path / "distribution/manual.py"))
    with pytest.raises(SystemExit):
        site.build(tmp_path / "site")
