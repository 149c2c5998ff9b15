"""The coordinator keeps a `tiercast/2` source through unchanged applies, rollbacks, stages and migrations."""

import msgspec
import pytest

from coordinator.releases.migration import merging
from coordinator.state import migrations, records
from tests.support import builders, mic_world
from tiercast.api import base, migration, stages, views
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio

FLAT = builders.modify(lambda plain: None)


def source(address="10.2.0.11", note="", greeting="", **server):
    """The flat document as a source in which the address of n1 is a variable."""
    plain = msgspec.json.decode(model.canonical(FLAT))
    plain |= {"schema": "tiercast/2", "variables": {"n1": address}}
    plain["variables"] |= {"note": note} if note else {}
    plain["servers"]["n1"]["interfaces"]["lan"] = "{var:n1}"
    plain["servers"]["n1"] |= server
    if greeting:
        plain["roles"]["web1"]["params"]["environment"] = {"GREETING": greeting}
    return msgspec.json.format(msgspec.json.encode(plain), indent=1).decode()


def files(text):
    return base.Source(files=(base.File("system.json", text),))


class System:
    """A coordinator with two connected servers that run the flat document."""

    async def begin(self):
        self.world = mic_world.World()
        self.served, self.tree = await self.world.open()
        self.served.ctx.settled = True
        await self.world.apply(self.served, FLAT)
        self.servers = (mic_world.FIRST, await self.world.enroll(self.served, "n1"))
        for server in self.servers:
            self.tree.connect(server)
        await self.settle()
        return self

    async def ask(self, verb, request):
        code, answer = await self.world.ask(self.served, verb, request)
        assert code == "", answer
        return answer

    async def apply(self, text, **options):
        return await self.ask(base.Verb.APPLY, base.Apply(source=files(text), **options))

    async def plan(self, text):
        return await self.ask(base.Verb.PLAN, base.Plan(source=files(text)))

    async def settle(self):
        for _ in range(5):
            for server in self.servers:
                self.tree.ack(server)
            await mic_world.reconcile(self.served)

    async def text(self):
        (file,) = (await self.ask(base.Verb.SHOW, base.Show(document=True)))["files"]
        return file["text"]

    @property
    def state(self):
        return self.served.ctx.state


@pytest.mark.parametrize("options", [{}, {"stages": ("1", "rest")}])
async def test_an_equivalent_source_is_unchanged_and_is_stored_once(options):
    system = await System().begin()
    planned, digest = await system.plan(source()), system.state.content.digest
    assert (planned["verdict"], planned["findings"][0]["rule"]) == ("unchanged", "S01")
    applied = await system.apply(source(), **options)
    assert not applied["unchanged"]
    assert planned["text"].startswith(applied["plan_text"])
    assert "new source" in applied["plan_text"]
    assert (await system.text(), system.state.content.digest) == (source(), digest)
    assert (await system.apply(source()))["unchanged"]


async def test_diff_shows_and_a_rollback_restores_the_source():
    system = await System().begin()
    await system.apply(source(note="first"))
    first = system.state.version.revision
    await system.apply(source(note="second"))
    difference = await system.ask(base.Verb.DIFF, views.Diff(old=base.Source(revision=first)))
    assert not difference["same"]
    assert '+  "note": "second"' in difference["text"]
    await system.ask(base.Verb.ROLLBACK, base.Rollback(to=first))
    assert await system.text() == source(note="first")


async def test_a_flat_document_does_not_replace_the_source_silently():
    system = await System().begin()
    await system.apply(source())
    assert (await system.apply(model.canonical(FLAT).decode()))["unchanged"]
    assert await system.text() == source()
    changed = model.canonical(FLAT).decode().replace("acme.example", "acme.test")
    assert [finding["rule"] for finding in (await system.plan(changed))["findings"]] == ["S01"]


async def test_a_migration_keeps_its_source_and_a_change_made_to_it():
    system = await System().begin()
    await system.apply(source("10.2.0.99"), steps=-1)
    assert system.state.document.servers[names.ServerName("n1")].former
    assert await system.text() == source("10.2.0.99")
    of_the_step = source("10.2.0.99", greeting="hi", former={"lan": ["10.2.0.11"]})
    (finding,) = (await system.plan(of_the_step))["findings"]
    assert f"S01: {finding['message']}" in (await system.apply(of_the_step, dry_run=True))["warnings"]
    await system.apply(source("10.2.0.99", greeting="hi"))
    await system.settle()
    assert system.state.latest_rollout.in_progress is None
    assert await system.text() == source("10.2.0.99", greeting="hi")


async def test_a_cancelled_migration_returns_to_the_earlier_source():
    system = await System().begin()
    await system.apply(source())
    await system.settle()
    await system.apply(source("10.2.0.99"), steps=-1)
    await system.ask(base.Verb.MIGRATE, migration.Act(act="cancel"))
    assert await system.text() == source()
    await system.settle()
    assert system.state.latest_rollout.in_progress is None
    assert await system.text() == source()


async def migrating():
    system = await System().begin()
    await system.apply(source())
    await system.settle()
    await system.apply(source("10.2.0.99"), steps=-1)
    return system


async def test_a_cancelled_migration_keeps_the_changes_that_were_merged_into_its_source():
    system = await migrating()
    for greeting in ("hi", "hello"):
        await system.apply(source("10.2.0.99", greeting=greeting))
    latest = system.state.latest_rollout
    assert await migrations.load(system.world.store, latest.migration) == latest.documents
    await system.ask(base.Verb.MIGRATE, migration.Act(act="cancel"))
    assert await system.text() == source(greeting="hello")
    await system.settle()
    assert system.state.latest_rollout.in_progress is None
    assert await system.text() == source(greeting="hello")


