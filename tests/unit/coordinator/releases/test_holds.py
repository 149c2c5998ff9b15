"""Maintenance and freezes at MIC: who counts as absent, what is refused, and that the next MIC knows it too."""

from typing import Any

import msgspec
import pytest

from coordinator.mic import service
from coordinator.state import state as mic_state
from tests.support import builders, mic_world
from tiercast.api import base, holds, views
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio
Verb = base.Verb


async def placed(world: mic_world.World, at: service.Mic, tree: mic_world.Tree) -> dict[str, names.ServerId]:
    """Two sites of one server each, both linked and ready."""
    ids = {"c1": mic_world.FIRST, "n1": await world.enroll(at, "n1")}
    code, answer = await world.apply(at, builders.document())
    assert code == "", answer
    for server in ids.values():
        tree.connect(server)
        tree.ack(server)
    return ids


async def call(world: mic_world.World, at: service.Mic, verb: Verb, what: msgspec.Struct) -> Any:
    code, answer = await world.ask(at, verb, what)
    assert code == "", answer
    return answer


def changed(port: int) -> Any:
    def change(plain: Any) -> None:
        plain["roles"]["web1"]["params"]["ready"]["tcp"] = port

    return builders.modify(change)


def described(text: str) -> Any:
    def change(plain: Any) -> None:
        plain["sites"]["central"]["description"] = text

    return builders.modify(change)


async def test_an_absent_server_is_listed_before_those_that_have_not_joined() -> None:
    def with_new_server(plain: Any) -> None:
        plain["servers"]["a1"] = {"interfaces": {"lan": "10.2.0.99"}}
        plain["structure"]["north"]["a1"] = []

    world = mic_world.World()
    at, tree = await world.open()
    at.ctx.settled = True
    tree.leave((await placed(world, at, tree))["n1"])
    code, answer = await world.apply(at, builders.modify(with_new_server))
    assert code == "", answer
    rollout = (await call(world, at, Verb.STATUS, base.Status()))["rollout"]
    assert [one["server"] for one in rollout["absent"]] == ["n1", "a1"]


async def test_a_server_in_maintenance_counts_as_absent_whatever_becomes_of_it() -> None:
    world = mic_world.World()
    at, tree = await world.open()
    at.ctx.settled = True
    ids = await placed(world, at, tree)
    await call(world, at, Verb.MAINTAIN, holds.Maintain(names=("n1",), seconds=3600.0, message="disk"))
    status = await call(world, at, Verb.STATUS, base.Status(site="north", details=True))
    assert status["sites"][0]["sync"] == "converged", "it is well until something happens to it"
    code, _answer = await world.apply(at, changed(81))
    assert code == ""
    tree.ack(mic_world.FIRST)
    tree.ack(ids["n1"], messages.Level.ACCEPTED, messages.Outcome.FAILED)
    rollout = (await call(world, at, Verb.STATUS, base.Status()))["rollout"]
    assert (rollout["state"], rollout["ready"], rollout["reachable"], rollout["asked"]) == (
        "reached",
        1,
        1,
        2,
    )
    assert [one["server"] for one in rollout["absent"]] == ["n1"]
    assert "by " in rollout["absent"][0]["reason"]
    assert rollout["absent"][0]["reason"].endswith(": disk")
    tree.leave(ids["n1"])
    assert at.ctx.master.convergence.deadline is None, "nothing turns into a loss later"
    status = await call(world, at, Verb.STATUS, base.Status(details=True))
    assert status["rollout"]["state"] == "reached"
    assert [one["server"] for one in status["holds"]] == ["n1"]


async def test_when_it_ends_the_server_is_absent_and_not_lost() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        ids = await placed(world, at, tree)
        await call(world, at, Verb.MAINTAIN, holds.Maintain(names=("site:north",), seconds=60.0))
        await world.apply(at, changed(81))
        tree.leave(ids["n1"])
        assert at.ctx.master.convergence.facts[ids["n1"]].sync is convergence.Sync.MAINTENANCE
        world.clock.now += 61.0
        await mic_world.until(lambda: not at.ctx.state.holds)
        assert at.ctx.master.convergence.facts[ids["n1"]].sync is convergence.Sync.PENDING


