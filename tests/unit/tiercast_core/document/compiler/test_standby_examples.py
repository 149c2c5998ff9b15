"""The templates that the manual prints for programs with standbys compile in a `tiercast/2` document."""

import pathlib
import re

import pytest
import yaml

from nodeagent.roles import process_params
from tests.support import source_documents
from tiercast_core.document import references

PAGES = pathlib.Path(__file__).resolve().parents[5] / "docs" / "how-to"


@pytest.mark.parametrize("page", ["standbys.md", "standbys-postgresql.md"])
def test_the_documented_template_compiles_and_keeps_the_placeholders_of_the_server(page):
    block = re.search(r"```yaml\n(.*?)```", (PAGES / page).read_text(encoding="utf-8"), re.DOTALL)
    (template,) = yaml.safe_load(block[1])["templates"].values()
    roles = source_documents.roles(
        {
            "templates": {"db": template},
            "roles": {"db1": {"like": "db"}},
            "structure": {"hq": {"hq1": ["mic1", "dc1", "ws1", "ic1", "db1"]}},
        }
    )
    for name in process_params.WITH_ACTIVE:
        assert roles["db1"].params[name] == template["params"][name]


@pytest.mark.parametrize("name", process_params.WITH_ACTIVE)
def test_every_command_of_a_standby_can_refer_to_another_role(name):
    params = {name: ["tool", "{address:pg}"]}
    assert references.fill(params, {"address:pg": "10.1.1.12"}) == {name: ["tool", "10.1.1.12"]}
