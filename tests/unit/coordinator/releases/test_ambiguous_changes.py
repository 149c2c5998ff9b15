"""The coordinator rejects a change that may or may not be a rename, and a copy of data that it knows to be outdated."""

import json

import pytest

from coordinator.releases.revisions import earlier_roles
from coordinator.state import keys, records
from coordinator.store import commands
from tests.support import builders, secret_world
from tiercast.api import base
from tiercast_core.document.changes import removal_guard

pytestmark = pytest.mark.anyio
DATABASE = {"type": "process", "params": {"command": ["/bin/db"], "stateful": True}}
INSTANCE = {
    "type": "process",
    "group": "db",
    "params": {"command": ["/bin/db"], "standby": ["/bin/db", "{active}"], "synced": ["true"]},
}


class Operator:
    def __init__(self, system):
        self.system, self.shop = system, DATABASE

    def source(self, sites, roles):
        """`sites` are branches from one template. `roles` maps a name to its server and its definition."""
        document = builders.written(secret_world.document(users=()))
        document["site_templates"] = {
            "branch": {"type": "communication", "domains": ["branch"], "network": "private"}
            | {"roles": {"shop": self.shop, "ic": {"type": "ic"}}}
            | {"servers": {"a": "192.168.1.11"}, "structure": {"a": ["shop", "ic"]}}
        }
        document["sites"] |= {name: {"like": "branch", **settings} for name, settings in sites.items()}
        for name, (server, definition) in roles.items():
            document["roles"][name] = definition
            document["structure"]["north"][server].append(name)
        return base.Source(files=(base.File("system.json", json.dumps(document)),))

    async def ask(self, sites=(), roles=(), **options):
        request = base.Apply(source=self.source(dict(sites), dict(roles)), **options)
        code, answer = await self.system.ask(base.Verb.APPLY, request)
        self.system.obey()
        return code, answer

    async def apply(self, *arguments, **options):
        code, answer = await self.ask(*arguments, **options)
        assert code == "", answer
        return answer

    async def rejection(self, *arguments, **options):
        code, answer = await self.ask(*arguments, **options)
        assert code == "refused", answer
        return str(answer)

    def servers(self, site):
        return list(self.system.at.ctx.state.document.structure[site])

    def identity(self, role):
        return self.system.at.ctx.state.expanded.roles[role].identity


@pytest.fixture
async def operator():
    async with secret_world.running() as system:
        yield Operator(system)


def database(**params):
    return {**DATABASE, "params": DATABASE["params"] | params}


async def test_the_summary_has_each_inferred_rename_with_the_line_that_would_state_it(operator):
    await operator.apply({"b001": {}}, {"db": ("n1", DATABASE)})
    renamed = ({"harbour": {}}, {"sales": ("n1", DATABASE)})
    _, planned = await operator.system.ask(base.Verb.PLAN, base.Plan(source=operator.source(*renamed)))
    lines = ["former: [b001]", "identity: db"]
    assert [one["line"] for one in planned["plan"]["renames"]] == lines
    text = (await operator.apply(*renamed, dry_run=True))["plan_text"]
    (summary,) = (line for line in text.splitlines() if "to start" in line)
    assert all(line in summary for line in lines)
    stated = await operator.apply({"harbour": {"former": ["b001"]}}, {"sales": ("n1", database(identity="db"))})
    assert "would state it" not in stated["plan_text"]


async def test_a_site_whose_addresses_other_sites_share_is_replaced_only_with_a_confirmation(operator):
    await operator.apply({"b000": {}, "b001": {}})
    error = await operator.rejection({"b000": {}, "b002": {}})
    assert "former: [b001]" in error
    assert "--allow-removals 1" in error
    await operator.apply({"b000": {}, "b002": {}}, allow_removals=1)
    assert (operator.servers("b002"), operator.identity("b002-shop")) == (["b002-a"], "b002-shop")


async def test_a_confirmed_removal_is_never_a_rename(operator):
    await operator.apply({"b001": {}}, {"db": ("n1", DATABASE)})
    assert "identity: db" in await operator.rejection({"b001": {}}, {"sales": ("n1", DATABASE)}, allow_removals=1)
    assert "new: true" in await operator.rejection({"b002": {}}, allow_removals=2)
    assert "new: true" in await operator.rejection({"b002": {"former": []}}, allow_removals=2)
    await operator.apply({"b002": {"new": True}}, allow_removals=2)
    assert operator.servers("b002") == ["b002-a"]
    assert "b001-a" in await operator.rejection({"b001": {}}), "the earlier file would get other machines"


