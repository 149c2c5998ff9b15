"""A change that would be refused because servers are away waits for those that had a link moments ago."""

from collections.abc import Callable, Mapping
from typing import Any

import anyio
import pytest

from coordinator.mic import service
from coordinator.releases.revisions import returning
from coordinator.status import last_seen
from tests.support import builders, mic_world
from tiercast.api import base
from tiercast_core import names
from tiercast_core.propagation import server_facts
from tiercast_core.propagation.protocol import messages

N1 = names.ServerId("id-n1")
ACK = messages.AckState(
    names.Version(1, 2), names.Digest("d"), messages.Level.READY, messages.Outcome.OK, names.Epoch(1, 1)
)
NOW = 1000.0


def known(**rest: Any) -> Mapping[names.ServerId, server_facts.Facts]:
    return {N1: server_facts.Facts(**{"links": {}, "ack": ACK, "since": NOW - 1} | rest)}


TARGETS = {N1: server_facts.TargetServer(names.ServerName("n1"), names.SiteName("north"))}


@pytest.mark.parametrize(
    ("facts", "settled", "is_returning"),
    [
        (known(), True, True),
        (known(links={names.LinkId(1): None}), True, False),
        (known(since=NOW - returning.LINKED_AGAIN_S), True, False),
        (known(since=NOW - 3600), False, True),
        (known(ack=None), True, False),
    ],
    ids=["left a second ago", "linked", "away for longer", "mic has just taken office", "never heard of"],
)
def test_which_servers_count_as_reconnecting(facts: Any, settled: bool, is_returning: bool) -> None:
    assert bool(returning.expected_to_reconnect(TARGETS, facts, NOW, settled=settled)) is is_returning


def move_all_parents(plain: Any) -> None:
    """Everything that n1 knows answers elsewhere."""
    plain["servers"]["c1"]["interfaces"]["lan"] = "10.1.0.99"
    plain["overrides"] = {rule: {"author": "ada", "reason": "test", "expires": "2023-12-01"} for rule in ("D3", "D12")}


STRANDING = builders.modify(move_all_parents)


class Linked:
    """A MIC with c1 and n1, of which n1 has lost its link a moment ago."""

    def __init__(self) -> None:
        self.world = mic_world.World()

    async def begin(self) -> None:
        self.served, self.tree = await self.world.open()
        self.served.ctx.settled = True
        self.tree.connect(mic_world.FIRST)
        assert (await self.world.apply(self.served, builders.document()))[0] == ""
        self.n1 = await self.world.enroll(self.served, "n1")
        self.tree.connect(self.n1)
        self.tree.ack(mic_world.FIRST)
        self.tree.ack(self.n1)
        self.tree.leave(self.n1)

    async def during(self, ask: Callable[[], Any], meanwhile: Callable[[], None]) -> Any:
        """The answer to a request during which something else happens; it must not come before that."""
        answers: list[Any] = []

        async def request() -> None:
            answers.append(await ask())

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(request)
            await anyio.wait_all_tasks_blocked()
            assert not answers
            meanwhile()
        return answers[0]

    def back(self) -> None:
        self.tree.connect(self.n1)
        self.tree.ack(self.n1)

    def later(self) -> None:
        self.world.clock.now += returning.LINKED_AGAIN_S


@pytest.mark.anyio
async def test_an_apply_is_made_once_the_server_is_linked_again() -> None:
    linked = Linked()
    await linked.begin()
    code, answer = await linked.during(lambda: linked.world.apply(linked.served, STRANDING), linked.back)
    assert code == "", answer


@pytest.mark.anyio
async def test_it_is_refused_as_ever_where_the_server_stays_away() -> None:
    linked = Linked()
    await linked.begin()
    code, answer = await linked.during(lambda: linked.world.apply(linked.served, STRANDING), linked.later)
    assert (code, "n1 would be stranded" in answer["detail"]) == ("refused", True), answer
    with anyio.fail_after(returning.POLL_INTERVAL_S):
        assert (await linked.world.apply(linked.served, STRANDING))[0] == "refused"


@pytest.mark.anyio
async def test_a_plan_tells_what_holds_once_the_server_is_linked_again() -> None:
    linked = Linked()
    await linked.begin()
    source = base.Source(files=(mic_world.file(STRANDING),))
    ask = lambda: linked.world.ask(linked.served, base.Verb.PLAN, base.Plan(source=source))  # noqa: E731
    _, answer = await linked.during(ask, linked.back)
    assert answer["verdict"] == "direct", answer["text"]


@pytest.mark.anyio
async def test_a_change_that_nothing_forbids_waits_for_no_server() -> None:
    linked = Linked()
    await linked.begin()

    def other_text(plain: Any) -> None:
        plain["roles"]["web1"]["params"]["environment"] = {"GREETING": "hello"}

    with anyio.fail_after(returning.POLL_INTERVAL_S):
        code, answer = await linked.world.apply(linked.served, builders.modify(other_text))
    assert code == "", answer


