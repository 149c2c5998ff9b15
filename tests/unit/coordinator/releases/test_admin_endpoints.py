"""D12 in the coordinator: every apply, prepare and rollback leaves an admin endpoint, and the plan reports
this first.
"""

from typing import Any

import anyio
import msgspec
import pytest

from coordinator.mic import service
from coordinator.releases.migration import admin_endpoints
from tests.support import builders, mic_world
from tests.support.admin_endpoint_changes import apply_by, document
from tiercast.api import base, migration
from tiercast_core import names
from tiercast_core.document import document_pair
from tiercast_core.document.migration import admin_endpoints as config_admin_endpoints
from tiercast_core.propagation.protocol import events, messages, objects

pytestmark = pytest.mark.anyio
Verb = base.Verb


def by(role: str) -> document_pair.RequestOrigin:
    return document_pair.RequestOrigin(document_pair.EntryRole(mic_world.C1, names.RoleName(role)))


async def test_the_port_of_the_only_ws_is_not_changed_in_one_step() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    source = base.Source(files=(mic_world.file(document(port=9443)),))
    _, planned = await world.ask(served, Verb.PLAN, base.Plan(source))
    assert planned["verdict"] == "refused"
    assert [step["text"] for step in planned["steps"]] == [
        "ws1-next listens on https://10.1.0.11:9443 in addition to https://10.1.0.11:8443",
        "ws1 stops listening on https://10.1.0.11:8443",
    ]
    for verb, hint in ((Verb.APPLY, "needs 2 steps"), (Verb.PREPARE, "makes this change in steps")):
        code, answer = await world.ask(served, verb, base.Apply(source=source))
        assert code == "refused"
        assert answer["detail"].startswith("refused by D12: every working admin endpoint would be removed")
        assert hint in answer["hint"]


async def test_in_two_steps_it_is() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    for wanted in (document(second=True), document(port=9999, second=True)):
        code, answer = await world.apply(served, wanted)
        assert code == "", answer


async def test_a_rollback_cannot_remove_the_last_admin_endpoint_either() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    for wanted in (
        document(second=True),
        document(port=9999, second=True),
        document(port=9999, override=True),
    ):
        assert (await world.apply(served, wanted))[0] == ""
    code, answer = await world.ask(served, Verb.ROLLBACK, base.Rollback(to=1))
    assert code == "refused"
    assert "D12" in answer["detail"]


async def test_what_a_request_came_through_is_not_taken_away_by_it() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    assert (await world.apply(served, document(second=True)))[0] == ""
    wanted = document(port=9999, second=True)
    code, answer = await apply_by(world, served, wanted, by("ws1"))
    assert code == "refused"
    assert "this request came through ws1" in answer["detail"]
    assert "--server https://10.1.0.11:9443" in answer["hint"]
    assert (await apply_by(world, served, wanted, by("ws2")))[0] == ""


async def test_an_override_lets_the_change_pass_with_a_warning() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    code, answer = await world.apply(served, document(port=9443, override=True))
    assert code == "", answer
    assert any(one.startswith("D12: ") and "overridden by ann" in one for one in answer["warnings"])


async def ask_through(world: mic_world.World, served: service.Mic, verb: Verb, request: Any, role: str) -> Any:
    call = base.Call(world.token.text, "10.9.9.9", "", msgspec.json.encode(request))
    code, data = await served.handle_request(verb, messages.ChildKind.WS, msgspec.msgpack.encode(call), by(role))
    assert code == "", data
    return msgspec.json.decode(data)