async def test_it_is_in_the_store_and_can_be_ended_early() -> None:
    world = mic_world.World()
    at, tree = await world.open()
    await placed(world, at, tree)
    await call(world, at, Verb.MAINTAIN, holds.Maintain(names=("n1",), seconds=3600.0))
    await call(world, at, Verb.MAINTAIN, holds.Maintain(names=("n1",), seconds=7200.0))
    await call(world, at, Verb.FREEZE, holds.Freeze(seconds=3600.0, message="Christmas"))
    again = await mic_state.load(world.store, mic_world.CLUSTER)
    assert again is not None
    assert again.holds == at.ctx.state.holds
    at, tree = await world.open()
    response = await call(world, at, Verb.HOLDS, holds.ListHolds())
    assert [(one["kind"], one["server"]) for one in response["holds"]] == [
        ("freeze", ""),
        ("maintenance", "n1"),
    ]
    assert at.ctx.master.convergence.in_maintenance
    await call(world, at, Verb.END_MAINTENANCE, holds.EndMaintenance(("n1",)))
    assert not at.ctx.master.convergence.in_maintenance
    code, answer = await world.ask(at, Verb.END_MAINTENANCE, holds.EndMaintenance(("n1",)))
    assert (code, answer["detail"]) == ("not_found", "n1 is not in maintenance")


async def test_while_everything_is_frozen_no_change_is_made() -> None:
    world = mic_world.World()
    at, tree = await world.open()
    await placed(world, at, tree)
    await call(world, at, Verb.FREEZE, holds.Freeze(seconds=3600.0, message="Christmas"))
    before = at.ctx.state.version
    for verb, request in (
        (Verb.APPLY, base.Apply(source=base.Source(files=(mic_world.file(changed(81)),)))),
        (Verb.PREPARE, base.Apply(source=base.Source(files=(mic_world.file(changed(81)),)))),
        (Verb.ROLLBACK, base.Rollback(to=1)),
    ):
        code, answer = await world.ask(at, verb, request)
        assert code == "refused"
        assert "Christmas" in answer["detail"]
        assert "tiercast thaw" in answer["hint"]
    assert at.ctx.state.version == before
    plan = await call(world, at, Verb.PLAN, base.Plan(base.Source(files=(mic_world.file(changed(81)),))))
    assert "Christmas" in plan["text"]
    code, _answer = await world.apply(at, builders.document())
    assert code == "", "what is active already is no change"
    world.clock.now += 3601.0
    code, _answer = await world.apply(at, changed(81))
    assert code == ""


async def test_a_frozen_site_is_protected_and_others_are_not() -> None:
    world = mic_world.World()
    at, tree = await world.open()
    await placed(world, at, tree)
    await call(world, at, Verb.FREEZE, holds.Freeze(site="north", seconds=3600.0, message="stocktaking"))
    code, answer = await world.apply(at, changed(81))
    assert code == "refused"
    assert answer["detail"].startswith("site north is frozen until ")
    assert answer["detail"].endswith("this would change role web1")
    assert "`tiercast thaw --site north`" in answer["hint"]
    assert "`--skip-frozen`" in answer["hint"]
    code, _answer = await world.apply(at, described("the first"))
    assert code == ""
    code, answer = await world.ask(at, Verb.THAW, holds.Thaw())
    assert (code, answer["hint"]) == (
        "not_found",
        "to end the freeze of site north, run `tiercast thaw --site north`",
    )
    await call(world, at, Verb.THAW, holds.Thaw("north"))
    code, _answer = await world.apply(at, changed(81))
    assert code == ""


async def test_a_renamed_site_keeps_its_holds_also_for_the_next_coordinator() -> None:
    def rename(plain: Any) -> None:
        for section in ("sites", "structure"):
            plain[section]["harbour"] = plain[section].pop("north")
        plain["sites"]["harbour"]["former"] = ["north"]

    world = mic_world.World()
    at, tree = await world.open()
    for server in (await placed(world, at, tree)).values():
        content = at.ctx.state.content
        ready = (
            content.version,
            content.digest,
            messages.Level.READY,
            messages.Outcome.OK,
            names.Epoch(1, 9),
        )
        tree.say(server, messages.AckState(*ready, max_protocol=messages.PROTOCOL))
    await call(world, at, Verb.FREEZE, holds.Freeze(site="north", seconds=3600.0, message="stocktaking"))
    await call(world, at, Verb.MAINTAIN, holds.Maintain(names=("north",), seconds=60.0))
    code, answer = await world.apply(at, builders.modify(rename), skip_frozen=True)
    assert code == "", answer
    stored = await mic_state.load(world.store, mic_world.CLUSTER)
    assert [(one.kind, one.site) for one in stored.holds] == [
        ("maintenance", "harbour"),
        ("freeze", "harbour"),
    ]
    target = stored.content.target.content
    assert [one.sites for one in (*target.freezes, *target.restart_policy.frozen)] == [
        ("harbour",),
        ("harbour",),
    ]