@pytest.mark.anyio
async def test_a_new_mic_goes_on_as_soon_as_all_servers_have_come(monkeypatch: pytest.MonkeyPatch) -> None:
    linked = Linked()
    await linked.begin()
    monkeypatch.setattr(service.limits, "SILENT_S", 3600.0)
    async with linked.world.running() as (served, tree):
        tree.connect(mic_world.FIRST)
        await anyio.wait_all_tasks_blocked()
        assert not served.ctx.settled
        tree.connect(linked.n1)
        await mic_world.until(lambda: served.ctx.settled)


async def _after_a_failover(linked):
    await linked.begin()
    linked.back()
    await last_seen.Watcher(linked.served.ctx).commit()
    linked.served, linked.tree = await linked.world.open()
    linked.served.ctx.has_grace_timer = True
    linked.tree.connect(mic_world.FIRST)
    linked.tree.ack(mic_world.FIRST)


@pytest.mark.anyio
@pytest.mark.parametrize("verb", [base.Verb.STATUS, base.Verb.SERVERS, base.Verb.ROLES])
async def test_a_new_coordinator_does_not_call_a_server_offline_that_has_yet_to_connect(verb):
    await _after_a_failover(linked := Linked())
    code, answer = await linked.during(lambda: linked.world.ask(linked.served, verb), linked.back)
    assert (code, "'online'" in str(answer), "'offline'" in str(answer)) == ("", True, False), answer


@pytest.mark.anyio
async def test_a_server_that_misses_the_grace_period_of_a_new_coordinator_is_offline():
    await _after_a_failover(linked := Linked())
    ask = lambda: linked.world.ask(linked.served, base.Verb.STATUS)  # noqa: E731
    _, answer = await linked.during(ask, linked.served.ctx.end_grace_period)
    assert [one["server"] for one in answer["rollout"]["absent"]] == ["n1"]


def _greet(plain):
    plain["roles"]["web1"]["params"]["environment"] = {"GREETING": "hello"}


@pytest.mark.anyio
@pytest.mark.parametrize("connects", [True, False])
@pytest.mark.parametrize("verb", [base.Verb.PLAN, base.Verb.APPLY, base.Verb.PREPARE])
async def test_a_plan_of_a_new_coordinator_calls_a_server_offline_only_after_the_grace_period(verb, connects):
    await _after_a_failover(linked := Linked())
    source = base.Source(files=(mic_world.file(builders.modify(_greet)),))
    request = base.Plan(source=source) if verb is base.Verb.PLAN else base.Apply(source=source)
    meanwhile = linked.back if connects else linked.served.ctx.end_grace_period
    code, answer = await linked.during(lambda: linked.world.ask(linked.served, verb, request), meanwhile)
    assert (code, "offline n1" in str(answer)) == ("", not connects), answer


def _move_the_coordinator(plain):
    plain["servers"]["c1"]["interfaces"]["lan"] = "10.1.0.99"


async def _start_without_saved_reports(linked):
    await linked.begin()
    linked.served, linked.tree = await linked.world.open()
    linked.served.ctx.has_grace_timer = True
    assert all(facts.ack is None for facts in linked.served.ctx.convergence.facts.values())


@pytest.mark.anyio
@pytest.mark.parametrize("connects", [True, False])
async def test_a_new_coordinator_waits_for_joined_servers_that_have_no_saved_report(connects):
    await _start_without_saved_reports(linked := Linked())
    request = base.Plan(source=base.Source(files=(mic_world.file(builders.modify(_move_the_coordinator)),)))

    def connect_both():
        linked.tree.connect(mic_world.FIRST)
        linked.tree.ack(mic_world.FIRST)
        linked.back()

    meanwhile = connect_both if connects else linked.served.ctx.end_grace_period
    code, answer = await linked.during(lambda: linked.world.ask(linked.served, base.Verb.PLAN, request), meanwhile)
    assert code == "", answer
    awaited = {server for step in answer["steps"] for server in step["waits_for"]}
    assert (len(answer["steps"]), awaited) == (2, set() if connects else {"c1", "n1"})


@pytest.mark.anyio
async def test_a_new_coordinator_does_not_wait_for_a_server_that_has_not_joined():
    world = mic_world.World()
    served, tree = await world.open()
    served.ctx.settled = True
    assert (await world.apply(served, builders.document()))[0] == ""
    served, tree = await world.open()
    served.ctx.has_grace_timer = True
    tree.connect(mic_world.FIRST)
    tree.ack(mic_world.FIRST)
    with anyio.fail_after(returning.PATIENCE_S):
        code, answer = await world.ask(served, base.Verb.STATUS)
    assert (code, [one["server"] for one in answer["rollout"]["absent"]]) == ("", ["n1"]), answer
