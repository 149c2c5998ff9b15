"""The coordinator compiles file templates in a child process, and explains what a new version renders differently."""

import json

import msgspec
import pytest

from coordinator import limits
from coordinator.apitypes import base
from coordinator.config import model
from coordinator.host import role_types
from coordinator.mic.config import compiling
from tests.support import builders, mic_world, source_documents

pytestmark = pytest.mark.anyio


def source(file):
    plain = msgspec.json.decode(model.canonical(builders.document())) | {"schema": "tiercast/2"}
    plain["roles"]["web1"]["params"]["files"] = {"a.conf": file}
    return json.dumps(plain)


async def test_a_plan_explains_why_the_same_source_changes_a_file(monkeypatch):
    text = source({"template": "ssl {% if true %}on{% endif %}\nport 80"})
    request = base.Source(files=(base.File("system.json", text),))
    world = mic_world.World()
    served, _tree = await world.open()

    async def as_the_previous_release(_files, catalogues, *_rest):
        return compiling.judged([("system.json", source("ssl onport 80").encode())], catalogues)

    with monkeypatch.context() as patch:
        patch.setattr(compiling, "checked", as_the_previous_release)
        stored = await as_the_previous_release((), served.ctx.deps.catalogues)
        patch.setattr(
            compiling, "judged", lambda *_: msgspec.structs.replace(stored, texts={"system.json": text})
        )
        assert (await world.ask(served, base.Verb.APPLY, base.Apply(source=request)))[0] == ""
    served, _tree = await world.open()
    _, plan = await world.ask(served, base.Verb.PLAN, base.Plan(source=request))
    assert plan["verdict"] != "unchanged"
    assert [item for item in plan["findings"] if "a.conf of web1" in item["message"]]


async def test_a_template_that_needs_too_much_time_is_a_validation_error(monkeypatch):
    monkeypatch.setattr(limits, "COMPILE_CPU_S", 0)
    slow = "{% set a = 'a ' * 30000 %}{% for i in range(300) %}{{ a | title | length }}{% endfor %}"
    document = source_documents.data(source_documents.shop(files={"a": {"template": slow}}))
    result = await compiling.checked([("system.json", json.dumps(document).encode())], role_types.load)
    assert [(finding.rule, finding.path) for finding in result.findings] == [("S19", ())]