async def test_a_machine_gets_the_secret_of_another_site_only_if_the_rename_is_stated(operator):
    operator.shop = database(secrets={"db": {"from": "shop/{site}"}})
    for site in ("b001", "b002"):
        await operator.system.put(site.encode(), f"shop/{site}")
    await operator.apply({"b001": {}})
    assert "shop/b002" in await operator.rejection({"b002": {}})
    await operator.apply({"b002": {"former": ["b001"]}})
    assert operator.servers("b002") == ["b001-a"]


async def test_the_earlier_file_of_a_renamed_site_gets_the_same_servers_or_is_rejected(operator):
    harbour = {"b000": {}, "harbour": {"former": ["b001"]}}
    for sites in ({"b000": {}, "b001": {}}, harbour, {"b000": {}, "port": {"former": ["harbour"]}}, harbour):
        await operator.apply(sites)
    assert operator.servers("harbour") == ["b001-a"]
    await operator.apply({"b000": {}}, allow_removals=1)
    assert "b001-{server}" in await operator.rejection(harbour)
    await operator.apply({"b000": {}, "harbour": {"names": {"server": "b001-{server}"}}})
    assert (operator.servers("harbour"), operator.identity("harbour-shop")) == (["b001-a"], "b001-shop")


@pytest.mark.parametrize(
    ("revisions", "lines"),
    [
        ([["a"], [], ["b"], ["a"]], ["identity: b", "identity: a"]),
        ([["a"], ["b"], ["a", "b"], ["a"]], ["identity: a`", "identity: a-2"]),
        ([["a", "b"], ["c"]], ["identity: a", "identity: b", "identity: c"]),
    ],
    ids=["returns or renamed", "name was reused", "two candidates"],
)
async def test_an_ambiguous_change_of_roles_is_rejected_with_the_line_for_each_reading(operator, revisions, lines):
    *earlier, last = [dict.fromkeys(names, ("n1", DATABASE)) for names in revisions]
    for roles in earlier:
        await operator.apply(roles=roles, allow_removals=removal_guard.UNGUARDED)
    error = await operator.rejection(roles=last)
    assert all(line in error for line in lines)


async def test_a_returning_role_gets_the_data_that_it_had_last(operator):
    for roles in ({"a": DATABASE}, {"b": DATABASE}, {"b": database(identity="b")}, {}, {"b": DATABASE}):
        await operator.apply(
            roles={name: ("n1", one) for name, one in roles.items()}, allow_removals=removal_guard.UNGUARDED
        )
    assert operator.identity("b") == "b"


async def test_a_standby_that_was_removed_before_the_database_does_not_return_alone(operator):
    first, second = {"db1": ("n1", INSTANCE)}, {"db2": ("n2", INSTANCE)}
    for roles in (first | second, first, {}):
        await operator.apply(roles=roles, allow_removals=removal_guard.UNGUARDED)
    assert "db1 on n1" in await operator.rejection(roles=second)
    assert "D15" not in str((await operator.apply(roles=first | second))["warnings"])


@pytest.mark.parametrize(("name", "server", "warns"), [("db1", "n1", False), ("db2", "n2", True), ("db3", "n3", True)])
async def test_a_group_that_returns_without_its_last_active_instance_gets_a_warning(operator, name, server, warns):
    for roles in ({"db1": ("n1", INSTANCE), "db2": ("n2", INSTANCE)}, {}):
        await operator.apply(roles=roles, allow_removals=removal_guard.UNGUARDED)
    holder = commands.put(keys.LAST_ACTIVE + b"group:db", records.encode(records.ActiveInstance("n1", "db1")))
    await operator.system.world.store.commit(commands.Txn((), (holder,), ()))
    answer = await operator.apply(roles={name: (server, INSTANCE)})
    assert ("db1 on n1" in str(answer["warnings"])) == warns


async def test_removed_roles_and_sites_are_recognised_after_their_revisions_are_pruned(operator, monkeypatch):
    await operator.apply({"b001": {}}, {"a": ("n1", DATABASE)})
    await operator.apply({"harbour": {}}, {"b": ("n1", DATABASE)})
    await operator.apply(allow_removals=2)
    await operator.apply(roles={"c": ("n2", DATABASE)})
    monkeypatch.setattr(earlier_roles, "SEARCHED_BYTES", 0)
    assert "b001-{server}" in await operator.rejection({"harbour": {}})
    await operator.apply(roles={"b": ("n1", DATABASE), "c": ("n2", DATABASE)})
    assert operator.identity("b") == "a"