async def test_the_old_port_is_removed_once_an_administrator_has_used_the_new_one() -> None:
    world = mic_world.World()
    served, tree = await world.open()
    served.ctx.settled = True
    tree.connect(mic_world.FIRST)
    tree.ack(mic_world.FIRST)
    wanted = document(port=9443)
    request = base.Apply(source=base.Source(files=(mic_world.file(wanted),)), steps=-1)
    await ask_through(world, served, Verb.APPLY, request, "ws1")
    tree.ack(mic_world.FIRST)
    await mic_world.reconcile(served)
    view = await ask_through(world, served, Verb.MIGRATION, migration.Look(), "ws1")
    assert view["asks"] == ["https://10.1.0.11:9443"]
    assert view["waits"][0].startswith("an administrator has connected to https://10.1.0.11:9443: ")
    await mic_world.reconcile(served)
    assert served.ctx.state.document != wanted
    await ask_through(world, served, Verb.MIGRATION, migration.Look(), "ws1-next")
    await mic_world.reconcile(served)
    assert served.ctx.state.document == wanted


async def test_a_refusal_names_only_what_no_steps_solve() -> None:
    """The port could change in steps, the name of the master domain never."""
    world = mic_world.World()
    served, _ = await world.open()
    plain = builders.written(document(port=9443))
    old = plain["general"]["master_domain"]
    plain["domains"]["other"] = plain["domains"].pop(old)
    plain["general"]["master_domain"] = "other"
    plain["sites"]["central"]["domains"] = ["other"]
    source = base.Source(files=(mic_world.file(builders.document(**plain)),))
    _, planned = await world.ask(served, Verb.PLAN, base.Plan(source))
    assert "refused D8" in planned["text"]
    assert "D12" not in planned["text"]
    for steps in (0, -1):
        code, answer = await world.ask(served, Verb.APPLY, base.Apply(source=source, steps=steps))
        assert code == "refused"
        assert answer["detail"].startswith("refused by D8: ")


@pytest.mark.parametrize("follows", [True, False], ids=["a client asks again", "no client follows it"])
async def test_a_former_address_goes_once_clients_know_the_present_one(follows: bool) -> None:
    world = mic_world.World()
    served, tree = await world.open()
    served.ctx.settled = True
    tree.connect(mic_world.FIRST)
    tree.ack(mic_world.FIRST)
    assert (await world.apply(served, document()))[0] == ""
    tree.ack(mic_world.FIRST)
    wanted = document(address="10.1.0.99")
    assert (await world.apply(served, wanted, steps=-1))[0] == ""
    world.clock.now += 1.0
    tree.ack(mic_world.FIRST)
    await mic_world.reconcile(served)
    assert served.ctx.state.document != wanted
    (gate,) = served.ctx.rollout_progress.waiting.gates
    assert gate.text == "waiting clients have learned https://10.1.0.99:8443"
    if follows:
        admin_endpoints.record_client_poll(served.ctx)
    else:
        world.clock.now += config_admin_endpoints.LEARN_S
    await mic_world.reconcile(served)
    assert served.ctx.state.document == wanted


async def test_a_client_knows_the_address_once_it_has_an_answer_over_a_link_that_stands() -> None:
    """A request of a `ws` that has ended since is answered in vain."""
    world = mic_world.World()
    async with world.running() as (served, tree):
        admission = served.ctx.state.content.admissions[mic_world.FIRST]
        hello = messages.Hello(
            1,
            mic_world.CLUSTER,
            messages.ChildKind.WS,
            "ws1",
            1,
            objects.SerialNumbers(),
            "",
            admission.raw,
            None,
            max_protocol=messages.PROTOCOL,
        )
        call = msgspec.msgpack.encode(base.Call(world.token.text, "10.9.9.9", "", b"{}"))
        for link, ends in ((names.LinkId(51), True), (names.LinkId(52), False)):
            tree.feed(events.ChildConnected(link, mic_world.FIRST, events.PeerAuthInfo(admission.content.key_digest)))
            tree.feed(events.FrameReceived(link, hello))
            tree.feed(events.FrameReceived(link, messages.Ask(1, Verb.MIGRATION, "", True, call)))
            if ends:
                tree.feed(events.Disconnected(link, "gone"))
            await anyio.wait_all_tasks_blocked()
            assert bool(served.ctx.component(admin_endpoints.EndpointUsage).followed_at) is not ends
