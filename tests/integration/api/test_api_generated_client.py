"""The OpenAPI document is valid, and a client that openapi-python-client generates from it can call the API."""

import importlib
import json
import subprocess
import sys

import openapi_spec_validator
import pytest
from aiohttp import test_utils

from coordinator.api import openapi
from coordinator.api.http import server
from tests.support import fake_mic
from tiercast.common import clock
from tiercast_core.host import metrics

pytestmark = pytest.mark.integration


@pytest.mark.system
def test_the_document_is_valid_and_its_schema_names_contain_no_module_path():
    document = openapi.document()
    openapi_spec_validator.validate(json.loads(json.dumps(document)))
    assert [name for name in document["components"]["schemas"] if not name.isalnum()] == []


@pytest.mark.anyio
@pytest.mark.system
async def test_a_generated_client_covers_every_operation_and_reads_the_status(tmp_path, monkeypatch, anyio_backend):
    generate(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    client_class = importlib.import_module("generated_client").AuthenticatedClient
    operation = importlib.import_module("generated_client.api.default.cfg_status")
    app = server.application(
        fake_mic.FakeUpstream(), clock.SystemClock(), clock.SystemRandom(), metrics.Metrics(), admin=True
    )
    async with (
        test_utils.TestServer(app) as served,
        client_class(str(served.make_url("")), token="t", httpx_args={"trust_env": False}) as client,
    ):
        status = await operation.asyncio(client=client)
    assert status.version == [1, 42]
    assert [site.site for site in status.sites] == ["north", "central", "south"]


def generate(folder):
    """The generator skips what it cannot translate with a warning, so warnings count as failures."""
    (folder / "openapi.json").write_text(json.dumps(openapi.document()))
    (folder / "config.yaml").write_text(
        "post_hooks: []\ncontent_type_overrides: {application/yaml: application/octet-stream}\n"
    )
    options = "--path openapi.json --config config.yaml --meta none --output-path generated_client"
    command = [
        sys.executable,
        "-m",
        "openapi_python_client",
        "generate",
        "--fail-on-warning",
        *options.split(),
    ]
    result = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
