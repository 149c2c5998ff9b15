"""Some errors apply only to what a change adds or alters, so a system that already has the mistake stays usable."""

import contextlib

import pytest
import yaml

from coordinator.releases.revisions import document_source
from tests.support import simulated_chain
from tiercast.api import base, findings
from tiercast.common import limits
from tiercast_core.document import altered, reading
from tiercast_core.host import role_types

pytestmark = pytest.mark.anyio


def text(db="1", web="1", sites=("north",)):
    """Return a document in which the application db has a standby without `synced`."""
    programs = {"db": {"command": ["db", db], "standby": ["wait"]}, "web": {"command": ["web", web]}}
    roles = {name: {"like": name} for name in programs}
    document = {
        "schema": "tiercast/2",
        "applications": {
            name: {"templates": {name: {"type": "process", "params": params}}} for name, params in programs.items()
        },
        "site_templates": {"shop": {"roles": roles, "structure": {"a": list(roles)}}},
        "sites": {name: {"like": "shop", "servers": {"a": f"10.2.{n}.21"}} for n, name in enumerate(sites)},
    }
    return yaml.safe_dump(document)


def source(content):
    return base.Source(files=(base.File("system.yaml", content),))


@contextlib.asynccontextmanager
async def system_with_the_mistake(monkeypatch):
    async with simulated_chain.running(0) as chain:
        with monkeypatch.context() as patch:
            patch.setattr(document_source, "admit", lambda ready, _source: ready)
            for version in "01":
                await chain.apply(text(db=version), allow_removals=9, replace=True, at_once=True)
        yield chain


def severities(response):
    return [one["severity"] for one in response["findings"] if "requires `synced`" in one["message"]]


@pytest.mark.parametrize("application", ["", "web"])
async def test_an_old_mistake_does_not_block_the_change_of_another_role(monkeypatch, application):
    async with system_with_the_mistake(monkeypatch) as chain:
        request = {"source": source(text(web="2")), "application": application}
        assert severities(await chain.call(base.Verb.VALIDATE, base.Validate((), **request))) == ["warning"]
        assert severities(await chain.call(base.Verb.PLAN, base.Plan(**request))) == ["warning"]
        assert not (await chain.call(base.Verb.APPLY, base.Apply(**request, replace=True)))["unchanged"]


@pytest.mark.parametrize(
    ("content", "application"), [(text(db="2"), ""), (text(db="2"), "db"), (text(sites=("north", "south")), "")]
)
async def test_a_mistake_in_an_altered_or_added_role_is_an_error(monkeypatch, content, application):
    async with system_with_the_mistake(monkeypatch) as chain:
        draft = await chain.call(base.Verb.UPLOAD, base.Upload(files=source(content).files))
        assert (draft["valid"], severities(draft)) == (False, ["error"])
        for given in (source(content), base.Source(draft=draft["draft"])):
            for verb, kind in ((base.Verb.PLAN, base.Plan), (base.Verb.APPLY, base.Apply)):
                code, response = await chain.world.ask(chain.mic, verb, kind(source=given, application=application))
                assert (code, severities(response)) == ("invalid", ["error"])
                assert response["findings"][0]["line"] > 1


@pytest.mark.parametrize("application", ["", "db"])
async def test_a_rollback_may_restore_a_role_with_the_mistake(monkeypatch, application):
    async with system_with_the_mistake(monkeypatch) as chain:
        to = chain.mic.ctx.state.version.revision - 1
        await chain.call(base.Verb.ROLLBACK, base.Rollback(to=to, application=application, replace=True))
        assert chain.mic.ctx.state.document.templates["db"].params["command"] == ["db", "0"]


def read(content):
    return reading.check([reading.Source("system.yaml", content.encode())], role_types.load())


def test_without_a_running_system_every_such_finding_is_an_error():
    result = read(text())
    assert result.valid
    assert findings.has_errors(altered.resolve_severities(result.findings, result.document))


def test_many_old_mistakes_do_not_hide_a_new_one():
    old, new = read(text()).document, read(text(web="2")).document
    collector = findings.Findings()
    for number in range(limits.FINDINGS + 1):
        collector.error_if_changed("S18", ("templates", "db", number), "old")
    collector.error_if_changed("S18", ("templates", "web"), "new")
    resolved = altered.resolve_severities(collector.result(), new, (old,))
    assert [one.message for one in resolved if one.severity == "error"] == ["new"]
    assert len(resolved) == limits.FINDINGS


@pytest.mark.parametrize("style", ["block", "flow"])
async def test_an_empty_key_in_a_section_is_rejected(monkeypatch, style):
    section = {"web": {"templates": {"web": {"type": "process", "params": {"command": ["web", "2"], "user": "X"}}}}}
    content = yaml.safe_dump({"applications": section}, default_flow_style=style == "flow").replace("X", "")
    async with system_with_the_mistake(monkeypatch) as chain:
        request = base.Apply(source=source(content), application="web")
        code, response = await chain.world.ask(chain.mic, base.Verb.APPLY, request)
        assert code == "invalid"
        assert [one["path"][-1] for one in response["findings"] if one["severity"] == "error"] == ["user"]
