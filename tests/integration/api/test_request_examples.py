"""Every example of an HTTP request in the manual is accepted by a real system."""

import json
import os
import re
import subprocess

import msgspec
import pytest

import tiercast.testing
from bench.demo import cluster
from tests.support import manual, shops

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
        status, response = post("cfg/validate", body)
        assert (status, response.get("valid")) == (200, True), (text, response)
        assert post("cfg/diff", body) == post("cfg/diff", {"new": body["source"]})
        assert post("cfg/revisions", body)[0] == (201 if "files" in text else 400)
    for text in fields:
        path, more = ("cfg/plan", {}) if "full" in text else ("cfg/apply", {"dry_run": True})
        status, response = post(path, {"source": {"revision": 1}, **more, **json.loads(f"{{{text}}}")})
        assert status == 200, (text, response)


def test_an_invalid_draft_is_saved_and_its_validation_gives_the_position_of_the_error(client):
    text = "schema: tiercast/2\nsites: {north: {servers: {n1: 127.9.0.2}, roles: {web: {like: missing}}}}\n"
    files = [{"name": "system.yaml", "text": text}]
    status, expected = post("cfg/validate", {"files": files})
    assert (status, expected["valid"], expected["findings"][0]["line"]) == (200, False, 2)
    assert post("cfg/validate", {"source": {"files": files}}) == (200, expected)
    assert post("cfg/diff", {"schema": "tiercast/2", "sites": {"north": {"servers": {"n1": "127.9.0.2"}}}})[0] == 200
    flat = msgspec.to_builtins(shops.document(80))
    flat["general"]["master_domain"] = "missing"
    draft = post("cfg/revisions", flat)[1]
    status, response = post("cfg/validate", {"source": {"draft": draft["draft"]}})
    assert (status, response["valid"], response["findings"]) == (200, False, draft["findings"])
    assert post("cfg/validate", {"source": {"draft": "d-0"}})[0] == 404
    for body in ({}, {"source": {}}, {"files": files, "source": {"revision": 1}}):
        assert post("cfg/validate", body)[0] == 400, body


def test_the_plan_of_an_applications_rollback_needs_no_source(client):
    status, response = post("cfg/plan", {"source": {}, "rollback": True, "application": "shop"})
    assert (status, "shop" in response["detail"]) == (404, True), response
    assert post("cfg/plan", {"source": {}, "application": "shop"})[0] == 400
