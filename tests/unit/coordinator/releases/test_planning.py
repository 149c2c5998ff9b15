"""What servers may have when a change is planned: more than what they have acked last."""

import functools
from collections.abc import Callable, Coroutine
from typing import Any

import anyio
import pytest

from coordinator.mic import service
from coordinator.releases.revisions import plan
from coordinator.request import oldest_revisions
from tests.support import builders, mic_world
from tiercast.api import base
from tiercast_core import names
from tiercast_core.document import model, outline
from tiercast_core.document.changes import removal_guard
from tiercast_core.propagation.protocol import events, messages

N1 = names.ServerName("n1")
CENTRAL, NORTH = ("central", "c1"), ("north", "n1")


def world_of(test: Callable[[mic_world.World], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    """Run a coroutine test with a fresh world."""

    @functools.wraps(test)
    def run() -> None:
        anyio.run(test, mic_world.World())

    del run.__wrapped__  # pytest would take its parameter for a fixture
    return run


def system(place: tuple[str, str] | None = None, greeting: str = "") -> model.Document:
    """The plain system, with a role that keeps state at a place."""

    def change(plain: Any) -> None:
        if greeting:
            plain["roles"]["web1"]["params"]["environment"] = {"GREETING": greeting}
        if place is not None:
            site, server = place
            plain["roles"]["db"] = {"type": "process", "params": {"command": ["/bin/db"], "stateful": True}}
            plain["structure"][site][server].append("db")

    return builders.modify(change)


def without_north() -> model.Document:
    def change(plain: Any) -> None:
        for part in ("sites", "structure"):
            del plain[part]["north"]
        del plain["servers"]["n1"], plain["roles"]["web1"], plain["roles"]["icn1"]
        plain["sites"]["central"]["domains"] += ["branch"]

    return builders.modify(change)


@world_of
async def test_plan_and_apply_name_the_author_whose_change_would_be_undone(world: mic_world.World) -> None:
    served, _ = await open_mic(world)
    await world.apply(served, system())
    await world.apply(served, system(greeting="hello"), message="greet people")
    stale = builders.modify(lambda plain: plain["servers"]["c1"].update(labels={"rack": "a"}), system())
    request = base.Plan(source=base.Source(files=(mic_world.file(stale),)))
    _, planned = await world.ask(served, base.Verb.PLAN, request)
    text = "the change of revision 3 by admin (greet people) would be undone: roles.web1.params.environment"
    assert f"warning undoes: {text}" in planned["text"]
    _, answer = await world.apply(served, stale)
    assert f"undoes: {text}" in answer["warnings"]
    _, again = await world.apply(served, system(greeting="hello"))
    assert [one for one in again["warnings"] if "revision 4" in one]
    _, back = await world.ask(served, base.Verb.ROLLBACK, base.Rollback(to=2))
    assert not [one for one in back["warnings"] if one.startswith("undoes")]


@world_of
async def test_of_several_changes_of_one_place_the_newest_would_be_undone(world: mic_world.World) -> None:
    served, _ = await open_mic(world)
    await world.apply(served, system())
    for greeting in ("hello", "good day"):
        await world.apply(served, system(greeting=greeting), message=greeting)

    async def received(document: model.Document) -> list[str]:
        request = base.Plan(source=base.Source(files=(mic_world.file(document),)))
        _, planned = await world.ask(served, base.Verb.PLAN, request)
        return [line for line in planned["text"].splitlines() if "would be undone" in line]

    stale = builders.modify(lambda plain: plain["servers"]["c1"].update(labels={"rack": "a"}), system())
    (line,) = await received(stale)
    assert "the change of revision 4 by admin (good day) would be undone: roles.web1.params" in line
    assert await received(system(greeting="good night")) == [], "that is new"


@world_of
async def test_no_more_than_the_stated_number_is_removed(world: mic_world.World) -> None:
    served, _ = await open_mic(world)
    await world.apply(served, system())
    code, answer = await world.apply(served, without_north(), allow_removals=0)
    assert (code, answer["hint"]) == ("refused", "if the removals are intended, add --allow-removals 1")
    assert served.ctx.state.version.revision == 2
    assert (await world.apply(served, without_north()))[0] == "refused"
    code, answer = await world.apply(served, without_north(), allow_removals=1)
    assert code == ""
    assert "removes the site north and 1 server; to confirm, add --allow-removals 1" in answer["plan_text"]
    code, _ = await world.ask(served, base.Verb.ROLLBACK, base.Rollback(to=2, allow_removals=0))
    assert code == ""


async def open_mic(world: mic_world.World) -> tuple[service.Mic, mic_world.Tree]:
    """Its own server is there."""
    served, tree = await world.open()
    tree.connect(mic_world.FIRST)
    tree.ack(mic_world.FIRST)
    return served, tree


async def refused_by(
    world: mic_world.World, served: service.Mic, tree: mic_world.Tree, document: model.Document
) -> str:
    """The rules that forbid it; empty where it is applied, and taken by MIC's own server."""
    code, answer = await world.apply(served, document, allow_removals=removal_guard.UNGUARDED)
    if mic_world.FIRST in tree.links:
        tree.ack(mic_world.FIRST)
    return answer["detail"].partition(":")[0] if code else ""


@world_of
async def test_a_server_that_is_away_may_have_taken_every_revision_since_its_last_ack(
    world: mic_world.World,
) -> None:
    served, tree = await open_mic(world)
    server = await world.enroll(served, "n1")
    await world.apply(served, system())
    tree.connect(server)
    tree.ack(server)
    tree.leave(server)
    for document in (system(NORTH), system()):
        assert await refused_by(world, served, tree, document) == ""
    assert sorted(await plan.servers_by_revision(served.ctx)) == [2, 3, 4]
    assert await refused_by(world, served, tree, system(CENTRAL)) == "refused by D4, D10"
    tree.connect(server)
    tree.ack(server)
    assert sorted(await plan.servers_by_revision(served.ctx)) == [4]
    assert await refused_by(world, served, tree, system(CENTRAL)) == ""


@pytest.mark.parametrize("again", [False, True])
def test_a_server_that_never_reported_may_have_any_revision_since_it_was_placed(again: bool) -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            await world.apply(served, system())
            server = await world.enroll(served, "n1")
            for document in (system(NORTH), system()):
                assert await refused_by(world, served, tree, document) == ""
            await mic_world.until(
                lambda: "north" in served.ctx.state.seen and server in served.ctx.state.seen["north"].servers
            )
        if again:
            served, tree = await world.open()
        assert oldest_revisions.servers_by_oldest_revision(served.ctx)[2] == {N1}
        assert await refused_by(world, served, tree, system(CENTRAL)) == "refused by D4, D10"

    anyio.run(main)


@world_of
async def test_a_server_that_is_not_enrolled_has_no_revision_and_is_reported(world: mic_world.World) -> None:
    served, tree = await open_mic(world)
    _, response = await world.apply(served, system(NORTH), dry_run=True)
    assert "not installed yet: n1" in response["plan_text"]
    for document in (system(NORTH), system(), system(CENTRAL)):
        assert await refused_by(world, served, tree, document) == ""


@world_of
async def test_a_server_that_refuses_one_revision_after_another_has_the_last_it_accepted(
    world: mic_world.World,
) -> None:
    served, tree = await open_mic(world)
    server = await world.enroll(served, "n1")
    await world.apply(served, system(NORTH))
    tree.connect(server)
    tree.ack(server)
    for document in (system(), system(greeting="a")):
        assert await refused_by(world, served, tree, document) == ""
        tree.ack(server, messages.Level.NONE, messages.Outcome.REFUSED)
    assert oldest_revisions.servers_by_oldest_revision(served.ctx)[2] == {N1}
    assert await refused_by(world, served, tree, system(CENTRAL)) == "refused by D4, D10"


@world_of
async def test_a_server_that_released_and_was_placed_again_has_nothing_of_before(
    world: mic_world.World,
) -> None:
    async with world.running() as (served, tree):
        tree.connect(mic_world.FIRST)
        server = await world.enroll(served, "n1")
        assert await refused_by(world, served, tree, system(NORTH)) == ""
        tree.connect(server)
        tree.ack(server)
        assert await refused_by(world, served, tree, without_north()) == ""
        tree.ack(server, messages.Level.RELEASED)
        await mic_world.until(lambda: server not in served.ctx.master.convergence.targets)
        tree.leave(server)
        tree.feed(events.Tick())
        assert await refused_by(world, served, tree, system()) == ""
        assert {
            start: N1 in servers for start, servers in oldest_revisions.servers_by_oldest_revision(served.ctx).items()
        } == {4: True}
        assert await refused_by(world, served, tree, system(CENTRAL)) == ""


@world_of
async def test_of_revisions_that_differ_in_parameters_one_is_planned_against_and_kept(
    world: mic_world.World,
) -> None:
    served, tree = await open_mic(world)
    server = await world.enroll(served, "n1")
    await world.apply(served, system(NORTH))
    tree.connect(server)
    tree.ack(server)
    tree.leave(server)
    for number in range(5):
        assert await refused_by(world, served, tree, system(greeting=str(number))) == ""
    assert sorted(await plan.servers_by_revision(served.ctx)) == [2, 3, 7]
    live = await plan.live_documents(served.ctx, served.ctx.state.document)
    assert [(str(one.version), N1 in one.servers) for one in live] == [("r7", True), ("r2", True)]


def test_the_outline_of_a_document_omits_only_parameters_that_no_rule_reads() -> None:
    plain = outline.outline(system(NORTH))
    assert outline.outline(system(NORTH, "other")) == plain
    assert outline.outline(system(CENTRAL)) != plain
    changed = builders.modify(lambda document: document["roles"]["db"]["params"].update(port=1), system(NORTH))
    assert outline.outline(changed) != plain