async def test_an_edit_in_a_reformatted_file_is_merged_into_the_earlier_source():
    system = await migrating()
    await system.apply(msgspec.json.format(source("10.2.0.99", greeting="hi"), indent=-1))
    await system.ask(base.Verb.MIGRATE, migration.Act(act="cancel"))
    await system.settle()
    assert msgspec.json.decode(await system.text()) == msgspec.json.decode(source(greeting="hi"))


async def test_the_plan_of_a_migration_warns_that_it_undoes_a_recent_change():
    system = await System().begin()
    for text in (source(), source(greeting="hi")):
        await system.apply(text)
        await system.settle()
    assert (await system.plan(source("10.2.0.99")))["text"].count("warning undoes: ") == 1
    applied = await system.apply(source("10.2.0.99"), steps=-1)
    assert applied["migration"]
    assert [warning.partition(":")[0] for warning in applied["warnings"]].count("undoes") == 1


async def test_an_edit_that_cannot_be_merged_into_the_earlier_source_is_announced():
    system = await migrating()
    plain = msgspec.json.decode(source(greeting="hi").replace("{var:n1}", "10.2.0.99"))
    inlined = msgspec.json.encode(plain | {"variables": {}}).decode()
    (finding,) = (await system.plan(inlined))["findings"]
    assert "if the migration is aborted" in finding["message"]
    await system.apply(inlined)
    await system.ask(base.Verb.MIGRATE, migration.Act(act="cancel"))
    await system.settle()
    assert model.SOURCE_SCHEMA not in await system.text()


async def test_an_abort_separates_an_urgent_change_from_the_rollout_within_one_parameter():
    def priced(version, tax):
        plain = msgspec.json.decode(source(greeting="{var:version} {var:tax}"))
        plain["variables"] = {"version": version, **plain["variables"], "tax": tax}
        return msgspec.json.format(msgspec.json.encode(plain), indent=1).decode()

    system = await System().begin()
    await system.apply(priced("v1", "7%"))
    await system.settle()
    content = system.state.content
    ready = content.version, content.digest, messages.Level.READY, messages.Outcome.OK, names.Epoch(2, 1)
    system.tree.say(system.servers[1], messages.AckState(*ready, max_protocol=messages.PROTOCOL))
    await system.apply(priced("v2", "7%"), auto_revert=True)
    await system.apply(priced("v2", "9%"), urgent=True)
    await system.ask(base.Verb.STEER, stages.Steer(action="abort", any_kind=True))
    assert system.state.document.roles["web1"].params["environment"] == {"GREETING": "v1 9%"}
    assert await system.text() == priced("v1", "9%")


def test_source_files_are_merged_although_one_version_has_added_a_file():
    def version(folder, **texts):
        return tuple(records.Text(f"{folder}{name}.yaml", text) for name, text in texts.items())

    merged = merging.merged_files(
        version("ci/", chain="version: 2", north="tax: 19"),
        version("", chain="version: 1", north="tax: 19"),
        version("../ops/", chain="version: 2", north="tax: 7", west="tax: 19"),
    )
    assert [file.text for file in merged] == ["version: 1", "tax: 7", "tax: 19"]


async def test_an_urgent_edit_that_cannot_be_merged_into_the_active_source_is_announced():
    system = await System().begin()
    await system.apply(source(note="v1", greeting="{var:note}"))
    await system.settle()
    content = system.state.content
    ready = content.version, content.digest, messages.Level.READY, messages.Outcome.OK, names.Epoch(2, 1)
    system.tree.say(system.servers[1], messages.AckState(*ready, max_protocol=messages.PROTOCOL))
    await system.apply(source(note="v2", greeting="{var:note}"), stages=("1", "rest"))
    inlined = msgspec.json.decode(source(greeting="v2"))
    inlined["roles"]["web1"]["params"]["environment"]["TAX"] = "9%"
    applied = await system.apply(msgspec.json.encode(inlined).decode(), urgent=True)
    assert system.state.document.roles["web1"].params["environment"] == {"GREETING": "v1", "TAX": "9%"}
    assert any("will have no source files" in warning for warning in applied["warnings"])


@pytest.mark.parametrize("is_separable", [True, False])
async def test_an_abort_warns_if_it_loses_the_source(is_separable):
    system = await System().begin()
    await system.apply(source(note="v1", greeting="{var:note}"))
    await system.settle()
    content = system.state.content
    ready = content.version, content.digest, messages.Level.READY, messages.Outcome.OK, names.Epoch(2, 1)
    system.tree.say(system.servers[1], messages.AckState(*ready, max_protocol=messages.PROTOCOL))
    await system.apply(source(note="v2", greeting="{var:note}"), auto_revert=True)
    fix = msgspec.json.decode(source(note="v2", greeting="{var:note}") if is_separable else source(greeting="v2"))
    fix["roles"]["web1"]["params"]["environment"]["TAX"] = "9%"
    await system.apply(msgspec.json.encode(fix).decode(), urgent=True)
    for dry_run in (True, False):
        view = await system.ask(base.Verb.STEER, stages.Steer(action="abort", any_kind=True, dry_run=dry_run))
        assert [note["kind"] for note in view["forecast"]["notes"]].count("source") == (not is_separable)
    assert system.state.document.roles["web1"].params["environment"] == {"GREETING": "v1", "TAX": "9%"}
    assert (model.SOURCE_SCHEMA in await system.text()) == is_separable
