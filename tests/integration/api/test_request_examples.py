"""Every example of an HTTP request in the manual is accepted by a real system."""

import json
import os
import re
import subprocess

import pytest

import tiercast.testing
from bench.demo import cluster
from tests.support import manual

pytestmark = [pytest.mark.integration, pytest.mark.system]
_CURL = re.compile(r"^```sh\n(curl[^`]*?/api/admin/v1/[^`]*)^```", re.MULTILINE | re.DOTALL)


@pytest.fixture(scope="module")
def client():
    with tiercast.testing.server() as client:
        yield client


def post(path, body):
    """Return the status and the decoded response."""
    options = f'cacert = "{os.environ["TIERCAST_CA"]}"\noauth2-bearer = "{os.environ["TIERCAST_TOKEN"]}"\n'
    url = f"{os.environ['TIERCAST_SERVER']}/api/admin/v1/{path}"
    command = ["curl", "-sS", "--config", "-", "--write-out", "\n%{http_code}", "--json", json.dumps(body), url]
    text, _, status = subprocess.check_output(command, input=options, text=True).rpartition("\n")
    return int(status), json.loads(text)


def test_the_curl_commands_of_the_manual_write_and_read_keys(client):
    pages = (path.read_text(encoding="utf-8") for path in sorted(manual.DOCS.rglob("*.md")))
    scripts = [script for page in pages for script in _CURL.findall(page)]
    assert scripts
    for script in scripts:
        done = subprocess.run(["bash", "-ec", script], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        assert '"code"' not in done.stdout
    assert client.get("app/colour").text == "blue"


def test_the_request_bodies_of_the_api_page_are_accepted(client):
    page = (manual.DOCS / "reference" / "api.md").read_text(encoding="utf-8")
    bodies = re.findall(r'`(\{".*?\})`', page)
    fields = re.findall(r'`("\w+": .*?)`', page)
    assert (len(bodies), len(fields)) == (3, 3), "send the new example below"
    document = subprocess.check_output([cluster.command(), "show", "active", "--document"], text=True)
    status, draft = post("cfg/revisions", {"files": [{"name": "system.yaml", "text": document}]})
    assert status == 201, draft
    for text in bodies:
        body = json.loads(text.replace('"TEXT"', json.dumps(document)).replace("d-7f3a", draft["draft"]))
        status, response = post("cfg/plan", body)
        assert (status, response.get("verdict")) == (200, "unchanged"), (text, response)
    for text in fields:
        path, more = ("cfg/plan", {}) if "full" in text else ("cfg/apply", {"dry_run": True})
        status, response = post(path, {"source": {"revision": 1}, **more, **json.loads(f"{{{text}}}")})
        assert status == 200, (text, response)


def test_the_plan_of_an_applications_rollback_needs_no_source(client):
    status, response = post("cfg/plan", {"source": {}, "rollback": True, "application": "shop"})
    assert (status, "shop" in response["detail"]) == (404, True), response
    assert post("cfg/plan", {"source": {}, "application": "shop"})[0] == 400
