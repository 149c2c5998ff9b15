"""Prepared revisions at MIC: their number, what children are shown, what servers say, and how they end."""

import json
from typing import Any

import anyio
import msgspec
import pytest

from coordinator.mic import service
from coordinator.request import server_requests
from coordinator.state import consistency_check, keys
from tests.support import builders, mic_world
from tiercast.api import base, people, prepare
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import messages, objects

pytestmark = pytest.mark.anyio
V = base.Verb


def described(text: str) -> model.Document:
    basic = mic_world.basic()
    sites = {name: msgspec.structs.replace(site, description=text) for name, site in basic.sites.items()}
    return msgspec.structs.replace(basic, sites=sites)


async def good(world: mic_world.World, at: service.Mic, verb: base.Verb, request: msgspec.Struct) -> Any:
    code, answer = await world.ask(at, verb, request)
    assert code == "", answer
    return answer


def wanted(text: str, **rest: Any) -> base.Apply:
    return base.Apply(source=base.Source(files=(mic_world.file(described(text)),)), **rest)


def shown(at: service.Mic) -> objects.Target:
    target = at.ctx.state.content.target
    assert target is not None
    return target.content


def checked(digest: str, stage: str, *problems: tuple[str, str]) -> bytes:
    reported = [{"role": role, "code": "port", "message": message} for role, message in problems]
    return json.dumps({"revision": 2, "digest": digest, "stage": stage, "troubles": reported}).encode()


async def test_a_prepared_revision_is_shown_with_the_active_one_and_keeps_its_number() -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        response = await good(world, at, V.PREPARE, wanted("one", message="why"))
        assert (response["version"], response["unchanged"]) == ([1, 2], False)
        target = shown(at)
        assert target.version == names.Version(1, 1)
        assert target.prepared is not None
        assert (target.prepared.revision, target.prepared.digest) == (2, response["digest"])
        assert at.ctx.bodies.get(response["digest"]) is not None
        again = await good(world, at, V.PREPARE, wanted("one"))
        assert again["unchanged"]
        source = base.Source(revision=2)
        applied = await good(world, at, V.APPLY, base.Apply(source=source))
        assert applied["version"] == [1, 2]
        assert shown(at).prepared is None
        assert at.ctx.state.records[2].message == "why"


async def test_the_next_mic_finds_it_in_the_store_as_it_was() -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        response = await good(world, at, V.PREPARE, wanted("one"))
    async with world.running() as (at, _tree):
        history = await good(world, at, V.HISTORY, base.History())
        assert [one["state"] for one in history["revisions"]] == ["prepared", "active"]
        assert at.ctx.bodies.get(response["digest"]) is not None
        applied = await good(world, at, V.APPLY, wanted("one"))
        assert (applied["version"], applied["digest"]) == ([1, 2], response["digest"])


async def test_another_apply_overtakes_it_and_its_number_is_never_used() -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        response = await good(world, at, V.PREPARE, wanted("one"))
        applied = await good(world, at, V.APPLY, wanted("other"))
        assert applied["version"] == [1, 3]
        assert shown(at).prepared is None
        assert sorted(at.ctx.state.records) == [1, 2, 3]
        assert (await world.store.scan(keys.document_body_prefix(response["digest"]))).items


async def test_withdrawn_it_is_gone_and_its_number_is_never_used() -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        response = await good(world, at, V.PREPARE, wanted("one"))
        assert (await good(world, at, V.WITHDRAW, prepare.Withdraw()))["revision"] == 2
        assert shown(at).prepared is None
        code, _answer = await world.ask(at, V.WITHDRAW, prepare.Withdraw())
        assert code == "not_found"
        code, _answer = await world.ask(at, V.APPLY, base.Apply(source=base.Source(revision=2)))
        assert code == "not_found", "somebody else was still asked whether to activate it"
        again = await good(world, at, V.PREPARE, wanted("one"))
        assert (again["version"], again["digest"]) == ([1, 3], response["digest"])
        assert (await world.store.scan(keys.document_body_prefix(response["digest"]))).items != ()
        assert sorted(at.ctx.state.records) == [1, 3]
        applied = await good(world, at, V.APPLY, wanted("one"))
        assert applied["version"] == [1, 3]


async def test_the_message_given_at_the_end_stands_and_without_one_that_of_the_preparation() -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        await good(world, at, V.PREPARE, wanted("one", message="why"))
        world.clock.now += 500.0
        code, answer = await world.apply(at, described("one"), message="now")
        assert (code, answer["version"]) == ("", [1, 2])
        assert (at.ctx.state.records[2].message, at.ctx.state.records[2].issued) == (
            "now",
            world.clock.wall(),
        )
        await good(world, at, V.PREPARE, wanted("two", message="later"))
        await good(world, at, V.APPLY, wanted("two"))
        assert at.ctx.state.records[3].message == "later"
        audit = await good(world, at, V.AUDIT, people.ListAudit(limit=1))
        assert audit["entries"][0]["detail"] == "revision 3: later"


