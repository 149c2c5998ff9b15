"""Servers that hold newer admissions than a store that was restored from an older copy."""

import anyio
import msgspec
import pytest

from coordinator.mic import service
from coordinator.state import membership
from tests.support import builders, mic_world
from tiercast_core import names
from tiercast_core.propagation.protocol import events, messages, objects

State = objects.AdmissionState
LINK = names.LinkId(900)


def shows(served: service.Mic, tree: mic_world.Tree, admission: objects.Admission) -> None:
    """Link the server of this admission, which it shows in its hello."""
    raw = served.ctx.sign(objects.Kind.ADMISSION, admission)
    numbers = objects.SerialNumbers(admission=admission.serial)
    hello = messages.Hello(
        1, mic_world.CLUSTER, messages.ChildKind.SHELL, "", 1, numbers, "", raw, None, max_protocol=messages.PROTOCOL
    )
    tree.feed(events.ChildConnected(LINK, admission.server_id, events.PeerAuthInfo(admission.key_digest)))
    tree.feed(events.FrameReceived(LINK, hello))


def offered(tree: mic_world.Tree) -> bool:
    """Whether the configuration has been sent over `LINK`."""
    frames = [sent.frame for sent in tree.sent if LINK in sent.links]
    return any(isinstance(frame, messages.Offer) and len(frame.objects) > 1 for frame in frames)


@pytest.mark.parametrize("later", [1, 7])
def test_a_server_that_was_parked_after_the_copy_gets_the_configuration_that_names_it(later: int) -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            server = await world.enroll(served, "n1")
            await world.apply(served, builders.document())
            held = served.ctx.state.content.admissions[server].content
            shown = msgspec.structs.replace(held, seq=held.seq + later, state=State.PARKED, site="", key_digest="k2")
            shows(served, tree, shown)
            await mic_world.until(lambda: served.ctx.state.content.admissions[server].content != held)
            new = served.ctx.state.content.admissions[server].content
            assert new.serial > shown.serial
            assert (new.state, new.site, new.key_digest) == (State.PLACED, "north", "k2")
            await mic_world.until(lambda: offered(tree))

    anyio.run(main)


def test_a_server_that_joined_after_the_copy_is_known_again_unless_its_name_was_given_away() -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            first = await world.enroll(served, "n1")
            held = served.ctx.state.content.admissions[first].content
            lost = msgspec.structs.replace(held, seq=held.seq - 1, server_id=names.ServerId("lost"))
            shows(served, tree, lost)
            tree.feed(events.Disconnected(LINK, "gone"))
            shows(served, tree, msgspec.structs.replace(lost, seq=held.seq + 3, name=names.ServerName("n2")))
            await mic_world.until(lambda: "n2" in membership.by_name(served.ctx.state.content))
            live = membership.by_name(served.ctx.state.content)
            assert (live["n1"].server_id, live["n2"].server_id) == (first, "lost")
            assert live["n2"].state is State.PARKED

    anyio.run(main)


def test_a_server_that_replaced_another_after_the_copy_takes_its_name_again() -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            first = await world.enroll(served, "n1")
            held = served.ctx.state.content.admissions[first].content
            shows(served, tree, msgspec.structs.replace(held, seq=held.seq + 3, server_id=names.ServerId("new")))
            await mic_world.until(lambda: "new" in served.ctx.state.content.admissions)
            assert membership.by_name(served.ctx.state.content)["n1"].server_id == "new"
            assert served.ctx.state.content.admissions[first].content.state is State.EXPELLED

    anyio.run(main)
