"""The coordinator compiles file templates in a child process, and explains what a new version renders differently."""

import json
import threading

import msgspec
import pytest

from coordinator.releases.revisions import compiling
from tests.support import builders, mic_world, source_documents
from tiercast.api import base
from tiercast.common import limits
from tiercast_core.document import model, reading
from tiercast_core.document.changes import transition
from tiercast_core.host import role_types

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
        return compiling.validate_files([("system.json", source("ssl onport 80").encode())], catalogues)

    with monkeypatch.context() as patch:
        patch.setattr(compiling, "validate_with_limits", as_the_previous_release)
        stored = await as_the_previous_release((), served.ctx.deps.catalogues)
        patch.setattr(
            compiling,
            "validate_files",
            lambda *_: msgspec.structs.replace(stored, texts={"system.json": text}),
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
    result = await compiling.validate_with_limits([("system.json", json.dumps(document).encode())], role_types.load)
    assert [(finding.rule, finding.path) for finding in result.findings] == [("S19", ())]


def counted(monkeypatch, module, name):
    """Return a list that receives the thread of each call."""
    threads, real = [], getattr(module, name)
    monkeypatch.setattr(
        module, name, lambda *given, **named: threads.append(threading.get_ident()) or real(*given, **named)
    )
    return threads


async def test_an_apply_repeats_neither_the_reading_nor_the_comparison_of_its_plan(monkeypatch):
    world = mic_world.World()
    served, _tree = await world.open()
    first, second = (base.Source(files=(base.File("system.json", source(text)),)) for text in ("a", "b"))
    assert (await world.ask(served, base.Verb.APPLY, base.Apply(source=first)))[0] == ""
    readings, plans = counted(monkeypatch, reading, "check"), counted(monkeypatch, transition, "plan")
    _, plan = await world.ask(served, base.Verb.PLAN, base.Plan(source=second))
    _, applied = await world.ask(served, base.Verb.APPLY, base.Apply(source=second))
    assert (applied["digest"], applied["unchanged"]) == (plan["digest"], False)
    assert (len(readings), len(plans)) == (1, 1)
    assert threading.get_ident() not in readings  # a short source can describe a large system
    _, again = await world.ask(served, base.Verb.PLAN, base.Plan(source=second))
    assert again["verdict"] == "unchanged"


async def test_a_plan_is_computed_again_after_a_server_has_connected():
    world = mic_world.World()
    served, tree = await world.open()
    request = base.Plan(source=base.Source(files=(base.File("system.json", source("a")),)))
    _, before = await world.ask(served, base.Verb.PLAN, request)
    tree.connect(mic_world.FIRST)
    _, after = await world.ask(served, base.Verb.PLAN, request)
    assert before["plan"]["absent"] != after["plan"]["absent"]