async def test_a_request_that_is_sent_again_prepares_and_withdraws_once_also_at_the_next_mic() -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        code, first = await world.ask(at, V.PREPARE, wanted("one"), request="k1")
        assert code == ""
        code, again = await world.ask(at, V.PREPARE, wanted("one"), request="k1")
        assert (code, again) == ("", first)
        code, _taken = await world.ask(at, V.WITHDRAW, prepare.Withdraw(), request="k2")
        assert code == ""
    async with world.running() as (at, _tree):
        code, again = await world.ask(at, V.WITHDRAW, prepare.Withdraw(), request="k2")
        assert (code, again) == ("", {"revision": 2})
        code, again = await world.ask(at, V.PREPARE, wanted("one"), request="k1")
        assert (code, again["version"]) == ("", [1, 2]), "answered as it was then, and not done again"
        assert shown(at).prepared is None


async def test_a_request_id_of_something_else_is_refused() -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        await world.ask(at, V.PREPARE, wanted("one"), request="k1")
        for verb, request, key in (
            (V.PREPARE, wanted("other"), "k1"),
            (V.APPLY, wanted("one"), "k1"),
            (V.WITHDRAW, prepare.Withdraw(), "k1"),
        ):
            code, problem = await world.ask(at, verb, request, request=key)
            assert (code, "was already used" in problem["detail"]) == ("reused_key", True), verb
        assert shown(at).prepared is not None
        await world.ask(at, V.APPLY, wanted("one"), request="k3")
        for verb, request in (
            (V.PREPARE, wanted("one")),
            (V.WITHDRAW, prepare.Withdraw()),
        ):
            code, problem = await world.ask(at, verb, request, request="k3")
            assert (code, "the earlier request created r2" in problem["detail"]) == ("reused_key", True), (
                verb,
                problem,
            )


async def test_it_waits_for_no_rollout_and_disturbs_none() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        tree.connect(mic_world.FIRST)
        applied = await good(world, at, V.APPLY, wanted("one"))
        begun = await good(world, at, V.ROLLOUT, base.WaitRollout(rollout=applied["rollout"]))
        assert begun["state"] == "running"
        response = await good(world, at, V.PREPARE, wanted("two"))
        after = await good(world, at, V.ROLLOUT, base.WaitRollout(rollout=applied["rollout"]))
        assert (after["state"], after["asked"], after["reachable"]) == ("running", 1, 1)
        tree.ack(mic_world.FIRST)
        after = await good(world, at, V.ROLLOUT, base.WaitRollout(rollout=applied["rollout"]))
        assert after["state"] == "converged"
        assert shown(at).prepared is not None
        activated = await good(world, at, V.APPLY, base.Apply(source=base.Source(revision=3)))
        assert activated["version"] == response["version"] == [1, 3]
        code, _answer = await world.ask(at, V.WITHDRAW, prepare.Withdraw(3))
        assert code == "not_found", "it runs, and nothing is prepared any more"


async def test_the_active_document_and_a_rehearsal_prepare_nothing() -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        source = base.Source(files=(mic_world.file(mic_world.basic()),))
        assert (await good(world, at, V.PREPARE, base.Apply(source=source)))["unchanged"]
        assert (await good(world, at, V.PREPARE, wanted("one", dry_run=True)))["plan_text"]
        assert shown(at).prepared is None
        code, _answer = await world.ask(at, V.PREPARED, prepare.Look())
        assert code == "not_found"


async def test_a_stale_base_is_refused() -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        code, _answer = await world.ask(at, V.PREPARE, wanted("one", if_revision=7))
        assert code == "conflict"
        await good(world, at, V.PREPARE, wanted("one"))
        code, _answer = await world.ask(at, V.PREPARE, wanted("one", if_revision=7))
        assert code == "conflict", "also where that document is prepared already"


async def test_check_results_are_listed_worst_first_and_offline_servers_by_name() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        response = await good(world, at, V.PREPARE, wanted("one"))
        view = await good(world, at, V.PREPARED, prepare.Look())
        assert [(one["server"], one["state"]) for one in view["servers"]] == [("c1", "absent")]
        tree.connect(mic_world.FIRST)
        tree.answers[operations.CHECK.name] = ("", checked(response["digest"], "coming"))
        assert await seen(world, at) == [("c1", "coming", [])]
        tree.answers[operations.CHECK.name] = ("", checked(response["digest"], "held", ("ws1", "in use")))
        assert await seen(world, at) == [("c1", "refused", ["in use"])]
        tree.answers[operations.CHECK.name] = ("unreachable", b"")
        assert await seen(world, at) == [("c1", "silent", [])]
        tree.answers[operations.CHECK.name] = ("", b"junk")
        assert await seen(world, at) == [("c1", "silent", [])]
        tree.answers[operations.CHECK.name] = ("", checked("0" * 64, "held"))
        assert await seen(world, at) == [("c1", "coming", [])], "what it holds is another one"
        tree.answers[operations.CHECK.name] = ("", checked("0" * 64, "held", ("ws1", "in use")))
        assert await seen(world, at) == [("c1", "coming", [])], "what it complains of is another one"
        tree.answers[operations.CHECK.name] = ("", checked(response["digest"], "held"))
        assert await seen(world, at) == [("c1", "held", [])]