async def test_a_server_cannot_escape_a_freeze_by_moving_to_another_site() -> None:
    def with_second_server(site: str) -> Any:
        def change(plain: Any) -> None:
            plain["servers"]["n2"] = {"interfaces": {"lan": "10.2.0.12"}}
            plain["structure"]["north"]["n1"].remove("web1")
            plain["structure"][site]["n2"] = ["web1"]

        return builders.modify(change)

    world = mic_world.World()
    at, _tree = await world.open()
    code, answer = await world.apply(at, with_second_server("north"))
    assert code == "", answer
    await call(world, at, Verb.FREEZE, holds.Freeze(site="north", seconds=3600.0, message="stocktaking"))
    code, answer = await world.apply(at, with_second_server("central"), skip_frozen=True)
    assert code == "refused"
    assert answer["detail"].startswith("site north is frozen")
    assert "--skip-frozen" not in answer["hint"]


@pytest.mark.parametrize(
    ("verb", "request_", "code"),
    [
        (Verb.MAINTAIN, holds.Maintain(names=(), seconds=60.0), "usage"),
        (Verb.MAINTAIN, holds.Maintain(names=("n1",)), "usage"),
        (Verb.MAINTAIN, holds.Maintain(names=("n1",), seconds=60.0, until=9e9), "usage"),
        (Verb.MAINTAIN, holds.Maintain(names=("n1",), seconds=-60.0), "usage"),
        (Verb.MAINTAIN, holds.Maintain(names=("n1",), until=1.0), "usage"),
        (Verb.MAINTAIN, holds.Maintain(names=("n1",), seconds=1e300), "usage"),
        (Verb.MAINTAIN, holds.Maintain(names=("n1",), seconds=60.0, message="a\nb"), "usage"),
        (Verb.MAINTAIN, holds.Maintain(names=("n9",), seconds=60.0), "not_found"),
        (Verb.MAINTAIN, holds.Maintain(names=("site:n1",), seconds=60.0), "not_found"),
        (Verb.FREEZE, holds.Freeze(seconds=60.0), "usage"),
        (Verb.FREEZE, holds.Freeze(site="south", seconds=60.0, message="why"), "not_found"),
        (Verb.THAW, holds.Thaw(), "not_found"),
    ],
)
async def test_what_makes_no_sense_is_refused(verb: Verb, request_: msgspec.Struct, code: str) -> None:
    world = mic_world.World()
    at, tree = await world.open()
    await placed(world, at, tree)
    got, answer = await world.ask(at, verb, request_)
    assert got == code, answer
    assert at.ctx.state.holds == ()


async def test_maintenance_and_freezes_are_among_the_events() -> None:
    world = mic_world.World()
    at, tree = await world.open()
    await placed(world, at, tree)
    await call(world, at, Verb.PAST_EVENTS, views.PastEvents())  # reads the log
    await call(world, at, Verb.FREEZE, holds.Freeze(site="north", seconds=60.0, message="stocktaking"))
    await call(world, at, Verb.THAW, holds.Thaw(site="north"))
    await call(world, at, Verb.MAINTAIN, holds.Maintain(names=("n1", "central"), seconds=60.0))
    await call(world, at, Verb.END_MAINTENANCE, holds.EndMaintenance(names=("n1",)))

    async def received(**of: str) -> list[str]:
        found = await call(world, at, Verb.PAST_EVENTS, views.PastEvents(**of))
        return [one["reason"].partition(" until")[0] for one in found["events"] if one["kind"] == "hold"]

    frozen, n1 = ["site north frozen", "site north thawed by admin"], "maintenance of server n1"
    assert await received() == [*frozen, n1, "maintenance of site central", f"{n1} ended by admin"]
    assert await received(site="north") == [*frozen, n1, f"{n1} ended by admin"]
    assert await received(site="central") == ["maintenance of site central"]
    assert await received(server="n1") == [*frozen, n1, f"{n1} ended by admin"]
    assert await received(server="c1") == ["maintenance of site central"]
    assert (await world.ask(at, Verb.PAST_EVENTS, views.PastEvents(server="n7")))[0] == "not_found"
