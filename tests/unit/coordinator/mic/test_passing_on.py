"""A MIC whose store has moved stays until the sites know where the next one is."""

import anyio
import pytest

from coordinator.mic import passing_on
from tests.support import builders, mic_world
from tiercast_core import names
from tiercast_core.propagation.protocol import events, messages, objects


@pytest.mark.anyio
async def test_it_ends_once_the_ics_that_it_had_have_come_back_and_taken_the_document() -> None:
    world = mic_world.World()
    served, _ = await world.open()
    assert (await world.apply(served, builders.document()))[0] == ""
    server = await world.enroll(served, "n1")
    past, over = served.ctx.state, anyio.Event()
    passing = passing_on.HandoverServer(mic_world.CLUSTER, mic_world.FIRST, past, world.clock)
    passing.expected = frozenset({server})
    passing.attach(lambda outputs: [passing.perform(output) for output in outputs])

    async def drain() -> None:
        await passing.drain()
        over.set()

    def greets(link: int, base: str) -> None:
        admission = past.content.admissions[server]
        hello = messages.Hello(
            1,
            mic_world.CLUSTER,
            messages.ChildKind.IC,
            "icn1",
            1,
            objects.SerialNumbers(),
            base,
            admission.raw,
            None,
            max_protocol=messages.PROTOCOL,
        )
        arrived = events.ChildConnected(names.LinkId(link), server, events.PeerAuthInfo(admission.content.key_digest))
        for event in (arrived, events.FrameReceived(names.LinkId(link), hello)):
            passing.machine.handle(event, world.clock.now)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(drain)
        greets(1, "")
        await anyio.sleep(2 * passing_on.POLL_INTERVAL_S)
        assert not over.is_set(), "it has an older document"
        greets(2, past.content.digest)
        with anyio.fail_after(passing_on.COME_BACK_S):
            await over.wait()