async def seen(world: mic_world.World, at: service.Mic) -> list[tuple[str, str, list[str]]]:
    world.clock.now += 2.0
    view = await good(world, at, V.PREPARED, prepare.Look())
    assert sum(view["counts"].values()) == len(view["servers"]) + view["left_out"]
    return [
        (one["server"], one["state"], [problem["message"] for problem in one["troubles"]]) for one in view["servers"]
    ]


async def test_an_ic_that_cannot_hold_it_is_named_and_nobody_waits_for_those_behind_it() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        behind = await world.enroll(at, "n1")
        assert (await world.apply(at, builders.document()))[0] == ""
        tree.connect(mic_world.FIRST)
        tree.connect_relay("icn1", behind, behind)
        other = builders.modify(lambda plain: plain["sites"]["north"].update(description="new"))
        source = base.Source(files=(mic_world.file(other),))
        response = await good(world, at, V.PREPARE, base.Apply(source=source))
        digest = response["digest"]
        tree.answers[operations.CHECK.name] = ("", checked(digest, "coming"))
        tree.relayed = ("", checked(digest, "coming"))
        assert await relayed(world, at) == ([("icn1", "n1", "coming", "")], {"c1": "coming", "n1": "coming"})
        tree.relayed = ("timed_out", b"")
        assert await relayed(world, at) == (
            [("icn1", "n1", "silent", "timed_out")],
            {"c1": "coming", "n1": "coming"},
        )
        tree.relayed = ("", checked("0" * 64, "refused", ("", "no space left")))
        assert (await relayed(world, at))[0] == [("icn1", "n1", "coming", "")], "of another one"
        tree.relayed = ("", checked(digest, "refused", ("", "no space left")))
        assert await relayed(world, at) == (
            [("icn1", "n1", "refused", "no space left")],
            {"c1": "coming", "n1": "blocked"},
        )
        tree.relayed = tree.answers[operations.CHECK.name] = ("", checked(digest, "held"))
        assert await relayed(world, at) == ([], {"c1": "held", "n1": "held"})


async def relayed(world: mic_world.World, at: service.Mic) -> tuple[list[tuple[Any, ...]], dict[str, str]]:
    world.clock.now += 2.0
    view = await good(world, at, V.PREPARED, prepare.Look())
    relays: list[tuple[Any, ...]] = [
        (one["role"], one["server"], one["state"], one["reason"]) for one in view["relays"]
    ]
    return relays, {one["server"]: one["state"] for one in view["servers"]}


async def test_concurrent_callers_do_not_wait_for_silent_servers_twice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server_requests, "TIMEOUT_S", 0.05)
    world = mic_world.World()
    async with world.running() as (at, tree):
        tree.connect(mic_world.FIRST)
        await good(world, at, V.PREPARE, wanted("one"))
        requests: list[messages.Ask] = []

        def says_nothing(_link: names.LinkId, ask: messages.Ask) -> None:
            world.clock.now += 5.0
            requests.append(ask)

        monkeypatch.setattr(tree, "_answer", says_nothing)
        async with anyio.create_task_group() as tasks:
            for _ in range(4):
                tasks.start_soon(good, world, at, V.PREPARED, prepare.Look())
        assert len(requests) == 1
        view = await good(world, at, V.PREPARED, prepare.Look())
        assert view["servers"][0]["reason"] in {"no answer yet", "timed_out"}, "it was asked"


async def test_only_the_one_that_was_meant_is_withdrawn() -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        await good(world, at, V.PREPARE, wanted("one"))
        code, problem = await world.ask(at, V.WITHDRAW, prepare.Withdraw(7))
        assert (code, problem["detail"]) == ("conflict", "the prepared revision is 2, not 7")
        assert (await good(world, at, V.WITHDRAW, prepare.Withdraw(2)))["revision"] == 2


async def test_store_check_inspects_prepared_and_withdrawn_revisions() -> None:
    world = mic_world.World()
    async with world.running() as (at, _tree):
        await good(world, at, V.PREPARE, wanted("one"))
        held = (await world.store.scan(b"")).items
        await good(world, at, V.WITHDRAW, prepare.Withdraw())
        after = (await world.store.scan(b"")).items
    assert consistency_check.inspect(held, mic_world.CLUSTER).findings == ()
    assert consistency_check.inspect(after, mic_world.CLUSTER).findings == ()
    without = [item for item in held if item.key != keys.revision_record_key(2)]
    (found,) = consistency_check.inspect(without, mic_world.CLUSTER).findings
    assert "prepared revision 2, but no record" in found
